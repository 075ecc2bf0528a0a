// The directories in which a member stores its segments (segment.ts).
//
//   archive/<cluster ID>-<member ID>/<timeline>-<number>[-e<key label>][-after-<summary>]/<segment>
//
// A run is a sequence of segments in which each starts at the index and the time at which the
// previous one ends. It is described like one long segment. A member stores one run, or a part of
// one, in each directory, and limits the number of files in it (archive-writer.ts).
//
// The name of a directory summarizes the run in the directory before it. One listing of a member's
// directories therefore shows what its archive covers, and a restore lists only the directories
// that it replays. The summary is not in the directory's own name because S3 cannot rename, and not
// in an index file because members may be unable to download or decrypt one.
//
// A summary only saves a listing. The newest directory never has one, and a directory without one
// must be listed.

import type { Claim } from "./claims.ts";
import { parsePosition, parseSegmentName, positionText, type SegmentInfo } from "./segment.ts";

/** A subdirectory of the backup destination. It contains one directory per member. */
export const ARCHIVE_DIRECTORY = "archive";

/** Numbers are padded to this width, so that directories sort in the order of their creation. */
const NUMBER_DIGITS = 9;
const NAME = /^([0-9a-f]+)-(\d+)(?:-e(\w+))?(?:-after-(.+))?$/;

interface DirectoryName {
  readonly timeline: string;
  /** Counts the member's directories in this timeline. */
  readonly number: number;
  /** The key that its segments need (encryption.ts). */
  readonly key?: string | undefined;
  /** The run in the directory with the preceding number, if it is known. */
  readonly previous: SegmentInfo | undefined;
}

export interface SegmentDirectory extends DirectoryName {
  readonly name: string;
}

export function directoryName({ timeline, number, key, previous }: DirectoryName): string {
  const label = key === undefined ? "" : `-e${key}`;
  const summary = previous === undefined ? "" : `-after-${positionText(previous)}`;
  return `${timeline}-${String(number).padStart(NUMBER_DIGITS, "0")}${label}${summary}`;
}

export function parseDirectoryName(name: string): SegmentDirectory | undefined {
  const match = NAME.exec(name);
  if (match === null) return undefined;
  const [, timeline = "", number, key, summary] = match;
  const previous = summary === undefined ? undefined : parsePosition(timeline, summary);
  return { name, timeline, number: Number(number), key, previous };
}

/**
 * Returns the run in `directories[at]`, if the names reveal it. `directories` must be sorted by
 * name.
 */
export function summaryOf(
  directories: readonly SegmentDirectory[],
  at: number,
): SegmentInfo | undefined {
  const { timeline, number } = directories[at]!;
  const numberAt = (offset: number): number | undefined => {
    const other = directories[at + offset];
    return other?.timeline === timeline ? other.number : undefined;
  };
  // A number is used twice if a listing at startup missed a directory, for example because the
  // destination was not mounted. It is then unknown which of the two a summary describes.
  if (numberAt(-1) === number || numberAt(2) === number + 1) return undefined;
  return numberAt(1) === number + 1 ? directories[at + 1]!.previous : undefined;
}

/** Reports whether `next` extends `run`. Segments without a time window only extend each other. */
export function continues(run: SegmentInfo, next: SegmentInfo): boolean {
  const isSameChain = next.timeline === run.timeline && next.chainStart === run.chainStart;
  return isSameChain && next.fromIndex === run.toIndex && next.fromMs === run.toMs;
}

/** Describes the run from the start of `first` to the end of `last`. */
export function joinRun(first: SegmentInfo, last: SegmentInfo): SegmentInfo {
  return { ...last, fromIndex: first.fromIndex, fromMs: first.fromMs };
}

/** Reports whether `outer` has all the entries and times of `inner`, as a merged segment does. */
export function covers(outer: SegmentInfo, inner: SegmentInfo): boolean {
  const isSameChain = inner.timeline === outer.timeline && inner.chainStart === outer.chainStart;
  const hasEntries = outer.fromIndex <= inner.fromIndex && inner.toIndex <= outer.toIndex;
  return isSameChain && hasEntries && outer.fromMs <= inner.fromMs && inner.toMs <= outer.toMs;
}

/** Returns the runs that the files in a directory form, in log order. Ignores unknown names. */
export function runsOf(names: readonly string[]): SegmentInfo[] {
  const segments = names.flatMap((name) => parseSegmentName(name) ?? []);
  // A merged segment precedes the segments that it replaces, which may still exist.
  segments.sort(
    (a, b) =>
      a.fromIndex - b.fromIndex || a.fromMs - b.fromMs || b.toIndex - a.toIndex || b.toMs - a.toMs,
  );
  const runs: SegmentInfo[] = [];
  for (const segment of segments) {
    const last = runs.at(-1);
    if (last !== undefined && covers(last, segment)) continue;
    if (last === undefined || !continues(last, segment)) runs.push(segment);
    else runs[runs.length - 1] = joinRun(last, segment);
  }
  return runs;
}

/**
 * Returns the index after which one member's segments come from two writers, or Infinity. `runs`
 * are sorted by `fromIndex` within a directory. `claims` are the member's in the same timeline.
 *
 * Two writers store segments side by side until one sees the other. A predecessor that is still
 * running continues its directory beyond the log that its successor has claimed, and a reverted VM
 * stores entries in a directory that already has them.
 */
export function forkIndexOf(
  runs: readonly (SegmentInfo & { readonly number: number })[],
  claims: readonly Pick<Claim, "directory" | "lastIndex">[],
): number {
  let forkIndex = Infinity;
  for (const { directory, lastIndex } of claims) {
    for (const [at, { number, fromIndex, toIndex }] of runs.entries()) {
      if (number === directory && fromIndex <= lastIndex && lastIndex < toIndex) {
        forkIndex = Math.min(forkIndex, lastIndex);
      }
      const previous = runs[at - 1];
      if (number <= directory || previous?.number !== number) continue;
      const commonIndex = Math.max(fromIndex, previous.fromIndex);
      if (commonIndex < Math.min(toIndex, previous.toIndex))
        forkIndex = Math.min(forkIndex, commonIndex);
    }
  }
  return forkIndex;
}
