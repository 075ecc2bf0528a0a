// Decides whether paired measurements show a regression, with a one-sided Student's t-test on the
// logarithms of their ratios. Pairing cancels drift in the host's speed, and logarithms make a
// ratio of 2 and one of 0.5 cancel each other.

/** Two builds of the same source can differ by this much, so a smaller ratio never fails. */
const TOLERATED_RATIO = 1.02;
/** A result whose noise could hide this ratio is inconclusive. */
const DETECTABLE_RATIO = 1.15;

/** The 99% quantiles of Student's t-distribution, from 1 degree of freedom up. */
const T_QUANTILES = [
  31.82, 6.96, 4.54, 3.75, 3.36, 3.14, 3, 2.9, 2.82, 2.76, 2.72, 2.68, 2.65, 2.62, 2.6, 2.58, 2.57,
  2.55, 2.54,
];

export interface Comparison {
  readonly verdict: "ok" | "inconclusive" | "regressed";
  /** The geometric mean of the ratios. */
  readonly ratio: number;
  /** One-sided 99% confidence bounds of the true ratio. */
  readonly low: number;
  readonly high: number;
}

/**
 * Evaluates the ratios of new cost to baseline cost, one per independent round.
 * @throws RangeError for fewer than two ratios, or one that is not a positive number
 */
export function compareRatios(ratios: readonly number[]): Comparison {
  const logs = ratios.map(Math.log);
  const count = logs.length;
  if (count < 2 || !logs.every(Number.isFinite)) {
    throw new RangeError(`expected at least two positive ratios, but got [${ratios.join(", ")}]`);
  }
  const mean = logs.reduce((sum, log) => sum + log, 0) / count;
  const variance = logs.reduce((sum, log) => sum + (log - mean) ** 2, 0) / (count - 1);
  // Beyond the table, its last quantile is slightly conservative.
  const quantile = T_QUANTILES[count - 2] ?? T_QUANTILES.at(-1)!;
  const margin = quantile * Math.sqrt(variance / count);
  const [low, high] = [Math.exp(mean - margin), Math.exp(mean + margin)];
  return { verdict: verdictOf(low, high), ratio: Math.exp(mean), low, high };
}

function verdictOf(low: number, high: number): Comparison["verdict"] {
  if (low > TOLERATED_RATIO) return "regressed";
  return high > DETECTABLE_RATIO ? "inconclusive" : "ok";
}
