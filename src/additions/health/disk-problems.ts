// The rules for problems with the speed of a member's disk. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { quorumOf } from "../../raft/quorum.ts";
import {
  HISTORY_SECONDS,
  isDiskSlow,
  SLOW_WRITE_MS,
  slowLatencies,
} from "../../server/disk/disk-latency.ts";
import { displayName } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, namesOf, onHost, type ReportingMember } from "./observation.ts";

export function hungDiskProblems({ reporting, voters }: Cluster): KnownProblem[] {
  const writers = voters.filter(({ reachable, report }) => reachable && !report?.diskHung);
  const canCommit = writers.length >= quorumOf(voters.length);
  const missing = voters.filter(({ reachable }) => !reachable);
  return reporting.flatMap((member) => {
    const { diskHung, sheddingClients } = member.report;
    if (!diskHung) return sheddingClients ? recoveringProblem(member) : [];
    const name = displayName(member);
    const isBlocking = !canCommit && member.role !== "learner";
    const details = [
      `${name} has been waiting for a disk operation for ${shortDurationText(member.report.diskHangMs)}.`,
      sheddingClients
        ? `${name} has disconnected its clients, and will return to service by itself when the disk recovers.`
        : `${name} is keeping its clients, because it has no evidence that other members can serve them better. Their requests may time out.`,
    ];
    if (isBlocking) {
      details.push(
        missing.length === 0
          ? "Too few voting members have a working disk for a quorum."
          : `The remaining members are too few for a quorum. Start or reconnect ${namesOf(missing)}.`,
      );
    }
    return newProblem("disk-hung", {
      severity: isBlocking ? "CRITICAL" : "WARNING",
      memberId: member.id,
      summary: `${name}'s disk is hung`,
      details,
      checks: [onHost("dmesg | tail -n 30", member), onHost("iostat -x 1 5", member)],
    });
  });
}

function recoveringProblem(member: ReportingMember): KnownProblem {
  return newProblem("disk-hung", {
    memberId: member.id,
    summary: `${displayName(member)} is recovering from a disk hang`,
    details: [
      "It will accept clients again once it has caught up and its disk has stayed responsive for a few seconds.",
    ],
  });
}

export function slowDiskProblems({ reporting, members }: Cluster): KnownProblem[] {
  const slowMembers = reporting.filter(
    ({ report }) => !report.diskHung && isDiskSlow(report.walSyncMs),
  );
  const isEveryDiskSlow = members.length > 1 && slowMembers.length === members.length;
  return slowMembers.map((member) => {
    const name = displayName(member);
    const latencies = slowLatencies(member.report.walSyncMs);
    const details = [
      `WAL writes took over ${SLOW_WRITE_MS} ms in ${latencies.length} of the last ${HISTORY_SECONDS} seconds, typically ${latencies[latencies.length >> 1]} ms.`,
    ];
    if (isEveryDiskSlow) {
      details.push("Every member's disk is slow, so look for shared storage or a heavy writer.");
    } else if (member.report.gaveUpLeadership && member.role !== "leader") {
      details.push(`${name} has given up leadership because of its disk.`);
    }
    return newProblem("slow-disk", {
      memberId: member.id,
      summary: `${name}'s disk is slow`,
      details,
      checks: [onHost("iostat -x 1 5", member), ...(isEveryDiskSlow ? ["etcdctl top"] : [])],
    });
  });
}
