// Cooperative scheduling of long-running CPU work. Such work is a generator that yields its cost,
// so that it reads like the blocking version and keeps its progress in local variables:
//
//   function* sumSizes(items: Iterable<Item>): Steps<number> {
//     let sizeBytes = 0;
//     for (const item of items) {
//       sizeBytes += item.sizeBytes;
//       yield ITEM_COST_US;
//     }
//     return sizeBytes;
//   }
//
// `GeneratorJob` groups the yields into steps of about 0.5 ms, and a `JobQueue` (io/job-queue.ts)
// runs those steps in time slices.
//
// Rules:
// - Any other code may run at a `yield`, so read shared state again after it.
// - Costs are estimates, not measurements, so that the simulator stays deterministic.
// - Release resources in a `finally` block, which also runs on cancellation. It must not yield. A
//   generator that never starts runs no code, so it must acquire its resources itself.
// - If an item takes only nanoseconds, yield once per batch, because a `yield` is not free.

import { assert } from "./assert.ts";

/**
 * CPU work that produces a `Result`. Yields the estimated microseconds of work since its last
 * yield, or Infinity to end the step because it is waiting for the disk.
 */
export type Steps<Result = void> = Generator<number, Result, void>;

/**
 * Work that reads a whole file, usually on a worker thread (storage/bulk.ts). It is paced by bytes
 * instead of by CPU time, so it yields the number of bytes read since its last yield, or 0 if a
 * page is not cached. It may also yield a message for the main thread, and receives the reply.
 */
export type BulkSteps<Result = void, Message = never, Reply = void> = Generator<
  number | Message,
  Result,
  Reply
>;

/** The cost of one step. Yielding it always ends the current step. */
export const STEP_US = 500;

/** What a `JobQueue` runs. The hot path implements it by hand, to save a generator per request. */
export abstract class Job {
  /** Does about 0.5 ms of work. Returns true when the job is done. */
  abstract step(): boolean;

  /**
   * Implemented by jobs that can block, for example on I/O. Calls `task`, possibly synchronously,
   * when the job can take its next step.
   */
  whenReady?(task: () => void): void;

  /**
   * Runs a job to completion synchronously. For tools and tests, which can block the event loop.
   */
  static runSync(job: Job): void;
  static runSync<Result>(job: Generator<unknown, Result>): Result;
  static runSync(job: Job | Generator<unknown, unknown>): unknown {
    for (;;) {
      const { done, value } = "step" in job ? { done: job.step(), value: undefined } : job.next();
      if (done === true) return value;
    }
  }
}

/** Runs a generator in steps. */
export class GeneratorJob<Result = void> implements Job {
  /** Undefined after the generator has ended, so that its local variables can be collected. */
  #steps: Steps<Result> | undefined;
  #result: Result | undefined;
  #isDone = false;
  #isClosed = false;
  /** True during a step. It stays true if the generator throws. */
  #isRunning = false;

  constructor(steps: Steps<Result>) {
    this.#steps = steps;
  }

  /** True once the generator has returned its result. */
  get isDone(): boolean {
    return this.#isDone;
  }

  get result(): Result {
    assert(this.#isDone, "a job's result was read before the job finished");
    return this.#result as Result;
  }

  /** Returns true when the job is done or closed. */
  step(): boolean {
    this.advance(STEP_US);
    return this.#steps === undefined;
  }

  /** Does about `budgetUs` of work, and returns the remaining budget, which may be negative. */
  advance(budgetUs: number): number {
    const steps = this.#steps;
    if (steps === undefined) return budgetUs;
    assert(!this.#isRunning, "a job was resumed during its own step or after an error");
    this.#isRunning = true;
    let remainingUs = budgetUs;
    while (remainingUs > 0 && !this.#isClosed) {
      const next = steps.next();
      if (next.done === true) {
        this.#result = next.value;
        this.#isDone = true;
        this.#steps = undefined;
        break;
      }
      remainingUs -= next.value;
    }
    this.#isRunning = false;
    if (this.#isClosed) this.#unwind();
    return remainingUs;
  }

  /**
   * Ends an unfinished generator, which runs its `finally` blocks. If the generator's own code
   * causes this call, it ends at its next `yield`.
   */
  close(): void {
    this.#isClosed = true;
    if (!this.#isRunning) this.#unwind();
  }

  #unwind(): void {
    const steps = this.#steps;
    if (steps === undefined) return;
    this.#steps = undefined;
    const { done } = steps.return(undefined as Result);
    assert(done === true, "a closed job yielded in a finally block");
  }
}
