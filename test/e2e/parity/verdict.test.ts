import assert from "node:assert/strict";
import { test } from "node:test";
import { type Experiences, findDifferences } from "./verdict.ts";

/** Compares runs of one episode and one client, given one metric's value in each run. */
function isWorse(metric: string, baseline: number[], candidate: number[]): boolean {
  const runOf = (value: number): Experiences => [
    { client: { metrics: value === 0 ? {} : { [metric]: value } } },
  ];
  return findDifferences(baseline.map(runOf), candidate.map(runOf)).length > 0;
}

test("an outage may be longer by the random part of an election timeout, but not by more", () => {
  assert.ok(!isWorse("outageMs", [1000], [2000]));
  assert.ok(isWorse("outageMs", [1000], [4000]));
  assert.ok(!isWorse("outageMs", [4000], [1000]));
});

test("a single lost lease counts", () => {
  assert.ok(isWorse("lostLeases", [0], [1]));
  assert.ok(!isWorse("lostLeases", [1], [1]));
});

test("lower throughput is worse, even if no request completed", () => {
  assert.ok(isWorse("completedRequests", [80], [0]));
  assert.ok(!isWorse("completedRequests", [0], [80]));
});

test("a difference must hold between the candidate's best run and the baseline's worst", () => {
  assert.ok(isWorse("failedRequests", [0, 3], [30, 20]));
  assert.ok(!isWorse("failedRequests", [0, 3], [30, 3]));
  assert.ok(!isWorse("failedRequests", [0, 30], [30, 30]));
});
