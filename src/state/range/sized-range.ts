// A range in key order whose size is known before any record is read. So its response can be sent
// while it is read and is never in memory as a whole.
//
//   measure  the index, some keys per step: how many keys, how many bytes, the total
//   next     the same keys once more, as many as fit: their KeyValues, encoded as field `kvs`
//
// Both passes see the range at one revision, and a pin holds off compaction. The space account
// knows the size of each key's newest record; only records of keys that changed since must be read
// for their size.

import { assert } from "../../base/assert.ts";
import { latin1, writeLatin1 } from "../../base/latin1.ts";
import { COPIES_MAX, RecordCopies } from "../../storage/record-copies.ts";
import { REVISION_BYTES } from "../../storage/schema.ts";
import { sizeKeyValueOf, writeKeyValueOf } from "../../wire/key-value.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import { KVS_TAG } from "../../wire/kv-responses.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import { type Mvcc, rangeEndText } from "../mvcc/mvcc.ts";
import { isInOrder, passes } from "./range-cursor.ts";

/** Used only within one call, so all ranges share it. */
const slots = new Uint32Array(COPIES_MAX);
const copies = new RecordCopies();
/** The slot of each record in `copies`. */
const copiedSlots = new Uint32Array(COPIES_MAX);
/** Look up a few more keys than will probably fit, because values vary in size. */
const SPARE_KEYS = 8;

export class SizedRange {
  /** Size of the field `kvs`: all entries with tag and length. */
  sizeBytes = 0;
  /** Keys of the response. */
  keyCount = 0;
  /** The field `count`, which ignores limit and filters. */
  total = 0;
  more = false;
  /** The revision for the header: the one that the reader sees, not the requested one. */
  readonly headerRevision: number;
  readonly #mvcc: Mvcc;
  readonly #view: RangeView;
  readonly #revision: number;
  readonly #first: string;
  readonly #to: string | undefined;
  /** Where the pass over the index continues; undefined when `measure` has ended. */
  #from: string | undefined;
  #isMeasured = false;
  #sentKeys = 0;
  #isOpen = true;
  readonly #onRevoked: () => void;
  /** True when the total is known from the start, so that `measure` may end at the limit. */
  readonly #isCounted: boolean;

  /** Reports whether a range is of this kind: in key order, and not only counted. */
  static suits(view: RangeView): boolean {
    return isInOrder(view) && !view.countOnly && view.rangeEndStart !== view.rangeEndEnd;
  }

