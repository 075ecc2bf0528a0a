import assert from "node:assert/strict";
import { test } from "node:test";
import { HeapGrowth, IdleCollection } from "./heap-growth.ts";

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
  const after = (periods: number, collectsEvery: number): number => {
    for (let n = 1; n <= periods; n++) growth.observe(n % collectsEvery === 0);
    return growth.percent(16 * mebibyte, Infinity);
  };
  assert.equal(after(60, 20), 100);
  assert.equal(after(60, 4), 100);
  assert.equal(after(2, 1), 400);
  assert.equal(after(60, 4), 400);
  assert.equal(after(7, 7), 200);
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
