// A sharded Map that grows without long pauses. A Map with a million entries blocks the event loop
// for about 100 ms when it rehashes. This class starts as a single Map and splits into
// `SHARD_COUNT` shards above `SPLIT_THRESHOLD` entries. The distribution is deliberately skewed,
// with the last shard twice as large as the first, so that shards rehash at different times.

import { largest } from "./lists.ts";

const SPLIT_AT = 8192;
const PARTS = 64;
/** The number of high hash bits that select the shard. */
const SHARE_BITS = 12;
const PART_OF: Uint8Array = Uint8Array.from({ length: 1 << SHARE_BITS }, (_, share) =>
  Math.floor(PARTS * Math.log2(1 + share / (1 << SHARE_BITS))),
);
/** 2^32 divided by the golden ratio, the multiplier for Fibonacci hashing. */
const GOLDEN = 0x9e3779b1;

export class SplitMap<Key extends number | bigint, Value> {
  size = 0;
  #parts: Map<Key, Value>[] = [new Map()];

  /** The size of the largest shard, for tests. */
  get partSizeMax(): number {
    return largest(this.#parts.map((part) => part.size));
  }

  get(key: Key): Value | undefined {
    return this.#partOf(key).get(key);
  }

  has(key: Key): boolean {
    return this.#partOf(key).has(key);
  }

  set(key: Key, value: Value): void {
    const part = this.#partOf(key);
    const before = part.size;
    part.set(key, value);
    this.size += part.size - before;
    if (this.size > SPLIT_AT && this.#parts.length === 1) this.#split(part);
  }

  delete(key: Key): boolean {
    if (!this.#partOf(key).delete(key)) return false;
    this.size--;
    return true;
  }

  clear(): void {
    this.#parts = [new Map()];
    this.size = 0;
  }

  /**
   * Iterates over the keys, in insertion order until the map is sharded. The map may be modified
   * during iteration: deleted keys are skipped, and added keys may be skipped.
   */
  *keys(): IterableIterator<Key> {
    for (const part of this.#parts) {
      for (const key of part.keys()) if (this.has(key)) yield key;
    }
  }

  *values(): IterableIterator<Value> {
    for (const part of this.#parts) yield* part.values();
  }

  #partOf(key: Key): Map<Key, Value> {
    const parts = this.#parts;
    if (parts.length === 1) return parts[0]!;
    const low = typeof key === "bigint" ? Number(BigInt.asUintN(32, key)) : key;
    // Mix in the high bits, because client-chosen IDs often have trailing zeros.
    const hash = Math.imul(low ^ (low >>> 16), GOLDEN);
    return parts[PART_OF[hash >>> (32 - SHARE_BITS)]!]!;
  }

  #split(all: Map<Key, Value>): void {
    this.#parts = Array.from({ length: PARTS }, () => new Map());
    for (const [key, value] of all) this.#partOf(key).set(key, value);
  }
}
