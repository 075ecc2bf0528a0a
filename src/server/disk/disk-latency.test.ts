import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { WalMetrics } from "../../storage/wal/wal.ts";
import { PauseMeter } from "../pause-meter.ts";
import { DiskLatency, HISTORY_SECONDS, isDiskSlow, measuredLatencies } from "./disk-latency.ts";

const TICK_MS = 100;

function meter() {
  const clock = new ManualClock();
  const walMetrics = new WalMetrics();
  const pauses = new PauseMeter(clock, { tickMs: TICK_MS, electionMs: 1000 });
  const latency = new DiskLatency({ clock, pauses, walMetrics });
  const tickAfter = (delayMs: number): void => {
    clock.advance(delayMs);
    pauses.tick();
    latency.tick();
  };
  tickAfter(0);
  return {
    tickAfter,
    runSeconds: (seconds: number): void => {
      for (let ms = 0; ms < 1000 * seconds; ms += TICK_MS) tickAfter(TICK_MS);
    },
    write: (tookMs: number): void => walMetrics.observeWrite(tookMs, 100),
    measured: (): number[] => measuredLatencies(latency.history()),
  };
}

test("many fast writes do not hide one that took half of the second", () => {
  const { write, measured } = meter();
  for (let count = 0; count < 500; count++) write(1);
  write(500);
  assert.deepEqual(measured(), [251]);
});

test("a measurement expires, even if the process was paused meanwhile", () => {
  const { write, runSeconds, tickAfter, measured } = meter();
  write(0.2);
  runSeconds(HISTORY_SECONDS - 1);
  assert.deepEqual(measured(), [1]);
  runSeconds(1);
  assert.deepEqual(measured(), []);

  write(5);
  tickAfter(1000 * HISTORY_SECONDS);
  assert.deepEqual(measured(), []);
});

test("a write that spans a pause is not measured, whether it or the tick is seen first", () => {
  const { write, runSeconds, tickAfter, measured } = meter();
  write(2000);
  tickAfter(2000);
  runSeconds(3);
  tickAfter(2000);
  write(2000);
  runSeconds(3);
  assert.deepEqual(measured(), []);
  write(2000);
  assert.deepEqual(measured(), [2000]);
});

test("a disk is slow after 8 slow seconds, or 4 if they are half of the measured ones", () => {
  const history = (slow: number, fast: number): number[] =>
    Array.from({ length: HISTORY_SECONDS }, (_, at) =>
      at < slow ? 101 : at < slow + fast ? 100 : 0,
    );
  assert.equal(isDiskSlow(history(8, 22)), true);
  assert.equal(isDiskSlow(history(7, 23)), false);
  assert.equal(isDiskSlow(history(4, 4)), true);
  assert.equal(isDiskSlow(history(4, 5)), false);
  assert.equal(isDiskSlow(history(3, 0)), false);
});
