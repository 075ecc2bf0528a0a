// Periodic tasks with timer coalescing. Tasks with the same period share one timer, because an idle
// process spends more CPU on waking up than on the tasks themselves.

import type { Clock, Timer } from "./io.ts";

type TimerClock = Pick<Clock, "after">;

const periods = new WeakMap<TimerClock, Map<number, Period>>();

/**
 * Calls `task` every `periodMs` until canceled. The first call may come after less than `periodMs`,
 * because the shared timer may already be running.
 */
export function every(clock: TimerClock, periodMs: number, task: () => void): Timer {
  let periodsByLength = periods.get(clock);
  if (periodsByLength === undefined) periods.set(clock, (periodsByLength = new Map()));
  let period = periodsByLength.get(periodMs);
  if (period === undefined) periodsByLength.set(periodMs, (period = new Period(clock, periodMs)));
  return period.add(task);
}

class Period {
  readonly #clock: TimerClock;
  readonly #periodMs: number;
  readonly #tasks = new Set<() => void>();
  #timer: Timer | undefined;

  constructor(clock: TimerClock, periodMs: number) {
    this.#clock = clock;
    this.#periodMs = periodMs;
  }

  add(task: () => void): Timer {
    this.#tasks.add(task);
    if (this.#tasks.size === 1) this.#start();
    return { cancel: () => this.#remove(task) };
  }

  #remove(task: () => void): void {
    if (this.#tasks.delete(task) && this.#tasks.size === 0) this.#timer?.cancel();
  }

  #start(): void {
    this.#timer = this.#clock.after(this.#periodMs, this.#run);
  }

  readonly #run = (): void => {
    // Rearm first, because a task may throw or cancel itself.
    this.#start();
    for (const task of this.#tasks) task();
  };
}
