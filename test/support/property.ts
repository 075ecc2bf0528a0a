// Property-based tests that must also prove that they generated the interesting cases.
//
// A fixed number of runs followed by a check of the counts fails for an unlucky seed. Instead, we
// generate inputs until the counts are reached, so that the seed affects only the duration.

import assert from "node:assert/strict";
import fc from "fast-check";
import { SEED } from "./seed.ts";

/** A generator that needs this many times the expected number of runs is broken, not unlucky. */
const MAX_BATCHES = 20;

interface CoverageOptions {
  /** The number of runs per batch. One batch should usually produce all required cases. */
  readonly numRuns: number;
  readonly isCovered: () => boolean;
}

/** Checks a property in batches of random inputs, until `isCovered` returns true after a batch. */
export function assertUntilCovered<Input>(
  property: fc.IProperty<Input>,
  { numRuns, isCovered }: CoverageOptions,
): void {
  for (let batch = 0; batch < MAX_BATCHES; batch++) {
    fc.assert(property, { numRuns, seed: SEED + batch });
    if (isCovered()) return;
  }
  assert.fail(`${MAX_BATCHES * numRuns} random inputs did not satisfy ${isCovered}`);
}
