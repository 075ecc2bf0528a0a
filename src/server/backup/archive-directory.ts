// Searches and prunes the directory in which this member stores its continuous-backup segments,
// which are files of archived Raft entries (segment.ts). A segment's name starts with its timeline
// and its last Raft index. A timeline is the ID of one history of the cluster; a restore starts a
// new one. The directory gains up to 21,600 files a day, so it is read in pages, and only as far as
// necessary.

import type { Task } from "../../io/task.ts";
import type { BackupFile } from "./backup-files.ts";
import { type BackupStore, listNames, removeFiles } from "./backup-store.ts";
import type { FormerMemberCleanup } from "./former-members.ts";
import { ARCHIVE_DIRECTORY, parseSegmentName, type SegmentInfo, segmentPrefix } from "./segment.ts";

/** The number of names that one S3 request returns. Parsing them takes about 1 ms. */
const PAGE_SIZE = 1000;

/**
 * Returns the last segment of a timeline, or undefined if there is none or if it ends before the
 * Raft index `minIndex`.
 */
export function* findLastSegment(
  store: BackupStore,
  directory: string,
  { timeline, minIndex }: { readonly timeline: string; readonly minIndex: number },
): Task<SegmentInfo | undefined> {
  let last: SegmentInfo | undefined;
  for (let after = segmentPrefix(timeline, minIndex); ; ) {
    const names = yield* listNames(store, directory, { after, limit: PAGE_SIZE });
    const timelineNames = names.filter((name) => name.startsWith(`${timeline}-`));
    for (const name of timelineNames) last = parseSegmentName(name) ?? last;
    if (timelineNames.length < PAGE_SIZE) return last;
    after = timelineNames.at(-1)!;
  }
}

/** How far a search for missing segments has come. */
export interface ChainCursor {
  /** No entry is missing up to this index. */
  readonly index: number;
  /** The last name that was read. Absent at the start of a search, and after its last page. */
  readonly after?: string;
}

/** Reads one page of a timeline's names, and advances `cursor` over the segments that connect. */
export function* followChain(
  store: BackupStore,
  directory: string,
  { timeline, cursor }: { readonly timeline: string; readonly cursor: ChainCursor },
): Task<ChainCursor> {
  const after = cursor.after ?? segmentPrefix(timeline, cursor.index + 1);
  const names = yield* listNames(store, directory, { after, limit: PAGE_SIZE });
  const timelineNames = names.filter((name) => name.startsWith(`${timeline}-`));
  let { index } = cursor;
  for (const info of timelineNames.flatMap((name) => parseSegmentName(name) ?? [])) {
    if (info.fromIndex <= index) index = Math.max(index, info.toIndex);
  }
  return timelineNames.length < PAGE_SIZE ? { index } : { index, after: timelineNames.at(-1)! };
}

/**
 * Deletes the segments that no restore can use, because they cannot be replayed on top of any of
 * the `retained` full backups. Partly written segments (`.part` files) follow the same rule.
 * Segments that end at `keepFromMs` or later are kept in any case.
 */
export function* pruneSegments(
  store: BackupStore,
  directory: string,
  retained: readonly BackupFile[],
  keepFromMs: number = Infinity,
): Task {
  // For each timeline, the Raft index of its oldest retained backup. A backup's `base` is its
  // position in a timeline, if it has one.
  const oldestIndexes = new Map<string, number>();
  for (const { timeline, index } of retained.flatMap(({ base }) => base ?? [])) {
    oldestIndexes.set(timeline, Math.min(index, oldestIndexes.get(timeline) ?? index));
  }
  for (let after = ""; ; ) {
    const names = yield* listNames(store, directory, { after, limit: PAGE_SIZE });
    if (names.length === 0) return;
    const expired: string[] = [];
    after = names.at(-1)!;
    for (const name of names) {
      const info = parseSegmentName(name.replace(/\.part$/, ""));
      if (info === undefined) continue;
      const oldestIndex = oldestIndexes.get(info.timeline) ?? Infinity;
      if (info.toIndex >= oldestIndex || info.toMs >= keepFromMs) {
        // This segment and the later ones of its timeline are still needed. Skip to the next
        // timeline: "~" sorts after all names of this one.
        after = `${info.timeline}~`;
        break;
      }
      expired.push(`${directory}/${name}`);
    }
    yield* removeFiles(store, expired);
  }
}

/** Like `pruneSegments`, for the directories that removed members have left behind. */
export function* pruneFormerSegments(
  store: BackupStore,
  { owners, retained, periodStartMs }: FormerMemberCleanup,
): Task {
  for (const owner of yield* listNames(store, ARCHIVE_DIRECTORY)) {
    if (!owners.includes(owner)) continue;
    yield* pruneSegments(store, `${ARCHIVE_DIRECTORY}/${owner}`, retained, periodStartMs);
  }
}
