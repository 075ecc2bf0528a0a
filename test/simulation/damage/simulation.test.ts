// Runs DAMAGE_SEEDS seeds of the random simulation, from QUORATE_TEST_SEED on.

import { test } from "node:test";
import { setLimits } from "../../support/limits.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { DamageSimulation } from "./simulation.ts";

const SEED_COUNT = Number(process.env["DAMAGE_SEEDS"] ?? scaled(4, 200));
/**
 * In the first two, the member starts from an index checkpoint, and a later record is damaged. In
 * the third, a purged segment is the only sign that the WAL has lost its end. In the next two,
 * a single member finds the damage only after it has started. In the last, a tiny growth step gave
 * the database the size of a backup.
 */
const REGRESSION_SEEDS = [950491739, 950491971, 472882248, 472881412, 472881805, 554782139];

for (const seed of [
  ...REGRESSION_SEEDS,
  ...Array.from({ length: SEED_COUNT }, (_, at) => SEED + at),
]) {
  test(`seed ${seed}`, (t) => {
    if (seed % 2 === 1) setLimits({ seed });
    t.after(() => void setLimits());
    return new DamageSimulation(seed).run();
  });
}
