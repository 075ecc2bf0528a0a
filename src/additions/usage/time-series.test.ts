import assert from "node:assert/strict";
import { test } from "node:test";
import { exponentialBounds, Histogram } from "../../base/metrics.ts";
import { type Sample, SampleRing, TimeSeries } from "./time-series.ts";

const STEP_MS = 10_000;

function sample(atMs: number, count: number, times: readonly Histogram[] = []): Sample {
  return {
    atMs,
    puts: count,
    reads: 0,
    watch_events: 0,
    rejected: 0,
    revision: count,
    db_size_bytes: 0,
    db_in_use_bytes: 0,
    live_bytes: 0,
    history_bytes: 0,
    index_bytes: 0,
    rss_bytes: 0,
    cpu_percent: count * 1000,
    connections: 0,
    disk_used_bytes: 0,
    longest_stall_us: 0,
    leader_changes: 0,
    requests: 0,
    failed_requests: 0,
    latencies: { put_p99_us: times, wal_fsync_p99_us: [], range_p99_us: [], peer_rtt_p99_us: [] },
  };
}

test("a ring keeps the newest samples and leaves a gap where the process was paused", () => {
  const ring = new SampleRing(STEP_MS, 5 * STEP_MS);
  for (const step of [0, 1, 2, 5, 6]) ring.record(sample(step * STEP_MS, 2 * step));
  // Ignored, because a full step has not elapsed.
  ring.record(sample(6.5 * STEP_MS, 100));
  assert.deepEqual(ring.values("puts"), [2, -1, -1, -1, 2]);
  assert.deepEqual(ring.values("revision"), [4, -1, -1, 10, 12]);
  assert.deepEqual(ring.values("cpu_percent"), [20, -1, -1, -1, 20]);
});

test("the 99th percentile covers only the writes within one step", () => {
  const ring = new SampleRing(STEP_MS, 5 * STEP_MS);
  const times = new Histogram(exponentialBounds(0.001, 2, 14));
  ring.record(sample(0, 0, [times]));
  times.observe(0.0015, 100);
  ring.record(sample(STEP_MS, 0, [times]));
  times.observe(0.003, 100);
  ring.record(sample(2 * STEP_MS, 0, [times]));
  ring.record(sample(3 * STEP_MS, 0, [times]));
  assert.deepEqual(ring.values("put_p99_us"), [-1, 1990, 3980, -1]);
});

test("a gauge has a trend only after six hours of samples", () => {
  const history = new TimeSeries();
  const recordAt = (hour: number): void => {
    history.record({ ...sample(hour * 3600_000, 0), disk_used_bytes: 1e9 + hour * 1e6 });
  };
  for (let hour = 0; hour <= 5; hour += 1 / 360) recordAt(hour);
  assert.equal(history.trend("disk_used_bytes"), 0);
  for (let hour = 5; hour <= 12; hour += 1 / 360) recordAt(hour);
  const perHour = history.trend("disk_used_bytes") * 3600_000;
  assert.ok(Math.abs(perHour - 1e6) < 5e4, `${perHour}`);
});

test("a single step is not a trend", () => {
  const history = new TimeSeries();
  for (let hour = 0; hour <= 12; hour += 1 / 12) {
    history.record({ ...sample(hour * 3600_000, 0), disk_used_bytes: hour < 2 ? 1e9 : 9e9 });
  }
  assert.equal(history.trend("disk_used_bytes"), 0);
});

test("revisions keep their exact times, become sparse after an hour, and omit stale samples", () => {
  const series = new TimeSeries();
  const intervalMs = STEP_MS + 7;
  for (let step = 0; step < 400; step++) {
    series.record({ ...sample(step * intervalMs, step), isStale: step === 398 });
  }
  const samples = series.readings("revision");
  assert.ok(samples.every(({ atMs, value }) => atMs === value * intervalMs));
  const revisions = samples.map(({ value }) => value);
  assert.deepEqual(revisions.slice(0, 4), [0, 30, 40, 41]);
  assert.deepEqual(revisions.slice(-2), [397, 399]);
});
