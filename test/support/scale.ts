// Test sizes. Per-commit runs have a time budget, so they use fewer rounds and only the most
// dissimilar entries of each matrix. The nightly run sets QUORATE_TEST_FULL=1 for the full sizes.

export const IS_FULL: boolean = process.env["QUORATE_TEST_FULL"] === "1";

/** Returns the first `quickCount` entries of a test matrix, or all of them in a full run. */
export function variants<T>(matrix: readonly T[], quickCount: number): readonly T[] {
  return IS_FULL ? matrix : matrix.slice(0, quickCount);
}

/** Returns the number of rounds, seeds or operations for this run. */
export function scaled(quick: number, full: number): number {
  return IS_FULL ? full : quick;
}
