// Finds the revision to compact to in order to free a given amount of history. Revisions differ in
// size by orders of magnitude, so this measures instead of interpolating. The key index has the
// size of every old record, so no record is read.

import { assert } from "../../base/assert.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { Mvcc } from "./mvcc.ts";
import { ALL_REVISIONS } from "./pins.ts";
import { tombstoneRecordBytes } from "./space-usage.ts";

/**
 * The resolution of one pass over the index.
 * @atLeast 2 Each pass must narrow the range.
 */
const HISTOGRAM_BUCKETS = 4096;
/** Keys and old records visited per step: up to 0.5 ms. */
const RECORDS_PER_STEP = 4096;

export interface HistoryCut {
  /** Frees at most the requested bytes, unless the first revision that frees any frees more. */
  readonly revision: number;
  /** The first revision known to free a quarter of the requested bytes, or else `revision`. */
  readonly minRevision: number;
  /** What a compaction to `revision` frees. */
  readonly freedBytes: number;
}

/** Returns where to cut history to free about `bytes`. Compactions wait for it. */
export function* findHistoryCut(mvcc: Mvcc, bytes: number): Steps<HistoryCut> {
  const pin = mvcc.pins.acquire(ALL_REVISIONS);
  try {
    // A compaction to `low` frees `freedBytes`, and the result is between `low` and `high`.
    let low = mvcc.compactRevision;
    let high = mvcc.currentRevision;
    let freedBytes = 0;
    let minRevision = high;
    let bucketBytes = 0;
    do {
      const width = Math.max(1, Math.ceil((high - low) / HISTOGRAM_BUCKETS));
      for (bucketBytes of yield* measureHistory(mvcc, { low, high, width })) {
        if (freedBytes + bucketBytes > bytes) break;
        freedBytes += bucketBytes;
        low = Math.min(high, low + width);
        if (freedBytes >= bytes / 4) minRevision = Math.min(minRevision, low);
      }
      high = Math.min(high, low + width);
    } while (high - low > 1 && freedBytes < bytes / 2);
    if (freedBytes === 0) return { revision: high, minRevision: high, freedBytes: bucketBytes };
    return { revision: low, minRevision: Math.min(minRevision, low), freedBytes };
  } finally {
    pin.release();
  }
}

/** Returns the bytes that become obsolete in each run of `width` revisions in (`low`, `high`]. */
function* measureHistory(
  { index, spaceUsage }: Mvcc,
  { low, high, width }: { low: number; high: number; width: number },
): Steps<Float64Array> {
  const { history, compactCount } = index;
  const buckets = new Float64Array(HISTOGRAM_BUCKETS);
  const add = (revision: number, bytes: number): void => {
    if (revision > low && revision <= high)
      buckets[Math.floor((revision - low - 1) / width)]! += bytes;
  };
  let visitedCount = 0;
  for (let slot = 0; slot < spaceUsage.slotCount; slot++) {
    if (++visitedCount % RECORDS_PER_STEP === 0) yield STEP_US;
    if (!history.isCompactable(slot)) continue;
    // A put is obsolete from the key's next change on, and a tombstone from the next revision on.
    let newerMain = history.modRevision(slot);
    if (!history.isLive(slot)) add(newerMain + 1, tombstoneRecordBytes(index.keyOf(slot)));
    for (let node = history.firstNode(slot); node !== 0; ) {
      node = history.readNode(node);
      const { foundMainRevision: main, foundSizeBytes: sizeBytes } = history;
      if (sizeBytes > 0) add(newerMain, sizeBytes);
      else add(main + 1, tombstoneRecordBytes(index.keyOf(slot)));
      newerMain = main;
      if (++visitedCount % RECORDS_PER_STEP === 0) yield STEP_US;
    }
  }
  assert(index.compactCount === compactCount, "history was compacted while it was being measured");
  return buckets;
}
