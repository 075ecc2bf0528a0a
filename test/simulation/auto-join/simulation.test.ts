// Runs the first AUTO_JOIN_SEEDS seeds of the random simulation. The nightly run sets it to 1,000.
// To replay a seed, select its test: `-t '^seed 42$'`.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { JoinSimulation } from "./simulation.ts";

const SEED_COUNT = Number(process.env["AUTO_JOIN_SEEDS"] ?? 3);

for (let seed = 1; seed <= SEED_COUNT; seed++) {
  test(`seed ${seed}`, () => assert.deepEqual([...new JoinSimulation(seed).run()], []));
}
