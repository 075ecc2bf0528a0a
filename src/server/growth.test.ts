import assert from "node:assert/strict";
import { test } from "node:test";
import { cumulativeIncreases, type Reading, recentGrowthPerMs } from "./growth.ts";

const MINUTE_MS = 60_000;

/** Reads a gauge once a minute, from minute 0 to `minutes`. */
function read(minutes: number, valueAt: (minute: number) => number): Reading[] {
  return Array.from({ length: minutes + 1 }, (_, minute) => ({
    atMs: minute * MINUTE_MS,
    value: valueAt(minute),
  }));
}

const perMinute = (readings: Reading[]): number =>
  Math.round(recentGrowthPerMs(readings) * MINUTE_MS);

test("an import is never growth, whenever it happened", () => {
  for (const start of [0, 3, 8, 50, 100]) {
    const imported = (minute: number): number => 1e6 * Math.min(3, Math.max(0, minute - start));
    for (let now = 0; now < 300; now++) {
      assert.equal(perMinute(read(now, imported)), 0, `import at ${start}, now ${now}`);
    }
  }
});

test("an import does not add to the rate of steady growth", () => {
  assert.equal(perMinute(read(30, (minute) => 10 * minute + (minute > 27 ? 1e6 : 0))), 10);
});

test("growth counts after 10 minutes of uptime, or 15 minutes after a quiet period", () => {
  assert.equal(perMinute(read(9, (minute) => 10 * minute)), 0);
  assert.equal(perMinute(read(10, (minute) => 10 * minute)), 10);
  assert.equal(perMinute(read(315, (minute) => 10 * Math.max(0, minute - 300))), 10);
});

test("hourly bursts are growth, until an hour after the last one", () => {
  const bursts = (minute: number): number => 600 * Math.min(5, Math.floor(minute / 60));
  assert.equal(perMinute(read(330, bursts)), 10);
  assert.equal(perMinute(read(360, bursts)), 0);
});

test("reclaimed space does not offset cumulative growth", () => {
  const sawtooth = read(30, (minute) => 100 * (minute % 5));
  assert.equal(perMinute(sawtooth), 0);
  assert.equal(perMinute(cumulativeIncreases(sawtooth)), 80);
});
