// Runs AUTO_JOIN_SEEDS seeds of the random simulation, from QUORATE_TEST_SEED on.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { JoinSimulation } from "./simulation.ts";

const SEED_COUNT = Number(process.env["AUTO_JOIN_SEEDS"] ?? scaled(3, 1000));

for (let seed = SEED; seed < SEED + SEED_COUNT; seed++) {
  test(`seed ${seed}`, () => assert.deepEqual([...new JoinSimulation(seed).run()], []));
}
