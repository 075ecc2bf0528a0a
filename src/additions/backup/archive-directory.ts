// Searches and prunes the directories in which this member stores its continuous-backup segments,
// which are files of archived Raft entries (archive-layout.ts). Both list only the directories that
// they have to examine, so their cost does not depend on the retention period.

import type { Task } from "../../io/task.ts";
import {
  ARCHIVE_DIRECTORY,
  parseDirectoryName,
  type SegmentDirectory,
  summaryOf,
} from "./archive-layout.ts";
import type { BackupFile } from "./backup-files.ts";
import { type BackupStore, listNames, removeFiles } from "./backup-store.ts";
import { parseSegmentName, type SegmentInfo } from "./segment.ts";

/** The number of names that one S3 request returns. Parsing them takes about 1 ms. */
const PAGE_SIZE = 1000;
/** Longer than the interval of an idle member's uploads, so that its last segment is not pruned. */
const IDLE_MARGIN_MS = 10 * 60_000;

/** Returns the directories of one timeline under a member's `root`, sorted by name. */
export function* listDirectories(
  store: BackupStore,
  root: string,
  timeline: string,
): Task<SegmentDirectory[]> {
  const prefix = `${timeline}-`;
  const directories: SegmentDirectory[] = [];
  for (let after = prefix; ; ) {
    const page = yield* listNames(store, root, { after, limit: PAGE_SIZE });
    const names = page.filter((name) => name.startsWith(prefix));
    for (const name of names) {
      const directory = parseDirectoryName(name);
      if (directory !== undefined) directories.push(directory);
    }
    if (names.length < PAGE_SIZE) return directories;
    after = names.at(-1)!;
  }
}

/** Returns the paths of a timeline's directories that may have entries after `index`. */
export function* directoriesAfter(
  store: BackupStore,
  root: string,
  { timeline, index }: { readonly timeline: string; readonly index: number },
): Task<string[]> {
  const directories = yield* listDirectories(store, root, timeline);
  return directories
    .filter((_, at) => (summaryOf(directories, at)?.toIndex ?? Infinity) > index)
    .map(({ name }) => `${root}/${name}`);
}

/** Returns the index up to which the segments in `directory` continue the log after `index`. */
export function* followChain(store: BackupStore, directory: string, index: number): Task<number> {
  const names = yield* listNames(store, directory);
  let reached = index;
  for (const { fromIndex, toIndex } of names.flatMap((name) => parseSegmentName(name) ?? [])) {
    if (fromIndex <= reached) reached = Math.max(reached, toIndex);
  }
  return reached;
}

export interface SegmentRetention {
  /** Whose segments it applies to; see `ownerName`. */
  readonly owners: readonly string[];
  readonly timeline: string;
  readonly retained: readonly BackupFile[];
  readonly keepFromMs?: number;
}

/**
 * Deletes the segments of `timeline` that no restore can use, because they cannot be replayed on
 * top of any of its `retained` full backups. Partly written segments (`.part` files) follow the
 * same rule. Segments that end at `keepFromMs` or later are kept in any case.
 *
 * It deletes the files from the oldest on, and stops at the first one that is needed.
 * Readers rely on that: only the oldest directory can have less than its summary says.
 */
export function* pruneSegments(
  store: BackupStore,
  root: string,
  { timeline, retained, keepFromMs = Infinity }: Omit<SegmentRetention, "owners">,
): Task {
  for (const { name: directory } of yield* listDirectories(store, root, timeline)) {
    const expired: string[] = [];
    for (const name of yield* listNames(store, `${root}/${directory}`)) {
      const info = parseSegmentName(name.replace(/\.part$/, ""));
      if (info?.timeline !== timeline) continue;
      if (info.toMs >= keepFromMs || retained.some((backup) => isNeededBy(backup, info))) {
        return yield* removeFiles(store, expired);
      }
      expired.push(`${root}/${directory}/${name}`);
    }
    yield* removeFiles(store, expired);
  }
}

function isNeededBy({ base, unixMs }: BackupFile, { toIndex, toMs }: SegmentInfo): boolean {
  // The index of an idle cluster never changes, so its empty segments must expire by their time.
  return toIndex === base!.index ? toMs >= unixMs - IDLE_MARGIN_MS : toIndex > base!.index;
}

/** Calls `pruneSegments` for each owner that has segments. */
export function* pruneArchive(store: BackupStore, retentions: readonly SegmentRetention[]): Task {
  for (const owner of yield* listNames(store, ARCHIVE_DIRECTORY)) {
    const retention = retentions.find(({ owners }) => owners.includes(owner));
    if (retention) yield* pruneSegments(store, `${ARCHIVE_DIRECTORY}/${owner}`, retention);
  }
}
