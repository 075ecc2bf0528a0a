import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { SoftMemoryLimit } from "./soft-memory-limit.ts";

const MEBIBYTE = 1024 * 1024;

/** A process whose sizes are in MiB. It runs in steps of 1 ms. */
function startProcess(t: TestContext, limit: number, live: number) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const state = { garbage: 0, peak: 0, reads: 0, collections: 0 };
  const softLimit = new SoftMemoryLimit({
    read() {
      state.reads++;
      const usedBytes = (live + state.garbage) * MEBIBYTE;
      return { usedBytes, limitBytes: limit * MEBIBYTE, heapUsedBytes: 0, heapLimitBytes: 1 };
    },
    collectGarbage() {
      state.garbage = 0;
      state.collections++;
    },
  });
  const run = (durationMs: number, garbagePerMs: number): void => {
    for (let ms = 0; ms < durationMs; ms++) {
      state.garbage += garbagePerMs;
      state.peak = Math.max(state.peak, live + state.garbage);
      if (garbagePerMs > 0 && ms % 100 === 0) softLimit.start();
      t.mock.timers.tick(1);
    }
  };
  return { state, run };
}

for (const [limit, live] of [
  [256, 60],
  [256, 190],
  [4096, 3000],
] as const) {
  test(`garbage leaves 32 MiB of ${limit} MiB free, with ${live} MiB of live data`, (t) => {
    const { state, run } = startProcess(t, limit, live);
    run(5000, 0.9);
    assert.ok(state.peak <= limit - 32, `the peak was ${state.peak} MiB`);
    assert.ok(state.peak >= limit - 48, `collected at ${state.peak} MiB, which is too early`);
  });
}

test("live data above the soft limit is collected only once for each 8 MiB of garbage", (t) => {
  const { state, run } = startProcess(t, 256, 220);
  run(1000, 1 / 32);
  assert.equal(state.collections, 3);
});

test("a member with plenty of memory rarely measures it, and an idle one stops", (t) => {
  const { state, run } = startProcess(t, 4096, 100);
  run(5000, 0.01);
  assert.ok(state.reads <= 3, `${state.reads} measurements`);
  run(10_000, 0);
  const { reads } = state;
  run(10_000, 0);
  assert.equal(state.reads, reads);
});
