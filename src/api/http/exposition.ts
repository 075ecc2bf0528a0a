// Renders metrics in the Prometheus text exposition format, version 0.0.4
// (prometheus.io/docs/instrumenting/exposition_formats). As in the Go client, the metrics are
// sorted by name.

import { type Counter, Family, type Gauge, Histogram } from "../../base/metrics.ts";

/** Where a metric's value comes from. Functions are evaluated on every scrape. */
export type MetricSource =
  | Counter
  | Gauge
  | Histogram
  | Family<Counter>
  | Family<Gauge>
  | Family<Histogram>
  | ((includeNames: boolean, scrape: Scrape) => number | Iterable<Sample>);

/** Identifies one rendering of all metrics. */
export interface Scrape {
  readonly includeNames: boolean;
}

/** Returns a function that measures once per scrape, for a measurement that metrics share. */
export function oncePerScrape<T>(measure: (scrape: Scrape) => T): (scrape: Scrape) => T {
  const results = new WeakMap<Scrape, T>();
  return (scrape) => {
    if (!results.has(scrape)) results.set(scrape, measure(scrape));
    return results.get(scrape)!;
  };
}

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
 * Yields the text of one metric at a time. Some metrics have key or client names as labels. Without
 * `includeNames`, those metrics show only totals.
 */
export function* renderMetrics(
  metrics: readonly Metric[],
  includeNames: boolean,
): Generator<string, void, undefined> {
  const sorted = [...metrics].sort((a, b) => (a.name < b.name ? -1 : 1));
  const scrape = { includeNames };
  for (const metric of sorted) yield renderMetric(metric, scrape);
}

/** The last text of each metric, and its series before they were sorted. */
const lastRendered = new WeakMap<Metric, { readonly series: string[]; readonly text: string }>();

function renderMetric(metric: Metric, scrape: Scrape): string {
  const { name, help, kind, source } = metric;
  const series = seriesOf(name, source, scrape);
  if (series.length === 0) return "";
  const last = lastRendered.get(metric);
  if (last?.series.length === series.length && series.every((text, at) => text === last.series[at]))
    return last.text;
  const text = [`# HELP ${name} ${help}\n# TYPE ${name} ${kind}\n`, ...series.toSorted()].join("");
  lastRendered.set(metric, { series, text });
  return text;
}

function seriesOf(name: string, source: MetricSource, scrape: Scrape): string[] {
  if (source instanceof Family) {
    const children: Iterable<Child> = source.children();
    return Array.from(children, (child) => cachedSeries(name, source.labels, child));
  }
  if (typeof source !== "function") return [cachedSeries(name, [], { values: [], metric: source })];
  const value = source(scrape.includeNames, scrape);
  if (typeof value === "number") return [formatSeries(name, "", { value })];
  return Array.from(value, (sample) => {
    const { labels } = sample;
    return formatSeries(name, formatLabels(Object.keys(labels), Object.values(labels)), sample);
  });
}

/** Label values by name, in the order in which they are printed. */
type Labels = Readonly<Record<string, string>>;

interface Child {
  readonly values: readonly string[];
  readonly metric: Counter | Gauge | Histogram;
}

interface RenderedSeries {
  readonly name: string;
  readonly labels: string;
  /** A counter's or a gauge's value, or a histogram's count, when `text` was formatted. */
  version: number;
  text: string;
}

/** A scrape has about 2,000 lines, and few of them change from one scrape to the next. */
const rendered = new WeakMap<Child["metric"], RenderedSeries>();

function cachedSeries(name: string, labels: readonly string[], { values, metric }: Child): string {
  let series = rendered.get(metric);
  // A metric may be exported under two names.
  if (series?.name !== name) {
    series = { name, labels: formatLabels(labels, values), version: Number.NaN, text: "" };
    rendered.set(metric, series);
  }
  const version = metric instanceof Histogram ? metric.count : metric.value;
  if (series.version !== version) {
    series.version = version;
    series.text = formatSeries(name, series.labels, metric);
  }
  return series.text;
}

function formatLabels(names: readonly string[], values: readonly string[]): string {
  return names.map((label, at) => `${label}="${escapeLabel(values[at] ?? "")}"`).join(",");
}

function formatSeries(name: string, labels: string, metric: Histogram | { value: number }): string {
  const braced = labels === "" ? "" : `{${labels}}`;
  if (!(metric instanceof Histogram)) return `${name}${braced} ${formatNumber(metric.value)}\n`;
  const bucket = `${name}_bucket{${labels}${labels === "" ? "" : ","}le="`;
  let cumulative = 0;
  const lines = metric.bounds.map((bound, index) => {
    cumulative += metric.counts[index]!;
    return `${bucket}${formatNumber(bound)}"} ${formatNumber(cumulative)}\n`;
  });
  lines.push(
    `${bucket}+Inf"} ${formatNumber(metric.count)}\n`,
    `${name}_sum${braced} ${formatNumber(metric.sum)}\n`,
    `${name}_count${braced} ${formatNumber(metric.count)}\n`,
  );
  // `join` returns a flat string, which is faster to copy again than a concatenation.
  return lines.join("");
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
