// The seed for all tests that use fresh randomness, including every fast-check property.

import { randomInt } from "node:crypto";

/** The value of QUORATE_TEST_SEED, or a new seed, which is printed and passed to subprocesses. */
export const SEED: number = Number(process.env["QUORATE_TEST_SEED"] ?? newSeed());

function newSeed(): number {
  const seed = randomInt(1_000_000_000);
  process.env["QUORATE_TEST_SEED"] = `${seed}`;
  console.error(`# QUORATE_TEST_SEED=${seed}`);
  return seed;
}
