// A smoke test of the cluster simulator with a few seeds. Use `npm run sim` to run more.

import assert from "node:assert/strict";
import { test } from "node:test";
import { simulate } from "../../simulation/cluster/simulation.ts";
import { scaled } from "../../support/scale.ts";

const SEEDS = Number(process.env["SIM_SEEDS"] ?? scaled(2, 5));
const FIRST_SEED = Number(process.env["SIM_FROM"] ?? 1);
/** What a seed exercises changes with the code, so a few more may be needed to cover the basics. */
const MAX_EXTRA_SEEDS = 5;
/** Long enough for several elections; use `npm run sim` for longer runs. */
const DURATION_MS = 5000;

test("random clusters pass all checks", async () => {
  // Guard against a vacuous pass: the runs must exercise the main operations.
  let missing = ["responses", "operation put", "operation range", "operation watch", "fault"];
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS || missing.length > 0; seed++) {
    assert.ok(seed < FIRST_SEED + SEEDS + MAX_EXTRA_SEEDS, `never reached: ${missing.join(", ")}`);
    const { failure, counts, table } = await simulate(seed, {
      overrides: { durationMs: DURATION_MS },
    });
    if (failure !== undefined) {
      const replay = `npm run sim -- ${seed} --duration ${DURATION_MS}`;
      throw new Error(`${replay}\n${table}\n${failure.error}`, { cause: failure.error });
    }
    const reached = [...counts.keys()];
    missing = missing.filter((what) => !reached.some((name) => name.startsWith(what)));
  }
});

test("running the same seed twice produces the same events", async () => {
  const overrides = { durationMs: DURATION_MS, members: 3 };
  const first = await simulate(FIRST_SEED, { overrides });
  const second = await simulate(FIRST_SEED, { overrides });
  assert.equal(second.hash, first.hash);
  assert.deepEqual(second.counts, first.counts);
  assert.equal(second.table, first.table);
});

test("untilEvent stops a run after that number of events", async () => {
  const run = await simulate(FIRST_SEED, { overrides: { members: 3 }, untilEvent: 500 });
  assert.equal(run.failure, undefined);
  assert.equal(run.events, 500);
});
