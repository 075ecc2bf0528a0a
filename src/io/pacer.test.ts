import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { Pacer } from "./pacer.ts";
import { type Task, TaskScope } from "./task.ts";

const STEP_MS = 0.5;
const STEP_BYTES = 1000;

/** A clock on which work takes time, and other callbacks fill `iterationMs` of each iteration. */
class BusyClock extends ManualClock {
  workMs = 0;
  iterationMs = 0;

  override monotonicMs(): number {
    return super.monotonicMs() + this.workMs;
  }

  override setImmediate(task: () => void): void {
    this.after(this.iterationMs, task);
  }
}

interface Load {
  readonly hasRequests: boolean;
  readonly hasPendingWrites?: boolean;
  readonly writtenBytesPerMs?: number;
  readonly iterationMs?: number;
  readonly stepBytes?: number;
  readonly isUrgent?: boolean;
}

/** Runs 10,000 steps. Returns their share of the time, and the longest time without yielding. */
function run(load: Load) {
  const { hasRequests, writtenBytesPerMs = 0, iterationMs = 0, isUrgent = false } = load;
  const clock = new BusyClock(/* startMs */ 0);
  clock.iterationMs = iterationMs;
  const pacer = new Pacer(clock, {
    requestCount: () => (hasRequests ? clock.monotonicMs() : 0),
    writtenBytes: () => writtenBytesPerMs * clock.monotonicMs(),
    hasPendingWrites: () => load.hasPendingWrites === true,
  });
  const result = { share: 0, longestSliceMs: 0 };
  function* work(): Task {
    const pace = pacer.begin(() => isUrgent);
    let sliceMs = 0;
    for (let step = 0; step < 10_000; step++) {
      clock.workMs += STEP_MS;
      sliceMs += STEP_MS;
      result.longestSliceMs = Math.max(result.longestSliceMs, sliceMs);
      const beforeMs = clock.monotonicMs();
      yield* pace.afterStep(load.stepBytes ?? STEP_BYTES);
      if (clock.monotonicMs() > beforeMs) sliceMs = 0;
    }
    result.share = clock.workMs / clock.monotonicMs();
  }
  new TaskScope().spawn("work", work());
  clock.advance(3600_000);
  return result;
}

function assertShare(load: Load, expected: number): void {
  const { share, longestSliceMs } = run({ iterationMs: 0.01, ...load });
  assert.ok(Math.abs(share - expected) < 0.05, `share ${share} with ${JSON.stringify(load)}`);
  assert.ok(longestSliceMs < 10, `a slice took ${longestSliceMs} ms`);
}

test("work runs at full speed on an idle member, and a quarter of the time on a busy one", () => {
  assertShare({ hasRequests: false }, 1);
  assertShare({ hasRequests: true }, 0.25);
  assertShare({ hasRequests: true, isUrgent: true }, 1);
});

test("work takes the time that it needs to process twice what clients write", () => {
  assertShare({ hasRequests: true, writtenBytesPerMs: 100 }, 0.25);
  assertShare({ hasRequests: true, writtenBytesPerMs: 400 }, 0.4);
  assertShare({ hasRequests: true, writtenBytesPerMs: 700 }, 0.7);
});

test("work that is behind gets half of a saturated thread, in slices below 10 ms", () => {
  assertShare({ hasRequests: true, writtenBytesPerMs: 5000, iterationMs: 2 }, 0.5);
  assertShare({ hasRequests: true, writtenBytesPerMs: 5000, iterationMs: 8 }, 0.5);
  assertShare({ hasRequests: true, writtenBytesPerMs: 5000, iterationMs: 24 }, 0.25);
});

test("a member whose writes are stalled is not idle", () => {
  assertShare({ hasRequests: false, hasPendingWrites: true }, 0.25);
});

test("a few small writes do not make work that has processed nothing yet run without pauses", () => {
  assertShare({ hasRequests: true, writtenBytesPerMs: 1, stepBytes: 0 }, 0.25);
});
