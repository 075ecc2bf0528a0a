// Time series of a member's metrics over the last hour and the last day, and the growth rates
// derived from them. The samples come from existing counters and are stored in two fixed-size ring
// buffers, 119 KB in total.

import type { Histogram } from "../../base/metrics.ts";
import {
  cumulativeIncreases,
  LONG_WINDOW_MS,
  type Reading,
  recentGrowthPerMs,
  sustainedGrowthPerMs,
} from "../../server/growth.ts";

/**
 * How the stored value is derived from a reading. "gauge" stores the reading unchanged. "increase"
 * stores a counter's increase since the previous sample. "percent" stores the increase of a counter
 * of milliseconds as a percentage of the elapsed time.
 */
type SeriesKind = "gauge" | "increase" | "percent";

type Percentile = "put_p99_us" | "wal_fsync_p99_us" | "range_p99_us" | "peer_rtt_p99_us";

type SeriesName =
  | ("puts" | "reads" | "watch_events" | "rejected" | "revision" | "put_p99_us" | "connections")
  | ("db_size_bytes" | "db_in_use_bytes" | "live_bytes" | "history_bytes" | "index_bytes")
  | ("rss_bytes" | "cpu_percent" | "disk_used_bytes")
  | ("wal_fsync_p99_us" | "longest_stall_us" | "leader_changes")
  | ("requests" | "failed_requests" | "range_p99_us" | "peer_rtt_p99_us");

const SERIES: readonly (readonly [name: SeriesName, unit: string, kind: SeriesKind])[] = [
  ["puts", "count", "increase"],
  ["reads", "count", "increase"],
  ["watch_events", "count", "increase"],
  ["rejected", "count", "increase"],
  ["revision", "count", "gauge"],
  ["put_p99_us", "us", "gauge"],
  ["db_size_bytes", "bytes", "gauge"],
  ["db_in_use_bytes", "bytes", "gauge"],
  ["live_bytes", "bytes", "gauge"],
  ["history_bytes", "bytes", "gauge"],
  ["index_bytes", "bytes", "gauge"],
  ["rss_bytes", "bytes", "gauge"],
  ["cpu_percent", "percent", "percent"],
  ["connections", "count", "gauge"],
  ["disk_used_bytes", "bytes", "gauge"],
  ["wal_fsync_p99_us", "us", "gauge"],
  ["longest_stall_us", "us", "gauge"],
  ["leader_changes", "count", "increase"],
  ["requests", "count", "increase"],
  ["failed_requests", "count", "increase"],
  ["range_p99_us", "us", "gauge"],
  ["peer_rtt_p99_us", "us", "gauge"],
];

/**
 * One reading: cumulative counters, current gauge values, and milliseconds for "percent" series.
 */
export interface Sample extends Readonly<Record<Exclude<SeriesName, Percentile>, number>> {
  readonly atMs: number;
  /** True if the member is out of contact with the cluster. Its sizes may then be outdated. */
  readonly isStale?: boolean;
  /** Cumulative latencies in seconds. All histograms of one series have the same bounds. */
  readonly latencies: Readonly<Record<Percentile, readonly Histogram[]>>;
}

interface Series {
  readonly name: string;
  readonly unit: string;
  /** Oldest first; -1 where unknown. */
  readonly values: readonly number[];
}

const HOUR_MS = 3600_000;
const DAY_MS: number = 24 * HOUR_MS;
const UNKNOWN = -1;
const PERCENTILE = 0.99;
/** Tolerance for timers that fire early. */
const TIMER_SLACK_MS = 50;

export class SampleRing {
  readonly stepMs: number;
  /** When the newest values were read. */
  lastMs: number = Number.NaN;
  readonly #capacity: number;
  /** Row-major: the values of one sample are adjacent. */
  readonly #values: Float64Array;
  /** When each sample was read. NaN for a missed or stale sample. */
  readonly #timesMs: Float64Array;
  /** The previous reading of each series, from which increases are computed. */
  readonly #previousReadings = new Float64Array(SERIES.length);
  readonly #previousBucketCounts = new Map<Percentile, Float64Array>();
  #appendedCount = 0;

