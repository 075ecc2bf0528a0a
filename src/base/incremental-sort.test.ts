import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../test/support/property.ts";
import { MoveCounter, sortIndexes } from "./incremental-sort.ts";
import { GeneratorJob, Job } from "./job.ts";

function sorted(values: readonly number[]): number[] {
  return [...Job.runSync(sortIndexes(values.length, (a, b) => values[a]! - values[b]!))];
}

function expected(values: readonly number[]): number[] {
  return values.map((_, at) => at).sort((a, b) => values[a]! - values[b]! || a - b);
}

test("the sort is correct and stable", () => {
  assertWithSmallLimits(
    fc.property(fc.array(fc.nat(20), { maxLength: 200 }), (values) => {
      assert.deepEqual(sorted(values), expected(values));
    }),
  );
});

test("large inputs are sorted from any initial order, with bounded work per step", () => {
  const count = 40_001;
  const ascending = Array.from({ length: count }, (_, at) => at);
  const mixed = ascending.map((at) => (at * 7919) % 1000);
  for (const values of [ascending, [...ascending].reverse(), mixed]) {
    assert.deepEqual(sorted(values), expected(values));
  }
  let compares = 0;
  const compare = (a: number, b: number): number => {
    compares++;
    return mixed[a]! - mixed[b]!;
  };
  const sort = new GeneratorJob(sortIndexes(count, compare));
  let steps = 0;
  for (let before = 0; !sort.step(); steps++, before = compares) {
    assert.ok(compares - before < 40_000, `${compares - before} comparisons in a step`);
  }
  assert.ok(steps > 100, `${steps} steps`);
});

test("a surcharge for long comparisons shortens the steps", () => {
  const counter = new MoveCounter();
  let compares = 0;
  const compare = (a: number, b: number): number => {
    compares++;
    counter.moves += 1000;
    return ((a * 7919) % 1000) - ((b * 7919) % 1000);
  };
  const sort = new GeneratorJob(sortIndexes(1000, compare, counter));
  for (let isDone = false; !isDone; compares = 0) {
    isDone = sort.step();
    assert.ok(compares < 40, `${compares} comparisons in a step`);
  }
});
