// Variants of `fc.assert` that make property-based tests reach rare cases.

import assert from "node:assert/strict";
import fc from "fast-check";
import { type LimitValues, setLimits } from "./limits.ts";
import { SEED } from "./seed.ts";

/** A generator that needs this many times the expected number of runs is broken, not unlucky. */
const MAX_BATCHES = 20;
const LIMIT_BATCHES = 5;

interface CoverageOptions {
  /** The number of runs per batch. One batch should usually produce all required cases. */
  readonly numRuns: number;
  readonly isCovered: () => boolean;
}

/**
 * Checks a property in batches of random inputs, until `isCovered` returns true after a batch. A
 * fixed number of runs followed by a check of the counts would fail for an unlucky seed.
 */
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

/**
 * Checks a property in batches: the first with the real limits, and each further one with its own
 * random subset of them shrunk (limits.ts). `limits` sets values that all batches use.
 */
export function assertWithSmallLimits<Input>(
  property: fc.IProperty<Input>,
  { numRuns = 100, limits }: { readonly numRuns?: number; readonly limits?: LimitValues } = {},
): void {
  try {
    for (let batch = 0; batch < LIMIT_BATCHES; batch++) {
      const seed = SEED + batch;
      setLimits({ seed: batch === 0 ? undefined : seed, values: limits });
      fc.assert(property, { numRuns: Math.ceil(numRuns / LIMIT_BATCHES), seed });
    }
  } finally {
    setLimits();
  }
}
