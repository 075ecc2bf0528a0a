import assert from "node:assert/strict";
import { test } from "node:test";
import { BufferCollector, HeapGrowth, IdleCollection } from "./heap-growth.ts";

const mebibyte = 1024 * 1024;

test("the heap may double, and initially grow by at least 64 MiB", () => {
  assert.equal(new HeapGrowth().percent(1000 * mebibyte, Infinity), 100);
  assert.equal(new HeapGrowth().percent(64 * mebibyte, Infinity), 100);
  assert.equal(new HeapGrowth().percent(32 * mebibyte, Infinity), 200);
  assert.equal(new HeapGrowth().percent(8 * mebibyte, Infinity), 800);
});

test("heap growth is limited to half of the free memory", () => {
  assert.equal(new HeapGrowth().percent(100 * mebibyte, 100 * mebibyte), 50);
  assert.equal(new HeapGrowth().percent(32 * mebibyte, 64 * mebibyte), 100);
  assert.equal(new HeapGrowth().percent(100 * mebibyte, 0), 20);
});

test("the heap may grow less while collections are rare, and more when they are frequent", () => {
  const growth = new HeapGrowth();
  /** Simulates a full collection every `collectsEvery` periods. Returns the allowed growth. */
  const after = (periods: number, collectsEvery: number): number => {
    for (let n = 1; n <= periods; n++) growth.observe(n % collectsEvery === 0);
    return growth.percent(16 * mebibyte, Infinity);
  };
  assert.equal(after(300, 100), 100);
  assert.equal(after(300, 20), 100);
  assert.equal(after(16, 8), 400);
  assert.equal(after(300, 20), 400);
  assert.equal(after(35, 35), 200);
});

test("an idle collection is due after a burst of work, and only once per burst", () => {
  const collection = new IdleCollection();
  const isDue = (cpuMs: number, cpuShare: number) => collection.isDue(cpuMs, cpuShare, 20e6);
  assert.ok(!isDue(1000, 0.01));
  assert.ok(!isDue(9000, 0.3));
  assert.ok(isDue(9010, 0.01));
  assert.ok(!isDue(10_000, 0.01));
  assert.ok(!collection.isDue(12_000, 0.01, 200e6));
  assert.ok(isDue(12_000, 0.01));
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
