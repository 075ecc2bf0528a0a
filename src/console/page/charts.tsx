// Time series charts with one line per member, drawn with uPlot.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { humanSize } from "../../base/human-size.ts";
import { alignSeries, type MemberResult, recentSamples } from "../cluster-stats.ts";
import { formatLatency, formatRounded, formatTime } from "../format.ts";
import type { HealthReport, TimeSeriesResponse } from "../messages.ts";
import { MissingMembers } from "./components.tsx";
import { type Query, useMemberQuery } from "./queries.ts";

export type TimeWindow = "hour" | "day";
export type MemberSeries = readonly MemberResult<TimeSeriesResponse>[];

const POLL_MS = { hour: 10_000, day: 300_000 };

export function useTimeSeries(health: HealthReport, window: TimeWindow): Query<MemberSeries> {
  const request = { method: "admin/timeseries", body: { window }, intervalMs: POLL_MS[window] };
  return useMemberQuery<TimeSeriesResponse>(health, request);
}

interface ChartSpec {
  readonly title: string;
  /** The name of a series in `TimeSeriesResponse`. */
  readonly seriesName: string;
  readonly format: (value: number) => string;
  /** True if the samples are counts per interval, which are shown per second. */
  readonly isRate?: boolean;
  /**
   * True if many sampling intervals contain no measurement. The line is then drawn across the gaps.
   */
  readonly isSparse?: boolean;
}

const RATE = { format: (rate: number) => `${formatRounded(rate)}/s`, isRate: true };

export const MAIN_CHARTS: readonly ChartSpec[] = [
  { title: "Request rate", seriesName: "requests", ...RATE },
  { title: "Failed requests", seriesName: "failed_requests", ...RATE },
  { title: "Write latency (p99)", seriesName: "put_p99_us", format: formatLatency },
  { title: "WAL fsync (p99)", seriesName: "wal_fsync_p99_us", format: formatLatency },
  {
    title: "Peer round-trip time (p99)",
    seriesName: "peer_rtt_p99_us",
    format: formatLatency,
    isSparse: true,
  },
  { title: "Database size", seriesName: "db_size_bytes", format: humanSize },
];

export const ALL_CHARTS: readonly ChartSpec[] = [
  ...MAIN_CHARTS,
  { title: "Range execution time (p99)", seriesName: "range_p99_us", format: formatLatency },
  { title: "Watch events", seriesName: "watch_events", ...RATE },
  { title: "Database in use", seriesName: "db_in_use_bytes", format: humanSize },
  { title: "CPU", seriesName: "cpu_percent", format: (percent) => `${formatRounded(percent)}%` },
  { title: "Memory (RSS)", seriesName: "rss_bytes", format: humanSize },
  { title: "Client connections", seriesName: "connections", format: formatRounded },
];

export function ChartGrid(props: {
  readonly charts: readonly ChartSpec[];
  readonly series: MemberSeries;
}) {
  return (
    <>
      <MissingMembers results={props.series} />
      <div class="charts">
        {props.charts.map((spec) => (
          <Chart key={spec.title} spec={spec} series={props.series} />
        ))}
      </div>
    </>
  );
}

const HEIGHT_PX = 130;
/** The number of --series-N colors in style.css. */
const COLOR_COUNT = 7;
/** Number of recent samples in which the legend looks for the latest value. */
const LEGEND_SAMPLES = 4;

const colorProperty = (line: number): string => `--series-${(line % COLOR_COUNT) + 1}`;

