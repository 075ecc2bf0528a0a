import assert from "node:assert/strict";
import { test } from "node:test";
import { BufferCollector, heapGrowthPercent } from "./heap-growth.ts";

const mebibyte = 1024 * 1024;

test("the heap may double, and grow by at least 64 MiB", () => {
  assert.equal(heapGrowthPercent(1000 * mebibyte, Infinity), 100);
  assert.equal(heapGrowthPercent(64 * mebibyte, Infinity), 100);
  assert.equal(heapGrowthPercent(32 * mebibyte, Infinity), 200);
  assert.equal(heapGrowthPercent(8 * mebibyte, Infinity), 800);
});

test("the small heap of an idle member may only double", () => {
  assert.equal(heapGrowthPercent(16 * mebibyte, Infinity, /* isIdle */ true), 100);
});

test("heap growth is limited to half of the free memory", () => {
  assert.equal(heapGrowthPercent(100 * mebibyte, 100 * mebibyte), 50);
  assert.equal(heapGrowthPercent(32 * mebibyte, 64 * mebibyte), 100);
  assert.equal(heapGrowthPercent(100 * mebibyte, 0), 20);
});

test("growing buffer memory triggers minor collections, and polling stops when it is stable", (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let [bufferBytes, collections] = [100 * mebibyte, 0];
  const collector = new BufferCollector(
    () => bufferBytes,
    () => collections++,
  );
  const collectionsAt = (mebibytes: number): number => {
    bufferBytes = mebibytes * mebibyte;
    t.mock.timers.tick(10);
    return collections;
  };
  collector.start();
  assert.deepEqual([100, 107, 108, 50, 57, 58].map(collectionsAt), [0, 0, 1, 1, 1, 2]);
  for (let poll = 0; poll < 100; poll++) collectionsAt(58);
  assert.equal(collectionsAt(200), 2);
  collector.start();
  assert.deepEqual([200, 208].map(collectionsAt), [2, 3]);
});
