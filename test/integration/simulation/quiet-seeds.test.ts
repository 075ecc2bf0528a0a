// Runs the simulation of quiet ranges and its mutants. See test/simulation/quiet/simulation.ts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TombstoneSummary } from "../../../src/state/mvcc/tombstone-summary.ts";
import { replace, replaceGetter } from "../../simulation/mutants/replace.ts";
import { newTally, QuietSimulation } from "../../simulation/quiet/simulation.ts";
import { withSmallLimits } from "../../support/limits.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";

const SEEDS = Number(process.env["SIM_SEEDS"] ?? scaled(8, 200));
const FIRST_SEED = Number(process.env["SIM_FROM"] ?? SEED);
const MAX_MUTANT_SEEDS = 30;

test("below an automatic compaction, quiet ranges are served and no response is wrong", (t) => {
  const tally = newTally();
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    try {
      withSmallLimits(seed, () => new QuietSimulation(seed, tally).play());
    } catch (error) {
      throw new Error(`seed ${seed} (SIM_FROM=${seed} SIM_SEEDS=1): ${error}`, { cause: error });
    }
  }
  t.diagnostic(JSON.stringify(tally));
  for (const [name, count] of Object.entries(tally)) assert.ok(count > 0, `no ${name}`);
});

const summary = TombstoneSummary.prototype;
const WRONG = /is wrong|is missing|never delivered/;
const QUIET = /although it was quiet/;

const MUTANTS: Record<string, { violates: RegExp; plant(): () => void }> = {
  "forgets a deleted key": {
    violates: WRONG,
    plant: () =>
      replace(summary, "add", (add) => {
        return function (this: TombstoneSummary, key, revision) {
          if (key !== "a/2") add.call(this, key, revision);
        };
      }),
  },
  "deletes tombstones before it has saved them": {
    violates: WRONG,
    plant: () => replaceGetter(summary, "hasUnsavedTombstones", () => () => false),
  },
  "loses the summary in a restart or a snapshot": {
    violates: QUIET,
    plant: () =>
      replace(summary, "load", (load) => {
        return function (this: TombstoneSummary, _records, compactRevision) {
          load.call(this, { get: () => undefined }, compactRevision);
        };
      }),
  },
  "blames a range for its neighbors' tombstones": {
    violates: QUIET,
    plant: () =>
      replace(summary, "newestRevisionIn", (find) => {
        return function (this: TombstoneSummary, { from }) {
          return find.call(this, { from, to: undefined });
        };
      }),
  },
  "ignores a client's compaction": {
    violates: /ignores a client's compaction/,
    plant: () => replace(summary, "raiseFloor", () => () => {}),
  },
};

for (const [name, { violates, plant }] of Object.entries(MUTANTS)) {
  test(`the simulation detects a mutant that ${name}`, (t) => {
    t.after(plant());
    assert.throws(() => {
      for (let seed = 1; seed <= MAX_MUTANT_SEEDS; seed++) {
        t.diagnostic(`seed ${seed}`);
        new QuietSimulation(seed).play();
      }
    }, violates);
  });
}
