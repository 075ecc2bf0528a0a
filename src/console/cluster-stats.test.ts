import assert from "node:assert/strict";
import { test } from "node:test";
import { alignSeries, mergeClients, mergeEvents } from "./cluster-stats.ts";

test("series with different end times, gaps and a missing member share one time axis", () => {
  const response = (endMs: number, values: string[]) => ({
    end_unix_ms: String(endMs),
    step_ms: "10000",
    series: [{ name: "requests", values }],
  });
  const { unixMs, lines } = alignSeries(
    [
      { member: "m1", data: undefined },
      { member: "m2", data: response(1_001_000, ["0", "-1", "3"]) },
      { member: "m3", data: response(992_000, ["7"]) },
    ],
    "requests",
  );
  assert.deepEqual(unixMs.slice(-3), [980_000, 990_000, 1_000_000]);
  assert.deepEqual(
    lines.map((line) => line.slice(-3)),
    [
      [null, null, null],
      [0, null, 3],
      [null, 7, null],
    ],
  );
});

test("a cluster-wide event is listed once at its earliest time, and local events per member", () => {
  const startup = { kind: "startup", text: "Member started" };
  const election = { kind: "election", text: "m1 became the leader", sequence: "2" };
  const eventsAt = (ms: number) => ({
    events: [
      { ...startup, unix_ms: String(ms) },
      { ...election, unix_ms: String(ms + 1) },
    ],
  });
  const merged = mergeEvents([
    { member: "m1", data: eventsAt(50) },
    { member: "m2", data: eventsAt(10) },
  ]);
  assert.deepEqual(
    merged.map(({ unix_ms, kind, member }) => [unix_ms, kind, member]),
    [
      ["50", "startup", "m1"],
      ["11", "election", undefined],
      ["10", "startup", "m2"],
    ],
  );
});

test("a client's counters are added up over all members", () => {
  const client = { address: "10.0.0.1", agent: "kube-apiserver" };
  const data = {
    uptime_ms: "2000",
    readers: [{ client, reads: "2" }, { reads: "9" }],
    writers: [{ client, writes: "3" }],
    watchers: [{ client, watchers: "4" }],
  };
  const rows = mergeClients(
    [{ member: "m1", data: {} }],
    [
      { member: "m1", data },
      { member: "m2", data },
    ],
  );
  assert.deepEqual(
    rows.map((row) => [
      row.client?.agent,
      row.reads,
      row.writes,
      row.watchers,
      row.writesPerSecond,
    ]),
    [
      [undefined, 18, 0, 0, 0],
      ["kube-apiserver", 4, 6, 8, 1.5],
    ],
  );
});
