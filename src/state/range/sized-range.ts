// Encodes the response to a Range request in chunks, so that a large response is never in memory as
// a whole. gRPC needs the message size up front, so the
// range is read in two passes:
//
//   measure  scan the key index to compute the encoded size, the number of keys to return, and
//            the response's `count`
//   next     scan again and encode as many KeyValues as the caller has space for
//
// Both passes read the same revision, which is pinned against compaction. Measuring rarely touches
// the disk, because the space usage statistics in memory (`Mvcc.spaceUsage`) include the size of
// each key's newest record. A record has to be read only if its key has changed since the requested
// revision.
//
// For any order but ascending by key, `measure` first sorts the keys (sorted-cursor.ts), and both
// passes then follow the sorted list instead of the key index.

import { assert } from "../../base/assert.ts";
import { latin1, writeLatin1 } from "../../base/latin1.ts";
import { MAX_COPIES, RecordCopies } from "../../storage/record-copies.ts";
import { REVISION_BYTES } from "../../storage/schema.ts";
import { SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import { sizeKeyValueOf, writeKeyValueOf } from "../../wire/key-value.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import { KVS_TAG } from "../../wire/kv-responses.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import { decodeRangeEnd, type Mvcc } from "../mvcc/mvcc.ts";
import { RangeResult } from "./range.ts";
import { isKeyOrder, passesFilters } from "./range-cursor.ts";
import { SortedCursor } from "./sorted-cursor.ts";

/**
 * Scratch space. It is used only within a call, so all ranges share it. A slot is the integer that
 * identifies a key in the key index (key-index.ts).
 */
const slots = new Uint32Array(MAX_COPIES);
const copies = new RecordCopies();
/** The slot of each record in `copies`. */
const copiedSlots = new Uint32Array(MAX_COPIES);
/**
 * The number of extra keys to look up beyond those that are expected to fit, because values vary in
 * size.
 */
const SPARE_KEYS = 8;

export class SizedRange {
  /** The encoded size of the response's `kvs` field, including each entry's tag and length. */
  sizeBytes = 0;
  /** The number of keys in the response. */
  keyCount = 0;
  /** The response's `count` field, which ignores the limit and the filters. */
  total = 0;
  more = false;
  /** The header revision, which is the store's revision and not the requested revision. */
  readonly headerRevision: number;
  /** Undefined for key order. A caller that does not call `next` may read the range from it. */
  readonly sorted: SortedCursor | undefined;
  readonly #mvcc: Mvcc;
  readonly #request: RangeView;
  readonly #revision: number;
  readonly #startKey: string;
  readonly #endKey: string | undefined;
  /** The next key of the current pass, or undefined at the end of the measuring pass. */
  #nextKey: string | undefined;
  #isMeasured = false;
  #sentKeys = 0;
  #isOpen = true;
  readonly #onAbort: () => void;
  /** True when the total is known from the start, so that `measure` may end at the limit. */
  readonly #isTotalKnown: boolean;

  /**
   * Reports whether a request can be streamed: a multi-key range that is not count-only. Keys-only
   * responses are encoded from the index, which lacks the leases that a sort by value includes.
   */
  static supports(view: RangeView): boolean {
    if (view.keysOnly && view.sortTarget === SortTarget.VALUE) return false;
    return !view.countOnly && view.rangeEndStart !== view.rangeEndEnd;
  }

  /**
   * The caller must have checked the revision with `Mvcc.revisionError`. `onAbort` is called when
   * a Raft snapshot is about to replace the store. That callback must call `close`.
   */
  constructor(mvcc: Mvcc, bytes: Uint8Array, view: RangeView, onAbort: () => void) {
    this.#mvcc = mvcc;
    this.#request = { ...view };
    this.headerRevision = mvcc.readRevision;
    this.#revision = view.revision > 0 ? view.revision : this.headerRevision;
    this.#startKey = latin1(bytes, view.keyStart, view.keyEnd);
    this.#endKey = decodeRangeEnd(bytes, view.rangeEndStart, view.rangeEndEnd);
    this.#nextKey = this.#startKey;
    // The index's counts of live keys apply only to the newest revision, and are inconsistent while
    // a write transaction is paused between steps.
    this.#isTotalKnown = this.#revision === this.headerRevision && !mvcc.isTxnPaused;
    if (!isKeyOrder(view)) {
      this.sorted = new SortedCursor(mvcc, bytes, view, new RangeResult(), this.headerRevision);
    } else if (this.#isTotalKnown) this.total = mvcc.index.countLive(this.#startKey, this.#endKey);
    this.#onAbort = onAbort;
    mvcc.pins.add(this.#revision);
    mvcc.pins.abortCallbacks.set(onAbort, this.#revision);
  }

  /** Measures about `budget` keys. Returns true when done. Closes the range if it throws. */
  measure(budget: number): boolean {
    try {
      const { sorted } = this;
      return sorted === undefined ? this.#measureSome(budget) : this.#measureSorted(sorted, budget);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #measureSome(budget: number): boolean {
    const { index, records } = this.#mvcc;
    let remaining = budget;
    while (this.#nextKey !== undefined && remaining > 0) {
      const limit = Math.min(slots.length, remaining, this.#keysStillNeeded());
      const count = index.collect(this.#nextKey, this.#endKey, slots, limit);
      let at = 0;
      records.tryNonBlocking(() => {
        for (; at < count; at++) this.#measureOne(slots[at]!);
      });
      if (at < count) {
        // A cache miss aborted the loop. The next call resumes at this key.
        this.#nextKey = index.keyOf(slots[at]!);
        return false;
      }
      remaining -= count;
      const isEnd = count < limit || this.#keysStillNeeded() === 0;
      // Appending a zero byte gives the smallest key that sorts after the last one visited.
      this.#nextKey = isEnd ? undefined : `${index.keyOf(slots[count - 1]!)}\0`;
    }
    if (this.#nextKey !== undefined) return false;
    this.#isMeasured = true;
    this.#nextKey = this.#startKey;
    return true;
  }

  #measureSorted(sorted: SortedCursor, budget: number): boolean {
    const remainingBudget = sorted.sort(budget);
    if (!sorted.isSorted) return false;
    const end = Math.min(sorted.slots.length, this.keyCount + remainingBudget);
    this.#mvcc.records.tryNonBlocking(() => {
      for (; this.keyCount < end; this.keyCount++) {
        const slot = sorted.slots[this.keyCount]!;
        assert(this.#find(slot), "a sorted key no longer exists at its revision", slot);
        this.sizeBytes += 1 + sizeDelimited(this.#sizeOfFound(slot));
      }
    });
    ({ total: this.total, more: this.more } = sorted.result);
    this.#isMeasured = this.keyCount === sorted.slots.length;
    return this.#isMeasured;
  }

  /**
   * Returns how many more keys `measure` needs, including one past the limit to determine `more`.
   */
  #keysStillNeeded(): number {
    if (!this.#isTotalKnown || this.#request.limit <= 0) return Number.POSITIVE_INFINITY;
    return this.more ? 0 : this.#request.limit + 1 - this.keyCount;
  }

  get areAllKeysSent(): boolean {
    return this.#sentKeys === this.keyCount;
  }

  /**
   * Returns the next encoded KeyValues that fit in `maxBytes`, or a single larger KeyValue. The
   * result is empty if the records are not cached yet or none of the next keys match. The bytes are
   * valid until `next` is called on any range.
   */
  next(maxBytes: number): Uint8Array {
    assert(
      this.#isMeasured && !this.areAllKeysSent,
      "a range was read before it was measured, or beyond its end",
    );
    const { records } = this.#mvcc;
    const from = this.#nextKey;
    const sentKeys = this.#sentKeys;
    let used = 0;
    const isPlanned = records.tryNonBlocking(() => {
      used = this.#planCopies(maxBytes);
    });
    if (isPlanned && records.copyRecords(copies)) {
      if (this.#mvcc.verifiesRangeReads) this.#verifyCopies();
      return copies.bytes.subarray(0, used);
    }
    // A cache miss: rewind, so that the next call retries the same keys.
    this.#nextKey = from;
    this.#sentKeys = sentKeys;
    return copies.bytes.subarray(0, 0);
  }

  #verifyCopies(): void {
    const { mainRevisions, subRevisions, sizes, offsets, bytes } = copies;
    for (let at = 0; at < copies.count; at++) {
      const start = offsets[at]!;
      this.#mvcc.verify(
        copiedSlots[at]!,
        mainRevisions[at]!,
        subRevisions[at]!,
        bytes,
        start,
        start + sizes[at]!,
      );
    }
  }

  /**
   * Assigns the next KeyValues their positions in `copies.bytes`, and returns their total size.
   * `copyRecords` copies the stored records to those positions afterward.
   */
  #planCopies(maxBytes: number): number {
    const { index } = this.#mvcc;
    const count = this.#collectUnsent(this.#keyCountToLookUp(maxBytes));
    copies.reset(maxBytes);
    let used = 0;
    let last = -1;
    for (let at = 0; at < count && !this.areAllKeysSent; at++) {
      const slot = slots[at]!;
      if (this.#find(slot)) {
        const size = this.#sizeOfFound(slot);
        const fieldSize = 1 + sizeDelimited(size);
        if (used + fieldSize > maxBytes) {
          if (used > 0) break;
          copies.reset(fieldSize);
        }
        this.#addKeyValue(slot, size, used);
        used += fieldSize;
        this.#sentKeys++;
      }
      last = at;
    }
    if (last >= 0) this.#nextKey = `${index.keyOf(slots[last]!)}\0`;
    return used;
  }

  /** Puts up to `limit` of the next keys into `slots`, and returns their number. */
  #collectUnsent(limit: number): number {
    if (this.sorted === undefined) {
      return this.#mvcc.index.collect(this.#nextKey!, this.#endKey, slots, limit);
    }
    const next = this.sorted.slots.subarray(this.#sentKeys, this.#sentKeys + limit);
    slots.set(next);
    return next.length;
  }

  /** Releases the pinned revision. A caller that pins it itself may keep reading in key order. */
  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.#mvcc.pins.remove(this.#revision);
    this.#mvcc.pins.abortCallbacks.delete(this.#onAbort);
  }

  /**
   * Reports whether the key exists at the requested revision and passes the request's filters.
   * Leaves the revision that it found in the `found*` fields of `index.history`.
   */
  #find(slot: number): boolean {
    const { history } = this.#mvcc.index;
    if (!history.find(slot, this.#revision)) return false;
    return passesFilters(this.#request, history.foundMainRevision, history.foundCreateRevision);
  }

  #measureOne(slot: number): void {
    const { history } = this.#mvcc.index;
    if (!history.find(slot, this.#revision)) return;
    if (
      !this.more &&
      passesFilters(this.#request, history.foundMainRevision, history.foundCreateRevision)
    ) {
      this.more = this.#request.limit > 0 && this.keyCount === this.#request.limit;
      if (!this.more) {
        // Compute the size before counting the key, because a cache miss aborts
        // `records.tryNonBlocking`, and the key is then measured again.
        this.sizeBytes += 1 + sizeDelimited(this.#sizeOfFound(slot));
        this.keyCount++;
      }
    }
    if (!this.#isTotalKnown) this.total++;
  }

  /**
   * Returns the encoded size of the KeyValue that the last `history.find` found.
   */
  #sizeOfFound(slot: number): number {
    const { index, spaceUsage, records } = this.#mvcc;
    const { history } = index;
    const { foundCreateRevision, foundMainRevision, foundSubRevision, foundVersion } = history;
    if (this.#request.keysOnly) {
      const keyLength = index.keyOf(slot).length;
      // The value is empty (length 0), and the lease is omitted (0n).
      return sizeKeyValueOf(keyLength, foundCreateRevision, foundMainRevision, foundVersion, 0, 0n);
    }
    // The size in `spaceUsage` includes the record's database key, which is a revision.
    if (history.modRevision(slot) === foundMainRevision)
      return spaceUsage.sizeOf(slot) - REVISION_BYTES;
    // "borrow" skips copying the record, because only its size is needed.
    this.#mvcc.loadRecord(foundMainRevision, foundSubRevision, "borrow");
    return records.foundEnd - records.foundStart;
  }

  /** Writes the tag and length of a KeyValue at `at`, and encodes or queues its content. */
  #addKeyValue(slot: number, size: number, at: number): void {
    const { index } = this.#mvcc;
    const { foundCreateRevision, foundMainRevision, foundSubRevision, foundVersion } =
      index.history;
    const { bytes } = copies;
    bytes[at] = KVS_TAG;
    const start = writeUint32(bytes, at + 1, size);
    if (!this.#request.keysOnly) {
      copiedSlots[copies.count] = slot;
      copies.add(foundMainRevision, foundSubRevision, size, start);
      return;
    }
    const key = index.keyOf(slot);
    const keyBytes = keyScratch(key.length);
    writeLatin1(key, keyBytes, 0);
    // The last four arguments are an empty value and no lease.
    // biome-ignore format: twelve arguments are easier to read on two lines
    writeKeyValueOf(
      bytes, start, keyBytes, 0, key.length, foundCreateRevision, foundMainRevision, foundVersion,
      keyBytes, 0, 0, 0n,
    );
  }

  #keyCountToLookUp(maxBytes: number): number {
    const expectedKeys = maxBytes / (this.sizeBytes / this.keyCount);
    return Math.min(Math.ceil(expectedKeys) + SPARE_KEYS, slots.length);
  }
}

let keyBuffer: Uint8Array = new Uint8Array(1024);

function keyScratch(length: number): Uint8Array {
  if (length > keyBuffer.length) keyBuffer = new Uint8Array(length);
  return keyBuffer;
}
