import assert from "node:assert/strict";
import { test } from "node:test";
import type { Clock, Timer } from "../../io/io.ts";
import { createJobQueues, type JobQueues } from "../../io/job-queue.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import { ApplyQueue } from "./apply-queue.ts";

/** A clock that advances with each applied slice. The test runs its event-loop iterations. */
class SteppedClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  nowMs = 0;
  #tasks: (() => void)[] = [];

  monotonicMs(): number {
    return this.nowMs;
  }

  wallMs(): number {
    return this.nowMs;
  }

  after(): Timer {
    return { cancel() {} };
  }

  setImmediate(task: () => void): void {
    this.#tasks.push(task);
  }

  runIteration(): void {
    for (const task of this.#tasks.splice(0)) task();
  }
}

/** Applies entries whose data is their number of slices. Each slice takes `stepMs`. */
class Fixture {
  readonly clock = new SteppedClock();
  readonly applied: number[] = [];
  /** The applied indexes, with " | " between event-loop iterations: "3 4 | 5". */
  trace = "";
  drained = 0;
  stepMs = 1;
  readonly queue: ApplyQueue;
  #slicesLeft = 0;
  #index = 0;

  constructor() {
    const hooks = {
      apply: (entry: Entry) => {
        this.#index = entry.index;
        this.#slicesLeft = entry.data[0]!;
        return hooks.applyNextPart();
      },
      applyNextPart: () => {
        this.clock.nowMs += this.stepMs;
        if (--this.#slicesLeft > 0) return false;
        this.applied.push(this.#index);
        this.trace += ` ${this.#index}`;
        return true;
      },
      isOverloaded: false,
      afterPrefetch: (task: () => void) => task(),
      afterOverload: (task: () => void) => task(),
      beginBatch: () => {},
      applied: () => {
        this.trace += " |";
      },
      lastAppliedAtMs: 0,
    };
    Object.defineProperty(hooks, "lastAppliedAtMs", { get: () => this.clock.nowMs });
    this.queue = new ApplyQueue(this.clock, hooks, () => this.drained++);
  }

  /** Adds entries from index `first` with the given numbers of slices, all in one iteration. */
  add(first: number, ...slices: number[]): void {
    slices.forEach((count, at) => {
      const data = Uint8Array.of(count);
      this.queue.add({ term: 1, index: first + at, type: EntryType.Normal, data });
    });
    this.queue.flush();
  }
}

test("small entries are applied immediately and reported together", () => {
  const fixture = new Fixture();
  fixture.add(1, 1, 1, 1);
  assert.deepEqual([fixture.trace, fixture.queue.isBehind], [" 1 2 3 |", false]);
});

test("a large entry is applied over several iterations, and later entries wait in order", () => {
  const fixture = new Fixture();
  fixture.add(1, 1, 10, 1);
  fixture.add(4, 1);
  assert.deepEqual(fixture.applied, [1]);
  assert.ok(fixture.queue.isBehind);
  fixture.clock.runIteration();
  assert.deepEqual(fixture.applied, [1], "the queue yields before it continues");
  while (fixture.queue.isBehind) fixture.clock.runIteration();
  assert.equal(fixture.trace, " 1 | | 2 3 4 |");
  assert.equal(fixture.drained, 1);
  fixture.add(5, 1);
  assert.deepEqual(fixture.applied, [1, 2, 3, 4, 5]);
});

test("a long run of small entries is also time-sliced", () => {
  const fixture = new Fixture();
  fixture.add(1, ...Array<number>(20).fill(1));
  assert.ok(fixture.applied.length < 8, `${fixture.applied.length} in one iteration`);
  while (fixture.queue.isBehind) fixture.clock.runIteration();
  assert.deepEqual(
    fixture.applied,
    Array.from({ length: 20 }, (_, at) => at + 1),
  );
});

test("stop waits only for the partially applied entry", () => {
  const fixture = new Fixture();
  fixture.add(1, 20, 1);
  let isStopped = false;
  fixture.queue.stop(() => (isStopped = true));
  assert.ok(!isStopped);
  for (let iteration = 0; iteration < 20; iteration++) fixture.clock.runIteration();
  assert.ok(isStopped);
  assert.deepEqual(fixture.applied, [1]);
  const idle = new Fixture();
  idle.queue.stop(() => (isStopped = false));
  assert.ok(!isStopped, "stops immediately if no entry is in progress");
  idle.add(1, 20);
  assert.equal(idle.trace, "", "entries added after stop are ignored");
});

test("a backlog shrinks although the thread is preempted during every entry", () => {
  const fixture = new Fixture();
  fixture.stepMs = 30;
  fixture.add(1, ...Array<number>(10).fill(1));
  for (let next = 11; next < 100; next += 4) {
    fixture.add(next, 1, 1, 1, 1);
    fixture.clock.runIteration();
  }
  assert.ok(!fixture.queue.isBehind, `only ${fixture.applied.length} entries were applied`);
});
