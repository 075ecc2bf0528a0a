// Estimates the growth rates from which the health report projects when a resource will run out.
//
// The average rate over a window cannot distinguish growth from a step, such as an import or a new
// member's catch-up, and would project exhaustion on an idle cluster. We therefore divide the
// window into thirds and use the lowest of their rates. Growth counts only if it has continued
// through the whole window, and stops counting at most a third of the window after it has ended.

/** The value of a gauge at a monotonic time. */
export interface Reading {
  readonly atMs: number;
  readonly value: number;
}

/** @fixed with fewer parts, a single import would count as growth */
const PART_COUNT = 3;
/** A shorter measurement does not predict the next few days. */
const MIN_WINDOW_MS: number = 10 * 60_000;
/** Detects a client that has only recently begun to fill the store. */
const SHORT_WINDOW_MS: number = 15 * 60_000;
/** Detects growth that comes in bursts, down to one per hour. */
export const LONG_WINDOW_MS: number = 3 * 3600_000;

/**
 * Returns the increase per millisecond that was sustained during the `windowMs` before the last
 * reading. Returns 0 if there was none, or if the readings cover less than 10 minutes.
 * @param readings oldest first
 */
export function sustainedGrowthPerMs(readings: readonly Reading[], windowMs: number): number {
  const last = readings.at(-1);
  if (last === undefined) return 0;
  let from = readings.find(({ atMs }) => atMs >= last.atMs - windowMs)!;
  const spanMs = last.atMs - from.atMs;
  if (spanMs < MIN_WINDOW_MS) return 0;
  let lowest = Number.POSITIVE_INFINITY;
  for (let partsLeft = PART_COUNT - 1; partsLeft >= 0; partsLeft--) {
    const endMs = last.atMs - (partsLeft * spanMs) / PART_COUNT;
    const to = readings.findLast(({ atMs }) => atMs <= endMs)!;
    // This includes a part without readings, for which `to` is `from`.
    if (to.value <= from.value) return 0;
    lowest = Math.min(lowest, (to.value - from.value) / (to.atMs - from.atMs));
    from = to;
  }
  return lowest;
}

/** Returns the sustained growth of the last 15 minutes or the last 3 hours, whichever is faster. */
export function recentGrowthPerMs(readings: readonly Reading[]): number {
  return Math.max(
    sustainedGrowthPerMs(readings, SHORT_WINDOW_MS),
    sustainedGrowthPerMs(readings, LONG_WINDOW_MS),
  );
}

/**
 * At a finer resolution, pages that one commit frees and the next reuses would count as growth.
 */
const INCREASE_STEP_MS = 60_000;

/**
 * Returns the running total of a gauge's increases, so that the space that compaction and
 * defragmentation reclaim does not offset the growth.
 */
export function cumulativeIncreases(readings: readonly Reading[]): Reading[] {
  const totals: Reading[] = [];
  let previous: Reading | undefined;
  let total = 0;
  for (const reading of readings) {
    if (previous !== undefined) {
      if (reading.atMs - previous.atMs < INCREASE_STEP_MS) continue;
      total += Math.max(0, reading.value - previous.value);
    }
    totals.push({ atMs: reading.atMs, value: total });
    previous = reading;
  }
  return totals;
}
