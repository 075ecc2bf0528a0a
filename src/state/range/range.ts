// Reading keys at a revision, with every option of RangeRequest.
//
//   scan    finds the revisions in key order, from the index alone        range-cursor.ts
//   load    reads their records as views, in turn with the scan           range-cursor.ts
//   sort    for any other order: scans all keys, sorts, then loads        sorted-cursor.ts
//
// `range` does it at once. `openRange` does it in steps, for ranges that would hold the thread.
//
// Three quirks of etcd are kept: the limit is applied before a sort whose order is NONE; the count
// ignores limit and filters; keys-only responses come from the index and so have no lease.

import type { Job } from "../../base/job.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import { KVS_TAG } from "../../wire/kv-responses.ts";
import type { RpcError } from "../../wire/status.ts";
import { KeyValueList } from "../mvcc/key-value-list.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { isInOrder, passes, RangeCursor } from "./range-cursor.ts";
import { SortedCursor } from "./sorted-cursor.ts";

/** Fills `result` or returns an error. `view` has offsets into `bytes`. */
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
  if (view.rangeEndStart === view.rangeEndEnd && !view.keysOnly) {
    rangeOne(mvcc, bytes, view, result, mvcc.readRevision);
    return null;
  }
  openRange(mvcc, bytes, view, result).step(Number.POSITIVE_INFINITY);
  return null;
}

/**
 * Reads one key without a cursor. The revision must have been checked with `revisionError`; `now`
 * is the latest.
 */
export function rangeOne(
  mvcc: Mvcc,
  bytes: Uint8Array,
  view: RangeView,
  result: RangeResult,
  now: number,
): void {
  result.clear();
  result.revision = now;
  const slot = mvcc.index.find(bytes, view.keyStart, view.keyEnd);
  const history = mvcc.index.history;
  const exists = slot >= 0 && history.find(slot, view.revision > 0 ? view.revision : now);
  if (exists) result.total = 1;
  if (exists && !view.countOnly && passes(view, history.foundMain, history.foundCreated)) {
    mvcc.loadVerified(slot, history.foundMain, history.foundSub);
    const records = mvcc.records;
    result.kvs.push(records.foundBytes, records.foundStart, records.foundEnd);
  }
  mvcc.metrics.ranges.value++;
}

/** Reads a range in steps. */
export interface RangeReader {
  /**
   * Looks at about `budget` keys. Returns true when the result is complete. Otherwise the result
   * has what was loaded so far, which the caller may remove, and `step` or `close` must follow.
   */
  step(budget: number): boolean;
  /** Ends the range; no further step may follow. */
  close(): void;
  /** The size of the records that the reader keeps besides the result. */
  readonly heldBytes?: number;
}

/**
 * Starts to read a range in steps. The revision must have been checked with `revisionError`; `now`
 * is the latest.
 */
export function openRange(
  mvcc: Mvcc,
  bytes: Uint8Array,
  view: RangeView,
  result: RangeResult,
  now: number = mvcc.readRevision,
): RangeReader {
  if (isInOrder(view)) return new RangeCursor(mvcc, bytes, view, result, now);
  return new SortedCursor(mvcc, bytes, view, result, now);
}

export class RangeResult {
  readonly kvs: KeyValueList = new KeyValueList();
  /** The number of keys in the range at the revision: field `count` of the response. */
  total = 0;
  more = false;
  /** The revision for the header: the one that the reader sees, not the requested one. */
  revision = 0;

  clear(): void {
    this.kvs.clear();
    this.total = 0;
    this.more = false;
    this.revision = 0;
  }
}

// Reads a range whose response may be large. Whenever many KeyValues were read, it encodes them
// into pieces.

export class RangeJob implements Job {
  readonly #reader: RangeReader;
  readonly #result: RangeResult;
  readonly #stepKeys: number;
  #isRead = false;
  #isEncoded = true;

  constructor(reader: RangeReader, result: RangeResult, stepKeys: number) {
    this.#reader = reader;
    this.#result = result;
    this.#stepKeys = stepKeys;
  }

  /** The memory of the response so far. */
  get heldBytes(): number {
    return (this.#result.kvs.pieces?.sizeBytes ?? 0) + (this.#reader.heldBytes ?? 0);
  }

  step(): boolean {
    if (this.#isEncoded) this.#isRead = this.#reader.step(this.#stepKeys);
    this.#isEncoded = this.#result.kvs.encodeMany(KVS_TAG);
    return this.#isRead && this.#isEncoded;
  }

  close(): void {
    this.#reader.close();
  }
}
