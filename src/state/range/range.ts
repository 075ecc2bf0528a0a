// Executes RangeRequests against the MVCC store. These are the steps, and the files that implement
// them:
//
//   scan    find each key's revision from the index, in key order         range-cursor.ts
//   load    read the records without copying, interleaved with the scan   range-cursor.ts
//   sort    for any other order: scan all keys, sort, then load           sorted-cursor.ts
//
// `range` runs to completion. `openRange` is incremental, for ranges that would block the event
// loop.
//
// Two etcd quirks are preserved: the limit is applied before sorting if the sort order is NONE, and
// `count` ignores the limit and the filters. Keys-only responses include the lease, as in etcd 3.6.
// etcd 3.7 omits it (etcd issue 22209), which breaks Vitess's locks.

import type { RangeView } from "../../wire/kv-requests.ts";
import type { RpcError } from "../../wire/status.ts";
import { KeyValueList } from "../mvcc/key-value-list.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { isKeyOrder, passesFilters, RangeCursor } from "./range-cursor.ts";
import { SortedCursor } from "./sorted-cursor.ts";

/**
 * Fills `result` or returns an error. `bytes` contains the encoded request, and `view` is the
 * parsed request, whose key and range end are offsets into `bytes`.
 */
export function range(
  mvcc: Mvcc,
  bytes: Uint8Array,
  view: RangeView,
  result: RangeResult,
): RpcError | null {
  const error = mvcc.revisionError(view.revision);
  if (error !== null) {
    result.clear();
    return error;
  }
  if (isPlainKey(view)) {
    const slot = findKey(mvcc, bytes, view, result);
    if (slot >= 0) loadKey(mvcc, slot, result);
    mvcc.metrics.ranges.value++;
  } else openRange(mvcc, bytes, view, result).step(Number.POSITIVE_INFINITY);
  return null;
}

/** Reports whether `findKey` can serve a request. Only cursors encode keys-only responses. */
export function isPlainKey(view: RangeView): boolean {
  return view.rangeEndStart === view.rangeEndEnd && !view.keysOnly;
}

/**
 * The fast path for a single key, which needs no cursor. It fills `result` except for the KeyValue,
 * and returns the slot to pass to `loadKey`, or -1 if there is no KeyValue. The caller must have
 * checked the revision with `Mvcc.revisionError`.
 */
export function findKey(
  mvcc: Mvcc,
  bytes: Uint8Array,
  view: RangeView,
  result: RangeResult,
): number {
  result.clear();
  result.revision = mvcc.readRevision;
  const slot = mvcc.index.find(bytes, view.keyStart, view.keyEnd);
  const { history } = mvcc.index;
  if (slot < 0 || !history.find(slot, view.revision > 0 ? view.revision : result.revision))
    return -1;
  result.total = 1;
  const { foundMainRevision, foundCreateRevision } = history;
  return !view.countOnly && passesFilters(view, foundMainRevision, foundCreateRevision) ? slot : -1;
}

/** Adds the KeyValue that `findKey` has just found to `result`. */
export function loadKey(mvcc: Mvcc, slot: number, result: RangeResult): void {
  mvcc.loadFoundRecord(slot);
  const { records } = mvcc;
  result.kvs.push(records.foundBytes, records.foundStart, records.foundEnd);
}

/** Reads a range in steps. */
export interface RangeReader {
  /**
   * Processes about `budget` keys. Returns true when the result is complete. Otherwise the result
   * holds the KeyValues so far, which the caller may drain, and the caller must call `step` or
   * `close` later.
   */
  step(budget: number): boolean;
  /**
   * Releases the revision that the reader has protected from compaction. No further steps are
   * allowed.
   */
  close(): void;
}

/**
 * Opens an incremental reader. The caller must have checked the revision with `Mvcc.revisionError`.
 * `newestRevision` is the newest revision that the read may see.
 */
export function openRange(
  mvcc: Mvcc,
  bytes: Uint8Array,
  view: RangeView,
  result: RangeResult,
  newestRevision: number = mvcc.readRevision,
): RangeReader {
  if (isKeyOrder(view)) return new RangeCursor(mvcc, bytes, view, result, newestRevision);
  return new SortedCursor(mvcc, bytes, view, result, newestRevision);
}

export class RangeResult {
  readonly kvs: KeyValueList = new KeyValueList();
  /** The response's `count`: the number of keys in the range at the revision. */
  total = 0;
  more = false;
  /** The header revision, which is the store's revision and not the requested revision. */
  revision = 0;

  clear(): void {
    this.kvs.clear();
    this.total = 0;
    this.more = false;
    this.revision = 0;
  }
}