  constructor(stepMs: number, windowMs: number) {
    this.stepMs = stepMs;
    this.#capacity = windowMs / stepMs;
    this.#values = new Float64Array(this.#capacity * SERIES.length);
    this.#timesMs = new Float64Array(this.#capacity);
  }

  /**
   * Records a sample if `stepMs` has elapsed since the previous one. If samples were missed because
   * the process was paused, their values are marked unknown.
   */
  record(sample: Sample): void {
    const elapsedMs = sample.atMs - this.lastMs;
    if (elapsedMs < this.stepMs - TIMER_SLACK_MS) return;
    const isFirst = Number.isNaN(elapsedMs);
    const missed = isFirst ? 0 : Math.min(this.#capacity, Math.round(elapsedMs / this.stepMs) - 1);
    for (let i = 0; i < missed; i++) this.#appendRow(Number.NaN).fill(UNKNOWN);
    this.lastMs = sample.atMs;
    const values = this.#appendRow(sample.isStale ? Number.NaN : sample.atMs);
    const percentiles = {
      put_p99_us: this.#percentile("put_p99_us", sample),
      wal_fsync_p99_us: this.#percentile("wal_fsync_p99_us", sample),
      range_p99_us: this.#percentile("range_p99_us", sample),
      peer_rtt_p99_us: this.#percentile("peer_rtt_p99_us", sample),
    };
    const readings = { ...sample, ...percentiles };
    SERIES.forEach(([name, , kind], at) => {
      const reading = readings[name];
      const added = reading - this.#previousReadings[at]!;
      this.#previousReadings[at] = reading;
      if (kind === "gauge") values[at] = reading;
      else if (isFirst || missed > 0) values[at] = UNKNOWN;
      else values[at] = kind === "increase" ? added : (100 * added) / elapsedMs;
    });
  }

  /**
   * Returns the newest `maxCount` values of one series (by default all values), oldest first. An
   * unknown value is -1.
   */
  values(name: SeriesName): number[] {
    return this.#newestValues(SERIES.findIndex(([seriesName]) => seriesName === name));
  }

