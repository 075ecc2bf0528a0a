// Runs the deterministic simulation (test/simulation/raft/simulation.ts) with many seeds, and
// checks that it detects injected bugs. SIM_SEEDS=2000 sets the number of seeds, and SIM_FROM=42
// SIM_SEEDS=1 reproduces seed 42.

import assert from "node:assert/strict";
import test from "node:test";
import { mutants } from "../../test/simulation/raft/mutants.ts";
import { type Mutation, Simulation } from "../../test/simulation/raft/simulation.ts";

const { SIM_SEEDS, SIM_FROM } = process.env;
const FIRST_SEED = Number(SIM_FROM ?? 1);
const SEEDS = Number(SIM_SEEDS ?? 80);
const ROUNDS = 400;
/** Most mutants are detected within a few seeds. The rarest shows up in about 1 seed in 60. */
const MAX_MUTANT_SEEDS = 2000;

function failureOf(seed: number, mutation: Mutation = {}): string | undefined {
  const simulation = new Simulation(seed, mutation);
  try {
    simulation.run(ROUNDS);
    return undefined;
  } catch (error) {
    return `seed ${seed}: ${(error as Error).stack}\n${simulation.table()}`;
  }
}

test("safety holds under faults, and the cluster makes progress once they stop", () => {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++) {
    const failure = failureOf(seed);
    assert.equal(failure, undefined, failure);
  }
});

test("the same seed reproduces the same run", () => {
  const runOf = (seed: number) => {
    const simulation = new Simulation(seed);
    simulation.run(ROUNDS);
    return `${simulation.table()} ${simulation.readCount} ${simulation.leaderCount}`;
  };
  for (const seed of [3, 11]) assert.equal(runOf(seed), runOf(seed));
});

for (const { name, mutation, inject } of mutants) {
  test(`the simulation detects the mutant: ${name}`, () => {
    const revert = inject();
    try {
      for (let seed = 1; seed <= MAX_MUTANT_SEEDS; seed++) {
        if (failureOf(seed, mutation) !== undefined) return;
      }
    } finally {
      revert();
    }
    assert.fail(`not found in ${MAX_MUTANT_SEEDS} seeds`);
  });
}