  /**
   * `revisionError` must have accepted the revision. `onRevoked` is called when the records are
   * about to be replaced; it must call `close`.
   */
  constructor(mvcc: Mvcc, bytes: Uint8Array, view: RangeView, onRevoked: () => void) {
    this.#mvcc = mvcc;
    this.#view = { ...view };
    this.headerRevision = mvcc.readRevision;
    this.#revision = view.revision > 0 ? view.revision : this.headerRevision;
    this.#first = latin1(bytes, view.keyStart, view.keyEnd);
    this.#to = rangeEndText(bytes, view.rangeEndStart, view.rangeEndEnd);
    this.#from = this.#first;
    // Counts of live keys are those of the newest revision, and not while it is being made.
    this.#isCounted = this.#revision === this.headerRevision && !mvcc.isPaused;
    if (this.#isCounted) this.total = mvcc.index.countLive(this.#first, this.#to);
    this.#onRevoked = onRevoked;
    mvcc.pins.add(this.#revision);
    mvcc.pins.revocable.add(onRevoked);
  }

  /** Processes about `budget` keys. Returns true when all sizes are known. An error closes it. */
  measure(budget: number): boolean {
    try {
      return this.#measureSome(budget);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #measureSome(budget: number): boolean {
    const { index, records } = this.#mvcc;
    let left = budget;
    while (this.#from !== undefined && left > 0) {
      const limit = Math.min(slots.length, left, this.#wanted());
      const count = index.collect(this.#from, this.#to, slots, limit);
      let at = 0;
      records.attempt(() => {
        for (; at < count; at++) this.#measureOne(slots[at]!);
      });
      if (at < count) {
        this.#from = index.keyOf(slots[at]!);
        return false;
      }
      left -= count;
      const isEnd = count < limit || this.#wanted() === 0;
      this.#from = isEnd ? undefined : `${index.keyOf(slots[count - 1]!)}\0`;
    }
    if (this.#from !== undefined) return false;
    this.#isMeasured = true;
    this.#from = this.#first;
    return true;
  }

  /** How many more keys `measure` needs: one behind the limit shows that there are more. */
  #wanted(): number {
    if (!this.#isCounted || this.#view.limit <= 0) return Number.POSITIVE_INFINITY;
    return this.more ? 0 : this.#view.limit + 1 - this.keyCount;
  }

  get isSent(): boolean {
    return this.#sentKeys === this.keyCount;
  }

  /**
   * Returns the next encoded KeyValues: as many as fit into `maxBytes`, but at least one if there
   * is one among the next keys; none if they have to come from the disk. The bytes are valid until
   * the next call of any `next`.
   */
  next(maxBytes: number): Uint8Array {
    assert(
      this.#isMeasured && !this.isSent,
      "a range was read before it was measured, or beyond its end",
    );
    const { records } = this.#mvcc;
    const from = this.#from;
    const sentKeys = this.#sentKeys;
    let used = 0;
    const isListed = records.attempt(() => {
      used = this.#listCopies(maxBytes);
    });
    if (isListed && records.copyRecords(copies)) {
      if (this.#mvcc.verifiesRanges) this.#verifyCopies();
      return copies.bytes.subarray(0, used);
    }
    this.#from = from;
    this.#sentKeys = sentKeys;
    return copies.bytes.subarray(0, 0);
  }

  #verifyCopies(): void {
    const { mains, subs, sizes, targets, bytes } = copies;
    for (let at = 0; at < copies.count; at++) {
      const start = targets[at]!;
      this.#mvcc.verify(copiedSlots[at]!, mains[at]!, subs[at]!, bytes, start, start + sizes[at]!);
    }
  }

  /** Makes room in `copies` for the next KeyValues, and returns their size. */
  #listCopies(maxBytes: number): number {
    const { index } = this.#mvcc;
    const count = index.collect(this.#from!, this.#to, slots, this.#keysFor(maxBytes));
    copies.reset(maxBytes);
    let used = 0;
    let last = -1;
    for (let at = 0; at < count && !this.isSent; at++) {
      const slot = slots[at]!;
      if (this.#find(slot)) {
        const size = this.#sizeOf(slot);
        const fieldSize = 1 + sizeDelimited(size);
        if (used + fieldSize > maxBytes) {
          if (used > 0) break;
          copies.reset(fieldSize);
        }
        this.#add(slot, size, used);
        used += fieldSize;
        this.#sentKeys++;
      }
      last = at;
    }
    if (last >= 0) this.#from = `${index.keyOf(slots[last]!)}\0`;
    return used;
  }

  /** Releases the pinned revision. */
  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.#mvcc.pins.remove(this.#revision);
    this.#mvcc.pins.revocable.delete(this.#onRevoked);
  }

  /**
   * Reports whether the key is part of the range; its revision is then in the found fields of the
   * history.
   */
  #find(slot: number): boolean {
    const { history } = this.#mvcc.index;
    if (!history.find(slot, this.#revision)) return false;
    return passes(this.#view, history.foundMain, history.foundCreated);
  }

  #measureOne(slot: number): void {
    const { history } = this.#mvcc.index;
    if (!history.find(slot, this.#revision)) return;
    if (!this.more && passes(this.#view, history.foundMain, history.foundCreated)) {
      this.more = this.#view.limit > 0 && this.keyCount === this.#view.limit;
      if (!this.more) {
        // This comes first, because it may miss the record.
        this.sizeBytes += 1 + sizeDelimited(this.#sizeOf(slot));
        this.keyCount++;
      }
    }
    if (!this.#isCounted) this.total++;
  }

  /** Returns the size of the found KeyValue. */
  #sizeOf(slot: number): number {
    const { index, space, records } = this.#mvcc;
    const { history } = index;
    const { foundCreated, foundMain, foundSub, foundVersion } = history;
    if (this.#view.keysOnly) {
      const keyLength = index.keyOf(slot).length;
      return sizeKeyValueOf(keyLength, foundCreated, foundMain, foundVersion, 0, 0n);
    }
    if (history.modified(slot) === foundMain) return space.sizeOf(slot) - REVISION_BYTES;
    this.#mvcc.loadRecord(foundMain, foundSub);
    return records.foundEnd - records.foundStart;
  }

  #add(slot: number, size: number, at: number): void {
    const { index } = this.#mvcc;
    const { foundCreated, foundMain, foundSub, foundVersion } = index.history;
    const { bytes } = copies;
    bytes[at] = KVS_TAG;
    const start = writeUint32(bytes, at + 1, size);
    if (!this.#view.keysOnly) {
      copiedSlots[copies.count] = slot;
      copies.add(foundMain, foundSub, size, start);
      return;
    }
    const key = index.keyOf(slot);
    const keyBytes = keyScratch(key.length);
    writeLatin1(key, keyBytes, 0);
    // biome-ignore format: one argument list, as the function reads it
    writeKeyValueOf(
      bytes, start, keyBytes, 0, key.length, foundCreated, foundMain, foundVersion,
      keyBytes, 0, 0, 0n,
    );
  }

  #keysFor(maxBytes: number): number {
    const share = maxBytes / (this.sizeBytes / this.keyCount);
    return Math.min(Math.ceil(share) + SPARE_KEYS, slots.length);
  }
}

let keyBytes: Uint8Array = new Uint8Array(1024);

function keyScratch(length: number): Uint8Array {
  if (length > keyBytes.length) keyBytes = new Uint8Array(length);
  return keyBytes;
}
