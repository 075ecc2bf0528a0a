import assert from "node:assert/strict";
import { test } from "node:test";
import { BackgroundSlices, JobQueue, MAX_SLICE_MS, SLICE_MS, type TimeSlice } from "./job-queue.ts";

const STEP_MS = 0.5;

/** A fake event loop. Time advances only through work, and the test ends each iteration. */
class Harness {
  nowMs = 1000;
  readonly ended: string[] = [];
  #tasks: (() => void)[] = [];
  readonly #clock = {
    monotonicMs: () => this.nowMs,
    setImmediate: (task: () => void) => void this.#tasks.push(task),
  };
  readonly queue: JobQueue = new JobQueue(this.#clock);
  readonly #background = new BackgroundSlices(this.#clock);

  /** Starts background work that uses all the time that it is granted. */
  startBackgroundWork(): void {
    const work = (slice: TimeSlice): void => {
      do this.nowMs += STEP_MS;
      while (slice.endStep());
      this.#background.request(work);
    };
    this.#background.request(work);
  }

  /** Runs iterations in which requests take `requestMs`. Returns the last one's other time. */
  runWithRequests(iterations: number, requestMs: number): number {
    let tookMs = 0;
    for (let count = 0; count < iterations; count++) {
      this.nowMs += requestMs;
      tookMs = this.runIteration();
    }
    return tookMs;
  }

  startJob(name: string, steps: number): void {
    let remaining = steps;
    const step = (): boolean => {
      this.nowMs += STEP_MS;
      return --remaining === 0;
    };
    this.queue.run({ step }, { operation: name, peer: null }, () => void this.ended.push(name));
  }

  /** Runs the tasks deferred to the end of this iteration. Returns the elapsed time. */
  runIteration(): number {
    const beganMs = this.nowMs;
    for (const task of this.#tasks.splice(0)) task();
    return this.nowMs - beganMs;
  }
}

test("100 long jobs share one slice per iteration, and a short job is not starved", () => {
  const harness = new Harness();
  const beganMs = harness.nowMs;
  for (let at = 0; at < 100; at++) harness.startJob(`job ${at}`, 50);
  assert.equal(harness.nowMs - beganMs, SLICE_MS, "the first job ran a full slice inline");
  harness.startJob("short", 2);
  let iterations = 0;
  while (harness.ended.length === 0) {
    assert.ok(harness.runIteration() <= SLICE_MS);
    iterations++;
  }
  assert.deepEqual(harness.ended, ["short"]);
  assert.ok(iterations <= 101);
  while (harness.ended.length < 101) assert.ok(harness.runIteration() <= SLICE_MS);
  assert.equal(harness.runIteration(), 0);
});

test("the `beginsNow` option runs a job's first step ahead of queued jobs", () => {
  const harness = new Harness();
  harness.startJob("long", 100);
  let steps = 0;
  harness.queue.run(
    { step: () => ++steps === 3 },
    { operation: "urgent", peer: null },
    () => {},
    /* beginsNow */ true,
  );
  assert.deepEqual([steps, harness.queue.waitingCount], [1, 2]);
  const tookMs = harness.runIteration() + harness.runIteration();
  assert.deepEqual([steps, harness.queue.waitingCount, harness.queue.busyMs], [3, 1, tookMs]);
});

test("slices are short while clients connect", () => {
  const harness = new Harness();
  harness.startJob("long", 100);
  harness.queue.shortenSlices();
  assert.deepEqual([harness.runIteration(), harness.runIteration()], [STEP_MS, STEP_MS]);
  assert.equal(harness.runIteration(), SLICE_MS);
});

test("short work runs inline until it has used up the iteration's slice", () => {
  const harness = new Harness();
  const { queue } = harness;
  const done: number[] = [];
  const count = 100;
  const work = (one: number): void => {
    harness.nowMs++;
    done.push(one);
  };
  for (let one = 0; one < count; one++) {
    if (queue.canRunInline(harness.nowMs)) work(one);
    else queue.enqueue(() => work(one));
  }
  assert.ok(done.length > 0 && done.length <= 2 * SLICE_MS + 1, `${done.length} ran inline`);
  while (done.length < count) {
    const before = done.length;
    harness.runIteration();
    const ranCount = done.length - before;
    assert.ok(ranCount > 0 && ranCount <= SLICE_MS, `${ranCount} in one iteration`);
    if (done.length < count)
      assert.ok(!queue.canRunInline(harness.nowMs), "new work must not overtake queued work");
  }
  assert.deepEqual(
    done,
    Array.from({ length: count }, (_, at) => at),
  );
  assert.ok(queue.canRunInline(harness.nowMs));
});

test("short work spread over many iterations is never queued", () => {
  const harness = new Harness();
  for (let turn = 0; turn < 100; turn++) {
    assert.ok(harness.queue.canRunInline(harness.nowMs));
    harness.nowMs++;
    harness.runIteration();
  }
});

test("work that throws does not stop the queue", () => {
  const harness = new Harness();
  harness.queue.enqueue(() => {
    throw new Error("fault");
  });
  harness.queue.enqueue(() => void harness.ended.push("next"));
  assert.throws(() => harness.runIteration(), /fault/);
  harness.runIteration();
  assert.deepEqual(harness.ended, ["next"]);
});

test("a background slice follows the time that requests take, but not a single stall", () => {
  const harness = new Harness();
  harness.startBackgroundWork();
  assert.equal(harness.runWithRequests(100, 0.1), STEP_MS);
  assert.equal(harness.runWithRequests(1, 5), STEP_MS);
  assert.equal(harness.runWithRequests(100, 3), 3);
  assert.equal(harness.runWithRequests(10, 30), MAX_SLICE_MS);
  assert.equal(harness.runWithRequests(100, 0.1), STEP_MS);
});

test("background work does not lengthen the slices of other background work", () => {
  const harness = new Harness();
  for (let count = 0; count < 3; count++) harness.startBackgroundWork();
  assert.equal(harness.runWithRequests(1000, 0.1), 3 * STEP_MS);
});
