// The rules for problems with the speed of a member's disk. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Problem } from "../../wire/generated/messages/quorate.ts";
import { displayName, newProblem } from "../../wire/health-report.ts";
import { type Cluster, onHost, type ReportingMember } from "./observation.ts";

export function stalledDiskProblems({ reporting, voters }: Cluster): Problem[] {
  const writers = voters.filter(({ reachable, report }) => reachable && !report?.diskStalled);
  const canCommit = writers.length >= quorumOf(voters.length);
  return reporting.flatMap((member) => {
    const { diskStalled, sheddingClients } = member.report;
    if (!diskStalled) return sheddingClients ? recoveringProblem(member) : [];
    const name = displayName(member);
    const isBlocking = !canCommit && member.role !== "learner";
    const details = [
      `${name} has been waiting for a disk operation for ${shortDurationText(member.report.diskStallMs)}.`,
      sheddingClients
        ? `${name} has disconnected its clients, and will return to service by itself when the disk recovers.`
        : `${name} is keeping its clients, because it has no evidence that other members can serve them better. Their requests may time out.`,
    ];
    if (isBlocking) details.push("Too few voting members have a working disk for a quorum.");
    return newProblem("disk-stalled", {
      severity: isBlocking ? "CRITICAL" : "WARNING",
      memberId: member.id,
      summary: `${name}'s disk is stalled`,
      details,
      checks: [onHost("dmesg | tail -n 30", member), onHost("iostat -x 1 5", member)],
      runbook: "stalled-disk",
    });
  });
}

function recoveringProblem(member: ReportingMember): Problem {
  return newProblem("disk-stalled", {
    severity: "WARNING",
    memberId: member.id,
    summary: `${displayName(member)} is recovering from a disk stall`,
    details: [
      "It will accept clients again once it has caught up and its disk has stayed responsive for a few seconds.",
    ],
    runbook: "stalled-disk",
  });
}
