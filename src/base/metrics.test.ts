import assert from "node:assert/strict";
import { test } from "node:test";
import { Counter, Family } from "./metrics.ts";

test("label cardinality is bounded, and the overflow is counted as 'other'", () => {
  const family = new Family(["type", "version"], () => new Counter(), /* maxSeries */ 3);
  for (let i = 0; i < 10; i++) family.with("unary", `${i}`).add();
  family.with("unary", "1").add();
  family.with("stream", "x".repeat(8000)).add();
  const counts = [...family.children()].map(({ values, metric }) => [values.join(), metric.value]);
  assert.deepEqual(counts, [
    ["unary,0", 1],
    ["unary,1", 2],
    ["unary,2", 1],
    ["other,other", 8],
  ]);
});
