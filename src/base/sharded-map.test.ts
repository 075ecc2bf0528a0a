import assert from "node:assert/strict";
import { test } from "node:test";
import { BY_INDEX, byChosenId, ShardedMap, type Sharding } from "./sharded-map.ts";

/** Returns a sharding that remembers its shards, and a function for the size of the largest. */
function observed<Key>({ hash, newShard }: Sharding<Key>): [Sharding<Key>, () => number] {
  const shards: Map<Key, unknown>[] = [];
  const observedShard = <Value>(): Map<Key, Value> => {
    const shard = newShard<Value>();
    shards.push(shard);
    return shard;
  };
  // The first shard is discarded when the map splits.
  const maxSize = (): number => Math.max(...shards.slice(1).map(({ size }) => size));
  return [{ hash, newShard: observedShard }, maxSize];
}

test("a large map behaves like a Map, and its shards stay small", () => {
  const count = 100_000;
  const [sharding, maxShardSize] = observed(byChosenId({ low: 1, high: 2 }));
  const map = new ShardedMap<bigint, number>(sharding);
  for (let i = 0; i < count; i++) map.set(BigInt(i) << 8n, i);
  map.set(0n, -1);
  assert.equal(map.size, count);
  assert.deepEqual([map.get(0n), map.get(256n), map.get(1n)], [-1, 1, undefined]);
  assert.ok(maxShardSize() > 0 && maxShardSize() <= 8193, `${maxShardSize()}`);
  for (let i = 1; i < count; i += 2) assert.ok(map.delete(BigInt(i) << 8n));
  assert.equal(map.delete(256n), false);
  assert.equal(map.size, count / 2);
  assert.equal([...map.keys()].length, count / 2);
  assert.equal(new Set(map.values()).size, count / 2);
  map.clear();
  assert.deepEqual([map.size, [...map.keys()]], [0, []]);
});

test("sequential keys fill the shards unevenly, so that rehashes are staggered", () => {
  const count = 100_000;
  const [sharding, maxShardSize] = observed(BY_INDEX);
  const map = new ShardedMap<number, true>(sharding);
  for (let key = 0; key < count; key++) map.set(key, true);
  const average = count / 64;
  assert.ok(maxShardSize() > 1.3 * average, `${maxShardSize()}`);
  assert.ok(maxShardSize() < 1.5 * average, `${maxShardSize()}`);
});

test("a small map iterates in insertion order and skips keys deleted during iteration", () => {
  const map = new ShardedMap<number, string>(BY_INDEX);
  for (const key of [3, 1, 2]) map.set(key, `${key}`);
  assert.deepEqual([...map.values()], ["3", "1", "2"]);
  const keys = map.keys();
  assert.equal(keys.next().value, 3);
  for (let i = 10; i < 10_000; i++) map.set(i, "");
  map.delete(1);
  assert.equal(keys.next().value, 2);
});
