import fc from "fast-check";

/** Picks a typical value `weight` times as often as an edge case. */
export function withEdgeCases<T>(
  typical: fc.Arbitrary<T>,
  edgeCase: fc.Arbitrary<T>,
  weight: number,
): fc.Arbitrary<T> {
  return fc.oneof({ weight, arbitrary: typical }, { weight: 1, arbitrary: edgeCase });
}
