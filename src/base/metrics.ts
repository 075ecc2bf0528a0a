// Prometheus metric primitives. Each component owns its metrics, and `api/metrics/metrics.ts`
// registers them by name. They are plain fields and typed arrays, so recording an event costs one
// addition and no label lookup.

import { KeyedMap } from "./keyed-map.ts";

export class Counter {
  value = 0;
  add(amount = 1): void {
    this.value += amount;
  }
}

export class Gauge {
  value = 0;
  set(value: number): void {
    this.value = value;
  }
  add(amount: number): void {
    this.value += amount;
  }
}

/**
 * A histogram. Observing a value is one search in a short array; the cumulative buckets are
 * computed when Prometheus scrapes.
 */
export class Histogram {
  readonly bounds: readonly number[];
  /** Has one more entry than `bounds`, for values above the last bound. */
  readonly counts: Float64Array;
  sum = 0;
  count = 0;

  constructor(bounds: readonly number[]) {
    this.bounds = bounds;
    this.counts = new Float64Array(bounds.length + 1);
  }

  /** Records a value. `times` is the number of observations to count. */
  observe(value: number, times = 1): void {
    const bounds = this.bounds;
    let bucket = 0;
    while (bucket < bounds.length && value > bounds[bucket]!) bucket++;
    this.counts[bucket]! += times;
    this.sum += value * times;
    this.count += times;
  }
}

/** Returns the same bounds as Prometheus' ExponentialBuckets(start, factor, count). */
export function exponentialBounds(start: number, factor: number, count: number): number[] {
  return Array.from({ length: count }, (_, exponent) => start * factor ** exponent);
}

/**
 * Maximum number of series (combinations of label values) in a `Family`. Every series stays in
 * memory and appears in every scrape, and some label values are chosen by clients.
 */
const MAX_SERIES = 1000;
/** Maximum length of a label value, which bounds the memory used per series. */
const MAX_LABEL_LENGTH = 256;
/**
 * The label value of the overflow series. That series collects everything that exceeds the two
 * limits above.
 */
const OVERFLOW_LABEL = "other";

/** A metric (counter, gauge or histogram) for each combination of label values. */
export class Family<Metric> {
  readonly labels: readonly string[];
  readonly #make: () => Metric;
  readonly #maxSeries: number;
  readonly #children = new KeyedMap<string, { values: readonly string[]; metric: Metric }>();

  constructor(labels: readonly string[], make: () => Metric, maxSeries: number = MAX_SERIES) {
    this.labels = labels;
    this.#make = make;
    this.#maxSeries = maxSeries;
  }

  /** Returns the metric for these label values, or the overflow series if a limit is exceeded. */
  with(...values: string[]): Metric {
    const child = this.#children.get(values.join("\u0000"));
    if (child !== undefined) return child.metric;
    const isTooLong = values.some((value) => value.length > MAX_LABEL_LENGTH);
    if (!isTooLong && this.#children.size < this.#maxSeries) return this.#add(values);
    const others = values.map(() => OVERFLOW_LABEL);
    return this.#children.get(others.join("\u0000"))?.metric ?? this.#add(others);
  }

  /**
   * Creates a series for every combination of these label values, given as one list per label.
   * Prometheus cannot tell that a counter which first appears with the value 1 has increased, so
   * call this for all values that are known in advance.
   */
  startAtZero(...valuesByLabel: readonly (readonly string[])[]): this {
    const combinations = valuesByLabel.reduce<string[][]>(
      (heads, values) => heads.flatMap((head) => values.map((value) => [...head, value])),
      [[]],
    );
    for (const values of combinations) this.with(...values);
    return this;
  }

  #add(values: readonly string[]): Metric {
    const metric = this.#make();
    this.#children.set(values.join("\u0000"), { values, metric });
    return metric;
  }

  /** Removes the series for which `isKept` is false. Their metrics are no longer exported. */
  retain(isKept: (values: readonly string[], metric: Metric) => boolean): void {
    for (const [key, { values, metric }] of this.#children) {
      if (!isKept(values, metric)) this.#children.delete(key);
    }
  }

  children(): Iterable<{ values: readonly string[]; metric: Metric }> {
    return this.#children.values();
  }
}
