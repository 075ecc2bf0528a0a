// A sharded Map that grows without long pauses. A Map with a million entries blocks the event loop
// for about 100 ms when it rehashes. This class starts as a single Map and splits into
// `SHARD_COUNT` shards above `SPLIT_THRESHOLD` entries. Keys are deliberately distributed unevenly,
// with twice as many in the last shard as in the first, so that shards rehash at different times.

import { maxOf } from "./lists.ts";

const SPLIT_THRESHOLD = 8192;
/** @fixed `SHARD_BY_PREFIX` is computed from it when the module loads. */
const SHARD_COUNT = 64;
/**
 * The number of high hash bits that select the shard.
 * @fixed `SHARD_BY_PREFIX` is computed from it when the module loads.
 */
const PREFIX_BITS = 12;
const SHARD_BY_PREFIX: Uint8Array = Uint8Array.from({ length: 1 << PREFIX_BITS }, (_, prefix) =>
  Math.floor(SHARD_COUNT * Math.log2(1 + prefix / (1 << PREFIX_BITS))),
);
/** 2^32 divided by the golden ratio, the multiplier for Fibonacci hashing. */
const GOLDEN = 0x9e3779b1;

export class ShardedMap<Key extends number | bigint, Value> {
  size = 0;
  #shards: Map<Key, Value>[] = [new Map()];

  /** The size of the largest shard, for tests. */
  get maxShardSize(): number {
    return maxOf(this.#shards.map((shard) => shard.size));
  }

  get(key: Key): Value | undefined {
    return this.#shardOf(key).get(key);
  }

  has(key: Key): boolean {
    return this.#shardOf(key).has(key);
  }

  set(key: Key, value: Value): void {
    const shard = this.#shardOf(key);
    const before = shard.size;
    shard.set(key, value);
    this.size += shard.size - before;
    if (this.size > SPLIT_THRESHOLD && this.#shards.length === 1) this.#split(shard);
  }

  delete(key: Key): boolean {
    if (!this.#shardOf(key).delete(key)) return false;
    this.size--;
    return true;
  }

  clear(): void {
    this.#shards = [new Map()];
    this.size = 0;
  }

  /**
   * Iterates over the keys, in insertion order until the map is sharded. The map may be modified
   * during iteration: deleted keys are skipped, and added keys may be skipped.
   */
  *keys(): IterableIterator<Key> {
    for (const shard of this.#shards) {
      // After a split or `clear`, this loop is still reading the old Map, which misses deletions.
      for (const key of shard.keys()) if (this.has(key)) yield key;
    }
  }

  *values(): IterableIterator<Value> {
    for (const shard of this.#shards) yield* shard.values();
  }

  #shardOf(key: Key): Map<Key, Value> {
    const shards = this.#shards;
    if (shards.length === 1) return shards[0]!;
    const low = typeof key === "bigint" ? Number(BigInt.asUintN(32, key)) : key;
    // Mix the upper 16 bits into the lower 16, because client-chosen IDs often end in zero bits.
    const hash = Math.imul(low ^ (low >>> 16), GOLDEN);
    return shards[SHARD_BY_PREFIX[hash >>> (32 - PREFIX_BITS)]!]!;
  }

  #split(all: Map<Key, Value>): void {
    this.#shards = Array.from({ length: SHARD_COUNT }, () => new Map());
    for (const [key, value] of all) this.#shardOf(key).set(key, value);
  }
}
