// Fake clocks for unit tests. Time advances only when the test advances it.

import type { Clock, Timer } from "../../src/io/io.ts";
import { createJobQueues, type JobQueues } from "../../src/io/job-queue.ts";

interface PendingTimer {
  readonly atMs: number;
  readonly task: () => void;
}

export class ManualClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  readonly #wallAheadMs: number;
  #nowMs: number;
  #timers: PendingTimer[] = [];

  constructor(startMs = 1_000_000, startWallMs = 1_700_000_000_000) {
    this.#nowMs = startMs;
    this.#wallAheadMs = startWallMs - startMs;
  }

  /** The number of timers that have neither run nor been canceled. */
  get timerCount(): number {
    return this.#timers.length;
  }

  monotonicMs(): number {
    return this.#nowMs;
  }

  wallMs(): number {
    return this.#wallAheadMs + this.#nowMs;
  }

  after(delayMs: number, task: () => void): Timer {
    const due = { atMs: this.#nowMs + delayMs, task };
    this.#timers.push(due);
    return {
      cancel: () => {
        this.#timers = this.#timers.filter((timer) => timer !== due);
      },
    };
  }

  setImmediate(task: () => void): void {
    this.after(0, task);
  }

  /** Advances the time and runs the timers that are due, in order. */
  advance(durationMs: number): void {
    const untilMs = this.#nowMs + durationMs;
    for (;;) {
      const next = this.#timers.reduce<PendingTimer | undefined>(
        (first, timer) => (first === undefined || timer.atMs < first.atMs ? timer : first),
        undefined,
      );
      if (next === undefined || next.atMs > untilMs) break;
      this.#timers = this.#timers.filter((timer) => timer !== next);
      this.#nowMs = Math.max(this.#nowMs, next.atMs);
      next.task();
    }
    this.#nowMs = untilMs;
  }
}

/** A manual clock for tests that use real sockets: `setImmediate` uses the real event loop. */
export class SteppedClock extends ManualClock {
  constructor(startWallMs = 0) {
    super(0, startWallMs);
  }

  override setImmediate(task: () => void): void {
    setImmediate(task);
  }
}
