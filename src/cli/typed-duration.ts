// Durations as people type them, for Quorate's own flags. etcd's flags keep Go's syntax.

import { ParseError, parseDuration } from "./go-text.ts";

/** The spellings of each unit, and its length in seconds. Months and years have no fixed length. */
const UNITS: readonly (readonly [RegExp, number])[] = [
  [/^(sec|second)s?$/i, 1],
  [/^(min|minute)s?$/i, 60],
  [/^(hr|hour)s?$/i, 3600],
  [/^(d|days?)$/i, 86_400],
  [/^(w|weeks?)$/i, 7 * 86_400],
];

/**
 * Returns nanoseconds. Extends Go's syntax with days of 24 hours, weeks, units as words, and
 * spaces, as in "1d 2h" or "10 minutes".
 * @throws ParseError
 */
export function parseTypedDuration(text: string): number {
  const inGoUnits = text.replace(/([\d.]+) *([a-zµ]+) */gi, (_, count, unit) => {
    const [, seconds] = UNITS.find(([names]) => names.test(unit)) ?? [];
    return seconds === undefined ? count + unit : `${count * seconds}s`;
  });
  try {
    return parseDuration(inGoUnits);
  } catch {
    throw new ParseError("expected a duration such as 30s, 10m, 2h or 1d");
  }
}
