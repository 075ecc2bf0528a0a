// Property: `etcdctl status` tells the truth. The simulator knows which fault it has injected
// (incidents.ts), so it queries all members every two seconds, merges their reports as etcdctl
// does, and compares the result with what is really wrong:
//
//   no fault                  HEALTHY
//   a fault's first 30 s      nothing but its cause and its true symptoms
//   from then on              its cause, and only what an operator should also know: an
//                             election in progress, a backup that the fault holds up, or its
//                             effect on clients
//   after it has ended        as in the first 30 s, and HEALTHY within 90 s
//
// The reported fault tolerance must match the number of voters that the fault leaves working.

import { DISRUPTION_WINDOW_MS } from "../../../src/additions/health/link-history.ts";
import { isLongWait, THRESHOLDS } from "../../../src/base/health-thresholds.ts";
import {
  diagnose,
  type EndpointResult,
} from "../../../src/cmd/etcdctl/commands/admin/status-diagnosis.ts";
import { quorumOf } from "../../../src/raft/quorum.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { idText } from "../../../src/state/members.ts";
import type { HealthReport, Problem } from "../../../src/wire/generated/messages/quorate.ts";
import type { ProblemCode } from "../../../src/wire/problem-table.ts";
import { hasCode } from "../../../src/wire/problem-table.ts";
import type { SimCluster } from "./cluster.ts";
import type { SimNode } from "./sim-node.ts";
import { Violation } from "./violation.ts";

const DIAGNOSED_WITHIN_MS = 30_000;
/** Counted from the first write that is blocked. */
const REPLACED_WITHIN_MS = 30_000;
const CLEARED_WITHIN_MS = 90_000;
/** How long a fault continues after its deadline, to show that the diagnosis is stable. */
const HELD_MS = 6000;
const QUERY_INTERVAL_MS = 2000;
/** etcdctl's default --command-timeout. */
export const QUERY_TIMEOUT_MS = 5000;
/** A report can be based on probes that were sent this long before the query. */
const REPORT_AGE_MS = 1000;
/** The failed requests of the last minute are reported, and those of a fault can end later. */
const FAILURES_REPORTED_FOR_MS = 70_000;

/**
 * What the runs count, under "status <verdict>". The first four count faults, the others reports.
 */
export const VERDICTS = [
  "diagnosed correctly",
  "missed",
  "misattributed",
  "not cleared in time",
  "healthy without a fault",
  "false alarms",
  "false CRITICAL",
  "wrong fault tolerance",
] as const;
type Verdict = (typeof VERDICTS)[number];

/**
 * By the code of a fault, the number of voters that a quorum cannot rely on. A cut link costs one
 * of its ends. A member that is merely slow may or may not keep up.
 */
const LOST_VOTERS: Partial<Record<ProblemCode, number>> = {
  "clock-skew": 0,
  "member-unreachable": 1,
  "member-partitioned": 1,
  "disk-hung": 1,
  "link-down": 1,
  "link-one-way": 1,
  "link-mtu": 1,
};

/** A fault in progress. */
export interface Fault {
  readonly description: string;
  /** The problem codes that name the cause. */
  readonly codes: readonly ProblemCode[];
  /** The member at fault, or both ends of a link, of which the problem may name either. */
  readonly nodes: readonly SimNode[];
  /** The codes that are true of `nodes` until there is enough history to name the cause. */
  readonly earlyCodes?: readonly ProblemCode[];
  /** The fault can force several elections in a row, during which no write commits. */
  readonly repeatsElections?: boolean;
  readonly end: () => void;
}

