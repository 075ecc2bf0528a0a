// Plots of what a member has measured over the last hour or day.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { humanSize } from "../../base/human-size.ts";
import { countText } from "../figures.ts";
import { type Int64, int } from "./member.ts";

export interface History {
  readonly end_unix_ms: string;
  readonly step_ms: string;
  readonly series?: readonly {
    readonly name: string;
    readonly unit?: string;
    readonly values?: readonly Int64[];
  }[];
}

interface Plot {
  readonly title: string;
  /** Names of series with what the legend calls them. */
  readonly lines: Readonly<Record<string, string>>;
  /** Turns a stored figure into the one that is shown. */
  readonly scale: (value: number, stepMs: number) => number;
  readonly format: (value: number) => string;
}

const same = (value: number): number => value;
const rate = (count: number, stepMs: number): number => (count * 1000) / stepMs;
const figure = (value: number): string =>
  countText(value >= 10 ? Math.round(value) : Number(value.toPrecision(2)));

const PLOTS: readonly Plot[] = [
  {
    title: "Requests per second",
    lines: { reads: "reads", puts: "writes", rejected: "rejected" },
    scale: rate,
    format: figure,
  },
  {
    title: "Time of writes, p99",
    lines: { put_p99_us: "write" },
    scale: (us) => us / 1000,
    format: (ms) => `${figure(ms)} ms`,
  },
  {
    title: "Space",
    lines: {
      live_bytes: "newest",
      history_bytes: "older",
      db_in_use_bytes: "in use",
    },
    scale: same,
    format: humanSize,
  },
  {
    title: "Memory of the process",
    lines: { rss_bytes: "memory" },
    scale: same,
    format: humanSize,
  },
  {
    title: "Processor",
    lines: { cpu_percent: "of one core" },
    scale: same,
    format: (percent) => `${figure(percent)} %`,
  },
  {
    title: "Connections",
    lines: { connections: "open" },
    scale: same,
    format: figure,
  },
];

export function Plots({ history }: { readonly history: History }) {
  return (
    <div class="plots">
      {PLOTS.map((plot) => (
        <PlotView key={plot.title} plot={plot} history={history} />
      ))}
    </div>
  );
}

const HEIGHT = 140;
const SPAN_MS_MIN = 300_000;
const FEW = 20;

function PlotView({ plot, history }: { readonly plot: Plot; readonly history: History }) {
  const place = useRef<HTMLDivElement>(null);
  const drawn = useRef<uPlot>(undefined);
  const [pointed, setPointed] = useState<number | null>(null);
  const data = useMemo(() => dataOf(plot, history), [plot, history]);
  const latest = useRef(data);
  latest.current = data;
  useEffect(() => {
    const target = place.current!;
    const draw = (): void => {
      drawn.current?.destroy();
      const options = optionsOf(plot, target.clientWidth, setPointed);
      drawn.current = new uPlot(options, latest.current, target);
    };
    const size = new ResizeObserver(() => {
      drawn.current?.setSize({ width: target.clientWidth, height: HEIGHT });
    });
    // The colours of a canvas do not follow the style by themselves.
    const theme = matchMedia("(prefers-color-scheme: dark)");
    draw();
    size.observe(target);
    theme.addEventListener("change", draw);
    return () => {
      size.disconnect();
      theme.removeEventListener("change", draw);
      drawn.current?.destroy();
      drawn.current = undefined;
    };
  }, [plot]);
  useEffect(() => drawn.current?.setData(data), [data]);
  const [times, ...lines] = data;
  const at = pointed ?? times.length - 1;
  return (
    <figure>
      <figcaption>
        {plot.title}
        <span class="note">{pointed === null ? "" : timeText(times[pointed]!)}</span>
      </figcaption>
      <ul class="key">
        {Object.values(plot.lines).map((label, line) => (
          <li key={label}>
            {label} {valueText(plot, lines[line]?.[at])}
          </li>
        ))}
      </ul>
      <div ref={place} />
    </figure>
  );
}

function valueText(plot: Plot, value: number | null | undefined): string {
  return value === null || value === undefined ? "–" : plot.format(value);
}

/** Returns the times in seconds, and the values of each line. */
function dataOf(plot: Plot, history: History): uPlot.AlignedData {
  const stepMs = int(history.step_ms) || 1;
  const endMs = int(history.end_unix_ms);
  const series = new Map(history.series?.map((one) => [one.name, one.values ?? []]));
  const lines = Object.keys(plot.lines).map((name) => series.get(name) ?? []);
  const length = Math.max(0, ...lines.map((values) => values.length));
  // The first minutes of a member do not fill the width.
  const begin = Math.min(endMs - SPAN_MS_MIN, endMs - length * stepMs);
  const times = [begin, ...Array.from({ length }, (_, at) => endMs - (length - 1 - at) * stepMs)];
  const shown = lines.map((values) => [
    null,
    ...values.map((value) => (int(value) < 0 ? null : plot.scale(int(value), stepMs))),
  ]);
  return [times.map((ms) => ms / 1000), ...shown];
}

function optionsOf(plot: Plot, width: number, onPoint: (at: number | null) => void): uPlot.Options {
  const style = getComputedStyle(document.documentElement);
  const colour = (name: string): string => style.getPropertyValue(`--${name}`);
  const axis = {
    stroke: colour("quiet"),
    font: "11px system-ui, sans-serif",
    grid: { stroke: colour("line"), width: 1 },
    ticks: { show: false },
  };
  return {
    width,
    height: HEIGHT,
    // Half of the last time label lies to the right of the plot.
    padding: [10, 18, 0, 0],
    legend: { show: false },
    cursor: { sync: { key: "history" }, drag: { x: false, y: false }, points: { size: 5 } },
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? null)] },
    scales: {
      y: { range: (_, __, max) => [0, max > 0 ? max * 1.15 : 1] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        space: 45,
        values: (_, seconds) => seconds.map(timeText),
      },
      {
        ...axis,
        size: 58,
        space: 35,
        values: (_, values) => values.map((value) => plot.format(value)),
      },
    ],
    series: [
      {},
      ...Object.keys(plot.lines).map((_, at) => ({
        stroke: colour(`plot-${at + 1}`),
        width: 1.5,
        // A figure without neighbours has no line.
        points: {
          size: 4,
          fill: colour(`plot-${at + 1}`),
          show: (_: uPlot, __: number, from: number, to: number) => to - from < FEW,
        },
      })),
    ],
  };
}

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });

function timeText(seconds: number): string {
  return clock.format(seconds * 1000);
}
