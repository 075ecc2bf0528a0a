// Builds the health report that a member would send if it ran Quorate instead of etcd. The facts
// come from each member's client port, and the rules are the server's
// (additions/health/problems.ts).

import { namesOf } from "../../../../additions/health/observation.ts";
import { evaluateCluster } from "../../../../additions/health/problems.ts";
import { evaluateResource } from "../../../../additions/health/resources.ts";
import { listOf } from "../../../../base/english.ts";
import { MIN_PEER_VERSION } from "../../../../base/etcd-version.ts";
import { THRESHOLDS } from "../../../../base/health-thresholds.ts";
import { maxOf } from "../../../../base/lists.ts";
import { printable } from "../../../../base/printable.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import { Cluster } from "../../../../client/rpc/generated/cluster.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import { requiredField } from "../../../../client/rpc/response-checks.ts";
import { compareMajorMinor, idText } from "../../../../state/members.ts";
import {
  type HealthReport,
  type MemberHealth,
  type MemberReport,
  newHealthReport,
  newMemberHealth,
  newMemberReport,
  newWaits,
  type Problem,
} from "../../../../wire/generated/messages/quorate.ts";
import type { Member } from "../../../../wire/generated/messages/rpc-cluster.ts";
import {
  AlarmType,
  type StatusResponse,
} from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { displayName, isWorking, runsEtcd, summarize } from "../../../../wire/health-report.ts";
import { hasCode, newProblem } from "../../../../wire/problem-table.ts";
import { Code } from "../../../../wire/status.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { codeOf } from "./endpoints.ts";
import { fetchMetrics, metricValue, quotaOf } from "./etcd-facts.ts";
import { type EndpointResult, isSameEndpoint } from "./status-diagnosis.ts";

/** Just long enough for the rules to call a member stuck. */
const COMMIT_TIMEOUT_MS = 1000 * THRESHOLDS.maxWaitSeconds + 100;
const STUCK_CODES: readonly (Code | undefined)[] = [Code.DeadlineExceeded, Code.Unavailable];

export interface EtcdFacts {
  readonly endpoint: string;
  readonly status: StatusResponse;
  readonly members: readonly Member[];
  readonly metrics: string;
  /** Its `version` is empty. Its `waits` are undefined if no entry could be proposed. */
  readonly own: MemberReport;
}

/** @throws RpcError */
export async function readEtcdFacts(
  session: CtlSession,
  endpoint: string,
  connection: CallEngine,
): Promise<EtcdFacts> {
  const maintenance = new Maintenance(connection);
  const { isLearner } = await maintenance.status(session.callOptions);
  // Listing the alarms changes nothing, but shows that the member can commit and apply an entry.
  const commitMs = isLearner
    ? undefined
    : await maintenance.alarm({}, { timeoutMs: COMMIT_TIMEOUT_MS }).then(
        () => 0,
        (error) => (STUCK_CODES.includes(codeOf(error)) ? COMMIT_TIMEOUT_MS : undefined),
      );
  const status = await maintenance.status(session.callOptions);
  requiredField(status, "header");
  const [{ members }, metrics] = await Promise.all([
    isLearner ? { members: [] } : new Cluster(connection).memberList({}, session.callOptions),
    fetchMetrics(session, endpoint),
  ]);
  const limit = await quotaOf(session, endpoint, status, metrics);
  const own: MemberReport = {
    ...newMemberReport(),
    etcdVersion: printable(status.version),
    leaderId: status.leader,
    appliedIndex: status.raftAppliedIndex,
    dbSize: status.dbSize,
    dbSizeInUse: status.dbSizeInUse,
    // etcd applies the quota to the size of the file.
    resources:
      limit > 0 ? [evaluateResource({ kind: "backend-quota", used: status.dbSize, limit })] : [],
    waits: commitMs === undefined ? undefined : { ...newWaits(), commitMs },
  };
  return { endpoint, status, members, metrics, own };
}

