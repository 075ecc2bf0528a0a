// Encodes the response to a Range request in chunks, so that a large response is never in memory as
// a whole. gRPC needs the message size up front, so the
// range is read in two passes:
//
//   measure  scan the key index to compute the encoded size, the number of keys to return, and
//            the response's `count`
//   next     scan again and encode as many KeyValues as the caller has space for
//
// Both passes read the same revision, which the owner pins. Measuring does not touch
// the disk, because the key index has the size of every record. The exception is a keys-only range,
// in which both passes read the records that have been superseded, to find their leases.
//
// Cached records are copied on the spot, which takes the least CPU time. From the first cache miss
// on, `next` only lays out the KeyValues, and they are read in the background (read-ahead.ts).
//
// For any order but ascending by key, `measure` first sorts the keys (sorted-cursor.ts), and both
// passes then follow the sorted list instead of the key index.

import { assert } from "../../base/assert.ts";
import { COPY_BATCH_BYTES } from "../../storage/background-copier.ts";
import { MAX_COPIES, RecordCopies } from "../../storage/record-copy-list.ts";
import {
  KeyValueView,
  sizeKeyValueOf,
  viewKeyValue,
  writeKeyValueOf,
} from "../../wire/key-value.ts";
import { KVS_TAG } from "../../wire/kv-responses.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import { checksumOfFound, sizeOfFound } from "../mvcc/found-record.ts";
import { keyRangeOf, type Mvcc, type RangeSource } from "../mvcc/mvcc.ts";
import { rememberCount, rememberedCount } from "./page-counts.ts";
import { RangeResult } from "./range.ts";
import {
  isKeyOrder,
  MIN_KEYS_PER_SEEK,
  passesFilters,
  type ReadView,
  seesLiveKeys,
} from "./range-cursor.ts";
import { type RangePosition, ReadAhead } from "./read-ahead.ts";
import { SortedCursor } from "./sorted-cursor.ts";

/**
 * Scratch space. It is used only within a call, so all ranges share it. A slot is the integer that
 * identifies a key in the key index (key-index.ts).
 */
const slots = new Uint32Array(MAX_COPIES);
const scratchCopies = new RecordCopies();
const oneRecord = new RecordCopies();
const leaseView = new KeyValueView();
/** A step stops reading records for their leases after this amount. */
const MAX_LEASE_READ_BYTES = 1 << 20;
/** Even a small record costs the read of a page. */
const RECORD_READ_COST_BYTES = 4096;
/**
 * The number of extra keys to look up beyond those that are expected to fit, because values vary in
 * size.
 */
const SPARE_KEYS = 8;

/**
 * Returns the record that the last `history.find` has found, or undefined on a cache miss. It is
 * valid until the next call.
 */
export function tryCopyFound(source: RangeSource, slot: number): Uint8Array | undefined {
  const { foundMainRevision, foundSubRevision } = source.index.history;
  const size = sizeOfFound(source, slot);
  oneRecord.reset(size);
  const checksum = checksumOfFound(source, slot);
  oneRecord.add(foundMainRevision, foundSubRevision, size, /* offset */ 0, checksum);
  return source.records.copyRecords(oneRecord) ? oneRecord.bytes.subarray(0, size) : undefined;
}

export class SizedRange {
  /** The encoded size of the response's `kvs` field, including each entry's tag and length. */
  sizeBytes = 0;
  /** The number of keys in the response. */
  keyCount = 0;
  /** The response's `count` field, which ignores the limit and the filters. */
  total = 0;
  more = false;
  /** The number of keys that the last `measure` has visited. */
  stepCost = 0;
  /** The protobuf tag of the KeyValues. */
  kvsTag: number = KVS_TAG;
  /** Undefined for key order. A caller that does not call `next` may read the range from it. */
  readonly sorted: SortedCursor | undefined;
  readonly #store: Mvcc;
  /** The same as `#store`, until a snapshot replaces its data. */
  #mvcc: RangeSource;
  readonly #request: ReadView;
  /** Advances if the range is the same at a later revision; see `advanceTo`. */
  #revision: number;
  readonly #startKey: string;
  readonly #endKey: string | undefined;
  /** The next key to measure, or undefined at the end of that pass. */
  #nextKey: string | undefined;
  #isMeasured = false;
  /** The number of existing keys that `measure` has visited. */
  #seenKeys = 0;
  /** Where the next page begins, and the number of existing keys before it. */
  #nextPage: RangePosition | undefined;
  /** The end of the KeyValues that have been laid out. `moveTo` may move it before `#sentKeys`. */
  #planned: RangePosition;
  #sentKeys = 0;
  #readAhead: ReadAhead | undefined;
  /** The result of `#tryFindLease`, and how much it has read in this step. */
  #foundLease = 0n;
  #leaseReadBytes = 0;
  /** True when the total is known from the start, so that `measure` may end at the limit. */
  readonly #isTotalKnown: boolean;