export class StatusOracle {
  readonly #cluster: SimCluster;
  /** The nodes that had no leader at some time that the latest report covers. */
  readonly #leaderless = new Set<SimNode>();
  /** The number of terms that have begun during faults and the recovery from them. */
  #electionsInFaults = 0;
  #termBeforeFault: number | undefined;
  #failuresBeforeFault = 0;
  readonly #crashedIds = new Set<bigint | undefined>();
  #hasHitLeader = false;
  /** The latest period without a commit. `blockedMs` is when an entry was first seen waiting. */
  #stall: { index: number; sinceMs: number; blockedMs?: number } = { index: 0, sinceMs: 0 };
  /** When such a period was last found to be long enough to be a symptom. */
  #stalledAtMs = Number.NEGATIVE_INFINITY;
  #faultEndedAtMs = Number.NEGATIVE_INFINITY;
  /** When the latest query was sent. */
  #queriedAtMs = 0;
  #report: HealthReport | undefined;
  /** The number of requests that had failed at each query. */
  readonly #failureCounts: { readonly atMs: number; readonly count: number }[] = [];

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  /** Checks that the cluster is HEALTHY for `durationMs`, and then until `isDone`. */
  async expectHealthy(durationMs: number, isDone = (): boolean => true): Promise<void> {
    const { world } = this.#cluster;
    const endMs = world.nowMs + durationMs;
    while (world.nowMs < endMs || !isDone()) {
      // Just too few failures during a fault, plus one during a leader's removal, are enough.
      const isFaultRecent = this.#isFaultRecent;
      const problem = (await this.#nextProblems()).find(
        ({ code }) => !(code === "failed-requests" && isFaultRecent && this.#haveManyFailed),
      );
      if (problem !== undefined) this.#reject("false alarms", "no fault", problem);
      this.#checkTolerance("no fault", /* lostVoters */ 0);
      this.#cluster.count("status healthy without a fault");
    }
  }

  /** Follows a fault that has just been injected, ends it, and waits for the report to clear. */
  async expectDiagnosis(injected: Fault): Promise<void> {
    const { world, leader } = this.#cluster;
    // A link that has become slow within a minute of another fault has really been flapping.
    const isRelapse =
      injected.codes.includes("link-slow") &&
      world.nowMs < this.#faultEndedAtMs + DISRUPTION_WINDOW_MS;
    const fault: Fault = isRelapse
      ? { ...injected, codes: [...injected.codes, "link-lossy"] }
      : injected;
    this.#hasHitLeader = fault.nodes.some((node) => node === leader);
    for (const node of fault.nodes) if (!node.isUp) this.#crashedIds.add(node.memberId);
    this.#termBeforeFault = this.#term;
    this.#failuresBeforeFault = this.#failureCount;
    this.#cluster.snapshotCounts.clear();
    const deadlineMs = world.nowMs + DIAGNOSED_WITHIN_MS;
    let snapshotMs = 0;
    while (world.nowMs < deadlineMs + HELD_MS || this.#blockedMs > QUERY_INTERVAL_MS) {
      const problems = await this.#nextProblems();
      // Every fault leaves a majority that could commit under another leader.
      if (this.#blockedMs > REPLACED_WITHIN_MS) {
        throw new Violation("a leader that cannot commit is replaced", fault.description);
      }
      const isDue = this.#queriedAtMs >= deadlineMs;
      this.#checkAttribution(fault, problems, isDue);
      if (this.#isReceivingSnapshot(fault.nodes[0]!)) snapshotMs += QUERY_INTERVAL_MS;
      // Only WAL writes measure a disk, and a member makes none while it receives a snapshot
      // (docs/internals/integrity.md). The report must still name the member.
      const isUnmeasured =
        fault.codes.includes("slow-disk") && snapshotMs > DIAGNOSED_WITHIN_MS / 2;
      const isExpected = isUnmeasured ? concerns : isCause;
      if (isDue && !problems.some((problem) => isExpected(fault, problem))) {
        this.#fail("missed", fault.description);
      }
      const lostVoters = LOST_VOTERS[fault.codes[0]!];
      // An election, or a member that is not serving, has been checked and lowers the tolerance.
      const mayBeLower = problems.some((problem) => !isCause(fault, problem));
      if (isDue && lostVoters !== undefined)
        this.#checkTolerance(fault.description, lostVoters, mayBeLower);
    }
    fault.end();
    this.#faultEndedAtMs = world.nowMs;
    await this.#awaitCleared(fault);
    this.#electionsInFaults += this.#term - this.#termBeforeFault;
    this.#termBeforeFault = undefined;
    this.#cluster.count("status diagnosed correctly");
  }

  async #awaitCleared(fault: Fault): Promise<void> {
    const deadlineMs = this.#cluster.world.nowMs + CLEARED_WITHIN_MS;
    // The report has cleared only if it stays clear, while delayed messages are still arriving.
    for (let clearSinceMs = Infinity; this.#queriedAtMs < clearSinceMs + HELD_MS; ) {
      const problems = await this.#nextProblems();
      this.#checkAttribution(fault, problems, /* isDue */ false);
      const [problem] = problems;
      // A recovery point from before the fault's end can still grow old enough to be reported.
      const sinceFaultMs = this.#queriedAtMs - this.#faultEndedAtMs;
      const isClear =
        problem === undefined &&
        this.#report!.members.every(
          ({ report }) => (report?.backup?.archive?.ageMs ?? 0) <= sinceFaultMs,
        );
      clearSinceMs = isClear ? Math.min(clearSinceMs, this.#queriedAtMs) : Infinity;
      if (problem !== undefined && this.#queriedAtMs >= deadlineMs) {
        this.#reject("not cleared in time", fault.description, problem);
      }
    }
  }

  #checkAttribution(fault: Fault, problems: readonly Problem[], isDue: boolean): void {
    const cause = problems.find((problem) => isCause(fault, problem));
    // Replacing a leader can take four election timeouts, during which no member commits.
    const mayReplaceLeader = this.#hasHitLeader && !isDue;
    // A leader whose links drop large packets commits nothing after a large write until it resigns.
    const blocksCommits = this.#hasHitLeader && fault.codes.includes("link-mtu");
    const mayStall = mayReplaceLeader || blocksCommits || fault.repeatsElections;
    const hasStalled = this.#stalledAtMs >= this.#queriedAtMs - QUERY_INTERVAL_MS;
    for (const problem of problems) {
      if (problem === cause && problem.severity !== "CRITICAL") continue;
      if (this.#isTrueLeaderProblem(problem) || this.#isTrueSymptom(fault, problem)) continue;
      // Any fault can cost a snapshot or two, even at a member that it does not hit.
      const snapshotCount = this.#cluster.snapshotCounts.get(idText(problem.memberId)) ?? 0;
      if (isBackupConsequence(problem) && (concerns(fault, problem) || snapshotCount > 0)) continue;
      const isTrueRepeat = problem.code === "repeated-snapshots" && snapshotCount > 1;
      if (!isDue && (isTrueRepeat || isEarlySign(fault, problem))) continue;
      if (mayStall && hasStalled && hasCode(problem, "writes-not-committing", "member-not-serving"))
        continue;
      // Some members can wait for a new leader although others already commit.
      const isWaiting = problem.code === "member-not-serving" && problem.severity !== "CRITICAL";
      if (isWaiting && mayReplaceLeader) continue;
      this.#reject("misattributed", fault.description, problem);
    }
  }

  /** Whether the status may still count requests that failed during the previous fault. */
  get #isFaultRecent(): boolean {
    return this.#cluster.world.nowMs < this.#faultEndedAtMs + FAILURES_REPORTED_FOR_MS;
  }

