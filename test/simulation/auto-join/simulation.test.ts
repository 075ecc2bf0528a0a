// Runs AUTO_JOIN_SEEDS seeds of the random simulation, from QUORATE_TEST_SEED on.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { JoinSimulation } from "./simulation.ts";

const SEED_COUNT = Number(process.env["AUTO_JOIN_SEEDS"] ?? scaled(3, 200));
/** These have failed before. */
const KEPT_SEEDS = [917716003];

for (const seed of [...KEPT_SEEDS, ...Array.from({ length: SEED_COUNT }, (_, at) => SEED + at)]) {
  test(`seed ${seed}`, () => assert.deepEqual([...new JoinSimulation(seed).run()], []));
}
