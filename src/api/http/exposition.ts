// Renders metrics in the Prometheus text exposition format, version 0.0.4
// (prometheus.io/docs/instrumenting/exposition_formats). As in the Go client, the metrics are
// sorted by name.

import { type Counter, Family, type Gauge, Histogram } from "../../base/metrics.ts";

/** Where a metric's value comes from. Functions are evaluated on every scrape. */
export type MetricSource =
  | (() => number)
  | Counter
  | Gauge
  | Histogram
  | Family<Counter>
  | Family<Gauge>
  | Family<Histogram>
  | ((includeNames: boolean) => Iterable<Sample>);

/** One value of a metric whose label values are only known at scrape time. */
export interface Sample {
  readonly labels: Labels;
  readonly value: number;
}

export interface Metric {
  readonly name: string;
  readonly kind: "counter" | "gauge" | "histogram";
  readonly help: string;
  readonly source: MetricSource;
  /** Refreshes the source before a scrape. Must call `done` once, and soon. */
  readonly prepare?: (done: () => void) => void;
}

/**
 * Yields the text of one metric at a time. Some metrics have key or client names as labels. Set
 * `includeNames` only if the scraper is allowed to read those names through the API. If it is
 * false, those metrics show only totals.
 */
export function* renderMetrics(
  metrics: readonly Metric[],
  includeNames: boolean,
): Generator<string, void, undefined> {
  const sorted = [...metrics].sort((a, b) => (a.name < b.name ? -1 : 1));
  for (const metric of sorted) yield renderMetric(metric, includeNames);
}

function renderMetric(metric: Metric, includeNames: boolean): string {
  const lines = [...samples(metric.name, metric.source, includeNames)];
  if (lines.length === 0) return "";
  return `# HELP ${metric.name} ${metric.help}\n# TYPE ${metric.name} ${metric.kind}\n${lines.join("")}`;
}

function* samples(name: string, source: MetricSource, includeNames: boolean): Iterable<string> {
  if (source instanceof Family) {
    const children: string[] = [];
    for (const { values, metric } of source.children()) {
      const labels = source.labels.map((label, index) => [label, values[index] ?? ""]);
      children.push(formatSeries(name, Object.fromEntries(labels), metric));
    }
    yield* children.sort();
  } else if (typeof source === "function") {
    const value = source(includeNames);
    if (typeof value === "number") yield formatSeries(name, {}, { value });
    else yield* Array.from(value, (sample) => formatSeries(name, sample.labels, sample)).sort();
  } else {
    yield formatSeries(name, {}, source);
  }
}

/** Label values by name, in the order in which they are printed. */
type Labels = Readonly<Record<string, string>>;

/**
 * Formats one series. For speed, a histogram's labels are formatted once and reused for all its
 * lines. A scrape has about 2,000 lines in total.
 */
function formatSeries(name: string, labels: Labels, metric: Histogram | { value: number }): string {
  const inner = Object.entries(labels)
    .map(([label, text]) => `${label}="${escapeLabel(text)}"`)
    .join(",");
  const braced = inner === "" ? "" : `{${inner}}`;
  if (!(metric instanceof Histogram)) return `${name}${braced} ${formatNumber(metric.value)}\n`;
  const bucket = `${name}_bucket{${inner}${inner === "" ? "" : ","}le="`;
  let lines = "";
  let cumulative = 0;
  for (const [index, bound] of metric.bounds.entries()) {
    cumulative += metric.counts[index]!;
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
 * Formats a number like Go, with the shortest digits that round-trip. Magnitudes below 1e-04 and
 * from 1e+06 up have an exponent of at least two digits.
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

// Helpers for declaring metrics as tables of name → [help text, source].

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
