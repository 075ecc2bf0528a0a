// Fetches the newest state in the member's own backups. Unlike a rebuild, a salvage can use a state
// that the WAL does not continue, and one that is ahead of the WAL.

import { basename, dirname } from "node:path/posix";
import { maxOf } from "../../base/lists.ts";
import { attempt, type Task } from "../../io/task.ts";
import { type LocalRecord, Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { type ArchiveSource, recoverableRanges } from "../backup/archive-catalog.ts";
import { ENCRYPTED_SUFFIX } from "../backup/backup-store.ts";
import { recoverToIndex } from "../backup/recovery.ts";
import { type ReplayDeps, Replayer } from "../backup/replayer.ts";
import type { Inspection } from "../damage/inspection.ts";
import { downloadBackup, type RebuildDeps, selectOwnBackups } from "../damage/rebuild.ts";

export interface BackupDeps
  extends Pick<RebuildDeps, "disk" | "clock" | "random">,
    Pick<ReplayDeps, "onProgress"> {
  /** Opens a member's --backup-dir. @throws Error that says why it cannot be read */
  readonly openLocation: (location: string) => ArchiveSource;
}

export interface OwnBackup {
  readonly location: string;
  /** The last full backup. */
  readonly fileName: string;
  /** Set with continuous backup. */
  readonly timeline: string | undefined;
  /** False if too little of the WAL is left to prove that the local records belong to it. */
  readonly isProven: boolean;
}

/** Unlike `readOwnRecord`, this accepts a record that was written after the WAL's last entry. */
function readRecord(
  records: LocalRecords,
  { ids, wal }: Inspection,
  record: LocalRecord<string>,
): { readonly value: string; readonly isAheadOfWal: boolean } | undefined {
  const value = records.read(record);
  // A restored member discards the old records when it first starts, and then leaves term 1.
  if (value === undefined || (wal.mayBeRestored && wal.hardState?.term === 1)) return undefined;
  const isForeign = (lastIndex: number): boolean =>
    ids !== undefined && records.isForeign(record, { ...ids, lastIndex });
  return isForeign(Infinity) ? undefined : { value, isAheadOfWal: isForeign(wal.lastIndex) };
}

/** Returns the backup that the local records name, unless they belong to another log. */
export function findOwnBackup(
  records: LocalRecords,
  inspection: Inspection,
): OwnBackup | undefined {
  const last = readRecord(records, inspection, Records.lastBackup);
  if (last === undefined) return undefined;
  return {
    location: dirname(last.value),
    fileName: basename(last.value),
    timeline: records.read(Records.timeline),
    isProven: inspection.ids !== undefined && !last.isAheadOfWal,
  };
}

/**
 * A WAL can lose its end without a trace, except in a backup record's stamp or in the continuous
 * backup. Reports whether a stamp shows such a loss, or an unread continuous backup could.
 */
export function mayLackBackedUpEntries(
  records: LocalRecords,
  inspection: Inspection,
  hasNewestBackup: boolean,
): boolean {
  if (readRecord(records, inspection, Records.lastBackup)?.isAheadOfWal) return true;
  return !hasNewestBackup && readRecord(records, inspection, Records.timeline) !== undefined;
}

/**
 * Leaves a database at `path` if any backup is usable. Returns the reason if the newest state could
 * not be fetched.
 */
export function* fetchOwnBackup(
  deps: BackupDeps,
  backup: OwnBackup,
  path: string,
): Task<Error | undefined> {
  if (backup.fileName.endsWith(ENCRYPTED_SUFFIX)) return new Error("they are encrypted");
  let firstError: Error | undefined;
  const openBackups = async (): Promise<ArchiveSource> => deps.openLocation(backup.location);
  const openNewest = async (replayDeps: ReplayDeps): Promise<Replayer> => {
    const onProgress: ReplayDeps["onProgress"] = (done, total, text) => {
      replayDeps.onProgress?.(done, total, text);
      deps.onProgress?.(done, total, "reading the backups");
    };
    for (const open of await candidates({ ...replayDeps, onProgress }, backup)) {
      try {
        return await open();
      } catch (error) {
        firstError ??= error as Error;
      }
    }
    throw new Error(`${backup.fileName} does not exist`);
  };
  const result = yield* attempt(downloadBackup({ ...deps, openBackups }, path, openNewest));
  return firstError ?? (result instanceof Error ? result : undefined);
}

/** Returns a function for each state of this history, newest first. */
async function candidates(deps: ReplayDeps, own: OwnBackup): Promise<(() => Promise<Replayer>)[]> {
  const found = await selectOwnBackups(deps.source, own.fileName, own.timeline);
  if (found.kind === "full") return [() => Replayer.open(deps, found.backup)];
  const { timeline } = found;
  const ends = recoverableRanges(timeline).map(({ toIndex }) => toIndex);
  // Entries after a missing segment cannot be replayed, and the failed attempt reports that.
  const archivedIndex = maxOf(
    timeline.runs.map(({ toIndex }) => toIndex),
    0,
  );
  if (archivedIndex > maxOf(ends, 0)) ends.push(archivedIndex);
  return [...new Set([...ends, ...timeline.backups.map(({ index }) => index)])]
    .sort((left, right) => right - left)
    .map((index) => () => recoverToIndex({ ...deps, onBadFile() {} }, timeline, index));
}
