import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { isFeatureRow } from "./feature-table.ts";
import {
  generateFiles,
  isBehind,
  readResults,
  renderMissedTargets,
  renderTable,
  selectRows,
  selectSummary,
} from "./report.ts";
import {
  formatResults,
  parseResults,
  type Results,
  replaceGroup,
  type StoredRow,
} from "./results.ts";
import { rowsFor, SHORTFALL } from "./rows.ts";

/** Returns a row whose baseline is 1. */
function row(
  workload: string,
  metric: string,
  unit: string,
  quorate: number,
  target = {},
): StoredRow {
  const measured = rowsFor(workload)(metric, unit, { stock: 1, quorate }, target);
  return { ...measured, group: "put" };
}

const PUT = row("Put", "throughput", "ops/s", 3);
const PUT_P99 = row("Put", "p99 latency", "ms", 0.5);
const RANGE = row("Range", "throughput", "ops/s", 4);

const RUN: Results = {
  commit: "abc1234",
  date: "2026-01-01",
  environment: "2 cores, 4 GiB",
  missing: [],
  rows: [],
};

test("a row of samples has their medians, and the range of the ratios within a round", () => {
  const sampled = rowsFor("Put")("throughput", "ops/s", {
    stock: [10, 40, 20],
    quorate: [30, 60, 50],
  });
  assert.deepEqual([sampled.baseline, sampled.quorate], [20, 50]);
  assert.match(renderTable([sampled]), /\| 2\.50× \| 1\.50× to 3\.00× \(3\) \|/);
  assert.equal(PUT.spread, undefined);
});

test("a repeated group replaces all of its rows and keeps its place", () => {
  const order = [{ name: "put" }, { name: "range" }, { name: "txn" }];
  const range = { ...RANGE, group: "range" };
  const partial = { ...RUN, missing: ["put", "txn"], rows: [range] };
  const first = replaceGroup(partial, "put", [PUT, PUT_P99], order);
  assert.deepEqual(first, { ...RUN, missing: ["txn"], rows: [PUT, PUT_P99, range] });
  assert.deepEqual(replaceGroup(first, "put", [PUT], order).rows, [PUT, range]);
});

test("results survive a round trip, including a missing baseline, a range and a missed target", () => {
  const rows = [
    { ...PUT, baseline: Number.NaN },
    { ...RANGE, spread: { rounds: 5, lowRatio: 3.5, highRatio: 4.25 } },
    row("Put", "RSS", "MB", 2, { max: 1 }),
  ];
  for (const results of [RUN, { ...RUN, missing: ["idle", "txn"], rows }]) {
    assert.deepEqual(parseResults(formatResults(results)), results);
  }
});

test("the table omits a secondary metric unless it is behind etcd", () => {
  const behind = row("Put", "RSS", "MB", 2);
  const missed = row("Put", "CPU per request", "µs", 0.5, { maxRatio: 0.4 });
  assert.deepEqual(selectRows([PUT, PUT_P99, behind, missed, RANGE]), [PUT, behind, RANGE]);
  assert.equal(
    renderMissedTargets([PUT, behind, missed]),
    "missed the target of ≤ 0.4×: Put, CPU per request\n",
  );
});

test("RESULTS.md shows every row in which Quorate is behind etcd", () => {
  const { rows } = readResults();
  const behind = rows.filter((row) => isBehind(row) && !isFeatureRow(row));
  const [, details] = generateFiles().get("RESULTS.md")!.split("<!-- BEGIN real-loads");
  assert.equal(details!.match(/\(behind\)/g)!.length, behind.length);
  // The feature table has all of its rows, and marks a missed target in bold instead.
  const features = rows.filter(isFeatureRow);
  const [table] = /<!-- BEGIN features.*?<!-- END/s.exec(details!)!;
  for (const { workload } of features) assert.ok(table.includes(`| ${workload} |`), workload);
  const missed = features.filter((row) => row.missesTarget && row.baseline !== 0);
  assert.equal(table.match(/\*\*.+?\*\*/g)?.length ?? 0, missed.length);
});

test("the table names each server that did not sustain the offered rate", () => {
  const sustained = row("Mix", SHORTFALL.metric, "%", SHORTFALL.maxPercent);
  assert.doesNotMatch(renderTable([PUT, sustained]), /did not sustain/);
  assert.match(renderTable([{ ...sustained, baseline: 30 }]), /Mix: etcd did not sustain/);
  assert.match(renderTable([{ ...sustained, quorate: 30 }]), /Mix: Quorate did not sustain/);
});

test("the summary and its chart omit a load that a server did not sustain", () => {
  const cpu = row("20 updates/s of 2 KB, mutual TLS", "CPU per write", "µs", 0.5);
  const shortfall = row(cpu.workload, SHORTFALL.metric, "%", 0);
  assert.equal(selectSummary([cpu, shortfall]).length, 1);
  assert.deepEqual(selectSummary([cpu, { ...shortfall, baseline: 55 }]), []);
});

test("the table and the charts match results.tsv (regenerate with npm run bench -- report)", () => {
  for (const [name, text] of generateFiles()) {
    assert.equal(readFileSync(new URL(`../${name}`, import.meta.url), "utf8"), text, name);
  }
});