  /** A symptom blames nothing. It is true if requests have failed, or it is about the victim. */
  #isTrueSymptom(fault: Fault, problem: Problem): boolean {
    const haveRequestsFailed = this.#failureCount > this.#failuresBeforeFault;
    if (problem.code === "failed-requests")
      return haveRequestsFailed || (this.#isFaultRecent && this.#haveManyFailed);
    if (problem.code !== "member-not-serving" || problem.severity === "CRITICAL") return false;
    return haveRequestsFailed || concerns(fault, problem);
  }

  #checkTolerance(truth: string, lostVoters: number, mayBeLower = false): void {
    const { members, faultTolerance } = this.#report!;
    const voterCount = members.filter(({ role }) => role !== "learner").length;
    const expected = voterCount - lostVoters - quorumOf(voterCount);
    if (faultTolerance === expected || (mayBeLower && faultTolerance < expected)) return;
    const states = members.map(({ status }) => status);
    this.#fail("wrong fault tolerance", `${truth}: ${faultTolerance}, not ${expected} (${states})`);
  }

  /** True if the clients have really had enough failures for a report about them. */
  get #haveManyFailed(): boolean {
    const sinceMs = this.#queriedAtMs - FAILURES_REPORTED_FOR_MS;
    const before = this.#failureCounts.findLast(({ atMs }) => atMs <= sinceMs)?.count ?? 0;
    return this.#failureCount - before >= THRESHOLDS.failedRequestsMinCount;
  }

  get #failureCount(): number {
    const { counts } = this.#cluster;
    return (counts.get("unavailable") ?? 0) + (counts.get("overloaded") ?? 0);
  }

  /** Any fault may cause an election, and a report that coincides with it has to say so. */
  #isTrueLeaderProblem({ code }: Problem): boolean {
    const nodes = endpointsOf(this.#cluster);
    const leaderless = nodes.filter((node) => this.#leaderless.has(node));
    return code === "no-leader" && leaderless.length > nodes.length / 2;
  }

  #reject(verdict: Verdict, truth: string, { severity, code, summary, details }: Problem): never {
    if (severity === "CRITICAL") this.#cluster.count("status false CRITICAL");
    this.#fail(verdict, `${truth}, but ${severity} ${code}: ${summary}. ${details.join(" ")}`);
  }

  #fail(verdict: Verdict, detail: string): never {
    this.#cluster.count(`status ${verdict}`);
    throw new Violation(`status tells the truth (${verdict})`, detail);
  }

  /** Runs `etcdctl status` after the query interval. */
  async #nextProblems(): Promise<Problem[]> {
    const cluster = this.#cluster;
    await cluster.runAsync(QUERY_INTERVAL_MS - REPORT_AGE_MS);
    this.#leaderless.clear();
    this.#observeUntil(() => false, REPORT_AGE_MS);
    this.#queriedAtMs = cluster.world.nowMs;
    const query = queryStatus(cluster);
    this.#observeUntil(query.isDone, QUERY_TIMEOUT_MS);
    this.#failureCounts.push({ atMs: cluster.world.nowMs, count: this.#failureCount });
    const leader = cluster.leader?.member;
    const storedIndex = leader?.status.raftStatus().progress.get(leader.id)?.match ?? 0;
    if (storedIndex > cluster.oracle.index) this.#stall.blockedMs ??= cluster.world.nowMs;
    this.#report = diagnose(query.results());
    const { status, problems } = this.#report;
    cluster.trace.add(`status ${status} ${problems.map(({ summary }) => summary).join("; ")}`);
    // These notices are about the last 15 minutes, so they rightly outlast the faults.
    const elections = this.#electionsInFaults + this.#term - (this.#termBeforeFault ?? this.#term);
    const wereFrequent = elections > THRESHOLDS.leaderChangesNoticeCount;
    return problems.filter(({ code, severity, memberId }) => {
      if (severity !== "NOTICE") return true;
      if (code === "no-backups") return false;
      if (code === "member-crashed") return !this.#crashedIds.has(memberId);
      return !(code === "leader-changes" && wereFrequent);
    });
  }

  #isReceivingSnapshot({ memberId }: SimNode): boolean {
    const progress = this.#cluster.leader?.member?.status.raftStatus().progress;
    return progress?.get(memberId!)?.state === "snapshot";
  }

  get #term(): number {
    return this.#cluster.upNodes.reduce((max, { member }) => Math.max(max, member!.status.term), 0);
  }

  /** Like `SimCluster.runUntil`, but records after every event which nodes have no leader. */
  #observeUntil(isDone: () => boolean, limitMs: number): void {
    this.#cluster.runUntil(() => {
      for (const node of this.#cluster.nodes) {
        if (node.member?.status.hasLeader !== true) this.#leaderless.add(node);
      }
      this.#observeCommits();
      return isDone();
    }, limitMs);
  }

  #observeCommits(): void {
    const { oracle, world } = this.#cluster;
    if (oracle.index > this.#stall.index)
      this.#stall = { index: oracle.index, sinceMs: world.nowMs };
    // The last commit may have happened between two observations.
    if (isLongWait(world.nowMs - this.#stall.sinceMs + REPORT_AGE_MS))
      this.#stalledAtMs = world.nowMs;
  }

  get #blockedMs(): number {
    const { nowMs } = this.#cluster.world;
    return nowMs - (this.#stall.blockedMs ?? nowMs);
  }
}

/** The members' hosts, which an operator keeps in --endpoints. */
function endpointsOf({ nodes }: SimCluster): SimNode[] {
  return nodes.filter(({ staysDown }) => !staysDown);
}

/** Requests every endpoint's report, as `etcdctl status` does. The caller runs the cluster. */
export function queryStatus(
  cluster: SimCluster,
  transform = (report: HealthReport, _: Member): HealthReport => report,
): { readonly isDone: () => boolean; readonly results: () => EndpointResult[] } {
  const nodes = endpointsOf(cluster);
  const results = new Map<SimNode, EndpointResult>();
  const failed = (node: SimNode): EndpointResult => ({
    endpoint: node.options.clientUrls[0]!,
    failure: { kind: "connection", message: "no response" },
  });
  for (const node of nodes) {
    const { member, isReady, options, machine } = node;
    if (member === undefined || !isReady) {
      results.set(node, failed(node));
      continue;
    }
    machine.clock.whenAwake(() =>
      member.additions.health.report("admin", (report) => {
        const endpoint = options.clientUrls[0]!;
        const result = "status" in report && { endpoint, report: transform(report, member) };
        results.set(node, result || failed(node));
      }),
    );
  }
  return {
    isDone: () => results.size === nodes.length,
    results: () => nodes.map((node) => results.get(node) ?? failed(node)),
  };
}

function concerns({ nodes }: Fault, { memberId }: Problem): boolean {
  return nodes.some((node) => node.memberId === memberId);
}

function isCause(fault: Fault, problem: Problem): boolean {
  return hasCode(problem, ...fault.codes) && concerns(fault, problem);
}

/** A member that is cut off really has no current backup, and the problem gives that reason. */
function isBackupConsequence({ code, details }: Problem): boolean {
  const reason =
    /caught up with a leader|could not be compared|waiting for a full backup|snapshot from the leader/;
  return /backup/.test(code) && reason.test(details[0]!);
}

function isEarlySign(fault: Fault, problem: Problem): boolean {
  const { code, severity, memberId, summary } = problem;
  if (severity === "CRITICAL" || !hasCode(problem, ...(fault.earlyCodes ?? []))) return false;
  if (concerns(fault, problem)) return true;
  // The first evidence may come from a single link, whose other end the problem then carries.
  const isAboutLink = /link|endpoint/.test(code) && (memberId !== 0n || code.includes("endpoint"));
  // During an election, the victim can be the only reporter that already knows the new leader.
  const isVictimsView = problem.details.some((detail) => detail.endsWith("but has no leader."));
  return (
    (isAboutLink || isVictimsView) &&
    fault.nodes.some(({ options }) => summary.includes(options.name))
  );
}
