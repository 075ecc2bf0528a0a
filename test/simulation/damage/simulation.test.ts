// Runs DAMAGE_SEEDS seeds of the random simulation, from QUORATE_TEST_SEED on.

import { after, test } from "node:test";
import { setLimits } from "../../support/limits.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { DamageSimulation, KEYS } from "./simulation.ts";

const SEED_COUNT = Number(process.env["DAMAGE_SEEDS"] ?? scaled(4, 200));
/**
 * In the first two, the member starts from an index checkpoint, and a later record is damaged. In
 * the third, a purged segment is the only sign that the WAL has lost its end. In the next two,
 * a single member finds the damage only after it has started. In the last, a tiny growth step gave
 * the database the size of a backup.
 */
const REGRESSION_SEEDS = [950491739, 950491971, 472882248, 472881412, 472881805, 554782139];

let [comparedCount, excusedCount, redrawnCount] = [0, 0, 0];

for (const seed of [
  ...REGRESSION_SEEDS,
  ...Array.from({ length: SEED_COUNT }, (_, at) => SEED + at),
]) {
  test(`seed ${seed}`, async (t) => {
    if (seed % 2 === 1) setLimits({ seed });
    t.after(() => void setLimits());
    const simulation = new DamageSimulation(seed);
    await simulation.run();
    redrawnCount += simulation.redrawnCount;
    if (![...simulation.outcomes].some((outcome) => outcome.startsWith("recover: "))) return;
    comparedCount += simulation.comparedKeyCount;
    excusedCount += KEYS.length - simulation.comparedKeyCount;
  });
}

after(() => {
  console.log(
    `damage simulation: ${comparedCount} keys were compared, and the reports excused ${excusedCount}; ` +
      `${redrawnCount} faults without a trace were drawn again`,
  );
});
