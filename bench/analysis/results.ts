// Reads and writes results.tsv, which holds the latest result for each workload and metric. Earlier
// results are in the git history. The file is the only input of the table and charts in RESULTS.md.

import { type Row, round } from "./rows.ts";

/** A row, and when and where it was measured. */
export interface StoredRow extends Row {
  /** The argument of `npm run bench` that measures it again. */
  readonly group: string;
  /** YYYY-MM-DD. */
  readonly date: string;
  readonly commit: string;
  /** The etcd and Node.js versions, and the hardware. */
  readonly environment: string;
}

const COLUMNS = [
  "group",
  "workload",
  "metric",
  "unit",
  "baseline",
  "quorate",
  "target",
  "missesTarget",
  "date",
  "commit",
  "environment",
] as const satisfies (keyof StoredRow)[];

export function parseResults(text: string): StoredRow[] {
  const lines = text.trimEnd().split("\n").slice(1);
  return lines.map((line) => {
    const cells = line.split("\t");
    const entries = COLUMNS.map((column, index) => [column, cells[index]]);
    const row = Object.fromEntries(entries) as Record<(typeof COLUMNS)[number], string>;
    return {
      ...row,
      baseline: Number(row.baseline),
      quorate: Number(row.quorate),
      missesTarget: row.missesTarget === "true",
    };
  });
}

export function formatResults(rows: readonly StoredRow[]): string {
  const cell = (value: unknown) => (typeof value === "number" ? round(value) : value);
  const lines = [COLUMNS, ...rows.map((row) => COLUMNS.map((column) => cell(row[column])))];
  return lines.map((cells) => `${cells.join("\t")}\n`).join("");
}

/** Replaces rows with the same workload and metric. A new row follows the rest of its workload. */
export function mergeResults(old: readonly StoredRow[], fresh: readonly StoredRow[]): StoredRow[] {
  const workloads = new Map<string, Map<string, StoredRow>>();
  for (const row of [...old, ...fresh]) {
    const metrics = workloads.get(row.workload) ?? new Map<string, StoredRow>();
    workloads.set(row.workload, metrics.set(row.metric, row));
  }
  return [...workloads.values()].flatMap((metrics) => [...metrics.values()]);
}
