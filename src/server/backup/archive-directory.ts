// Searches and prunes the directory in which this member stores its continuous-backup segments,
// which are files of archived Raft entries (segment.ts). A segment's name starts with its timeline
// and its last Raft index. A timeline is the ID of one history of the cluster; a restore starts a
// new one. The directory gains up to 21,600 files a day, so it is read in pages, and only as far as
// necessary.

import type { Done } from "../../io/io.ts";
import type { BackupFile } from "./backup-files.ts";
import type { BackupStore } from "./backup-store.ts";
import { parseSegmentName, type SegmentInfo, segmentPrefix } from "./segment.ts";

/** The number of names that one S3 request returns. Parsing them takes about 1 ms. */
const PAGE_SIZE = 1000;

/**
 * Finds the last segment of a timeline. Passes undefined to `done` if there is none, or if it ends
 * before the Raft index `minIndex`.
 */
export function findLastSegment(
  store: BackupStore,
  directory: string,
  { timeline, minIndex }: { readonly timeline: string; readonly minIndex: number },
  done: (last: SegmentInfo | undefined | Error) => void,
): void {
  let last: SegmentInfo | undefined;
  const readPage = (after: string): void => {
    store.list(directory, { after, limit: PAGE_SIZE }, (names) => {
      if (names instanceof Error) {
        done(names);
        return;
      }
      const timelineNames = names.filter((name) => name.startsWith(`${timeline}-`));
      for (const name of timelineNames) last = parseSegmentName(name) ?? last;
      if (timelineNames.length === PAGE_SIZE) readPage(timelineNames.at(-1)!);
      else done(last);
    });
  };
  readPage(segmentPrefix(timeline, minIndex));
}

/**
 * Deletes the segments that no restore can use, because they cannot be replayed on top of any of
 * the `retained` full backups. Partly written segments (`.part` files) follow the same rule.
 */
export function pruneSegments(
  store: BackupStore,
  directory: string,
  retained: readonly BackupFile[],
  done: Done,
): void {
  // For each timeline, the Raft index of its oldest retained backup. A backup's `base` is its
  // position in a timeline, if it has one.
  const oldestIndexes = new Map<string, number>();
  for (const { timeline, index } of retained.flatMap(({ base }) => base ?? [])) {
    oldestIndexes.set(timeline, Math.min(index, oldestIndexes.get(timeline) ?? index));
  }
  const prunePage = (after: string): void => {
    store.list(directory, { after, limit: PAGE_SIZE }, (names) => {
      if (names instanceof Error || names.length === 0) {
        done(names instanceof Error ? names : null);
        return;
      }
      const expired: string[] = [];
      let next = names.at(-1)!;
      for (const name of names) {
        const info = parseSegmentName(name.replace(/\.part$/, ""));
        if (info === undefined) continue;
        if (info.toIndex >= (oldestIndexes.get(info.timeline) ?? Infinity)) {
          // This segment and the later ones of its timeline are still needed. Skip to the next
          // timeline: "~" sorts after all names of this one.
          next = `${info.timeline}~`;
          break;
        }
        expired.push(`${directory}/${name}`);
      }
      store.remove(expired, (error) => (error === null ? prunePage(next) : done(error)));
    });
  };
  prunePage("");
}
