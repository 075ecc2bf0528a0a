// The rules for corrupted, diverged and unconfirmed data. See problems.ts for the conventions.

import { listOf } from "../../base/english.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { pushAll } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName, memberNameById } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, namesOf, serviceChecks } from "./observation.ts";

export function quarantineProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const { quarantined, repairError } = member.report;
    if (!quarantined) return [];
    const isStuck = repairError !== "";
    return newProblem("quarantined", {
      severity: isStuck ? "CRITICAL" : "WARNING",
      memberId: member.id,
      summary: `${displayName(member)} is quarantined because its database is corrupted`,
      details: [
        "The member rejects client requests, but still stores log entries.",
        "Although it votes, it does not count toward fault tolerance, because it cannot take over as the leader.",
        isStuck
          ? `Automatic repair is failing: ${printable(repairError)}.`
          : "It is fetching a snapshot from a peer and will return to service by itself.",
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

export function evictedDataProblems({ reporting }: Cluster): KnownProblem[] {
  return reporting.flatMap((member) => {
    const paths = member.report.evictedDataPaths;
    if (paths.length === 0) return [];
    return newProblem("evicted-data", {
      memberId: member.id,
      summary: `${displayName(member)} has rejoined the cluster, and its old data still uses disk space`,
      details: [
        `The old data is in ${printable(paths.join(", "))}. Delete it once all members are healthy.`,
        "The usual cause is that the member started before its volume was mounted.",
      ],
    });
  });
}

export function divergenceProblems(cluster: Cluster): KnownProblem[] {
  const { members, alarms, isDivergenceDecided } = cluster;
  const corrupt = alarms.filter(({ alarm }) => alarm === AlarmType.CORRUPT);
  const diverged = members.filter(
    ({ id, diverged }) => diverged || corrupt.some(({ memberID }) => memberID === id),
  );
  if (diverged.length === 0 && corrupt.length === 0) return [];
  // If the reporter's own comparison has found no diverged member, use the members that the CORRUPT
  // alarms name to decide whether only a minority has diverged.
  const isMinority = members.some((member) => member.diverged)
    ? isDivergenceDecided
    : diverged.length > 0 && diverged.length <= members.length / 2;
  const details = ["Possible causes are disk corruption, copied files or a partial restore."];
  if (corrupt.length > 0) details.push("The CORRUPT alarm is active, so writes are rejected.");
  if (!isMinority) pushAll(details, disputeDetails(cluster));
  return [
    newProblem("diverged", {
      summary: isMinority
        ? `${namesOf(diverged)} ${diverged.length === 1 ? "has" : "have"} diverged from the majority`
        : "members have diverged, and no independent majority agrees",
      details,
      checks: ["etcdctl endpoint hashkv --cluster -w table"],
    }),
  ];
}

/** A member withholds snapshots without a dispute only if it has lost its provenance record. */
export function unconfirmedDataProblems({ members, reporting }: Cluster): KnownProblem[] {
  return reporting
    .filter(({ report }) => report.withheldFrom.length > 0 && report.disputedBy.length === 0)
    .map((member) => {
      const name = displayName(member);
      const waiting = member.report.withheldFrom.map((id) => memberNameById({ members }, id));
      return newProblem("diverged", {
        memberId: member.id,
        summary: `${name} may have diverged, and is withholding a snapshot from ${listOf(waiting)}`,
        details: [
          `${name} has found a corrupted local record, quorate-provenance, and too few members have confirmed its data since. Start any member that is down.`,
        ],
        checks: ["etcdctl endpoint hashkv --cluster -w table"],
      });
    });
}

/** Explains why the cluster cannot decide which data is correct, and what it holds back. */
function disputeDetails({ members, reporting }: Cluster): string[] {
  const namesById = (ids: readonly bigint[]): string =>
    listOf(ids.map((id) => memberNameById({ members }, id)));
  const details: string[] = [];
  for (const member of reporting) {
    const { disputedBy, withheldFrom } = member.report;
    const name = displayName(member);
    if (disputedBy.length > 0) details.push(`${name} disagrees with ${namesById(disputedBy)}.`);
    if (withheldFrom.length > 0) {
      details.push(`${name} is withholding a snapshot from ${namesById(withheldFrom)}.`);
    }
  }
  for (const id of new KeyedSet(reporting.flatMap(({ report }) => report.unverifiedCopies))) {
    details.push(
      `${namesById([id])} has an unverified copy of another member's data, so it does not count.`,
    );
  }
  details.push(
    "No member is repaired automatically. Start any member that is down, or follow the runbook to decide which data is correct.",
  );
  return details;
}
