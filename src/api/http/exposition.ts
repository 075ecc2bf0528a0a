// The Prometheus text format 0.0.4 of counters, gauges and histograms
// (prometheus.io/docs/instrumenting/exposition_formats). Names are sorted, as Go's client does.

import { type Counter, Family, type Gauge, Histogram } from "../../base/metrics.ts";

/** A plain number is read at each scrape. */
export type MetricSource =
  | (() => number)
  | Counter
  | Gauge
  | Histogram
  | Family<Counter>
  | Family<Gauge>
  | Family<Histogram>
  | ((readsNames: boolean) => Iterable<Sample>);

/** One value of a metric whose label values are known only at the scrape. */
export interface Sample {
  readonly labels: readonly (readonly [string, string])[];
  readonly value: number;
}

export interface Metric {
  readonly name: string;
  readonly kind: "counter" | "gauge" | "histogram" | "summary";
  readonly help: string;
  readonly source: MetricSource;
}

/**
 * Renders metrics, one after the other. `readsNames` tells whether the reader may also ask the API
 * for the names of keys and clients; all others see sums only.
 */
export function* renderMetrics(
  metrics: readonly Metric[],
  readsNames: boolean,
): Generator<string, void, undefined> {
  const sorted = [...metrics].sort((a, b) => (a.name < b.name ? -1 : 1));
  for (const metric of sorted) yield renderMetric(metric, readsNames);
}

function renderMetric(metric: Metric, readsNames: boolean): string {
  const lines = [...samples(metric.name, metric.source, readsNames)];
  if (lines.length === 0) return "";
  return `# HELP ${metric.name} ${metric.help}\n# TYPE ${metric.name} ${metric.kind}\n${lines.join("")}`;
}

function* samples(name: string, source: MetricSource, readsNames: boolean): Iterable<string> {
  if (source instanceof Family) {
    const children: string[] = [];
    for (const { values, metric } of source.children()) {
      const labels = source.labels.map((label, at) => [label, values[at] ?? ""] as const);
      children.push(one(name, labels, metric));
    }
    yield* children.sort();
  } else if (typeof source === "function") {
    const value = source(readsNames);
    if (typeof value === "number") yield one(name, [], { value });
    else yield* Array.from(value, (sample) => one(name, sample.labels, sample)).sort();
  } else {
    yield one(name, [], source);
  }
}

type Labels = readonly (readonly [string, string])[];

/** There are two thousand lines, so the labels of a histogram are printed only once. */
function one(name: string, labels: Labels, metric: Histogram | { value: number }): string {
  const inner = labels.map(([label, text]) => `${label}="${escapeLabel(text)}"`).join(",");
  const braced = inner === "" ? "" : `{${inner}}`;
  if (!(metric instanceof Histogram)) return `${name}${braced} ${formatNumber(metric.value)}\n`;
  const bucket = `${name}_bucket{${inner}${inner === "" ? "" : ","}le="`;
  let lines = "";
  let cumulative = 0;
  for (const [at, bound] of metric.bounds.entries()) {
    cumulative += metric.counts[at]!;
    lines += `${bucket}${formatNumber(bound)}"} ${formatNumber(cumulative)}\n`;
  }
  return (
    `${lines}${bucket}+Inf"} ${formatNumber(metric.count)}\n` +
    `${name}_sum${braced} ${formatNumber(metric.sum)}\n` +
    `${name}_count${braced} ${formatNumber(metric.count)}\n`
  );
}

const ESCAPED = /[\\\n"]/;

function escapeLabel(text: string): string {
  if (!ESCAPED.test(text)) return text;
  return text.replace(/\\/g, "\\\\").replace(/\n/g, "\\n").replace(/"/g, '\\"');
}

/**
 * Formats a number like Go: the fewest digits for a float64, with a two-digit exponent from 1e+06
 * on.
 */
export function formatNumber(value: number): string {
  if (value === Number.POSITIVE_INFINITY) return "+Inf";
  if (value === Number.NEGATIVE_INFINITY) return "-Inf";
  if (Number.isNaN(value)) return "NaN";
  const magnitude = Math.abs(value);
  if (value === 0 || (magnitude >= 1e-4 && magnitude < 1e6)) return String(value);
  const [mantissa, exponent] = value.toExponential().split("e") as [string, string];
  const sign = exponent.startsWith("-") ? "-" : "+";
  return `${mantissa}e${sign}${exponent.replace(/^[+-]/, "").padStart(2, "0")}`;
}

// Tables of metrics: name → help text and source of the value.

type Rows = Readonly<Record<string, readonly [help: string, source: MetricSource]>>;

export function counters(rows: Rows): Metric[] {
  return table("counter", rows);
}

export function gauges(rows: Rows): Metric[] {
  return table("gauge", rows);
}

export function histograms(rows: Rows): Metric[] {
  return table("histogram", rows);
}

function table(kind: Metric["kind"], rows: Rows): Metric[] {
  return Object.entries(rows).map(([name, [help, source]]) => ({ name, kind, help, source }));
}
