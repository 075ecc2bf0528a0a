// Runs the watch simulation. See test/simulation/watch/simulation.ts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Tally, WatchSimulation } from "../../simulation/watch/simulation.ts";
import { withSmallLimits } from "../../support/limits.ts";
import { scaled } from "../../support/scale.ts";

const SEEDS = Number(process.env["SIM_SEEDS"] ?? scaled(10, 30));
const FIRST_SEED = Number(process.env["SIM_FROM"] ?? 1);

test("all guarantees hold under slow readers, compactions and crashes", () => {
  const total: Tally = {
    events: 0,
    canceledCompacted: 0,
    blocked: 0,
    fragments: 0,
    progress: 0,
    partialDeliveries: 0,
  };
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    try {
      withSmallLimits(seed, () => {
        const run = new WatchSimulation(seed);
        run.play();
        for (const name of Object.keys(total) as (keyof Tally)[]) total[name] += run.tally[name];
      });
    } catch (error) {
      throw new Error(`seed ${seed} (SIM_FROM=${seed} SIM_SEEDS=1): ${error}`, { cause: error });
    }
  }
  // Check the coverage: a workload proves nothing about paths that it does not reach.
  for (const [name, count] of Object.entries(total)) assert.ok(count > SEEDS, `${name}: ${count}`);
});

test("the same seed produces an identical run", () => {
  const first = new WatchSimulation(FIRST_SEED);
  first.play();
  const second = new WatchSimulation(FIRST_SEED);
  second.play();
  assert.equal(second.world.hash, first.world.hash);
  assert.deepEqual(second.tally, first.tally);
});