function Chart({ spec, series }: { readonly spec: ChartSpec; readonly series: MemberSeries }) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const [cursor, setCursor] = useState<number | null>(null);
  const data = useMemo(() => plotData(spec, series), [spec, series]);
  const latestData = useRef(data);
  latestData.current = data;
  useEffect(() => {
    const element = container.current!;
    const size = () => ({ width: element.clientWidth, height: HEIGHT_PX });
    const draw = (): void => {
      plot.current?.destroy();
      const options = { ...plotOptions(spec, series.length, setCursor), ...size() };
      plot.current = new uPlot(options, latestData.current, element);
    };
    const resizeObserver = new ResizeObserver(() => plot.current?.setSize(size()));
    // A canvas does not pick up changed CSS colors, so redraw it when the theme changes.
    const darkMode = matchMedia("(prefers-color-scheme: dark)");
    draw();
    resizeObserver.observe(element);
    darkMode.addEventListener("change", draw);
    return () => {
      resizeObserver.disconnect();
      darkMode.removeEventListener("change", draw);
      plot.current?.destroy();
      plot.current = undefined;
    };
  }, [spec, series.length]);
  useEffect(() => plot.current?.setData(data), [data]);
  const [times, ...lines] = data;
  const legendValue = (line: (number | null)[]): string => {
    const value = cursor === null ? recentSamples(line, LEGEND_SAMPLES).at(-1) : line[cursor];
    return typeof value === "number" ? spec.format(value) : "–";
  };
  const cursorSeconds = cursor === null ? undefined : times[cursor];
  return (
    <figure>
      <figcaption>
        {spec.title}
        <span class="note">{cursorSeconds !== undefined && formatTime(1000 * cursorSeconds)}</span>
      </figcaption>
      <ul class="legend">
        {series.map(({ member }, i) => (
          <li key={member}>
            <span class="swatch" style={{ background: `var(${colorProperty(i)})` }} />
            {member} <strong>{legendValue(lines[i]!)}</strong>
          </li>
        ))}
      </ul>
      <div ref={container} class="plot" role="img" aria-label={`${spec.title} over time`} />
    </figure>
  );
}

type PlotData = [unixSeconds: number[], ...lines: (number | null)[][]];

function plotData(spec: ChartSpec, series: MemberSeries): PlotData {
  const { unixMs, lines, stepMs } = alignSeries(series, spec.seriesName);
  const scale = spec.isRate ? 1000 / stepMs : 1;
  return [
    unixMs.map((ms) => ms / 1000),
    ...lines.map((line) => line.map((value) => (value === null ? null : value * scale))),
  ];
}

/** Returns the indexes of samples without a neighbor, which a line alone would not show. */
function isolatedPoints(plot: uPlot, seriesIndex: number): number[] {
  const values = plot.data[seriesIndex] as (number | null)[];
  const has = (i: number): boolean => typeof values[i] === "number";
  return [...values.keys()].filter((i) => has(i) && !has(i - 1) && !has(i + 1));
}

/**
 * Intervals between time labels, in seconds. Labels show only hours and minutes, so the minimum is
 * 60.
 */
const TIME_TICKS = [1, 2, 5, 10, 15, 30, 60, 120, 240, 360, 720].map((minutes) => minutes * 60);

function plotOptions(
  spec: ChartSpec,
  lineCount: number,
  onCursor: (index: number | null) => void,
): Omit<uPlot.Options, "width" | "height"> {
  const style = getComputedStyle(document.documentElement);
  const axis = {
    stroke: style.getPropertyValue("--muted"),
    font: "11px system-ui, sans-serif",
    grid: { stroke: style.getPropertyValue("--border"), width: 1 },
    ticks: { show: false },
  };
  const lines = Array.from({ length: lineCount }, (_, i): uPlot.Series => {
    const color = style.getPropertyValue(colorProperty(i));
    return {
      stroke: color,
      width: 1.5,
      spanGaps: spec.isSparse === true,
      points: { show: true, size: 3, fill: color, filter: isolatedPoints },
    };
  });
  return {
    // Leave room for the right half of the last time label.
    padding: [10, 18, 0, 0],
    legend: { show: false },
    cursor: {
      sync: { key: "charts" },
      y: false,
      drag: { x: false, y: false },
      points: { size: 5 },
    },
    hooks: { setCursor: [({ cursor }) => onCursor(cursor.idx ?? null)] },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.15 : 1] } },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        space: 55,
        incrs: TIME_TICKS,
        values: (_, ticks) => ticks.map((seconds) => formatTime(1000 * seconds).slice(0, 5)),
      },
      {
        ...axis,
        size: 58,
        space: 30,
        values: (plot, ticks) => {
          // The range of a chart without data is arbitrary, so only its zero is labeled.
          const isEmpty = plot.data.slice(1).every((line) => [...line].every((value) => !value));
          return ticks.map((tick) => (isEmpty && tick > 0 ? null : spec.format(tick)));
        },
      },
    ],
    series: [{}, ...lines],
  };
}
