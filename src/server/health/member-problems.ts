// Rules for members that are serving normally right now, but whose recent history or settings need
// attention. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Problem } from "../../wire/generated/messages/quorate.ts";
import {
  displayName,
  newProblem,
  recentlyRestarted,
  settingDifferences,
} from "../../wire/health-report.ts";
import { type Cluster, onHost, serviceChecks } from "./observation.ts";

export function repairedProblems(cluster: Cluster): Problem[] {
  return cluster.reporting.flatMap((member) => {
    const { quarantined, repairCount, lastRepairAgeMs } = member.report;
    const leftMs = 1000 * THRESHOLDS.repairWarningSeconds - lastRepairAgeMs;
    if (quarantined || repairCount === 0 || leftMs <= 0) return [];
    const name = displayName(member);
    return newProblem("member-repaired", {
      severity: "WARNING",
      memberId: member.id,
      summary: `${name} repaired its corrupted database ${shortDurationText(lastRepairAgeMs)} ago`,
      details: [
        `${name} is serving again, with a copy of a peer's data. The cause is not known, so check its disk and memory.`,
        ...(repairCount > 1 ? [`It has been repaired ${repairCount} times.`] : []),
        `This warning clears in ${shortDurationText(leftMs)}, or when the member is replaced.`,
      ],
      checks: [onHost("dmesg --level=err,warn", member)],
      runbook: "corrupted-member",
    });
  });
}

export function restartProblems(cluster: Cluster): Problem[] {
  return cluster.reporting.flatMap((member) => {
    const { recentCrashes } = member.report;
    if (recentCrashes <= THRESHOLDS.restartsWarningCount) return [];
    return newProblem("member-restarting", {
      severity: "WARNING",
      memberId: member.id,
      summary: `${displayName(member)} crashed or was killed ${recentCrashes} times in the last ${THRESHOLDS.restartsWindowMinutes} minutes`,
      details: [
        "It started each time without having shut down gracefully. The cause is not known.",
      ],
      checks: serviceChecks(cluster, member, "logs"),
      runbook: "member-down",
    });
  });
}

export function configDriftProblems({ members }: Cluster): Problem[] {
  // Flags differ in the middle of a rolling change, and the script that makes the change may be
  // waiting for a healthy cluster. `etcdctl status` still lists the differences.
  if (recentlyRestarted(members).length > 0) return [];
  const differences = settingDifferences(members);
  if (differences.length === 0) return [];
  return [
    newProblem("config-drift", {
      severity: "WARNING",
      summary: "the members have different settings",
      details: [
        ...differences.map((difference) => `${difference}.`),
        "The cluster's behavior depends on which member a client reaches, and on which member leads.",
      ],
      runbook: "config-drift",
    }),
  ];
}
