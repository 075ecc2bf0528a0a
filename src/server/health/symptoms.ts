// The symptoms: what clients experience, measured without any assumption about the cause. A symptom
// always degrades the status, so an outage that no cause check (problems.ts) anticipates is still
// reported. deploy/alerts.yml tests the same measurements.
//
//   symptom                               measured by
//   writes do not commit                  stall-monitor.ts, the alarms
//   a member is not serving               stall-monitor.ts, the status poll
//   requests are failing                  wire/request-outcomes.ts
//   a client is locked out                auth/lockouts.ts
//   a member would not survive a restart  the daemon, from its TLS files and flags
//
// A rule here states only what was measured. root-causes.ts adds what is known about the cause.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf, numberText, percentOf } from "../../base/english.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { minOf } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import type {
  LockedOutClient,
  MemberHealth,
  Problem,
} from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName, newProblem, requestTotals } from "../../wire/health-report.ts";
import { selectorText } from "../admission/throttle-keys.ts";
import { type Cluster, groupBy, namesOf, serviceChecks } from "./observation.ts";
import { isStall } from "./stall-monitor.ts";

export function findSymptoms(cluster: Cluster): Problem[] {
  const writes = writeSymptoms(cluster);
  return [
    ...writes,
    // If no write can succeed, every member is affected, and none of them is to blame for it.
    ...(writes.length > 0 ? [] : memberSymptoms(cluster)),
    ...requestSymptoms(cluster),
    ...lockoutSymptoms(cluster),
    ...restartSymptoms(cluster),
  ];
}

function writeSymptoms(cluster: Cluster): Problem[] {
  const { hasQuorum, reporter, reporting, alarms } = cluster;
  const common = { severity: "CRITICAL", runbook: "not-serving" } as const;
  // A deposed leader may not have noticed yet, so there can be several.
  const leaders = reporting.filter(({ id, report }) => report.leaderId === id);
  const waitsMs = leaders.map(({ report }) => report.stalls?.commitMs ?? 0);
  if (!hasQuorum) {
    const details = [`${reporter} has no leader, or cannot reach a quorum.`];
    return [newProblem("writes-stalled", { ...common, summary: "writes cannot commit", details })];
  }
  if (leaders.length > 0 && waitsMs.every(isStall)) {
    const waited = shortDurationText(waitsMs[0]!);
    const missing = cluster.voters.filter(({ reachable }) => !reachable);
    const details = [
      `${displayName(leaders[0]!)} is the leader, but has been waiting for a quorum to store a write for ${waited}.`,
      ...(missing.length > 0
        ? [`Start or reconnect ${namesOf(missing)}, which may be enough to restore the quorum.`]
        : []),
    ];
    const summary = "writes are not committing";
    return [newProblem("writes-stalled", { ...common, summary, details })];
  }
  if (alarms.some(({ alarm }) => alarm === AlarmType.NOSPACE || alarm === AlarmType.CORRUPT)) {
    const summary = "an alarm is active, and writes are rejected";
    const checks = ["etcdctl alarm list"];
    return [newProblem("writes-rejected", { ...common, summary, details: [], checks })];
  }
  return [];
}

function memberSymptoms(cluster: Cluster): Problem[] {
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
      runbook: "not-serving",
    });
  });
}

interface Finding {
  /** Follows the member's name. */
  readonly summary: string;
  readonly evidence: string;
}

/** Returns the ways in which a member is failing its clients, the most fundamental first. */
function findingsOf({ reachable, report }: MemberHealth): Finding[] {
  if (!reachable) return [{ summary: "is not responding", evidence: "It has sent no report." }];
  if (report?.quarantined || report?.sheddingClients) {
    return [{ summary: "is out of service", evidence: "It is rejecting its clients." }];
  }
  const { commitMs = 0, applyMs = 0, readMs = 0, writeMs = 0, pauseMs = 0 } = report?.stalls ?? {};
  const stalls = [
    [applyMs, "is not keeping up with committed writes", "Its data is out of date by at least"],
    [commitMs, "is not committing writes", "It has been waiting for a commit or a leader for"],
    [readMs, "cannot serve linearizable reads", "It has served none of them for"],
    [writeMs, "is failing its clients' writes", "All of its writes have failed or been slow for"],
    [pauseMs, "is pausing repeatedly", "It has been freezing for over a second at a time for"],
  ] as const;
  return stalls
    .filter(([durationMs]) => isStall(durationMs))
    .map(([durationMs, summary, evidence]) => ({
      summary,
      evidence: `${evidence} ${shortDurationText(durationMs)}.`,
    }));
}

function requestSymptoms({ members, reporting }: Cluster): Problem[] {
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
      runbook: "failed-requests",
    });
  });
}

function lockoutSymptoms({ reporting }: Cluster): Problem[] {
  const lockouts = reporting.flatMap((member) =>
    member.report.lockedOutClients.map((lockout) => ({ member, lockout })),
  );
  return groupBy(lockouts, ({ lockout }) => lockoutSummary(lockout)).map((group) => {
    const [{ lockout }] = group;
    const members = [...new Set(group.map(({ member }) => member))];
    const rejections = group.reduce((sum, entry) => sum + entry.lockout.rejections, 0);
    const idleMs = minOf(group.map((entry) => entry.lockout.idleMs));
    return newProblem("client-locked-out", {
      severity: "WARNING",
      summary: lockoutSummary(lockout),
      details: [
        `${namesOf(members)} used to accept this client, but rejected its last ${countOf(rejections, "attempt")}, most recently ${shortDurationText(idleMs)} ago.`,
        `Error: ${printable(lockout.error)}.`,
      ],
      runbook: "locked-out-client",
    });
  });
}

function lockoutSummary({ client, credential }: LockedOutClient): string {
  const name = client === undefined ? "a client" : `the client ${selectorText(client)}`;
  const reason =
    credential === "permissions" ? "its requests are denied" : `its ${credential} is rejected`;
  return printable(`${name} is locked out, because ${reason}`);
}

function restartSymptoms({ reporting }: Cluster): Problem[] {
  return reporting.flatMap((member) => {
    const name = displayName(member);
    const common = { severity: "WARNING", memberId: member.id, runbook: "unsafe-restart" } as const;
    return member.report.restartRisks.map(({ kind, error }) =>
      kind === "force-new-cluster"
        ? newProblem("force-new-cluster", {
            ...common,
            summary: `${name} was started with --force-new-cluster`,
            details: [
              `If ${name} starts with that flag again, it removes all other members and splits the cluster.`,
              `Remove the flag from ${name}'s configuration first. This warning clears at its next startup.`,
            ],
          })
        : newProblem("tls-files-unusable", {
            ...common,
            summary: `${name} would fail to start, because a certificate or key file is unusable`,
            details: [
              `Error: ${printable(error)}.`,
              `${name} is still using its previous certificates. Fix the files before you restart it.`,
            ],
          }),
    );
  });
}
