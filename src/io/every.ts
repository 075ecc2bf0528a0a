// Periodic tasks with timer coalescing. Tasks with the same period share one timer, because an idle
// process spends more CPU on waking up than on the tasks themselves.

import type { Clock, Timer } from "./io.ts";

type TimerClock = Pick<Clock, "after">;

const timersByClock = new WeakMap<TimerClock, Map<number, SharedTimer>>();

/**
 * Calls `task` every `periodMs` until canceled. The first call may come after less than `periodMs`,
 * because the shared timer may already be running.
 */
export function every(clock: TimerClock, periodMs: number, task: () => void): Timer {
  let timersByPeriod = timersByClock.get(clock);
  if (timersByPeriod === undefined) timersByClock.set(clock, (timersByPeriod = new Map()));
  let timer = timersByPeriod.get(periodMs);
  if (timer === undefined) timersByPeriod.set(periodMs, (timer = new SharedTimer(clock, periodMs)));
  return timer.add(task);
}

class SharedTimer {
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
