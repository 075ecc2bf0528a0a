// The format of results.tsv, which holds one run of `npm run bench`. Earlier results are in the git
// history. The file is the only input of the tables and the chart in RESULTS.md.

import { type Row, round } from "./rows.ts";

export interface StoredRow extends Row {
  /** The argument of `npm run bench` that measures it. */
  readonly group: string;
}

export interface Results {
  readonly commit: string;
  /** YYYY-MM-DD. */
  readonly date: string;
  /** The etcd and Node.js versions, and the hardware. */
  readonly environment: string;
  /** The groups that have failed, or that the run has not reached. */
  readonly missing: readonly string[];
  readonly rows: readonly StoredRow[];
}

const COLUMNS = [
  "group",
  "workload",
  "metric",
  "unit",
  "baseline",
  "quorate",
  "rounds",
  "lowRatio",
  "highRatio",
  "target",
  "missesTarget",
] as const;

type Cells = Record<(typeof COLUMNS)[number], string>;

export function parseResults(text: string): Results {
  const fact = (name: string): string => new RegExp(`^# ${name}: ?(.*)$`, "m").exec(text)![1]!;
  const [, ...lines] = text.split("\n").filter((line) => line !== "" && !line.startsWith("#"));
  return {
    commit: fact("commit"),
    date: fact("date"),
    environment: fact("environment"),
    missing: fact("missing").match(/\S+/g) ?? [],
    rows: lines.map(parseRow),
  };
}

function parseRow(line: string): StoredRow {
  const entries = line.split("\t").map((cell, index) => [COLUMNS[index], cell]);
  const { rounds, lowRatio, highRatio, ...cells } = Object.fromEntries(entries) as Cells;
  return {
    ...cells,
    baseline: Number(cells.baseline),
    quorate: Number(cells.quorate),
    missesTarget: cells.missesTarget === "true",
    ...(rounds !== "" && {
      spread: { rounds: Number(rounds), lowRatio: Number(lowRatio), highRatio: Number(highRatio) },
    }),
  };
}

export function formatResults({ commit, date, environment, missing, rows }: Results): string {
  const facts = Object.entries({ commit, date, environment, missing: missing.join(" ") });
  const cell = (value: unknown) => (typeof value === "number" ? round(value) : (value ?? ""));
  const lines = [
    ...facts.map(([name, value]) => `# ${name}: ${value}`.trimEnd()),
    COLUMNS.join("\t"),
    ...rows.map((row) => COLUMNS.map((name) => cell({ ...row, ...row.spread }[name])).join("\t")),
  ];
  return `${lines.join("\n")}\n`;
}

/** Replaces all rows of `group`. The result has the groups in the given `order`. */
export function replaceGroup(
  results: Results,
  group: string,
  fresh: readonly Row[],
  order: readonly { readonly name: string }[],
): Results {
  const rowsOf = (name: string): StoredRow[] =>
    name === group
      ? fresh.map((row) => ({ ...row, group }))
      : results.rows.filter((row) => row.group === name);
  return {
    ...results,
    missing: results.missing.filter((name) => name !== group),
    rows: order.flatMap(({ name }) => rowsOf(name)),
  };
}
