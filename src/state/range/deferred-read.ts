// A read that a request has asked for, to be done when its response is sent.
//
// A transaction's ranges, and the previous values of its writes, can be as large as the store, once
// per operation. Applying the entry therefore reads none of them. It only notes the keys and the
// point in the history at which the operation ran. The history does not change, so the read gives
// the same result later, as long as its revision is pinned.
//
// A large Range is such a read too. The size is computed from the key index first (sized-range.ts),
// and the records are read as fast as the client accepts them.

import { assert } from "../../base/assert.ts";
import type { Steps } from "../../base/job.ts";
import { Errors } from "../../wire/errors.ts";
import { RangeView } from "../../wire/kv-requests.ts";
import { copyRange, sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { RpcError } from "../../wire/status.ts";
import { sizeOfFound } from "../mvcc/found-record.ts";
import { keyRangeOf, type Mvcc, type RangeSource } from "../mvcc/mvcc.ts";
import { findQuietThrough } from "../mvcc/quiet-range.ts";
import { isPlainKey } from "./range.ts";
import { isKeyOrder, passesFilters, type ReadView } from "./range-cursor.ts";
import type { OutputChunk, ResponseBody } from "./response-body.ts";
import { SizedRange, tryCopyFound } from "./sized-range.ts";
import type { SortedCursor } from "./sorted-cursor.ts";

/** The number of keys that `measure` visits in one call (up to 0.5 ms). */
export const MEASURED_KEYS_PER_STEP = 1000;
/** Setting up a read costs as much as visiting this number of keys. */
const SETUP_COST = 4;
/** A larger record is read as a range of one key, which saves a copy. */
const MAX_SINGLE_RECORD_BYTES = 64 << 10;

/** The offsets of a request's keys. A put has no range end. */
type Keys = Pick<RangeView, "keyStart" | "keyEnd"> & Partial<RangeView>;

/** The protobuf tag of the response's KeyValue field, and where in the history to read. */
interface ReadOptions {
  readonly tag: number;
  readonly revision: number;
  readonly endSub?: number | undefined;
}

/**
 * A read's private copy of its request. It declares `endSub`, because adding that to a spread copy
 * would give each copy its own hidden class, and every access would miss V8's inline caches.
 */
class RangeViewCopy extends RangeView implements ReadView {
  endSub: number | undefined = undefined;
}

export class DeferredRead implements ResponseBody {
  /**
   * The encoded size of the KeyValues, the response's `count` and `more`, and its number of keys.
   */
  sizeBytes = 0;
  total = 0;
  more = false;
  keyCount = 0;
  /** The number of keys that the last `measure` has visited. */
  stepCost = 0;
  isDone = false;
  /** Its offsets are into `#keys`. */
  readonly view: ReadView;
  readonly #mvcc: Mvcc;
  /** The same as `#mvcc`, until a snapshot replaces its data. */
  #source: RangeSource;
  readonly #tag: number;
  readonly #keys: Uint8Array;
  /** Undefined for a single small record, which is read through the page cache. */
  #range: SizedRange | undefined;
  isMeasured = false;

  /** Returns the read of a RangeRequest. `view` has offsets into `bytes`. Neither is kept. */
  static ofRange(mvcc: Mvcc, bytes: Uint8Array, view: RangeView, at: ReadOptions): DeferredRead {
    return new DeferredRead(mvcc, bytes, view, Object.assign(new RangeViewCopy(), view), at);
  }

  /** Returns the read of the values that a put or a delete replaces. */
  static ofPrevious(mvcc: Mvcc, bytes: Uint8Array, keys: Keys, at: ReadOptions): DeferredRead {
    return new DeferredRead(mvcc, bytes, keys, new RangeViewCopy(), at);
  }

  private constructor(
    mvcc: Mvcc,
    bytes: Uint8Array,
    keys: Keys,
    view: RangeViewCopy,
    at: ReadOptions,
  ) {
    this.#mvcc = this.#source = mvcc;
    this.#tag = at.tag;
    // Copy the keys, because the request may be a thousand times larger.
    const { keyStart, keyEnd, rangeEndStart = 0, rangeEndEnd = 0 } = keys;
    this.#keys = new Uint8Array(keyEnd - keyStart + rangeEndEnd - rangeEndStart);
    view.keyStart = 0;
    view.keyEnd = view.rangeEndStart = copyRange(this.#keys, 0, bytes, keyStart, keyEnd);
    view.rangeEndEnd = copyRange(this.#keys, view.keyEnd, bytes, rangeEndStart, rangeEndEnd);
    view.revision = at.revision;
    view.endSub = at.endSub;
    this.view = view;
  }

  get oldestRevision(): number {
    // A compaction at a revision drops what its earlier changes have written and its later ones
    // have replaced.
    return this.view.revision - (this.view.endSub === undefined ? 0 : 1);
  }

  /**
   * Undefined for key order. A caller that does not call `writeNext` may read the range from it.
   */
  get sorted(): SortedCursor | undefined {
    return this.#range?.sorted;
  }

  get heldBytes(): number {
    return this.sorted?.heldBytes ?? 0;
  }

  get mayHoldMemory(): boolean {
    return !isKeyOrder(this.view);
  }

  measure(budget: number = MEASURED_KEYS_PER_STEP): boolean {
    this.stepCost = SETUP_COST;
    if (this.isMeasured) return true;
    this.isMeasured = this.#tryMeasureRecord() || this.#measureRange(budget);
    this.isDone = this.isMeasured && this.keyCount === 0;
    return this.isMeasured;
  }

  /** Returns the key's slot, or -1 if it does not exist. Leaves its revision in `history`. */
  #findKey(): number {
    const { index } = this.#source;
    const slot = index.find(this.#keys, 0, this.#keys.length);
    return slot >= 0 && index.history.find(slot, this.view.revision, this.view.endSub) ? slot : -1;
  }

  /** Returns false if the read needs a `SizedRange`. */
  #tryMeasureRecord(): boolean {
    const { view } = this;
    if (!isPlainKey(view)) return false;
    const slot = this.#findKey();
    if (slot < 0) return true;
    this.total = 1;
    const { foundMainRevision, foundCreateRevision } = this.#mvcc.index.history;
    if (view.countOnly || !passesFilters(view, foundMainRevision, foundCreateRevision)) return true;
    const recordBytes = sizeOfFound(this.#mvcc, slot);
    this.keyCount = 1;
    this.sizeBytes = 1 + sizeDelimited(recordBytes);
    return recordBytes <= MAX_SINGLE_RECORD_BYTES;
  }

  #measureRange(budget: number): boolean {
    const range = (this.#range ??= new SizedRange(this.#mvcc, this.#keys, this.view));
    range.kvsTag = this.#tag;
    const isMeasured = range.measure(budget);
    this.stepCost += range.stepCost;
    if (!isMeasured) return false;
    ({ sizeBytes: this.sizeBytes, total: this.total, more: this.more } = range);
    this.keyCount = range.keyCount;
    return true;
  }

  writeNext(output: OutputChunk): void {
    assert(this.isMeasured && !this.isDone, "a read is unmeasured, or already at its end");
    const range = this.#range;
    if (range !== undefined) {
      output.lend(range.next(output.freeBytes));
      this.isDone = range.areAllKeysSent;
      return;
    }
    const record = this.#tryReadRecord();
    if (record === undefined) return;
    const target = output.spaceForFields();
    target[output.length] = this.#tag;
    output.length = writeUint32(target, output.length + 1, record.length);
    output.append(record);
    this.isDone = true;
  }

  #tryReadRecord(): Uint8Array | undefined {
    const mvcc = this.#mvcc;
    const slot = this.#findKey();
    assert(slot >= 0, "a key no longer exists at its pinned revision", this.view.revision);
    if (this.#source !== mvcc) return tryCopyFound(this.#source, slot);
    const { records } = mvcc;
    if (!records.tryNonBlocking(() => mvcc.loadFoundRecord(slot, "borrow"))) return undefined;
    return records.foundBytes.subarray(records.foundStart, records.foundEnd);
  }

  whenReady(task: () => void): void {
    if (this.#range === undefined) this.#source.records.afterPrefetch(task);
    else this.#range.whenReady(task);
  }

  rewind(): void {
    this.#range?.rewind();
    this.isDone = this.isMeasured && this.keyCount === 0;
  }

  *resume(willRewind: boolean): Steps<number | RpcError> {
    const mvcc = this.#mvcc;
    if (this.isDone && (this.keyCount === 0 || !willRewind)) return Number.POSITIVE_INFINITY;
    if (!this.isMeasured) this.close();
    // Sorted slots are valid only in the index that they came from. Clients retry after a timeout.
    if (this.sorted?.isStale) return Errors.Timeout;
    const revision = this.oldestRevision;
    if (revision >= mvcc.compactRevision) return revision;
    if (!mvcc.isAutoCompacted(revision)) return Errors.Compacted;
    const { from, to } = keyRangeOf(this.#keys, this.view);
    const unread = { from: willRewind ? from : (this.#range?.firstUnreadKey ?? from), to };
    const quietThrough = yield* findQuietThrough(mvcc, unread, revision + 1);
    if (quietThrough === undefined) return Errors.Compacted;
    this.view.revision = quietThrough;
    this.view.endSub = undefined;
    this.#range?.advanceTo(quietThrough);
    return quietThrough;
  }

  moveTo(source: RangeSource): boolean {
    this.#source = source;
    this.#range?.moveTo(source);
    return true;
  }

  /** Releases the read's memory. It may be measured again, and then starts over. */
  close(): void {
    if (this.#range === undefined) return;
    this.#range.close();
    this.#range = undefined;
    this.isMeasured = false;
  }
}
