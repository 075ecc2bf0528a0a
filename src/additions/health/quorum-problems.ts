// The rules for quorum, membership and unreachable members. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { printable, shellWord } from "../../base/printable.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText } from "../../state/members.ts";
import type { MemberHealth } from "../../wire/generated/messages/quorate.ts";
import { DNS_CAUSE, displayName, resourceName, usageText } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { certificateName } from "./certificate-problems.ts";
import { type Cluster, namesOf, serviceChecks } from "./observation.ts";
import { hasDnsError, hasProbeError, hasTlsError, isConnected } from "./probe-errors.ts";

/**
 * How long a member must be unreachable before we suggest replacing it. A reboot or an upgrade can
 * take this long.
 */
const REPLACE_AFTER_MS: number = 30 * 60_000;

export function quorumProblems(cluster: Cluster): KnownProblem[] {
  const { hasQuorum, voters, reporter, reporterId: memberId } = cluster;
  if (hasQuorum) return [];
  const missing = voters.filter((voter) => !isConnected(voter));
  const quorum = quorumOf(voters.length);
  const connected = voters.length - missing.length;
  const observed = `${reporter} can reach ${connected} of ${voters.length} voting members, including itself. Quorum is ${quorum}.`;
  const checks = ["etcdctl status --cluster"];
  if (cluster.isMigratingFrom34 && connected < quorum) {
    const summary = `${reporter} is waiting for Quorate to start on ${namesOf(missing)}`;
    const details = [
      "Quorate cannot form a quorum with etcd 3.4. The cluster serves once a majority of the voters runs Quorate. See docs/guides/migration.md.",
    ];
    return [newProblem("no-leader", { memberId, summary, details, checks })];
  }
  if (connected >= quorum) {
    const canElect = voters.some((voter) => isConnected(voter) && !voter.report?.quarantined);
    return [
      newProblem("no-leader", {
        memberId,
        summary: `${reporter} has no leader`,
        details: [
          observed,
          canElect
            ? "An election normally takes a few seconds. If there is still no leader after that, look for the cause in the members' logs."
            : "Every reachable voting member is quarantined, and a quarantined member cannot become the leader.",
        ],
        checks,
      }),
    ];
  }
  const isTlsFailure = missing.some(hasTlsError);
  const dnsCause = missing.some(hasDnsError) ? DNS_CAUSE : "";
  // The runbook for quorum loss ends in a forced recovery, so it needs evidence that processes are
  // gone. A member that times out may be paused or partitioned.
  const stopped = missing.filter((voter) => hasProbeError(voter, "refused"));
  const runbook = voters.length - stopped.length < quorum ? "quorum-loss" : undefined;
  return [
    newProblem("no-quorum", {
      memberId,
      summary: `${reporter} cannot reach a quorum${isTlsFailure ? " because TLS handshakes are failing" : dnsCause}`,
      details: [observed, `${reporter} cannot serve writes or linearizable reads.`],
      checks,
      runbook: isTlsFailure ? "certificates" : runbook,
    }),
  ];
}

export function unreachableProblems(cluster: Cluster): KnownProblem[] {
  return cluster.members.flatMap((member) => {
    if (member.status === "TLS error") return [peerTlsProblem(cluster, member)];
    if (member.status === "not started") return [notStartedProblem(cluster, member)];
    return member.status === "unreachable" ? [unreachableProblem(cluster, member)] : [];
  });
}

function unreachableProblem(cluster: Cluster, member: MemberHealth): KnownProblem {
  const { reporter, hasQuorum, uptimeMs } = cluster;
  const { id, lastContactMs, probeError, peerUrls, role } = member;
  const name = displayName(member);
  // `lastContactMs` is -1 if the member has not responded since the reporter started.
  const contact =
    lastContactMs < 0
      ? `no contact since ${reporter} started ${shortDurationText(uptimeMs)} ago`
      : `last report ${shortDurationText(lastContactMs)} ago`;
  if (hasProbeError(member, "previous-incarnation")) {
    return newProblem("member-previous-incarnation", {
      memberId: id,
      summary: `${name} appears to have data from before the last restore`,
      details: [
        `${reporter} rejects peer connections from ${name}, because the old data could overwrite newer writes.`,
        `${name} can still serve stale serializable reads. Stop ${name}, then replace it with "etcdctl member replace".`,
      ],
    });
  }
  const problem = newProblem("member-unreachable", {
    memberId: id,
    summary: `${name} is unreachable`,
    details: [
      `Error seen by ${reporter}: ${probeError || "no response"}${uptimeMs > 0 ? ` (${contact})` : ""}.`,
    ],
  });
  if (hasProbeError(member, "wrong-cluster")) {
    problem.summary = `${name}'s peer URL is served by a different cluster`;
    problem.details.push(
      `${name} may have been restored separately, started with --force-new-cluster, or bootstrapped as a new cluster.`,
    );
    problem.checks.push("etcdctl status --cluster");
    problem.runbook = "split-brain";
    return problem;
  }
  if (hasDnsError(member)) {
    problem.summary += DNS_CAUSE;
    problem.details.push(
      `Check the name servers in /etc/resolv.conf on ${reporter}, and ${name}'s DNS records. In Kubernetes, a pod that is down has no records.`,
    );
    if (member.raftConnected) {
      problem.details.push(onlyStreamsWorkText(name));
      return problem;
    }
  } else if (hasProbeError(member, "refused")) {
    problem.details.push(
      `${name} is probably not running. A firewall could also be rejecting the connection.`,
    );
  } else {
    problem.details.push(
      `The cause is not known. ${name} may be down, overloaded or cut off by the network.`,
    );
  }
  const { resources = [], recentCrashes = 0, exitReason = "" } = member.report ?? {};
  for (const resource of resources.filter(({ severity }) => severity !== "")) {
    problem.details.push(`It last reported ${usageText(resource)} for ${resourceName(resource)}.`);
  }
  if (recentCrashes > 0 && exitReason !== "") {
    problem.details.push(`Shortly before, it had exited on an error: ${printable(exitReason)}.`);
  }
  problem.checks = serviceChecks(cluster, member, "status");
  if (hasQuorum && (lastContactMs < 0 ? uptimeMs : lastContactMs) >= REPLACE_AFTER_MS) {
    const urls = peerUrls.length === 0 ? "<url>" : shellWord(peerUrls.join(","));
    const learner = role === "learner" ? " --learner" : "";
    problem.details.push(
      `The fix below replaces ${name}. Use it only if ${name}'s host or data is permanently lost.`,
    );
    problem.fixes.push(
      `etcdctl member remove ${idText(id)}`,
      `etcdctl member add ${member.name === "" ? "<name>" : shellWord(member.name)} --peer-urls ${urls}${learner}`,
    );
  }
  return problem;
}

