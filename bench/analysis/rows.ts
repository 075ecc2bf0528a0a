// The result type that all benchmarks produce: one metric of one workload, for both servers.

import assert from "node:assert/strict";
import { median } from "../harness/loads.ts";
import type { Tools } from "../harness/scenarios.ts";
import type { Binaries, ServerKind } from "../harness/servers.ts";

export interface Row {
  readonly workload: string;
  readonly metric: string;
  /** Higher is better for rates (units that end in "/s"), and lower is better for all others. */
  readonly unit: string;
  /** etcd's result, or NaN if there is none. */
  readonly baseline: number;
  readonly quorate: number;
  /** The project's performance target, such as "≥ 2.5×" or "≤ 50 ms". Empty if there is none. */
  readonly target: string;
  readonly missesTarget: boolean;
  /** Absent if the servers were not measured in at least two alternating rounds. */
  readonly spread?: Spread;
}

/** How Quorate's result divided by the baseline varied between the rounds. */
export interface Spread {
  readonly rounds: number;
  /** NaN if the ratio is undefined in some round, as for two counts of 0. */
  readonly lowRatio: number;
  readonly highRatio: number;
}

export interface Bench {
  readonly binaries: Binaries;
  readonly tools: Tools;
  readonly rounds: number;
  /** The duration of one round for one server. */
  readonly seconds: number;
  /** 1, or less in a trial run. It scales the warm-ups and the long waits. */
  readonly scale: number;
}

/** Set at most one field. */
export interface Target {
  /** Bounds for Quorate's result divided by the baseline. */
  readonly minRatio?: number | undefined;
  readonly maxRatio?: number | undefined;
  /** Bounds for Quorate's result itself, in the row's unit. */
  readonly min?: number;
  readonly max?: number;
}

/**
 * The row of a fixed-rate workload with the share of the offered writes that were not completed. A
 * small shortfall is normal, because some writes are in flight when a round ends.
 */
export const SHORTFALL = { metric: "shortfall from the offered rate", maxPercent: 2 } as const;

type Values = Readonly<Record<ServerKind, number>>;

/** One server's result: a single value, or one sample for each of the alternating rounds. */
type Measured = number | readonly number[];

/**
 * Returns a function that creates the rows of `workload`. List the primary metric first. A row that
 * is given samples has their medians, and the range of the rounds' ratios.
 */
export function rowsFor(workload: string) {
  return (
    metric: string,
    unit: string,
    values: Readonly<Record<ServerKind, Measured>> | ((kind: ServerKind) => Measured),
    { minRatio, maxRatio, min, max }: Target = {},
  ): Row => {
    const value = typeof values === "function" ? values : (kind: ServerKind) => values[kind];
    const [baselines, samples] = [[value("stock")].flat(), [value("quorate")].flat()];
    const [baseline, quorate] = [median(baselines), median(samples)];
    const spread = baselines.length > 1 && { spread: spreadOf(baselines, samples) };
    const row = (target: string, isMet: boolean): Row => {
      return { workload, metric, unit, baseline, quorate, target, missesTarget: !isMet, ...spread };
    };
    if (minRatio !== undefined) return row(`≥ ${minRatio}×`, quorate / baseline >= minRatio);
    if (maxRatio !== undefined) return row(`≤ ${maxRatio}×`, quorate / baseline <= maxRatio);
    if (min !== undefined) return row(`≥ ${formatValue(min, unit)}`, quorate >= min);
    if (max !== undefined) return row(`≤ ${formatValue(max, unit)}`, quorate <= max);
    return row("", true);
  };
}

function spreadOf(baselines: readonly number[], samples: readonly number[]): Spread {
  assert.equal(samples.length, baselines.length, "both servers need one sample for each round");
  const ratios = samples.map((sample, index) => sample / baselines[index]!);
  return { rounds: ratios.length, lowRatio: Math.min(...ratios), highRatio: Math.max(...ratios) };
}

/** Returns a row for each server's p99 latency during background work, divided by its idle p99. */
export function slowdownRow(workload: string, idle: Values, busy: Values, max: number): Row {
  return rowsFor(workload)("p99 relative to idle", "×", (kind) => busy[kind] / idle[kind], { max });
}

/** Rounds to three significant digits, but keeps all digits before the decimal point. */
export function round(value: number): number {
  return value >= 100 ? Math.round(value) : Number(value.toPrecision(3));
}

export function formatValue(value: number, unit: string): string {
  if (Number.isNaN(value)) return "–";
  return `${round(value).toLocaleString("en")}${unit === "×" || unit === "" ? "" : " "}${unit}`;
}