/** Returns the reports of the etcd members, and `others` with their etcd rows filled in. */
export function addEtcdReports(
  etcd: readonly EtcdFacts[],
  others: readonly EndpointResult[],
): EndpointResult[] {
  // A learner does not serve the member list.
  const views = etcd
    .filter(({ members }) => members.length > 0)
    .flatMap((facts) => {
      const report = reportOf(facts, etcd, others);
      // A member that commits has a quorum, even if this client cannot see it.
      const isBlind =
        facts.metrics === "" && facts.own.waits?.commitMs === 0 && report.faultTolerance < 0;
      return isBlind ? [] : { endpoint: facts.endpoint, report };
    });
  const completed = others.map((result): EndpointResult => {
    const { endpoint, report } = result;
    const view = views.find((item) => item.report.header?.clusterId === report?.header?.clusterId);
    return report && view ? { endpoint, report: fillIn(report, view.report) } : result;
  });
  const failure = { kind: "unsupported", message: "etcd reports too little" } as const;
  const viewless = etcd.filter(({ endpoint }) => !views.some((view) => view.endpoint === endpoint));
  return [...completed, ...views, ...viewless.map(({ endpoint }) => ({ endpoint, failure }))];
}

function reportOf(
  { status, members: listed, metrics }: EtcdFacts,
  etcd: readonly EtcdFacts[],
  others: readonly EndpointResult[],
): HealthReport {
  const { header, leader: leaderId } = status;
  const { clusterId, memberId: reporterId } = header!;
  const reports = new Map<bigint, MemberReport | undefined>();
  for (const { status, own } of etcd) {
    if (status.header!.clusterId === clusterId) reports.set(status.header!.memberId, own);
  }
  for (const { report } of others) {
    if (report?.header?.clusterId !== clusterId) continue;
    reports.set(
      report.reporterId,
      report.members.find(({ id }) => id === report.reporterId)?.report,
    );
  }
  const newestIndex = maxOf([...reports.values()].map((own) => own?.appliedIndex ?? 0));
  const members = listed.map(({ id, name, peerURLs, clientURLs, isLearner }): MemberHealth => {
    const report = reports.get(id);
    const link = `etcd_network_active_peers{Local="${idText(reporterId)}",Remote="${idText(id)}"}`;
    // A member that this client cannot reach may still be connected to its peers, and vice versa.
    // etcd counts a peer twice if it contacted the peer before it had applied the peer's addition.
    const reachable =
      id === reporterId ||
      (metrics === "" ? report !== undefined : (metricValue(metrics, link) ?? 0) > 0);
    const error = others.find(({ endpoint }) =>
      clientURLs.some((url) => isSameEndpoint(url, endpoint)),
    )?.failure?.message;
    const evidence = [metrics && "no peer connection", error && `this client got "${error}"`];
    return {
      ...newMemberHealth(),
      id,
      name: printable(name),
      peerUrls: peerURLs.map(printable),
      clientUrls: clientURLs.map(printable),
      role: isLearner ? "learner" : id === leaderId ? "leader" : "follower",
      reachable,
      raftConnected: reachable,
      probeError: reachable ? "" : evidence.filter(Boolean).join("; "),
      probeErrorKind: !reachable && error?.includes("connection refused") ? "refused" : "",
      lastContactMs: reachable ? 0 : -1,
      etcdVersion: report?.etcdVersion ?? "",
      raftLag: report === undefined ? -1 : newestIndex - report.appliedIndex,
      report,
    };
  });
  members.sort((a, b) => (displayName(a) < displayName(b) ? -1 : 1));
  // Unlike the Alarm call, the status lists the alarms even without a quorum.
  const alarms = status.errors.flatMap((text) => {
    const [, id = 0, name] = /(?:memberID:\s*(\d+)\s+)?alarm:\s*(NOSPACE|CORRUPT)/.exec(text) ?? [];
    return name ? { memberID: BigInt(id), alarm: AlarmType[name as "NOSPACE" | "CORRUPT"] } : [];
  });
  const report = {
    ...newHealthReport(),
    header,
    reporterId,
    leaderId,
    unixMs: Date.now(),
    members,
  };
  const unknown = { uptimeMs: 0, leaderChanges: 0, heartbeatMs: 0 };
  const evaluation = evaluateCluster({ ...report, ...unknown, alarms });
  for (const problem of evaluation.problems) {
    if (!hasCode(problem, "no-space", "backend-quota")) continue;
    problem.details.push(
      "etcd keeps all history, unless a client or --auto-compaction-retention compacts it.",
    );
  }
  const problems = [
    ...versionProblems(members),
    ...evaluation.problems,
    notChecked(members, metrics),
  ];
  return { ...report, ...evaluation, ...summarize({ ...evaluation, problems }) };
}

