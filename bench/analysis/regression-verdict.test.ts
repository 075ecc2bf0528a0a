import assert from "node:assert/strict";
import { test } from "node:test";
import { compareRatios } from "./regression-verdict.ts";

/** Returns `count` ratios that alternate between `noise` above and below `ratio`. */
function around(ratio: number, noise: number, count = 10): number[] {
  return Array.from({ length: count }, (_, round) => ratio * (1 + noise) ** (round % 2 ? 1 : -1));
}

const verdictOf = (ratios: number[]) => compareRatios(ratios).verdict;

test("the bounds follow the t-distribution", () => {
  // The logarithms have the mean 0.2 and the standard error 0.1 / √3.
  const { ratio, low, high } = compareRatios([0.1, 0.2, 0.3].map(Math.exp));
  const logs = [ratio, low, high].map((value) => Math.log(value).toFixed(2));
  assert.deepEqual(logs, ["0.20", "-0.20", "0.60"]);
});

test("a cost beyond both the noise and the tolerance is a regression", () => {
  assert.equal(verdictOf(around(1.06, 0.03)), "regressed");
  assert.equal(verdictOf(around(1.3, 0.15)), "regressed");
});

test("equal, lower and barely higher costs pass", () => {
  assert.equal(verdictOf(around(1, 0.05)), "ok");
  assert.equal(verdictOf(around(0.7, 0.2)), "ok");
  assert.equal(verdictOf(around(1.015, 0)), "ok");
});

test("one disturbed round is not a regression", () => {
  assert.notEqual(verdictOf([...around(1, 0.01, 9), 3]), "regressed");
});

test("noise that could hide a regression is reported, and more rounds resolve it", () => {
  assert.equal(verdictOf(around(1.1, 0.15, 6)), "inconclusive");
  assert.equal(verdictOf(around(1.1, 0.15, 40)), "regressed");
  assert.equal(verdictOf(around(1, 0.15, 6)), "inconclusive");
  assert.equal(verdictOf(around(1, 0.15, 40)), "ok");
});

test("missing or failed measurements do not pass", () => {
  for (const ratios of [[], [1], [1, 0], [1, Number.NaN], [1, Infinity]]) {
    assert.throws(() => compareRatios(ratios), RangeError);
  }
});
