import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../test/simulation/sim-random.ts";
import { collidingIds } from "../../test/support/colliding-ids.ts";
import { KeyedMap, KeyedSet, type TableKey } from "./keyed-map.ts";

const LONG = "k".repeat(20_000);
const KEYS: readonly TableKey[] = [
  ...["", "a", "1", "#", "#s1", "#n1", "#h", `${LONG}\ud800`, `${LONG}\ud801`],
  ...[0, 1, -1.5, 0n, 1n, -1n, 2n ** 64n - 1n],
];

test("a keyed table behaves like a Map or a Set, including the order of its keys", () => {
  const random = new SimRandom(1);
  const [map, plainMap] = [new KeyedMap<TableKey, number>(), new Map<TableKey, number>()];
  const [set, plainSet] = [new KeyedSet<TableKey>(), new Set<TableKey>()];
  for (let step = 0; step < 1000; step++) {
    const key = KEYS[random.below(KEYS.length)]!;
    assert.deepEqual([map.has(key), map.get(key)], [plainMap.has(key), plainMap.get(key)]);
    assert.equal(set.has(key), plainSet.has(key));
    if (step % 300 === 0) for (const table of [map, plainMap, set, plainSet]) table.clear();
    else if (random.below(2) === 0) {
      assert.equal(map.delete(key), plainMap.delete(key));
      assert.equal(set.delete(key), plainSet.delete(key));
    } else {
      for (const table of [map, plainMap]) table.set(key, step);
      for (const table of [set, plainSet]) table.add(key);
    }
    assert.deepEqual([...new KeyedMap(map)], [...plainMap]);
    assert.deepEqual([...map.keys()], [...plainMap.keys()]);
    assert.deepEqual([...new KeyedSet(set)], [...plainSet]);
  }
});

test("keys that collide in a Map cost no more than other keys", () => {
  const cpuUsOf = (table: Map<TableKey, true>, keys: readonly TableKey[]): number => {
    const before = process.cpuUsage();
    for (const key of keys) table.set(key, true);
    return process.cpuUsage(before).user;
  };
  const longKeys = Array.from({ length: 1000 }, (_, at) => `${LONG}${1000 + at}`);
  for (const keys of [collidingIds(10_000), longKeys]) {
    // The plain Map proves that these keys still collide in this version of V8.
    const [plainUs, keyedUs] = [cpuUsOf(new Map(), keys), cpuUsOf(new KeyedMap(), keys)];
    assert.ok(keyedUs * 2 < plainUs, `${typeof keys[0]}: ${keyedUs} us, against ${plainUs} us`);
  }
});
