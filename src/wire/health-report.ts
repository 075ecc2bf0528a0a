// Helpers for `HealthReport` (proto/quorate.proto) that the server, etcdctl and the console share.

import { shortDurationText } from "../base/duration-text.ts";
import { countOf, listOf, percentOf } from "../base/english.ts";
import { humanSize } from "../base/human-size.ts";
import { minOf } from "../base/lists.ts";
import { printable } from "../base/printable.ts";
import type {
  ArchiveHealth,
  BackupHealth,
  HealthReport,
  MemberHealth,
  MemberReport,
  Problem,
  RequestCounts,
  Resource,
} from "./generated/messages/quorate.ts";
import { hasCode, severityRank } from "./problem-table.ts";

/** By their exit codes and metric values, which follow the Nagios plugin convention. */
export const STATUSES: readonly string[] = ["HEALTHY", "DEGRADED", "CRITICAL", "UNKNOWN"];

/** True for what only a member's own report covers while it is cut off, such as its disk. */
export function isLocalProblem({ reporterId }: HealthReport, problem: Problem): boolean {
  return (
    problem.memberId === reporterId &&
    !hasCode(problem, "no-quorum", "no-leader") &&
    problem.runbook !== "network"
  );
}

/** Sorts the problems, critical ones first, and derives the overall status and summary. */
export function summarize(
  report: Pick<HealthReport, "members" | "faultTolerance" | "problems">,
): Pick<HealthReport, "status" | "summary" | "problems"> {
  const { members, faultTolerance } = report;
  const problems = report.problems.toSorted((a, b) => severityRank(b) - severityRank(a));
  const voterCount = members.filter(({ role }) => role !== "learner").length;
  const [worst] = problems;
  if (worst === undefined || worst.severity === "NOTICE") {
    const summary =
      voterCount === 1
        ? "the cluster has a single voting member, so it cannot tolerate a failure."
        : `the cluster can tolerate ${countOf(faultTolerance, "member failure")}.`;
    return { status: "HEALTHY", summary, problems };
  }
  if (worst.severity === "CRITICAL") {
    return { status: "CRITICAL", summary: `${worst.summary}.`, problems };
  }
  const risk =
    faultTolerance === 0 && voterCount > 1 ? " The next failure would cause quorum loss." : "";
  return { status: "DEGRADED", summary: `${worst.summary}.${risk}`, problems };
}

/** See `MemberHealth.status` in proto/quorate.proto. */
export type MemberState =
  | ("healthy" | "reachable" | "degraded" | "lagging" | "no leader" | "needs snapshot" | "hung")
  | "files deleted"
  | ("diverged" | "quarantined" | "unreachable" | "TLS error" | "not started" | "partitioned");

const WORKING: readonly string[] = ["healthy", "reachable", "degraded"] satisfies MemberState[];

/** The one definition of a member that a quorum can rely on: it replicates intact data. */
export function isWorking({ status }: { readonly status: string }): boolean {
  return WORKING.includes(status);
}

/** Reports whether etcdctl has made the member's report from etcd's API. */
export function runsEtcd({ report }: MemberHealth): boolean {
  return report?.version === "";
}

/** Returns a group of members that all reach each other. It is nearly always the largest. */
export function connectedGroup<Member>(
  members: readonly Member[],
  reaches: (from: Member, to: Member) => boolean,
): Member[] {
  const grow = (group: Member[], next: Member): Member[] =>
    group.every((one) => one !== next && reaches(one, next) && reaches(next, one))
      ? [...group, next]
      : group;
  const groups = members.map((first) => members.reduce(grow, [first]));
  return groups.sort((a, b) => b.length - a.length)[0] ?? [];
}

/** Returns the name of a member, or its ID if it has never started. */
export function displayName({ id, name }: Pick<MemberHealth, "id" | "name">): string {
  return name === "" ? id.toString(16) : name;
}

/** Returns the display name of the member with this ID, which need not be in the report. */
export function memberNameById(
  { members }: { readonly members: readonly MemberHealth[] },
  id: bigint,
): string {
  return displayName(members.find((member) => member.id === id) ?? { id, name: "" });
}

/** Adds up the recent requests of all reachable members. */
export function requestTotals(members: readonly MemberHealth[]): RequestCounts {
  const sum = (field: keyof RequestCounts): number =>
    members.reduce(
      (n, member) => n + (member.reachable ? (member.report?.requests?.[field] ?? 0) : 0),
      0,
    );
  return {
    reads: sum("reads"),
    failedReads: sum("failedReads"),
    writes: sum("writes"),
    failedWrites: sum("failedWrites"),
  };
}

/**
 * Limits the work and the output that a peer's malformed report can cause.
 * @fixed A valid report must fit.
 */
const MAX_SETTINGS = 50;

/** Returns undefined if the report is missing, or has no such setting that is a number. */
export function numericSetting(report: MemberReport | undefined, name: string): number | undefined {
  const setting = report?.settings.slice(0, MAX_SETTINGS).find(({ flag }) => flag === name);
  const value = Number(setting?.value);
  return Number.isFinite(value) ? value : undefined;
}

/**
 * Reports whether an election timeout keeps a member from leading, which is etcd's substitute for a
 * priority. Raft waits for one to two timeouts, so the other member always campaigns first.
 */
