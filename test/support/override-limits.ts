// Separate from limits.ts, which the simulator and the fuzzer load outside the test runner.

import { after } from "node:test";
import { type LimitValues, setLimits } from "./limits.ts";

/**
 * Sets limits until the current test ends, and gives all others their real values. Call it before
 * creating the code under test.
 */
export function overrideLimits(values: LimitValues): void {
  setLimits({ values });
  after(() => void setLimits());
}
