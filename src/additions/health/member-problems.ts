// Rules for members that are serving normally right now, but whose recent history, settings or
// clients need attention. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { minOf } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import { selectorText } from "../../server/admission/throttle-keys.ts";
import type { LockedOutClient } from "../../wire/generated/messages/quorate.ts";
import { displayName, settingDifferences } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, groupBy, namesOf, onHost, serviceChecks } from "./observation.ts";

export function repairedProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const { quarantined, repairCount, lastRepairAgeMs } = member.report;
    const isRecent = lastRepairAgeMs < 1000 * THRESHOLDS.repairNoticeSeconds;
    if (quarantined || repairCount === 0 || !isRecent) return [];
    const name = displayName(member);
    return newProblem("member-repaired", {
      memberId: member.id,
      summary: `${name} repaired a corrupted file ${shortDurationText(lastRepairAgeMs)} ago`,
      details: [
        `${name} is serving again. The cause is not known, so check its disk and memory.`,
        ...(repairCount > 1 ? [`It has been repaired ${repairCount} times.`] : []),
      ],
      checks: [onHost("dmesg --level=err,warn", member)],
    });
  });
}

export function crashProblems(cluster: Cluster): KnownProblem[] {
  const total = cluster.members.reduce((sum, { report }) => sum + (report?.recentCrashes ?? 0), 0);
  return cluster.reporting.flatMap((member) => {
    const { recentCrashes, exitReason } = member.report;
    if (recentCrashes === 0) return [];
    // Require more than one crash of this member, because a power failure crashes every member
    // once. Apply the threshold to the cluster's total, because a bug may hit a different member
    // each time.
    const isRepeating = recentCrashes > 1 && total > THRESHOLDS.restartsWarningCount;
    return newProblem("member-crashed", {
      severity: isRepeating ? "WARNING" : "NOTICE",
      memberId: member.id,
      summary: `${displayName(member)} crashed or was killed ${countOf(recentCrashes, "time")} in the last ${THRESHOLDS.recentMinutes} minutes`,
      details: [
        exitReason === ""
          ? "It recorded no error, which points to SIGKILL, the OOM killer, a failed disk or a power failure."
          : `It last exited on an error: ${printable(exitReason)}.`,
        "A graceful restart resets this count.",
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

export function deletedFileProblems({ reporting }: Cluster): KnownProblem[] {
  return reporting
    .filter(({ report }) => report.filesDeleted)
    .map((member) => {
      const name = displayName(member);
      return newProblem("files-deleted", {
        memberId: member.id,
        summary: `${name}'s database or WAL has been deleted, moved or replaced`,
        details: [
          `${name} still has the files open, but would not find them after a restart. Unless they were only moved, it has stopped storing writes and voting.`,
          'Do not restart it. Run "etcdctl snapshot save" against it now, and then follow the runbook.',
        ],
      });
    });
}

export function taskProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) =>
    member.report.failingTasks.map(({ name, durationMs, error }) =>
      newProblem("task-failing", {
        memberId: member.id,
        summary: `${displayName(member)}'s ${printable(name)} has been ${error === "" ? "running" : "failing"} for ${shortDurationText(durationMs)}`,
        details: [
          error === ""
            ? "It should have ended long ago. The cause is not known."
            : `Error: ${printable(error)}.`,
        ],
        checks: serviceChecks(cluster, member, "logs"),
      }),
    ),
  );
}

export function configDriftProblems({ members }: Cluster): KnownProblem[] {
  const differences = settingDifferences(members);
  if (differences.length === 0) return [];
  return [
    newProblem("config-drift", {
      summary: "the members have different settings",
      details: [
        ...differences.map((difference) => `${difference}.`),
        "The cluster's behavior depends on which member a client reaches, and on which member leads.",
      ],
    }),
  ];
}

export function peerPortProblems({ reporting }: Cluster): KnownProblem[] {
  const exposed = reporting.filter(({ report }) => report.peerPortAdmitsClients);
  if (exposed.length === 0) return [];
  return [
    newProblem("peer-port-admits-clients", {
      summary: `client certificates are accepted on the peer port of ${namesOf(exposed)}`,
      details: [
        "The peer port trusts the clients' CA and allows any name. An application that can reach that port can act as a member, and so read and change all keys regardless of its permissions.",
        "Set --peer-cert-allowed-cn to the common names of all members, on one member at a time. etcd before 3.5.15 accepts only one name, so remove the list before you go back to such a release.",
      ],
    }),
  ];
}

export function lockoutProblems({ reporting }: Cluster): KnownProblem[] {
  const lockouts = reporting.flatMap((member) =>
    member.report.lockedOutClients.map((lockout) => ({ member, lockout })),
  );
  return groupBy(lockouts, ({ lockout }) => lockoutSummary(lockout)).map((group) => {
    const [{ lockout }] = group;
    const members = [...new Set(group.map(({ member }) => member))];
    const rejections = group.reduce((sum, entry) => sum + entry.lockout.rejections, 0);
    const idleMs = minOf(group.map((entry) => entry.lockout.idleMs));
    return newProblem("client-locked-out", {
      summary: lockoutSummary(lockout),
      details: [
        `${namesOf(members)} rejected ${countOf(rejections, "attempt")}, most recently ${shortDurationText(idleMs)} ago.`,
        `Error: ${printable(lockout.error)}.`,
      ],
    });
  });
}

function lockoutSummary({ client, credential }: LockedOutClient): string {
  const name = client === undefined ? "a client" : `the client ${selectorText(client)}`;
  return printable(
    credential === "permissions"
      ? `all recent requests of ${name} were denied`
      : `the ${credential} of ${name} was rejected repeatedly`,
  );
}

export function restartRiskProblems({ reporting }: Cluster): KnownProblem[] {
  return reporting.flatMap((member) => {
    const name = displayName(member);
    return member.report.restartRisks.map(({ kind, error }) =>
      kind === "force-new-cluster"
        ? newProblem("force-new-cluster", {
            memberId: member.id,
            summary: `${name} was started with --force-new-cluster`,
            details: [
              `If ${name} starts with that flag again, it removes all other members and splits the cluster.`,
              `Remove the flag from ${name}'s configuration first. This warning clears at its next startup.`,
            ],
          })
        : newProblem("tls-files-unusable", {
            memberId: member.id,
            summary: `${name} would fail after a restart, because a certificate or key file is unusable`,
            details: [
              `Error: ${printable(error)}.`,
              `${name} is still using its previous certificates. Fix the files before you restart it.`,
            ],
          }),
    );
  });
}
