// Turns the observations of one member, called the reporter, into a health status for the cluster
// and a list of problems. The functions in this module have no side effects.
//
// Whether clients are affected is decided by the symptoms (symptoms.ts). The rules here are cause
// checks. They explain a symptom or warn of a future one, and cannot improve the status.
//
// Wrong advice during an outage is worse than none, so every rule follows these conventions:
//
// - State what was observed and by which member. One member cannot distinguish a failed peer from a
//   network partition; `etcdctl status` can, by comparing the reports of several members.
// - If the cause is not known, say so and suggest a read-only check instead of a fix.
// - Suggest a destructive command only after the evidence has ruled out a transient failure.

import { isLongWait } from "../../base/health-thresholds.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { HealthReport, MemberHealth } from "../../wire/generated/messages/quorate.ts";
import {
  connectedGroup,
  isWorking,
  type MemberState,
  memberNameById,
  summarize,
} from "../../wire/health-report.ts";
import { type KnownProblem, PROBLEMS } from "../../wire/problem-table.ts";
import {
  archiveProblems,
  backupProblems,
  closedTimelineProblems,
  lostBackupProblems,
  noBackupProblems,
} from "./backup-problems.ts";
import {
  noSpaceProblems,
  resourceProblems,
  retentionProblems,
  throttleProblems,
} from "./capacity-problems.ts";
import { certificateProblems } from "./certificate-problems.ts";
import {
  divergenceProblems,
  evictedDataProblems,
  quarantineProblems,
  unconfirmedDataProblems,
} from "./data-problems.ts";
import { hungDiskProblems, slowDiskProblems } from "./disk-problems.ts";
import { clockProblems, starvationProblems } from "./host-problems.ts";
import {
  configDriftProblems,
  crashProblems,
  deletedFileProblems,
  lockoutProblems,
  peerPortProblems,
  repairedProblems,
  restartRiskProblems,
  taskProblems,
} from "./member-problems.ts";
import { blockedLinks, linkProblems } from "./network-problems.ts";
import type { Cluster, ClusterObservation, ReportingMember } from "./observation.ts";
import { hasTlsError, isConnected } from "./probe-errors.ts";
import {
  electionProblems,
  quorumProblems,
  repeatedSnapshotProblems,
  unreachableProblems,
  voterCountProblems,
} from "./quorum-problems.ts";
import { explainSymptoms } from "./root-causes.ts";
import { findSymptoms } from "./symptoms.ts";

type CauseCheck = (cluster: Cluster) => KnownProblem[];

/** In the order in which they are listed, which puts a cause before its consequences. */
const CAUSE_CHECKS: readonly CauseCheck[] = [
  quarantineProblems,
  hungDiskProblems,
  quorumProblems,
  divergenceProblems,
  unconfirmedDataProblems,
  noSpaceProblems,
  unreachableProblems,
  starvationProblems,
  linkProblems,
  repeatedSnapshotProblems,
  slowDiskProblems,
  clockProblems,
  certificateProblems,
  resourceProblems,
  crashProblems,
  deletedFileProblems,
  taskProblems,
  restartRiskProblems,
  lockoutProblems,
  repairedProblems,
  configDriftProblems,
  peerPortProblems,
  evictedDataProblems,
  retentionProblems,
  throttleProblems,
  voterCountProblems,
  lostBackupProblems,
  closedTimelineProblems,
  backupProblems,
  archiveProblems,
  electionProblems,
  noBackupProblems,
];

/** Tests pass no `causeChecks`, to show that the symptoms are enough to detect every outage. */
export function evaluateCluster(
  observation: ClusterObservation,
  causeChecks: readonly CauseCheck[] = CAUSE_CHECKS,
): Pick<HealthReport, "status" | "summary" | "faultTolerance" | "members" | "problems"> {
  const { reporterId, leaderId } = observation;
  const members = observation.members.map((observed) => ({
    ...observed,
    status: statusOf(observed, observation),
  }));
  const voters = members.filter(({ role }) => role !== "learner");
  const quorum = quorumOf(voters.length);
  const hasQuorum = leaderId !== 0n && voters.filter(isConnected).length >= quorum;
  const cluster: Cluster = {
    ...observation,
    members,
    voters,
    hasQuorum,
    reporter: memberNameById({ members }, reporterId),
    reporting: members.filter(
      (candidate): candidate is ReportingMember =>
        candidate.reachable && candidate.report !== undefined,
    ),
  };
  const symptoms = findSymptoms(cluster);
  const causes = causeChecks.flatMap((check) => check(cluster));
  const problems = explainSymptoms([...symptoms, ...causes], leaderId);
  const canCommit = !symptoms.some(({ code }) => code === "writes-not-committing");
  const blocked = blockedLinks(cluster);
  const working = connectedGroup(
    voters.filter(isWorking),
    (a, b) => !blocked.some(({ from, to }) => from === a && to === b),
  );
  const faultTolerance = canCommit ? Math.max(0, working.length - quorum) : -1;
  const degradedIds = new KeyedSet(
    problems
      .filter(({ code, severity }) => PROBLEMS[code].kind !== "risk" && severity !== "NOTICE")
      .map(({ memberId }) => memberId),
  );
  for (const member of members) {
    if (member.status === "healthy" && degradedIds.has(member.id)) member.status = "degraded";
  }
  return { ...summarize({ members, faultTolerance, problems }), members, faultTolerance };
}

function statusOf(member: MemberHealth, { members, leaderId }: ClusterObservation): MemberState {
  if (!member.reachable) {
    if (hasTlsError(member)) return "TLS error";
    return member.name === "" && member.lastContactMs < 0 ? "not started" : "unreachable";
  }
  if (member.report?.quarantined) return "quarantined";
  if (member.report?.filesDeleted) return "files deleted";
  if (member.diverged) return "diverged";
  if (member.report?.diskHung || member.report?.sheddingClients) return "hung";
  const reports = members.flatMap(({ reachable, report }) => (reachable && report) || []);
  if (reports.some(({ withheldFrom }) => withheldFrom.includes(member.id))) return "needs snapshot";
  const { applyMs = 0, commitMs = 0 } = member.report?.waits ?? {};
  // The members learn of a new leader at slightly different times.
  const hasNoLeader = (member.report?.leaderId ?? leaderId) === 0n;
  if (hasNoLeader && (leaderId === 0n || isLongWait(commitMs))) return "no leader";
  // A member can answer heartbeats and probes although log entries do not reach it.
  const leader = members.find(({ id, reachable }) => reachable && id === leaderId);
  const isCutOff = leader?.report?.notReplicatingTo.includes(member.id);
  if (isCutOff || isLongWait(Math.max(applyMs, member === leader ? 0 : commitMs))) return "lagging";
  // Go etcd sends no report, so all that is known is that it responds.
  return member.report === undefined ? "reachable" : "healthy";
}
