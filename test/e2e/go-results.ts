// Guards the runners of Go test suites against a run that passes because it has tested nothing. Go
// exits with 0 if no test matches, and a suite can skip itself when its environment changes.

/**
 * Returns why too few tests have passed, or undefined. `expectedCount` is a little below what the
 * whole suite has, and `isFiltered` is true if the caller has selected only some tests.
 */
export function tooFewPassed(
  passedCount: number,
  { expectedCount, isFiltered }: { readonly expectedCount: number; readonly isFiltered: boolean },
): string | undefined {
  const minCount = isFiltered ? 1 : expectedCount;
  if (passedCount >= minCount) return undefined;
  return `FAILED: only ${passedCount} tests have passed, but at least ${minCount} must`;
}
