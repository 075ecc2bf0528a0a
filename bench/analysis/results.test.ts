import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  generateFiles,
  isBehind,
  renderMissedTargets,
  renderTable,
  selectRows,
  selectSummary,
} from "./report.ts";
import { formatResults, mergeResults, parseResults, type StoredRow } from "./results.ts";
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
  return { ...measured, group: "put", date: "2026-01-01", commit: "abc1234", environment: "test" };
}

const PUT = row("Put", "throughput", "ops/s", 3);
const PUT_P99 = row("Put", "p99 latency", "ms", 0.5);
const RANGE = row("Range", "throughput", "ops/s", 4);

test("a new run replaces matching rows and keeps each workload's rows together", () => {
  const slower = row("Range", "throughput", "ops/s", 2);
  assert.deepEqual(mergeResults([PUT, RANGE], [slower, PUT_P99]), [PUT, PUT_P99, slower]);
});

test("results survive a round trip, including a missing baseline and a missed target", () => {
  const rows = [{ ...PUT, baseline: Number.NaN }, row("Put", "RSS", "MB", 2, { max: 1 })];
  assert.deepEqual(parseResults(formatResults(rows)), rows);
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
  const rows = parseResults(readFileSync(new URL("../results.tsv", import.meta.url), "utf8"));
  const behind = rows.filter((row) => row.group !== "cli" && isBehind(row));
  const [, details] = generateFiles().get("RESULTS.md")!.split("<!-- BEGIN real-loads");
  assert.equal(details!.match(/\(behind\)/g)!.length, behind.length);
});

test("the table names each server that did not sustain the offered rate", () => {
  const sustained = row("Mix", SHORTFALL.metric, "%", SHORTFALL.maxPercent);
  assert.doesNotMatch(renderTable([PUT, sustained]), /did not sustain/);
  assert.match(renderTable([{ ...sustained, baseline: 30 }]), /Mix: etcd did not sustain/);
  assert.match(renderTable([{ ...sustained, quorate: 30 }]), /Mix: Quorate did not sustain/);
});

test("the summary and its chart omit a load that a server did not sustain", () => {
  const cpu = row("20 updates/s of 2 KB", "CPU per write", "µs", 0.5);
  const shortfall = row(cpu.workload, SHORTFALL.metric, "%", 0);
  assert.equal(selectSummary([cpu, shortfall]).length, 1);
  assert.deepEqual(selectSummary([cpu, { ...shortfall, baseline: 55 }]), []);
});

test("the table and the charts match results.tsv (regenerate with npm run bench -- report)", () => {
  for (const [name, text] of generateFiles()) {
    assert.equal(readFileSync(new URL(`../${name}`, import.meta.url), "utf8"), text, name);
  }
});
