// Renders the results of the `features` group as one line per feature, worst first.

import { type Row, round } from "./rows.ts";

export const FEATURE_METRICS = {
  small: "CPU time at N",
  large: "CPU time at 10 N",
  growth: "growth",
  peak: "peak RSS at 10 N",
} as const;

export function featureWorkload(via: string, name: string, size: number): string {
  return `${via}: ${name} (N = ${size.toLocaleString("en")})`;
}

type FeatureRows = Record<keyof typeof FEATURE_METRICS, Row>;

/** Returns whether `row` belongs in the feature table. */
export function isFeatureRow({ metric }: Row): boolean {
  return Object.values<string>(FEATURE_METRICS).includes(metric);
}

export function renderFeatureTable(rows: readonly Row[]): string {
  const features = rows
    .filter(({ metric }) => metric === FEATURE_METRICS.small)
    .map((small): FeatureRows => {
      const find = (metric: string): Row =>
        rows.find((row) => row.workload === small.workload && row.metric === metric)!;
      const { large, growth, peak } = FEATURE_METRICS;
      return { small, large: find(large), growth: find(growth), peak: find(peak) };
    })
    .sort((a, b) => severity(b) - severity(a));
  const lines = [
    ["Feature", "CPU ms at N", "CPU ms at 10 N", "Growth", "Peak RSS in MB"],
    ["---", "--:", "--:", "--:", "--:"],
    ...features.map(({ small, large, growth, peak }) => [
      small.workload,
      cpuCell(small),
      cpuCell(large),
      emphasize(growth, number(growth.quorate)),
      pair(peak),
    ]),
  ];
  return lines.map((cells) => `| ${cells.join(" | ")} |\n`).join("");
}

/** Too much growth is worse than any ratio. Among the others, the large size is the more exact. */
function severity({ large, growth }: FeatureRows): number {
  return growth.missesTarget ? 1000 * growth.quorate : large.quorate / large.baseline || 0;
}

function cpuCell(row: Row): string {
  const ratio = row.quorate / row.baseline;
  if (!Number.isFinite(ratio)) return pair(row);
  const { lowRatio = Number.NaN, highRatio = Number.NaN } = row.spread ?? {};
  const range = Number.isFinite(highRatio) ? ` (${short(lowRatio)}–${short(highRatio)})` : "";
  return `${pair(row)} = ${emphasize(row, `${short(ratio)}×`)}${range}`;
}

function pair({ quorate, baseline }: Row): string {
  return Number.isNaN(baseline) ? number(quorate) : `${number(quorate)} / ${number(baseline)}`;
}

function emphasize({ missesTarget }: Row, text: string): string {
  return missesTarget ? `**${text}**` : text;
}

function number(value: number): string {
  return round(value).toLocaleString("en");
}

function short(ratio: number): string {
  return ratio.toFixed(ratio < 1 ? 2 : 1);
}
