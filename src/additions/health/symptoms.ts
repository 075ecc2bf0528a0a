// The symptoms: what clients experience, measured without any assumption about the cause. A symptom
// always degrades the status, so an outage that no cause check (problems.ts) anticipates is still
// reported.
//
//   symptom                               measured by
//   writes do not commit                  wait-monitor.ts
//   a member is not serving               wait-monitor.ts, the status poll
//   requests are failing                  wire/request-outcomes.ts
//
// A rule here states only what was measured. root-causes.ts adds what is known about the cause.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf, numberText, percentOf } from "../../base/english.ts";
import { isLongWait, THRESHOLDS } from "../../base/health-thresholds.ts";
import { displayName, requestTotals } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, namesOf, serviceChecks } from "./observation.ts";

export function findSymptoms(cluster: Cluster): KnownProblem[] {
  return [...writeSymptoms(cluster), ...memberSymptoms(cluster), ...requestSymptoms(cluster)];
}

function writeSymptoms(cluster: Cluster): KnownProblem[] {
  const { hasQuorum, reporter, reporting } = cluster;
  // A deposed leader may not have noticed yet, so there can be several.
  const leaders = reporting.filter(({ id, report }) => report.leaderId === id);
  const waitsMs = leaders.map(({ report }) => report.waits?.commitMs ?? 0);
  // A follower with a hung disk keeps naming a leader that is gone.
  const hasLostLeader =
    leaders.length === 0 &&
    cluster.voters.some(({ report }) => report?.diskHung) &&
    cluster.voters.every((one) => !one.reachable || isLongWait(one.report?.waits?.commitMs ?? 0));
  if (!hasQuorum || hasLostLeader) {
    const details = [`${reporter} has no leader, or cannot reach a quorum.`];
    return [newProblem("writes-not-committing", { summary: "writes cannot commit", details })];
  }
  if (leaders.length > 0 && waitsMs.every(isLongWait)) {
    const waited = shortDurationText(waitsMs[0]!);
    const missing = cluster.voters.filter(({ reachable }) => !reachable);
    const details = [
      `${displayName(leaders[0]!)} is the leader, but has been waiting for a quorum to store a write for ${waited}.`,
      ...(missing.length > 0
        ? [`Start or reconnect ${namesOf(missing)}, which may be enough to restore the quorum.`]
        : []),
    ];
    const summary = "writes are not committing";
    return [newProblem("writes-not-committing", { summary, details })];
  }
  return [];
}

function memberSymptoms(cluster: Cluster): KnownProblem[] {
  const affected = cluster.members
    .map((member) => ({ member, findings: findingsOf(member) }))
    .filter(({ findings }) => findings.length > 0);
  return affected.map(({ member, findings }) => {
    const name = displayName(member);
    return newProblem("member-not-serving", {
      severity: affected.length === cluster.members.length ? "CRITICAL" : "WARNING",
      memberId: member.id,
      summary: `${name} ${findings[0]!.summary}`,
      details: findings.map(({ evidence }) => evidence),
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

interface Finding {
  /** Follows the member's name. */
  readonly summary: string;
  readonly evidence: string;
}

/** Returns the ways in which a member is failing its clients, the most fundamental first. */
function findingsOf({ reachable, report, status }: Cluster["members"][number]): Finding[] {
  if (!reachable) return [{ summary: "is not responding", evidence: "It has sent no report." }];
  if (report?.quarantined || report?.sheddingClients) {
    return [{ summary: "is out of service", evidence: "It is rejecting its clients." }];
  }
  const { commitMs = 0, applyMs = 0, readMs = 0, writeMs = 0, pauseMs = 0 } = report?.waits ?? {};
  const waits = [
    [applyMs, "is not keeping up with committed writes", "Its data is out of date by at least"],
    [commitMs, "is not committing writes", "It has been waiting for a commit or a leader for"],
    [readMs, "cannot serve linearizable reads", "It has served no linearizable read for"],
    [writeMs, "is failing its clients' writes", "All of its writes have failed or been slow for"],
    [pauseMs, "is pausing repeatedly", "It has been freezing for over a second at a time for"],
  ] as const;
  const findings = waits
    .filter(([durationMs]) => isLongWait(durationMs))
    .map(([durationMs, summary, evidence]) => ({
      summary,
      evidence: `${evidence} ${shortDurationText(durationMs)}.`,
    }));
  if (findings.length > 0 || status !== "lagging") return findings;
  return [{ summary: "is not replicating", evidence: "It is not acknowledging the leader's log." }];
}

function requestSymptoms({ members, reporting }: Cluster): KnownProblem[] {
  const totals = requestTotals(members);
  // Evaluated separately, because successful reads would hide that every write is failing.
  const kinds = [
    ["write", "failedWrites", totals.writes],
    ["read", "failedReads", totals.reads],
  ] as const;
  return kinds.flatMap(([noun, field, total]) => {
    const failed = totals[field];
    const ratio = failed / total;
    if (failed < THRESHOLDS.failedRequestsMinCount) return [];
    if (ratio <= THRESHOLDS.failedRequestsWarningRatio) return [];
    const failing = members.filter((member) => requestTotals([member])[field] > 0);
    return newProblem("failed-requests", {
      severity: ratio > THRESHOLDS.failedRequestsCriticalRatio ? "CRITICAL" : "WARNING",
      summary: `${percentOf(failed, total)} of ${noun}s failed in the last minute`,
      details: [
        `${numberText(failed)} of ${countOf(total, noun)} timed out, ended with a server error or were rejected for lack of capacity.`,
        // Nothing is known about the requests of a member that has not reported.
        ...(reporting.length === members.length && failing.length < members.length
          ? [`All of them were sent to ${namesOf(failing)}.`]
          : []),
      ],
      checks: noun === "write" ? ["etcdctl top"] : [],
    });
  });
}
