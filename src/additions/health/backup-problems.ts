// The rules for backups. See problems.ts for the conventions.

import { shortDurationText } from "../../base/duration-text.ts";
import { printable } from "../../base/printable.ts";
import type { BackupHealth } from "../../wire/generated/messages/quorate.ts";
import { archiveText, backupText, displayName, runsEtcd } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, serviceChecks } from "./observation.ts";

/** Reported only if every member says so itself, because one member's backups are enough. */
export function noBackupProblems({ members, reporting }: Cluster): KnownProblem[] {
  const without = reporting.filter((one) => !runsEtcd(one) && one.report.backup === undefined);
  if (without.length < members.length) return [];
  return [
    newProblem("no-backups", {
      summary: "no member takes automatic backups",
      details: ["Set --backup-dir, unless you save snapshots in another way."],
    }),
  ];
}

export function lostBackupProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const { backup } = member.report;
    if (backup === undefined || backup.lostAgoMs === 0) return [];
    const name = displayName(member);
    return newProblem("backup-lost", {
      memberId: member.id,
      summary: `${name}'s backups have disappeared from the destination`,
      details: [
        `${name} noticed that ${shortDurationText(backup.lostAgoMs)} ago. Earlier points in time may no longer be restorable.`,
        lastBackupText(name, backup),
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

export function closedTimelineProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const { closedTimeline = "", timeline = "" } = member.report.backup ?? {};
    if (closedTimeline === "") return [];
    const name = displayName(member);
    return newProblem("backup-timeline-closed", {
      memberId: member.id,
      summary: `another copy of a data directory has used ${name}'s backup destination`,
      details: [
        `${name} has left timeline ${printable(closedTimeline)}, whose files it no longer deletes.`,
        ...(timeline === "" ? [] : [`To restore its data, set --timeline ${printable(timeline)}.`]),
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

export function backupProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const { backup } = member.report;
    if (backup?.failing !== true) return [];
    const name = displayName(member);
    const { lastError, uncheckedMs } = backup;
    const failure =
      lastError === "" ? `${name}'s backup is overdue` : `${name}'s last backup failed`;
    return newProblem("backup-failed", {
      memberId: member.id,
      summary: uncheckedMs > 0 ? `${name} cannot check that its backups still exist` : failure,
      details: [
        ...(lastError === "" ? [] : [`Error: ${printable(lastError)}.`]),
        lastBackupText(name, backup),
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}

function lastBackupText(name: string, backup: BackupHealth): string {
  if (backup.ageMs < 0) return `${name} has no verified backup.`;
  return `Last good backup: ${backupText(backup)}.`;
}

export function archiveProblems(cluster: Cluster): KnownProblem[] {
  return cluster.reporting.flatMap((member) => {
    const archive = member.report.backup?.archive;
    if (archive?.failing !== true) return [];
    return newProblem("continuous-backup-failing", {
      memberId: member.id,
      summary: `${displayName(member)}'s continuous backup is behind`,
      details: [
        `Error: ${printable(archive.lastError)}.`,
        `Recovery point: ${archiveText(archive)}.`,
      ],
      checks: serviceChecks(cluster, member, "logs"),
    });
  });
}
