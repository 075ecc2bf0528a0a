import assert from "node:assert/strict";
import { test } from "node:test";
import { heapGrowthPercent } from "./heap-growth.ts";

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