  series(): Series[] {
    return SERIES.map(([name, unit], at) => ({ name, unit, values: this.#newestValues(at) }));
  }

  /** Returns a gauge's values that are neither unknown nor stale, oldest first. */
  readings(name: SeriesName): Reading[] {
    const values = this.values(name);
    const first = this.#appendedCount - values.length;
    return values
      .map((value, i) => ({ value, atMs: this.#timesMs[(first + i) % this.#capacity]! }))
      .filter(({ value, atMs }) => value !== UNKNOWN && !Number.isNaN(atMs));
  }

  #appendRow(atMs: number): Float64Array {
    this.#timesMs[this.#appendedCount % this.#capacity] = atMs;
    const start = (this.#appendedCount++ % this.#capacity) * SERIES.length;
    return this.#values.subarray(start, start + SERIES.length);
  }

  #newestValues(column: number): number[] {
    const values: number[] = [];
    for (
      let at = Math.max(0, this.#appendedCount - this.#capacity);
      at < this.#appendedCount;
      at++
    ) {
      values.push(Math.round(this.#values[(at % this.#capacity) * SERIES.length + column]!));
    }
    return values;
  }

  /** Returns the 99th percentile of the latencies since the last sample, in microseconds. */
  #percentile(name: Percentile, { latencies }: Sample): number {
    const histograms = latencies[name];
    const bounds = histograms[0]?.bounds ?? [];
    const counts = new Float64Array(bounds.length + 1);
    for (const histogram of histograms)
      histogram.counts.forEach((count, at) => void (counts[at]! += count));
    const before = this.#previousBucketCounts.get(name);
    // The counts decrease when the histogram of a removed peer disappears.
    const added = counts.map((count, at) => Math.max(0, count - (before?.[at] ?? 0)));
    this.#previousBucketCounts.set(name, counts);
    const seconds = quantile(PERCENTILE, bounds, added);
    return seconds === undefined ? UNKNOWN : 1e6 * seconds;
  }
}

/**
 * Estimates a quantile by linear interpolation within its bucket, as Prometheus does. Returns
 * undefined if the histogram is empty.
 */
function quantile(
  fraction: number,
  bounds: readonly number[],
  counts: Float64Array,
): number | undefined {
  const rank = fraction * counts.reduce((sum, count) => sum + count, 0);
  if (rank === 0) return undefined;
  let below = 0;
  for (const [at, bound] of bounds.entries()) {
    const count = counts[at]!;
    const from = bounds[at - 1] ?? 0;
    if (below + count >= rank) return from + ((bound - from) * (rank - below)) / count;
    below += count;
  }
  return bounds.at(-1);
}

/**
 * The minimum time span of samples from which `trend` is computed. A shorter span is misleading,
 * because a new process is still filling its caches and WAL.
 */
const MIN_TREND_MS: number = 6 * HOUR_MS;

export interface SizeSample {
  readonly atMs: number;
  readonly fileBytes: number;
  readonly inUseBytes: number;
  readonly liveBytes: number;
  readonly historyBytes: number;
  readonly revision: number;
}

interface GrowthRates {
  readonly windowMs: number;
  readonly inUseBytesPerMs: number;
  readonly liveBytesPerMs: number;
  readonly historyBytesPerMs: number;
  readonly revisionsPerMs: number;
}

export class TimeSeries {
  readonly hour: SampleRing = new SampleRing(10_000, HOUR_MS);
  readonly day: SampleRing = new SampleRing(300_000, DAY_MS);

  record(sample: Sample): void {
    this.hour.record(sample);
    this.day.record(sample);
  }

  /**
   * Returns a gauge's sustained increase per millisecond over the last day, or 0 if there is too
   * little data.
   */
  trend(name: SeriesName): number {
    const readings = this.day.readings(name);
    if (readings.length * this.day.stepMs < MIN_TREND_MS) return 0;
    return sustainedGrowthPerMs(readings, DAY_MS);
  }

  /** Returns a gauge's readings of the last day at the best resolution, oldest first. */
  readings(name: SeriesName): Reading[] {
    const fine = this.hour.readings(name);
    const fineFromMs = fine[0]?.atMs ?? Number.POSITIVE_INFINITY;
    return [...this.day.readings(name).filter(({ atMs }) => atMs < fineFromMs), ...fine];
  }

  /**
   * Estimates when the revision after `revision` was created, by interpolating between readings.
   * Returns undefined if that was before the first reading.
   */
  endOfRevisionMs(
    revision: number,
    now: Pick<SizeSample, "atMs" | "revision">,
  ): number | undefined {
    const readings = this.#readingsUpTo("revision", now.atMs, now.revision);
    const at = readings.findLastIndex(({ value }) => value <= revision);
    const [before, after] = [readings[at], readings[at + 1]];
    if (before === undefined) return undefined;
    if (after === undefined) return now.atMs;
    const fraction = (revision + 1 - before.value) / (after.value - before.value);
    return before.atMs + fraction * (after.atMs - before.atMs);
  }

  /** Returns the recent sustained growth rates (server/growth.ts), up to `now`. */
  rates(now: SizeSample): GrowthRates {
    const revisions = this.#readingsUpTo("revision", now.atMs, now.revision);
    const history = this.#readingsUpTo("history_bytes", now.atMs, now.historyBytes);
    return {
      windowMs: Math.min(LONG_WINDOW_MS, now.atMs - revisions[0]!.atMs),
      inUseBytesPerMs: this.inUseBytesPerMs(now),
      liveBytesPerMs: this.liveBytesPerMs(now),
      historyBytesPerMs: recentGrowthPerMs(cumulativeIncreases(history)),
      revisionsPerMs: recentGrowthPerMs(revisions),
    };
  }

  inUseBytesPerMs({ atMs, inUseBytes }: SizeSample): number {
    const readings = this.#readingsUpTo("db_in_use_bytes", atMs, inUseBytes);
    return recentGrowthPerMs(cumulativeIncreases(readings));
  }

  /** Live data can shrink and grow again, so this is the net change. */
  liveBytesPerMs({ atMs, liveBytes }: SizeSample): number {
    return recentGrowthPerMs(this.#readingsUpTo("live_bytes", atMs, liveBytes));
  }

  #readingsUpTo(name: SeriesName, atMs: number, value: number): Reading[] {
    return [...this.readings(name), { atMs, value }];
  }
}
