// Runs DAMAGE_SEEDS seeds of the random simulation, from QUORATE_TEST_SEED on.

import { test } from "node:test";
import { setLimits } from "../../support/limits.ts";
import { SEED } from "../../support/seed.ts";
import { DamageSimulation } from "./simulation.ts";

const SEED_COUNT = Number(process.env["DAMAGE_SEEDS"] ?? 4);

for (let seed = SEED; seed < SEED + SEED_COUNT; seed++) {
  test(`seed ${seed}`, (t) => {
    if (seed % 2 === 1) setLimits({ seed });
    t.after(() => void setLimits());
    return new DamageSimulation(seed).run();
  });
}
