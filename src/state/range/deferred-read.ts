// A read that a request has asked for, to be done when its response is sent.
//
// A transaction's ranges, and the previous values of its writes, can be as large as the store, once
// per operation. Applying the entry therefore reads none of them. It only notes the keys and the
// point in the history at which the operation ran. The history does not change, so the read gives
// the same result later, as long as its revision is pinned.
//
// As for a plain range (sized-range.ts), the size is computed from the key index first, and the
// records are read as fast as the client accepts them.

import { assert } from "../../base/assert.ts";
import { RangeView } from "../../wire/kv-requests.ts";
import { copyRange, sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import { sizeOfFound } from "../mvcc/found-record.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { passesFilters, type ReadView } from "./range-cursor.ts";
import type { OutputChunk, ResponseBody } from "./response-body.ts";
import { SizedRange } from "./sized-range.ts";

/** The number of keys that `measure` visits in one call (up to 0.5 ms). */
export const MEASURED_KEYS_PER_STEP = 1000;
/** Setting up a read costs as much as visiting this number of keys. */
const SETUP_COST = 4;

/** The offsets of a request's keys. A put has no range end. */
type Keys = Pick<RangeView, "keyStart" | "keyEnd"> & Partial<RangeView>;

/** The protobuf tag of the response's KeyValue field, and where in the history to read. */
interface ReadOptions {
  readonly tag: number;
  readonly revision: number;
  readonly endSub?: number | undefined;
}

export class DeferredRead implements ResponseBody {
  /** The encoded size of the KeyValues, and the response's `count` and `more`. See `measure`. */
  sizeBytes = 0;
  total = 0;
  more = false;
  /** The number of keys that the last `measure` has visited. */
  stepCost = 0;
  isDone = false;
  /** Its offsets are into `#keys`. */
  readonly view: ReadView;
  readonly #mvcc: Mvcc;
  readonly #tag: number;
  readonly #keys: Uint8Array;
  /** Undefined for a single key, which is read through the page cache. */
  #range: SizedRange | undefined;
  isMeasured = false;

  /** Returns the read of a RangeRequest. `view` has offsets into `bytes`, and is kept. */
  static ofRange(mvcc: Mvcc, bytes: Uint8Array, view: RangeView, at: ReadOptions): DeferredRead {
    return new DeferredRead(mvcc, bytes, view, view, at);
  }

  /** Returns the read of the values that a put or a delete replaces. */
  static ofPrevious(mvcc: Mvcc, bytes: Uint8Array, keys: Keys, at: ReadOptions): DeferredRead {
    return new DeferredRead(mvcc, bytes, keys, new RangeView(), at);
  }

  private constructor(mvcc: Mvcc, bytes: Uint8Array, keys: Keys, view: ReadView, at: ReadOptions) {
    this.#mvcc = mvcc;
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

  get heldBytes(): number {
    return this.#range?.sorted?.heldBytes ?? 0;
  }

  get #isOneRecord(): boolean {
    return this.view.rangeEndStart === this.view.rangeEndEnd && !this.view.keysOnly;
  }

  measure(): boolean {
    this.stepCost = SETUP_COST;
    if (this.isMeasured) return true;
    this.isMeasured = this.#isOneRecord ? this.#measureRecord() : this.#measureRange();
    this.isDone = this.isMeasured && this.sizeBytes === 0;
    return this.isMeasured;
  }

  /** Returns the key's slot, or -1 if it does not exist. Leaves its revision in `history`. */
  #findKey(): number {
    const { index } = this.#mvcc;
    const slot = index.find(this.#keys, 0, this.#keys.length);
    return slot >= 0 && index.history.find(slot, this.view.revision, this.view.endSub) ? slot : -1;
  }

  #measureRecord(): true {
    const { history } = this.#mvcc.index;
    const slot = this.#findKey();
    if (slot < 0) return true;
    this.total = 1;
    const { foundMainRevision, foundCreateRevision } = history;
    if (this.view.countOnly || !passesFilters(this.view, foundMainRevision, foundCreateRevision))
      return true;
    this.sizeBytes = 1 + sizeDelimited(sizeOfFound(this.#mvcc, slot));
    return true;
  }

  #measureRange(): boolean {
    if (this.#range === undefined) {
      this.#range = new SizedRange(this.#mvcc, this.#keys, this.view, () => {});
      this.#range.kvsTag = this.#tag;
      // The owner of this read pins its revision.
      this.#range.close();
    }
    const range = this.#range;
    const isMeasured = range.measure(MEASURED_KEYS_PER_STEP);
    this.stepCost += range.stepCost;
    if (isMeasured) ({ sizeBytes: this.sizeBytes, total: this.total, more: this.more } = range);
    return isMeasured;
  }

  writeNext(output: OutputChunk): void {
    assert(this.isMeasured && !this.isDone, "a read is unmeasured, or already at its end");
    if (this.#isOneRecord) {
      this.isDone = this.#mvcc.records.tryNonBlocking(() => this.#writeRecord(output));
      return;
    }
    const range = this.#range!;
    output.append(range.next(output.freeBytes));
    this.isDone = range.areAllKeysSent;
  }

  #writeRecord(output: OutputChunk): void {
    const mvcc = this.#mvcc;
    const slot = this.#findKey();
    assert(slot >= 0, "a key no longer exists at its pinned revision", this.view.revision);
    mvcc.loadFoundRecord(slot, "borrow");
    const { foundBytes, foundStart, foundEnd } = mvcc.records;
    const target = output.spaceForFields();
    target[output.length] = this.#tag;
    output.length = writeUint32(target, output.length + 1, foundEnd - foundStart);
    output.append(foundBytes.subarray(foundStart, foundEnd));
  }

  whenReady(task: () => void): void {
    if (this.#range === undefined) this.#mvcc.records.afterPrefetch(task);
    else this.#range.whenReady(task);
  }

  /** Releases the read's memory. One that has written nothing yet may be measured again. */
  close(): void {
    if (this.#range === undefined) return;
    this.#range.close();
    this.#range = undefined;
    this.isMeasured = false;
  }
}
