// A sharded Map that grows without long pauses. A Map with a million entries blocks the event loop
// for about 100 ms when it rehashes. This class starts as a single Map and splits into
// `SHARD_COUNT` shards above `SPLIT_THRESHOLD` entries. Keys are deliberately distributed unevenly,
// with twice as many in the last shard as in the first, so that shards rehash at different times.

import { type HashKey, keyedHash } from "./keyed-hash.ts";
import { KeyedMap } from "./keyed-map.ts";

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

/** How a `ShardedMap` distributes and stores its keys. */
export interface Sharding<Key> {
  /** Returns 32 bits, of which the highest select the shard. */
  hash(key: Key): number;
  newShard<Value>(): Map<Key, Value>;
}

/** For small integers that the member assigns itself. */
export const BY_INDEX: Sharding<number> = {
  hash: (index) => Math.imul(index, GOLDEN),
  newShard: <Value>() => new Map<number, Value>(),
};

const idWords = new BigInt64Array(1);
const idBytes = new Uint8Array(idWords.buffer);

/** For 64-bit IDs that a client may choose. `hashKey` must be secret. */
export function byChosenId(hashKey: HashKey): Sharding<bigint> {
  return {
    hash(id) {
      idWords[0] = id;
      return keyedHash(hashKey, idBytes, 0, idBytes.length);
    },
    newShard: () => new KeyedMap(),
  };
}

export class ShardedMap<Key, Value> {
  size = 0;
  readonly #sharding: Sharding<Key>;
  #shards: Map<Key, Value>[];

  constructor(sharding: Sharding<Key>) {
    this.#sharding = sharding;
    this.#shards = [sharding.newShard()];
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
    this.#shards = [this.#sharding.newShard()];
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
    return shards[SHARD_BY_PREFIX[this.#sharding.hash(key) >>> (32 - PREFIX_BITS)]!]!;
  }

  #split(all: Map<Key, Value>): void {
    this.#shards = Array.from({ length: SHARD_COUNT }, () => this.#sharding.newShard());
    for (const [key, value] of all) this.#shardOf(key).set(key, value);
  }
}
