// Injects bugs, to show that the simulation of watches can fail.

// @nightly because some bugs need many seeds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { mutants } from "../../simulation/watch/mutants.ts";
import { WatchSimulation } from "../../simulation/watch/simulation.ts";

/** The first seed detects most mutants, and no mutant needs more than half this many seeds. */
const MAX_SEEDS = 60;

for (const { name, plant } of mutants) {
  test(`the simulation detects: ${name}`, (t) => {
    for (let seed = 1; seed <= MAX_SEEDS; seed++) {
      const run = new WatchSimulation(seed);
      const restore = plant(run);
      try {
        run.play();
      } catch (error) {
        t.diagnostic(`seed ${seed}: ${error}`);
        return;
      } finally {
        restore();
      }
    }
    assert.fail(`not detected in ${MAX_SEEDS} seeds`);
  });
}