/** Adds what only `view` knows about the etcd members to a Quorate member's report. */
function fillIn(report: HealthReport, view: HealthReport): HealthReport {
  const known = view.members.filter(runsEtcd);
  let { faultTolerance } = report;
  const members = report.members.map((member) => {
    const row = known.find(({ id }) => id === member.id);
    if (row === undefined) return member;
    const status = member.status === "reachable" && row.reachable ? row.status : member.status;
    const isLost = member.role !== "learner" && isWorking(member) && !isWorking({ status });
    if (isLost && faultTolerance > 0) faultTolerance--;
    return {
      ...member,
      status,
      report: row.report,
      etcdVersion: row.etcdVersion,
      raftLag: row.raftLag,
    };
  });
  const isNew = (problem: Problem): boolean =>
    hasCode(problem, "backend-quota", "member-not-serving", "not-checked") &&
    !report.problems.some(
      ({ code, memberId }) => code === problem.code && memberId === problem.memberId,
    );
  const problems = [
    ...versionProblems(view.members),
    ...report.problems,
    ...view.problems.filter(isNew),
  ];
  return {
    ...report,
    members,
    faultTolerance,
    ...summarize({ members, faultTolerance, problems }),
  };
}

function versionProblems(members: readonly MemberHealth[]): Problem[] {
  const replaced = members.filter(({ report }) => report?.version);
  const old = members.filter(
    (member) => runsEtcd(member) && compareMajorMinor(member.etcdVersion, MIN_PEER_VERSION) < 0,
  );
  if (replaced.length === 0 || old.length === 0) return [];
  return [
    newProblem("incompatible-versions", {
      summary: `Quorate on ${namesOf(replaced)} cannot join etcd ${old[0]!.etcdVersion} on ${namesOf(old)}`,
      details: [
        `Either stop and replace ${namesOf(old)} too, or reinstall etcd on ${namesOf(replaced)}. See docs/guides/migration.md.`,
      ],
    }),
  ];
}

function notChecked(members: readonly MemberHealth[], metrics: string): Problem {
  const etcd = members.filter(runsEtcd);
  const gaps = [
    ["commits", etcd.filter(({ report }) => report!.waits === undefined)],
    ["the quota", etcd.filter(({ report }) => report!.resources.length === 0)],
    ["peer connections", metrics === "" ? etcd : []],
    [
      "anything but the peer connection",
      members.filter(({ reachable, report }) => reachable && !report),
    ],
  ] as const;
  const more = gaps.flatMap(([what, where]) =>
    where.length > 0 ? `${what} on ${namesOf(where)}` : [],
  );
  return newProblem("not-checked", {
    summary: `${namesOf(etcd)} ${etcd.length === 1 ? "runs" : "run"} etcd, so not everything was checked`,
    details: [
      "Not checked: disks, memory, growth, certificates, failed requests and backups.",
      ...(more.length > 0 ? [`This client also failed to check ${listOf(more)}.`] : []),
      "To compare the members' data, run Quorate's \"etcd validate --migration\" on one of them.",
    ],
  });
}