function onlyStreamsWorkText(name: string): string {
  return `The existing Raft connection to ${name} still works, but a new connection would fail.`;
}

function peerTlsProblem({ reporter, unixMs }: Cluster, member: MemberHealth): KnownProblem {
  const expired = (member.report?.certificates ?? []).filter(
    ({ kind, expiresUnixMs }) => kind !== "client" && expiresUnixMs <= unixMs,
  );
  const name = displayName(member);
  const details = [
    `Error seen by ${reporter}: ${member.probeError}.`,
    ...expired.map(
      (certificate) =>
        `According to ${name}'s last report, its ${certificateName(certificate)} in ${certificate.source} expired ${shortDurationText(unixMs - certificate.expiresUnixMs)} ago.`,
    ),
  ];
  if (member.raftConnected) details.push(onlyStreamsWorkText(name));
  return newProblem("peer-tls", {
    memberId: member.id,
    summary: `the TLS handshake with ${name} is failing`,
    details,
  });
}

function notStartedProblem(cluster: Cluster, member: MemberHealth): KnownProblem {
  return newProblem("member-not-started", {
    memberId: member.id,
    summary: `member ${displayName(member)} was added but has not started`,
    details: [
      `Error seen by ${cluster.reporter}: ${member.probeError || "no response"}.`,
      'Start the member with the settings that "etcdctl member add" printed. If it was added by mistake, remove it.',
    ],
    checks: serviceChecks(cluster, member, "status"),
  });
}

export function repeatedSnapshotProblems(cluster: Cluster): KnownProblem[] {
  return cluster.members.flatMap((member) => {
    const sender = cluster.reporting.find(({ report }) =>
      report.repeatedSnapshotsTo.includes(member.id),
    );
    if (sender === undefined || !member.reachable) return [];
    return newProblem("repeated-snapshots", {
      memberId: member.id,
      summary: `${displayName(member)} has been sent more than one snapshot and has not caught up`,
      details: [
        `The transfers are failing, the member is slower than the cluster's writes, or ${displayName(sender)} has too little disk space to keep its WAL for the member.`,
      ],
      checks: serviceChecks(cluster, sender, "logs"),
    });
  });
}

export function voterCountProblems({ voters, members, hasQuorum }: Cluster): KnownProblem[] {
  // Warn only about two voters. A single member is a deliberate choice, whereas two members are
  // less available than one.
  if (voters.length !== 2 || !hasQuorum) return [];
  const learner = members.find(({ role }) => role === "learner");
  return [
    newProblem("no-fault-tolerance", {
      summary: "no fault tolerance",
      details: [
        "The cluster has 2 voting members and needs both for quorum. Add a third member as a learner, and promote it when it has caught up.",
      ],
      fixes: [
        learner === undefined
          ? "etcdctl member add <name> --peer-urls <url> --learner"
          : `etcdctl member promote ${idText(learner.id)}`,
      ],
    }),
  ];
}

export function electionProblems({ leaderChanges }: Cluster): KnownProblem[] {
  if (leaderChanges <= THRESHOLDS.leaderChangesNoticeCount) return [];
  const summary = `the leader changed ${leaderChanges} times in the last ${THRESHOLDS.recentMinutes} minutes`;
  const details = [
    "Leadership transfers are not counted. The likely causes are crashes, network problems, a slow disk or CPU starvation.",
  ];
  return [newProblem("leader-changes", { summary, details })];
}
