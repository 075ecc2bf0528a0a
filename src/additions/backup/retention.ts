// Decides which files retention deletes after a successful backup.
//
// A replaced member gets a new ID, so every replacement would add a full set of backups and
// segments forever. But the old files cannot go immediately, because the successor has no backups
// from before it joined. So a member treats them as the start of its own series, and deletes them
// when its retention period has passed over them.
//
// Every deletion rests on positive evidence: the file belongs to this timeline, in which the
// owner's removal was committed, and enough newer backups were seen. In another timeline, the same
// member may still be running. A backup that a listing omits can only postpone a deletion.

import { KeyedSet } from "../../base/keyed-map.ts";
import type { BackupOptions } from "../../server/options.ts";
import type { SegmentRetention } from "./archive-directory.ts";
import { type BackupFile, backupsOf, isPartialBackup, oldestFirst } from "./backup-files.ts";
import { claimsOf, parseClaims } from "./claims.ts";

interface RetentionFacts {
  /** The names at the top level of the destination. They include `newest`. */
  readonly names: readonly string[];
  readonly newest: BackupFile;
  /** The name of the member's current claim. */
  readonly claim: string;
  /** `ownerName` of this member, and of each removed one. */
  readonly owner: string;
  readonly formerOwners: readonly string[];
  readonly options: Pick<BackupOptions, "keepCount" | "intervalMs">;
}

interface RetentionPlan {
  /** The top-level files to delete, of this member and of removed ones. */
  readonly expiredNames: readonly string[];
  readonly formerNames: readonly string[];
  readonly archives: readonly SegmentRetention[];
}

export function planRetention(facts: RetentionFacts): RetentionPlan {
  const { names, newest, owner, formerOwners, options } = facts;
  const { timeline } = newest.base!;
  const spacingMs = options.intervalMs;
  // If the peers could not confirm the new backup, keep one extra old backup until the next one is
  // taken. That gives the periodic HashKV comparison time to find a divergence.
  const keepCount = options.keepCount + Number(!!newest.isUncompared && options.keepCount > 0);
  // Sort as of the new backup's time, so that it is last even if the clock has jumped.
  const files = oldestFirst(backupsOf(names, `${owner}-`, timeline), newest.unixMs);
  const expired = expiredBackups(files, keepCount, spacingMs).filter(
    ({ name }) => name !== newest.name,
  );
  const own = files.filter((file) => !expired.includes(file));
  const oldClaims = claimsOf(names, owner, timeline).filter(({ name }) => name !== facts.claim);
  const expiredNames = [...expired, ...oldClaims].map(({ name }) => name);
  // Prune segments only if a backup has expired, which proves that the listing had enough newer
  // backups to span the retention period. Otherwise, an incomplete listing could omit a retained
  // backup and make its segments look unneeded.
  const archives = expired.length > 0 ? [{ owners: [owner], timeline, retained: own }] : [];

  const removed = new KeyedSet(formerOwners);
  const leftNames = names.filter((name) => removed.has(ownerOf(name)));
  const former = leftNames.flatMap((name) => backupsOf([name], `${ownerOf(name)}-`, timeline));
  const series = oldestFirst([...own, ...former], newest.unixMs);
  const keepFromMs = spacedBackups(series, spacingMs).at(-keepCount)?.unixMs;
  if (keepCount === 0 || removed.size === 0 || keepFromMs === undefined) {
    return { expiredNames, formerNames: [], archives };
  }
  // Keep every backup within the period. If the members thinned them out instead, each might delete
  // the one that another has chosen to keep.
  const passed = expiredBackups(series, keepCount, spacingMs).filter(
    (file) => !own.includes(file) && file.unixMs < keepFromMs,
  );
  const retained = series.filter((file) => !passed.includes(file));
  const claims = parseClaims(names).filter(
    (one) => one.timeline === timeline && removed.has(one.owner),
  );
  const formerNames = [
    ...[...passed, ...claims].map(({ name }) => name),
    ...leftNames.filter((name) => isPartialBackup(name, `${ownerOf(name)}-`, timeline)),
  ];
  const formerArchive = { owners: formerOwners, timeline, retained, keepFromMs };
  return { expiredNames, formerNames, archives: [...archives, formerArchive] };
}

function ownerOf(name: string): string {
  return name.split("-", 2).join("-");
}

/**
 * Returns the backups to delete, given all of a member's backups, oldest first. The newest
 * `keepCount` backups are kept, or all of them if `keepCount` is 0.
 *
 * If the cluster has lost its data, its newest backups lack that data too. So two more files are
 * kept regardless of their age: the newest one that has any keys, in case all keys were deleted,
 * and the one with the highest revision, in case the cluster was recreated or rolled back.
 *
 * The newest `keepCount` backups that are at least `spacingMs` apart are also kept, so that a burst
 * of unscheduled backups cannot displace the older ones.
 */
export function expiredBackups(
  files: readonly BackupFile[],
  keepCount: number,
  spacingMs = 0,
): BackupFile[] {
  if (keepCount === 0) return [];
  const spaced = spacedBackups(files, spacingMs);
  const highestRevision = files.reduce((max, { revision }) => Math.max(max, revision), 0);
  const newestWithKeys = files.findLast(({ keyCount }) => keyCount > 0);
  const newestAtHighestRevision = files.findLast(({ revision }) => revision === highestRevision);
  const kept = new Set([newestWithKeys, newestAtHighestRevision, ...spaced.slice(-keepCount)]);
  return files.slice(0, -keepCount).filter((file) => !kept.has(file));
}

/** Returns the oldest backup, and each later one that is `spacingMs` after the previous choice. */
function spacedBackups(files: readonly BackupFile[], spacingMs: number): BackupFile[] {
  const spaced: BackupFile[] = [];
  for (const file of files) {
    if (Math.abs(file.unixMs - (spaced.at(-1)?.unixMs ?? Infinity)) >= spacingMs) spaced.push(file);
  }
  return spaced;
}