  /** The caller must have checked the revision with `Mvcc.revisionError`. */
  constructor(mvcc: Mvcc, bytes: Uint8Array, view: ReadView) {
    this.#mvcc = this.#store = mvcc;
    this.#request = { ...view };
    this.#revision = view.revision > 0 ? view.revision : mvcc.readRevision;
    ({ from: this.#startKey, to: this.#endKey } = keyRangeOf(bytes, view));
    this.#nextKey = this.#startKey;
    let total: number | undefined;
    if (!isKeyOrder(view) && !view.countOnly) {
      this.sorted = new SortedCursor(mvcc, bytes, view, new RangeResult(), mvcc.readRevision);
    } else if (view.endSub === undefined) {
      total = seesLiveKeys(mvcc, this.#revision, view)
        ? mvcc.index.countLive(this.#startKey, this.#endKey)
        : rememberedCount(mvcc.index, this.#rangeFrom(this.#startKey));
      if (total !== undefined && view.countOnly) this.#nextKey = undefined;
    }
    this.#isTotalKnown = total !== undefined;
    this.total = total ?? 0;
    this.#planned = { key: this.#startKey, count: 0 };
  }

  /** Drops what was read ahead, and continues on `source`. */
  moveTo(source: RangeSource): void {
    this.#planned = this.#readAhead?.clear() ?? this.#planned;
    if (source !== this.#mvcc) this.#readAhead = undefined;
    this.#mvcc = source;
  }

  /** The keys that `next` has yet to read begin here. */
  get firstUnreadKey(): string {
    return this.sorted === undefined ? this.#planned.key : this.#startKey;
  }

  /** Continues a measured range at a later revision, at which the unread keys are the same. */
  advanceTo(revision: number): void {
    this.#revision = revision;
    this.#request.endSub = undefined;
  }

  rewind(): void {
    this.close();
    this.#planned = { key: this.#startKey, count: 0 };
    this.#sentKeys = 0;
  }

  #rangeFrom(startKey: string) {
    return { revision: this.#revision, startKey, endKey: this.#endKey };
  }

  /** Measures about `budget` keys. Returns true when done. */
  measure(budget: number): boolean {
    this.#leaseReadBytes = 0;
    this.stepCost = budget;
    const { sorted } = this;
    return sorted === undefined ? this.#measureSome(budget) : this.#measureSorted(sorted, budget);
  }

  #measureSome(budget: number): boolean {
    const { index } = this.#mvcc;
    let remaining = budget;
    while (this.#nextKey !== undefined && remaining > 0) {
      const wanted = Math.max(this.#keysStillNeeded(), this.#seesLiveKeys ? 1 : MIN_KEYS_PER_SEEK);
      const limit = Math.min(slots.length, remaining, wanted);
      const count = this.#collect(this.#nextKey, limit);
      for (let at = 0; at < count; at++) {
        if (this.#tryMeasureOne(slots[at]!)) continue;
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
    this.stepCost = budget - remaining;
    if (!this.#isTotalKnown) this.total = this.#seenKeys;
    if (this.more && this.#request.endSub === undefined) {
      const { key, count } = this.#nextPage!;
      rememberCount(index, this.#rangeFrom(key), this.total - count);
    }
    return true;
  }

  #measureSorted(sorted: SortedCursor, budget: number): boolean {
    const remainingBudget = sorted.sort(budget);
    if (!sorted.isSorted) return false;
    const end = Math.min(sorted.slots.length, this.keyCount + remainingBudget);
    this.stepCost = budget - remainingBudget + end - this.keyCount;
    for (; this.keyCount < end; this.keyCount++) {
      const slot = sorted.slots[this.keyCount]!;
      assert(this.#find(slot), "a sorted key no longer exists at its revision", slot);
      if (!this.#tryFindLease(slot)) break;
      this.sizeBytes += 1 + sizeDelimited(this.#responseSizeOfFound(slot));
    }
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
   * result is empty if the records have not been read yet (see `whenReady`) or none of the next
   * keys match. The bytes are valid until `next` is called on any range.
   */
  next(maxBytes: number): Uint8Array {
    assert(
      this.#isMeasured && !this.areAllKeysSent,
      "a range was read before it was measured, or beyond its end",
    );
    this.#planAhead();
    // Read on this thread until the first miss, without a free buffer, or if a record fits none.
    if (this.#readAhead === undefined || this.#readAhead.isEmpty) return this.#readNow(maxBytes);
    const { bytes, count } = this.#readAhead.take(maxBytes);
    this.#sentKeys += count;
    return bytes;
  }

  /** Calls `task`, possibly synchronously, once the records for `next` have been read. */
  whenReady(task: () => void): void {
    if (this.#readAhead?.isEmpty === false) this.#readAhead.whenReady(task);
    else this.#mvcc.records.afterPrefetch(task);
  }

  #readNow(maxBytes: number): Uint8Array {
    const from = this.#planned;
    scratchCopies.reset(maxBytes);
    const used = this.#planCopies(scratchCopies, maxBytes);
    if (this.#mvcc.records.copyRecords(scratchCopies)) {
      this.#sentKeys = Math.max(this.#sentKeys, this.#planned.count);
      return scratchCopies.bytes.subarray(0, used);
    }
    // A cache miss. More are likely, and one small chunk per wait for the disk would be too slow.
    this.#planned = from;
    const { copier } = this.#mvcc.records;
    if (copier !== undefined && !this.#request.keysOnly) this.#readAhead ??= new ReadAhead(copier);
    this.#planAhead();
    return scratchCopies.bytes.subarray(0, 0);
  }

  #planAhead(): void {
    if (this.#readAhead === undefined) return;
    const plan = (copies: RecordCopies): void => void this.#planCopies(copies, COPY_BATCH_BYTES);
    while (this.#planned.count < this.keyCount && this.#readAhead.tryAdd(this.#planned, plan));
  }

  /**
   * Assigns the next KeyValues their positions in `copies.bytes`, and returns their total size. The
   * stored records are copied to those positions afterward. Only `scratchCopies` grows for a
   * KeyValue that is larger than `maxBytes`.
   */
  #planCopies(copies: RecordCopies, maxBytes: number): number {
    const slotCount = this.#collectUnplanned(this.#keyCountToLookUp(maxBytes));
    let { count } = this.#planned;
    this.#leaseReadBytes = 0;
    let used = 0;
    let at = 0;
    for (; at < slotCount && count < this.keyCount; at++) {
      const slot = slots[at]!;
      if (!this.#find(slot)) continue;
      if (count >= this.#sentKeys) {
        if (!this.#tryFindLease(slot)) break;
        const size = this.#responseSizeOfFound(slot);
        const fieldSize = 1 + sizeDelimited(size);
        if (used + fieldSize > maxBytes) {
          if (used > 0 || copies !== scratchCopies) break;
          copies.reset(fieldSize);
        }
        this.#addKeyValue(copies, slot, size, used);
        used += fieldSize;
      }
      count++;
    }
    if (at > 0) this.#planned = { key: `${this.#mvcc.index.keyOf(slots[at - 1]!)}\0`, count };
    return used;
  }

  get #seesLiveKeys(): boolean {
    return this.#mvcc === this.#store && seesLiveKeys(this.#store, this.#revision, this.#request);
  }

  /** Puts up to `limit` keys from `from` on into `slots`, and returns their number. */
  #collect(from: string, limit: number): number {
    const { index } = this.#mvcc;
    if (this.#seesLiveKeys) return index.collectLive(from, this.#endKey, slots, limit);
    return index.collect(from, this.#endKey, slots, limit);
  }

  /** Puts up to `limit` of the next keys into `slots`, and returns their number. */
  #collectUnplanned(limit: number): number {
    const { key, count } = this.#planned;
    if (this.sorted === undefined) return this.#collect(key, limit);
    const next = this.sorted.slots.subarray(count, count + limit);
    slots.set(next);
    return next.length;
  }

  /** Releases the buffers that were read ahead. */
  close(): void {
    this.#readAhead?.clear();
  }

  /**
   * Reports whether the key exists at the requested revision and passes the request's filters.
   * Leaves the revision that it found in the `found*` fields of `index.history`.
   */
  #find(slot: number): boolean {
    const { history } = this.#mvcc.index;
    if (!history.find(slot, this.#revision, this.#request.endSub)) return false;
    return passesFilters(this.#request, history.foundMainRevision, history.foundCreateRevision);
  }

  /** Returns false if the key has to be measured in a later step. */
  #tryMeasureOne(slot: number): boolean {
    const { index } = this.#mvcc;
    const { history } = index;
    if (!history.find(slot, this.#revision, this.#request.endSub)) return true;
    const { foundMainRevision, foundCreateRevision } = history;
    const isMatch =
      !this.more &&
      !this.#request.countOnly &&
      passesFilters(this.#request, foundMainRevision, foundCreateRevision);
    if (isMatch && !this.#tryFindLease(slot)) return false;
    this.#seenKeys++;
    if (!isMatch) return true;
    this.more = this.#nextPage !== undefined;
    if (this.more) return true;
    this.sizeBytes += 1 + sizeDelimited(this.#responseSizeOfFound(slot));
    if (++this.keyCount === this.#request.limit) {
      this.#nextPage = { key: `${index.keyOf(slot)}\0`, count: this.#seenKeys };
    }
    return true;
  }

  /**
   * In a keys-only range, sets `#foundLease` for the record that the last `history.find` found.
   * Returns false if the step must end, because of a cache miss or because it has read enough.
   */
  #tryFindLease(slot: number): boolean {
    if (!this.#request.keysOnly) return true;
    const { foundMainRevision, foundSubRevision } = this.#mvcc.index.history;
    let lease = this.#mvcc.leaseInMemory(slot, foundMainRevision, foundSubRevision);
    if (lease === undefined) {
      if (this.#leaseReadBytes >= MAX_LEASE_READ_BYTES) return false;
      const record = tryCopyFound(this.#mvcc, slot);
      if (record === undefined) return false;
      this.#leaseReadBytes += RECORD_READ_COST_BYTES + record.length;
      viewKeyValue(record, 0, record.length, leaseView);
      lease = leaseView.lease;
    }
    this.#foundLease = lease;
    return true;
  }

  /** Returns the size in the response of the KeyValue for which `#tryFindLease` last succeeded. */
  #responseSizeOfFound(slot: number): number {
    if (!this.#request.keysOnly) return sizeOfFound(this.#mvcc, slot);
    const { index } = this.#mvcc;
    const { foundCreateRevision, foundMainRevision, foundVersion } = index.history;
    return sizeKeyValueOf(
      index.keyLengthOf(slot),
      foundCreateRevision,
      foundMainRevision,
      foundVersion,
      /* valueLength */ 0,
      this.#foundLease,
    );
  }

  /** Writes the tag and length of a KeyValue at `at`, and encodes or queues its content. */
  #addKeyValue(copies: RecordCopies, slot: number, size: number, at: number): void {
    const { index } = this.#mvcc;
    const { foundCreateRevision, foundMainRevision, foundSubRevision, foundVersion } =
      index.history;
    const { bytes } = copies;
    bytes[at] = this.kvsTag;
    const start = writeUint32(bytes, at + 1, size);
    if (!this.#request.keysOnly) {
      const checksum = checksumOfFound(this.#mvcc, slot);
      copies.add(foundMainRevision, foundSubRevision, size, start, checksum);
      return;
    }
    const keyLength = index.keyLengthOf(slot);
    const key = index.borrowKey(slot);
    // biome-ignore format: twelve arguments are easier to read on two lines
    writeKeyValueOf(
      bytes, start, key, 0, keyLength, foundCreateRevision, foundMainRevision, foundVersion,
      key, /* valueStart */ 0, /* valueEnd */ 0, this.#foundLease,
    );
  }

  #keyCountToLookUp(maxBytes: number): number {
    const expectedKeys = maxBytes / (this.sizeBytes / this.keyCount);
    return Math.min(Math.ceil(expectedKeys) + SPARE_KEYS, slots.length);
  }
}
