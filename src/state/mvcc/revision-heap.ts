// A binary min-heap of revisions, outside the V8 heap. Compaction uses it to find the keys that
// have obsolete revisions, and to sort those revisions. A heap suits both jobs, because every
// operation is short, so millions of entries can be sorted without blocking the event loop.
//
// An entry is a row of 32-bit words, and the first three are the sort key:
//
//   │ main (high) │ main (low) │ sub │ slot │ size │ checksum │    the last two are optional

import { assert } from "../../base/assert.ts";
import { TWO_TO_32 } from "../../base/uint64.ts";

/** Entries are stored in segments, so that growing never copies all of them. */
const SEGMENT_BITS = 10;
const SEGMENT_ENTRIES = 1 << SEGMENT_BITS;
const SEGMENT_MASK = SEGMENT_ENTRIES - 1;
const KEY_WORDS = 4;
const RECORD_WORDS = 6;

export class RevisionHeap {
  count = 0;
  /** The entry that `pop` removed last. */
  main = 0;
  sub = 0;
  slot = 0;
  sizeBytes = 0;
  checksum = 0;

  readonly #words: number;
  readonly #segments: Uint32Array[] = [];
  /** The entry whose position is being searched. */
  readonly #moving = new Uint32Array(RECORD_WORDS);

  /** A heap of "keys" saves memory by not storing `sizeBytes` and `checksum`. */
  constructor(content: "keys" | "records") {
    this.#words = content === "keys" ? KEY_WORDS : RECORD_WORDS;
  }

  get memoryBytes(): number {
    return 4 * this.#words * SEGMENT_ENTRIES * this.#segments.length;
  }

  /** The lowest main revision, or Infinity if the heap is empty. */
  get firstMain(): number {
    const first = this.#segments[0];
    return this.count === 0 ? Infinity : first![0]! * TWO_TO_32 + first![1]!;
  }

  /** Takes constant time if no entry has a higher revision. */
  push(main: number, sub: number, slot: number, sizeBytes = 0, checksum = 0): void {
    const moving = this.#moving;
    moving[0] = main / TWO_TO_32;
    moving[1] = main;
    moving[2] = sub;
    moving[3] = slot;
    moving[4] = sizeBytes;
    moving[5] = checksum;
    if (this.count >>> SEGMENT_BITS === this.#segments.length) {
      this.#segments.push(new Uint32Array(this.#words * SEGMENT_ENTRIES));
    }
    let hole = this.count++;
    while (hole > 0) {
      const parent = (hole - 1) >>> 1;
      if (!isLess(moving, 0, this.#segmentOf(parent), this.#offsetOf(parent))) break;
      this.#copyTo(hole, this.#segmentOf(parent), this.#offsetOf(parent));
      hole = parent;
    }
    this.#copyTo(hole, moving, 0);
  }

  /** Moves the entry with the lowest revision into the public fields. */
  pop(): void {
    assert(this.count > 0, "pop from an empty heap");
    const first = this.#segments[0]!;
    this.main = this.firstMain;
    this.sub = first[2]!;
    this.slot = first[3]!;
    if (this.#words === RECORD_WORDS) {
      this.sizeBytes = first[4]!;
      this.checksum = first[5]! | 0;
    }
    const count = --this.count;
    // The former last entry stays where it is, beyond the end, until its new position is known.
    const last = this.#segmentOf(count);
    const lastAt = this.#offsetOf(count);
    let hole = 0;
    for (let child = 1; child < count; child = 2 * hole + 1) {
      if (child + 1 < count && this.#isBefore(child + 1, child)) child++;
      if (!this.#isBefore(child, count)) break;
      this.#copyTo(hole, this.#segmentOf(child), this.#offsetOf(child));
      hole = child;
    }
    this.#copyTo(hole, last, lastAt);
    // Keep one spare segment, so that alternating pushes and pops do not allocate.
    if (this.#segments.length > (count >>> SEGMENT_BITS) + 2) this.#segments.pop();
  }

  #isBefore(a: number, b: number): boolean {
    return isLess(this.#segmentOf(a), this.#offsetOf(a), this.#segmentOf(b), this.#offsetOf(b));
  }

  #segmentOf(index: number): Uint32Array {
    return this.#segments[index >>> SEGMENT_BITS]!;
  }

  #offsetOf(index: number): number {
    return (index & SEGMENT_MASK) * this.#words;
  }

  #copyTo(index: number, source: Uint32Array, from: number): void {
    const target = this.#segmentOf(index);
    const to = this.#offsetOf(index);
    for (let i = 0; i < this.#words; i++) target[to + i] = source[from + i]!;
  }
}

function isLess(a: Uint32Array, aAt: number, b: Uint32Array, bAt: number): boolean {
  if (a[aAt] !== b[bAt]) return a[aAt]! < b[bAt]!;
  if (a[aAt + 1] !== b[bAt + 1]) return a[aAt + 1]! < b[bAt + 1]!;
  return a[aAt + 2]! < b[bAt + 2]!;
}
