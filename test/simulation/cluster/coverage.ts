// Reports how often the runs reached each fault, recovery path and check. A path that is never
// reached is a gap in the simulator, so the report flags it.
//
// Runs count events under labels of the form "<group> <name>" (`SimCluster.count`).

import { INCIDENTS } from "./incidents.ts";
import { FAULTS, OPERATIONS } from "./swarm.ts";

/** Recovery paths, by the start of the log message that a member prints when it takes them. */
const RECOVERY_MESSAGES: Readonly<Record<string, string>> = {
  "database is corrupted": "quarantine",
  "replaced the corrupted database": "repair",
  "members have diverged": "divergence detected",
  "applied snapshot": "snapshot installed",
  "sending entries from the WAL": "catch-up from the WAL",
  "read the terms of old WAL entries": "catch-up from the WAL of an earlier process",
  "sending another snapshot": "repeated snapshot",
  "auto-maintenance": "auto-maintenance",
  "database scrub found no corruption": "scrub",
  "aborted reads that were blocking a compaction, because space is short": "slow readers aborted",
  "slowing down writes": "flow control",
  "shedding clients": "clients shed",
  "finished defragment": "requested defragmentation",
  "removing a member that has lost its data": "member replaced",
  "removing a learner that has failed": "dead learner removed",
  "set aside the data of an evicted member": "rejoin after an eviction",
  "setting the root password": "authentication enabled at startup",
  "saved a backup": "full backup",
  "deleted expired backups of removed members": "backups of a removed member deleted",
  "backup failed": "full backup failed",
  "continuous backup failed": "archive failed",
  "continuous backup has recovered": "archive resumed",
  "continuous backup has fallen too far behind": "archive overflow",
};

/** The labels that a long run must reach. Tasks add their own when they are first spawned. */
const EXPECTED: Readonly<Record<string, readonly string[]>> = {
  fault: FAULTS,
  incident: INCIDENTS,
  operation: OPERATIONS,
  recovery: [
    ...Object.values(RECOVERY_MESSAGES),
    "in-process restart",
    "writes held for watchers",
    "checkpoint older than a compaction",
    "tombstone journal",
    "divergence repaired",
    "divergence left to the operator",
    "restore from a backup",
    "transfer for priority",
    "transfer for reachability",
    "transfer for slow-disk",
  ],
  check: [
    "control keys",
    "undoing a setting",
    "reclaimed space",
    "removal during repair",
    "streamed response",
    "reverted values",
    "restorable full backup",
    "restorable archive",
    "requested backup",
    "quorum recovery",
    "leaks",
    "leader placement",
    "partial partition",
  ],
  interrupted: [],
};

/** Returns the label of the recovery path that a log message indicates, if any. */
export function recoveryPathOf(message: string): string | undefined {
  const start = Object.keys(RECOVERY_MESSAGES).find((start) => message.startsWith(start));
  return start === undefined ? undefined : `recovery ${RECOVERY_MESSAGES[start]}`;
}

export function coverageText(counts: ReadonlyMap<string, number>): string {
  const unreached: string[] = [];
  const sections = Object.entries(EXPECTED).map(([group, expected]) => {
    const seen = [...counts.keys()].filter((label) => label.startsWith(`${group} `)).sort();
    const labels = new Set([...expected.map((name) => `${group} ${name}`), ...seen]);
    const lines = [...labels].map((label) => {
      const count = counts.get(label) ?? 0;
      if (count === 0) unreached.push(label);
      return `${`${count}`.padStart(9)}  ${label}`;
    });
    return lines.join("\n");
  });
  const summary =
    unreached.length === 0 ? "all paths were reached" : `NEVER REACHED: ${unreached.join(", ")}`;
  return [...sections, summary].join("\n\n");
}
