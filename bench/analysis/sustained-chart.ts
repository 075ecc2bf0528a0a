// Stores the periods of the unlimited-rate scenarios in sustained.tsv, and plots them over time.

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { KINDS, type ServerKind } from "../harness/servers.ts";
import { largest, type Period } from "../harness/sustained-cluster.ts";
import { round } from "./rows.ts";

const FILE = new URL("../sustained.tsv", import.meta.url);

const FIELDS = [
  "seconds",
  "rate",
  "p99Ms",
  "leaseP99Ms",
  "compactionSeconds",
  "watchLagSeconds",
  "cpuSeconds",
  "rssMegabytes",
  "databaseMegabytes",
] as const satisfies (keyof Period)[];

type Field = (typeof FIELDS)[number];
type Point = Record<Field, number> & { readonly scenario: string; readonly kind: string };

const COLUMNS = [
  { scenario: "unlimited-1", title: "One member, mutual TLS" },
  { scenario: "unlimited-3", title: "Three members" },
];
const PANELS: readonly { field: Field; title: string; divisor?: number }[] = [
  { field: "rate", title: "Updates per second (higher is better)" },
  { field: "p99Ms", title: "Update p99 latency, ms" },
  { field: "databaseMegabytes", title: "Database size, GB", divisor: 1000 },
  { field: "compactionSeconds", title: "Compaction time, s" },
];
const COLORS: Record<ServerKind, string> = { stock: "#8c959f", quorate: "#0969da" };
const LAYOUT = { width: 800, left: 64, top: 122, columnStep: 390, rowStep: 142 };
const PLOT = { width: 300, height: 84 };
const SMALL = ' font-size="11" fill="#59636e"';

export function durationText(seconds: number): string {
  return seconds < 120 ? `${seconds} s` : `${round(seconds / 60)} min`;
}

function readPoints(): Point[] {
  if (!existsSync(FILE)) return [];
  const lines = readFileSync(FILE, "utf8").trimEnd().split("\n").slice(1);
  return lines.map((line) => {
    const [scenario, kind, ...cells] = line.split("\t");
    const values = FIELDS.map((field, index) => [field, Number(cells[index])]);
    return { scenario, kind, ...Object.fromEntries(values) };
  });
}

/** Replaces the stored periods of a scenario. */
export function savePeriods(
  scenario: string,
  periods: Record<ServerKind, readonly Period[]>,
): void {
  const points = [
    ...readPoints().filter((point) => point.scenario !== scenario),
    ...KINDS.flatMap((kind) => periods[kind].map((period) => ({ ...period, scenario, kind }))),
  ];
  const lines = [
    ["scenario", "server", ...FIELDS],
    ...points.map((point) => [
      point.scenario,
      point.kind,
      ...FIELDS.map((field) => round(point[field])),
    ]),
  ];
  writeFileSync(FILE, lines.map((cells) => `${cells.join("\t")}\n`).join(""));
}

const text = (x: number, y: number, content: string, attributes = ""): string =>
  `<text x="${x}" y="${y}"${attributes}>${content}</text>`;