export function isLongElectionTimeout(electionMs: number, otherMs: number): boolean {
  return electionMs >= 2 * otherMs;
}

/** Returns the members whose election timeout is long compared to the shortest one. */
export function withLongElectionTimeout<Member extends Pick<MemberHealth, "report">>(
  members: readonly Member[],
): Member[] {
  const timeoutOf = ({ report }: Member) => numericSetting(report, "election-timeout");
  const shortestMs = minOf(members.flatMap((member) => timeoutOf(member) ?? []));
  return members.filter((member) => isLongElectionTimeout(timeoutOf(member) ?? 0, shortestMs));
}

/** Returns the minority of the voters, if any, that an operator is keeping from leading. */
function arbitersOf(members: readonly MemberHealth[]): MemberHealth[] {
  const voters = members.filter(({ role }) => role !== "learner");
  const arbiters = withLongElectionTimeout(voters);
  return 2 * arbiters.length < voters.length ? arbiters : [];
}

const RAFT_TIMING_FLAGS: readonly string[] = ["election-timeout", "heartbeat-interval"];

/**
 * Returns "--max-txn-ops is 128 on m1 and m2; 64 on m3" for each setting that differs between the
 * reachable members. A member whose version does not report a setting is left out, and so are the
 * deliberately longer timeouts of an arbiter.
 */
export function settingDifferences(members: readonly MemberHealth[]): string[] {
  const byFlag = new Map<string, Map<string, string[]>>();
  const arbiters = arbitersOf(members);
  for (const member of members.filter(({ reachable }) => reachable)) {
    for (const { flag, value } of member.report?.settings.slice(0, MAX_SETTINGS) ?? []) {
      if (arbiters.includes(member) && RAFT_TIMING_FLAGS.includes(flag)) continue;
      const namesByValue = byFlag.get(flag) ?? new Map<string, string[]>();
      namesByValue.set(value, [...(namesByValue.get(value) ?? []), displayName(member)]);
      byFlag.set(flag, namesByValue);
    }
  }
  return [...byFlag]
    .filter(([, namesByValue]) => namesByValue.size > 1)
    .map(([flag, namesByValue]) => {
      const values = [...namesByValue].map(([value, names]) => `${value} on ${listOf(names)}`);
      return printable(`--${flag} is ${values.join("; ")}`);
    });
}

/** Returns "9s ago, revision 21, 20 keys" for the last good backup, or "none yet". */
export function backupText(backup: BackupHealth): string {
  const { ageMs, revision, keyCount, recipients, uncheckedMs } = backup;
  if (ageMs < 0) return "none yet";
  const doubt = uncheckedMs > 0 ? ` (last seen ${shortDurationText(uncheckedMs)} ago)` : "";
  const encryption = recipients === "" ? "" : `, encrypted for ${printable(recipients)}`;
  return `${shortDurationText(ageMs)} ago, revision ${revision}, ${countOf(keyCount, "key")}${encryption}${doubt}`;
}

/**
 * Returns "3s ago, revision 21" for the latest point that can be restored from the continuous
 * backup.
 */
export function archiveText({ ageMs, revision }: ArchiveHealth): string {
  return ageMs < 0 ? "none since startup" : `${shortDurationText(ageMs)} ago, revision ${revision}`;
}

/** The scope of a backend quota that applies to live data instead of to the file. */
export const LIVE_DATA_SCOPE = "live data";

/** Returns "live data", "backend quota", "memory (RSS)", "disk /var/lib/etcd" and so on. */
export function resourceName({ kind, scope }: Pick<Resource, "kind" | "scope">): string {
  if (kind === "backend-quota" && scope !== "") return scope;
  if (kind === "memory") return "memory (RSS)";
  if (kind === "connections") return "connection count";
  if (kind === "inodes") return `inode count of ${scope}`;
  return `${kind.replace("-", " ")} ${scope}`.trimEnd();
}

/** Explains why the file is larger than the live data. */
export const MANAGED_SPACE_TEXT = "history and free pages, which the member reclaims as needed";

/** Returns "goes back about 15s" for `MemberReport.historyAgeMs`, or "" if that is unknown. */
export function historyAgeText(ageMs: number): string {
  return ageMs === 0 ? "" : `goes back about ${shortDurationText(ageMs)}`;
}

/** A measurement of this age is no longer presented as current. */
const STALE_USAGE_MS = 60_000;

/** Returns "1.4 GB / 2.1 GB (66%)", followed by "as of 5m ago" if the measurement is stale. */
export function usageText({
  used,
  limit,
  unit,
  ageMs = 0,
}: Pick<Resource, "used" | "limit" | "unit"> & { readonly ageMs?: number }): string {
  const amount = unit === "bytes" ? humanSize : String;
  if (limit === 0) return `${amount(used)} (no limit)`;
  const age = ageMs < STALE_USAGE_MS ? "" : ` as of ${shortDurationText(ageMs)} ago`;
  return `${amount(used)} / ${amount(limit)} (${percentOf(used, limit)})${age}`;
}

/** Ends the summary of a problem that DNS has caused. */
export const DNS_CAUSE = " because DNS lookups are failing";
