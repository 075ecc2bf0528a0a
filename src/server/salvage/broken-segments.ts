// Uses the entries in `*.wal.broken` files. etcd leaves such a copy when it takes a hole for a torn
// write and truncates the segment, so the copy can have acknowledged entries that the WAL lacks.
// Quorate also keeps the segments that it has dropped from a damaged WAL under that name.

import type { Steps } from "../../base/job.ts";
import type { Disk } from "../../io/io.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { scanWal, type WalScan } from "../../storage/wal/scan.ts";
import type { Inspection } from "../damage/inspection.ts";

type Run = WalScan["runs"][number];

export const BROKEN_SUFFIX = ".broken";

export interface MergedLog {
  /** The WAL, with the entries of the copies where it has none. */
  readonly wal: WalScan;
  /** Committed entries that the member has replaced, because it kept running without them. */
  readonly overwritten?: { readonly wal: WalScan; readonly after: number; readonly last: number };
}

/** @throws an I/O error */
export function* addBrokenSegments(disk: Disk, { wal, options }: Inspection): Steps<MergedLog> {
  const directory = memberPaths(options).wal;
  const copy = yield* scanWal(disk, directory, /* appliedIndex */ 0, BROKEN_SUFFIX);
  const { metadata, hardState } = copy;
  if (!metadata || !hardState || Buffer.compare(metadata, wal.metadata ?? metadata) !== 0)
    return { wal };
  // Terms never decrease within a log, so an entry cannot follow one of a higher term.
  const forkIndex = copy.runs.reduce((lowest, { term, lastIndex }) => {
    const later = wal.runs.find((run) => run.term > term && run.firstIndex <= lastIndex);
    return Math.min(lowest, later?.firstIndex ?? Infinity);
  }, Infinity);
  // Only a later leader can have discarded the entries that were not committed.
  const hasLaterTerm = (wal.hardState?.term ?? Infinity) > hardState.term;
  const lastUsable = Math.min(forkIndex - 1, hasLaterTerm ? hardState.commit : Infinity);
  const runs: Run[] = [];
  const fillUpTo = (index: number): void => {
    for (const run of copy.runs) append(runs, run, Math.min(index, lastUsable));
  };
  for (const run of wal.runs) {
    fillUpTo(run.firstIndex - 1);
    runs.push(run);
  }
  fillUpTo(Infinity);
  const lastIndex = Math.max(wal.lastIndex, runs.at(-1)?.lastIndex ?? 0);
  const merged = {
    ...wal,
    runs,
    lastIndex,
    isEndIntact: wal.isEndIntact && Math.max(lastIndex, hardState.commit) === wal.lastIndex,
    mayBeRestored: wal.mayBeRestored || copy.mayBeRestored,
  };
  if (forkIndex > hardState.commit) return { wal: merged };
  return { wal: merged, overwritten: { wal: copy, after: forkIndex - 1, last: copy.lastIndex } };
}

/** A run can be read only from its start, so it replaces the entries that it overlaps. */
function append(runs: Run[], run: Run, maxIndex: number): void {
  const lastIndex = Math.min(run.lastIndex, maxIndex);
  if (lastIndex < run.firstIndex || lastIndex <= (runs.at(-1)?.lastIndex ?? 0)) return;
  while ((runs.at(-1)?.firstIndex ?? -1) >= run.firstIndex) runs.pop();
  const previous = runs.pop();
  if (previous)
    runs.push({ ...previous, lastIndex: Math.min(previous.lastIndex, run.firstIndex - 1) });
  runs.push({ ...run, lastIndex });
}