/** Returns the SVG, or undefined if no periods are stored. `provenance` is its last line. */
export function renderSustainedChart(provenance: string): string | undefined {
  const points = readPoints();
  if (points.length === 0) return undefined;
  const { width, left, top, columnStep, rowStep } = LAYOUT;
  const height = top + PANELS.length * rowStep + 40;
  const measured = COLUMNS.filter(({ scenario }) =>
    points.some((point) => point.scenario === scenario),
  );
  const plotWidth = PLOT.width + (COLUMNS.length - measured.length) * columnStep;
  const columns = measured.flatMap(({ scenario, title }, column) => {
    const own = points.filter((point) => point.scenario === scenario);
    const x = left + column * columnStep;
    const [stock = 0, quorate = 0] = KINDS.map(
      (kind) => own.findLast((point) => point.kind === kind)?.seconds,
    );
    const etcd = stock === 0 ? "etcd was not measured" : `etcd for ${durationText(stock)}`;
    const durations = `Quorate ran for ${durationText(quorate)}, ${etcd}`;
    return [
      text(x - 44, top - 56, title, ' font-size="14" font-weight="bold"'),
      stock === quorate ? "" : text(x - 44, top - 39, durations, SMALL),
      ...PANELS.map((panel, row) =>
        renderPanel(panel, own, { left: x, top: top + row * rowStep, width: plotWidth }),
      ),
    ];
  });
  const legend = (x: number, kind: ServerKind, label: string): string =>
    `<rect x="${x}" y="25" width="18" height="4" rx="2" fill="${COLORS[kind]}"/>${text(x + 24, 32, label)}`;
  const title = "Sustained Kubernetes traffic at an unlimited rate";
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">
<title>${title}</title>
<rect width="${width}" height="${height}" rx="6" fill="#fff"/>
${text(20, 32, title, ' font-size="16" font-weight="bold"')}
${legend(width - 180, "stock", "etcd")}
${legend(width - 110, "quorate", "Quorate")}
${columns.join("\n")}
${text(20, height - 46, "100,000 objects of 10 KB, three watchers, and a compaction and three full lists every 30 seconds.", SMALL)}
${text(20, height - 30, "Only Quorate also takes backups and scrubs its database. Servers and clients share one host.", SMALL)}
${text(20, height - 14, provenance, SMALL)}
</svg>
`;
}

/** Renders one line per server. (`left`, `top`) is the corner of the plot area. */
function renderPanel(
  { field, title, divisor = 1 }: (typeof PANELS)[number],
  points: readonly Point[],
  { left, top, width }: Record<"left" | "top" | "width", number>,
): string {
  const valueStep = tickStep(largest(points.map((point) => point[field])) / divisor, 3);
  const valueTicks = ticks(
    valueStep,
    largest(points.map((point) => point[field])) / divisor + 0.999 * valueStep,
  );
  const minutes = largest(points.map((point) => point.seconds)) / 60;
  const xOf = (minute: number) => Math.round(10 * (left + (width * minute) / minutes)) / 10;
  const yOf = (value: number) =>
    Math.round(10 * (top + PLOT.height * (1 - value / (valueTicks.at(-1) || 1)))) / 10;
  const grid = valueTicks.map(
    (value) =>
      `<path d="M${left} ${yOf(value)}h${width}" stroke="${value === 0 ? "#8c959f" : "#e6eaef"}"/>` +
      text(left - 6, yOf(value) + 4, value.toLocaleString("en"), `${SMALL} text-anchor="end"`),
  );
  const times = ticks(tickStep(minutes, 5), minutes).map((minute) =>
    text(
      xOf(minute),
      top + PLOT.height + 15,
      minute === 0 ? "0" : `${minute} min`,
      `${SMALL} text-anchor="middle"`,
    ),
  );
  const lines = KINDS.map((kind) => {
    // The first period has no compaction, which must not look like a fast one.
    const hasValue = (point: Point) => field !== "compactionSeconds" || point[field] > 0;
    const own = points.filter((point) => point.kind === kind && hasValue(point));
    const path = own.map((point) => `${xOf(point.seconds / 60)},${yOf(point[field] / divisor)}`);
    return `<polyline points="${path.join(" ")}" fill="none" stroke="${COLORS[kind]}" stroke-width="2" stroke-linejoin="round" stroke-linecap="round"/>`;
  });
  return [text(left - 44, top - 12, title, ' font-size="12"'), ...grid, ...times, ...lines].join(
    "\n",
  );
}

/** Returns 1, 2 or 5 times a power of ten, such that at most `count` steps reach `max`. */
function tickStep(max: number, count: number): number {
  const least = (max || 1) / count;
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5, 10].map((factor) => factor * power).find((step) => step >= least)!;
}

/** Returns the multiples of `step` from 0 to `max`. */
function ticks(step: number, max: number): number[] {
  return Array.from({ length: Math.floor(max / step) + 1 }, (_, index) => round(index * step));
}
