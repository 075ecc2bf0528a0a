import assert from "node:assert/strict";
import { test } from "node:test";
import { JobQueue, SLICE_MS } from "./job-queue.ts";

const STEP_MS = 0.5;

/** A fake event loop. Time advances only through work, and the test ends each iteration. */
class Bench {
  nowMs = 1000;
  readonly ended: string[] = [];
  #tasks: (() => void)[] = [];
  readonly queue: JobQueue = new JobQueue({
    monotonicMs: () => this.nowMs,
    endOfTurn: (task) => void this.#tasks.push(task),
  });

  begin(name: string, steps: number): void {
    let left = steps;
    const step = (): boolean => {
      this.nowMs += STEP_MS;
      return --left === 0;
    };
    this.queue.run({ step }, { operation: name, peer: null }, () => void this.ended.push(name));
  }

  /** Runs the tasks deferred to the end of this iteration. Returns the elapsed time. */
  turn(): number {
    const beganMs = this.nowMs;
    for (const task of this.#tasks.splice(0)) task();
    return this.nowMs - beganMs;
  }
}

test("a hundred long jobs get one slice together in each turn, and a short one does not wait long", () => {
  const bench = new Bench();
  const beganMs = bench.nowMs;
  for (let at = 0; at < 100; at++) bench.begin(`job ${at}`, 50);
  assert.equal(bench.nowMs - beganMs, SLICE_MS, "the first one had the thread for itself");
  bench.begin("short", 2);
  let turns = 0;
  while (bench.ended.length === 0) {
    assert.ok(bench.turn() <= SLICE_MS);
    turns++;
  }
  assert.deepEqual(bench.ended, ["short"]);
  assert.ok(turns <= 101);
  while (bench.ended.length < 101) assert.ok(bench.turn() <= SLICE_MS);
  assert.equal(bench.turn(), 0);
});

test("a job that must begin now makes one step before those that wait", () => {
  const bench = new Bench();
  bench.begin("long", 100);
  let steps = 0;
  bench.queue.run(
    { step: () => ++steps === 3 },
    { operation: "urgent", peer: null },
    () => {},
    true,
  );
  assert.deepEqual([steps, bench.queue.waitingCount], [1, 2]);
  const tookMs = bench.turn() + bench.turn();
  assert.deepEqual([steps, bench.queue.waitingCount, bench.queue.busyMs], [3, 1, tookMs]);
});

test("slices are short while clients connect", () => {
  const bench = new Bench();
  bench.begin("long", 100);
  bench.queue.shortenSlices();
  assert.deepEqual([bench.turn(), bench.turn()], [STEP_MS, STEP_MS]);
  assert.equal(bench.turn(), SLICE_MS);
});

test("short work is done at once, until there is too much of it in one turn", () => {
  const bench = new Bench();
  const { queue } = bench;
  const done: number[] = [];
  const count = 100;
  const work = (one: number): void => {
    bench.nowMs++;
    done.push(one);
  };
  for (let one = 0; one < count; one++) {
    if (queue.canRunInline(bench.nowMs)) work(one);
    else queue.enqueue(() => work(one));
  }
  assert.ok(done.length > 0 && done.length <= 2 * SLICE_MS + 1, `${done.length} at once`);
  while (done.length < count) {
    const before = done.length;
    bench.turn();
    const now = done.length - before;
    assert.ok(now > 0 && now <= SLICE_MS, `${now} in one turn`);
    if (done.length < count)
      assert.ok(!queue.canRunInline(bench.nowMs), "new work does not overtake");
  }
  assert.deepEqual(
    done,
    Array.from({ length: count }, (_, at) => at),
  );
  assert.ok(queue.canRunInline(bench.nowMs));
});

test("short work that comes in many short turns never waits", () => {
  const bench = new Bench();
  for (let turn = 0; turn < 100; turn++) {
    assert.ok(bench.queue.canRunInline(bench.nowMs));
    bench.nowMs++;
    bench.turn();
  }
});

test("work that throws does not stop the queue", () => {
  const bench = new Bench();
  bench.queue.enqueue(() => {
    throw new Error("fault");
  });
  bench.queue.enqueue(() => void bench.ended.push("next"));
  assert.throws(() => bench.turn(), /fault/);
  bench.turn();
  assert.deepEqual(bench.ended, ["next"]);
});
