// Measures how much of the time this member is ready to run but is not running: because of a CPU
// quota, an overloaded host or hypervisor, swapping, or a debugger or signal that pauses it.
//
// It checks how late timers fire. Normally that is the timer of Raft's ticks, which costs no extra
// wakeup. But a fixed interval can fall into step with a cgroup's period, and then always fires on
// time. The meter therefore also makes a spot check at a random time about once a second. After a
// late one, it measures with random intervals instead of the ticks, until those are on time again.
//
// A delay that the process has spent computing is not starvation; io/stall-meter.ts attributes
// those delays.

import { every } from "../../io/every.ts";
import type { Clock, Random } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { MemberOptions } from "../../server/options.ts";

/** The mean of the random intervals is the heartbeat interval, but at least this. */
const MIN_INTERVAL_MS = 100;
const SPOT_CHECK_INTERVAL_MS = 1000;
/** The meter returns to the ticks after this many random intervals in a row have ended on time. */
const PUNCTUAL_INTERVALS = 20;
/** A healthy host under load delays a timer by up to this time. */
const MAX_NORMAL_DELAY_MS = 20;
/** A process that uses this fraction of a core is late because of its own work. */
const BUSY_CPU_RATIO = 0.6;
export const STARVATION_WINDOW_MS = 30_000;

interface StarvationMeterDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly random: Random;
  readonly options: Pick<MemberOptions, "tickMs">;
  /** Returns the CPU time of the process. If undefined, every delay counts as starvation. */
  readonly cpuMs: (() => number) | undefined;
}

interface Sleep {
  readonly fromMs: number;
  readonly untilMs: number;
  readonly fromCpuMs: number;
}

export class StarvationMeter {
  readonly #deps: StarvationMeterDeps;
  /** The delays within `STARVATION_WINDOW_MS`, oldest first. */
  #delays: { readonly atMs: number; readonly lateMs: number }[] = [];
  #unresponsiveMs = 0;
  /** When the meter last woke up late. */
  #lateAtMs = 0;
  /** The sleep that is being measured. Undefined while the meter is not running. */
  #sleep: Sleep | undefined;

  constructor(deps: StarvationMeterDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#deps.tasks.spawn("starvation meter", this.#run());
  }

  /**
   * The fraction of the last `STARVATION_WINDOW_MS` for which the process was starved. The longest
   * delay is left out, because a single pause, such as a VM migration, is not a lasting condition.
   */
  get starvedRatio(): number {
    const delaysMs = this.#recentDelays().map(({ lateMs }) => lateMs);
    const totalMs = delaysMs.reduce((sum, ms) => sum + ms, 0);
    const longestMs = delaysMs.reduce((max, ms) => Math.max(max, ms), 0);
    return Math.min(1, (totalMs - longestMs) / STARVATION_WINDOW_MS);
  }

  /**
   * An upper bound of the total time for which the event loop has been unresponsive, for any
   * reason. It includes a delay that has just ended, even if the meter's timer has not fired yet.
   */
  get unresponsiveMs(): number {
    return this.#unresponsiveMs + this.#overdueSleepMs;
  }

  /** For how long the event loop has been responsive without interruption. */
  get responsiveMs(): number {
    return this.#overdueSleepMs > 0 ? 0 : this.#deps.clock.monotonicMs() - this.#lateAtMs;
  }

  /** The duration of the current sleep if it is overdue, and otherwise 0. */
  get #overdueSleepMs(): number {
    const nowMs = this.#deps.clock.monotonicMs();
    const current = this.#sleep;
    const isLate = current !== undefined && nowMs - current.untilMs > MAX_NORMAL_DELAY_MS;
    return isLate ? nowMs - current.fromMs : 0;
  }

  *#run(): Task {
    try {
      for (;;) {
        yield* this.#measureTicks();
        yield* this.#measureRandomIntervals();
      }
    } finally {
      this.#sleep = undefined;
    }
  }

  /** Measures how late the tick timer fires, until one of the random spot checks is late. */
  *#measureTicks(): Task {
    const { clock, options } = this.#deps;
    this.#beginSleep(options.tickMs);
    const ticks = every(clock, options.tickMs, () => {
      this.#endSleep();
      this.#beginSleep(options.tickMs);
    });
    try {
      for (;;) {
        const intervalMs = this.#randomIntervalMs(SPOT_CHECK_INTERVAL_MS);
        const untilMs = clock.monotonicMs() + intervalMs;
        yield* sleep(clock, intervalMs);
        if (clock.monotonicMs() - untilMs > MAX_NORMAL_DELAY_MS) break;
      }
    } finally {
      ticks.cancel();
    }
    // Whatever delayed the spot check may have delayed the pending tick too, so record that now.
    this.#endSleep();
  }

  *#measureRandomIntervals(): Task {
    const { clock, options } = this.#deps;
    for (let punctualCount = 0; punctualCount < PUNCTUAL_INTERVALS; ) {
      const intervalMs = this.#randomIntervalMs(Math.max(MIN_INTERVAL_MS, options.tickMs));
      this.#beginSleep(intervalMs);
      yield* sleep(clock, intervalMs);
      punctualCount = this.#endSleep() ? 0 : punctualCount + 1;
    }
  }

  #randomIntervalMs(meanMs: number): number {
    return meanMs / 2 + this.#deps.random.below(meanMs);
  }

  #beginSleep(intervalMs: number): void {
    const fromMs = this.#deps.clock.monotonicMs();
    this.#sleep = { fromMs, untilMs: fromMs + intervalMs, fromCpuMs: this.#cpuMs() };
  }

  /** Records the delay and returns true if the current sleep has ended late. */
  #endSleep(): boolean {
    const { fromMs, untilMs, fromCpuMs } = this.#sleep!;
    const atMs = this.#deps.clock.monotonicMs();
    const lateMs = atMs - untilMs;
    if (lateMs <= MAX_NORMAL_DELAY_MS) return false;
    // The delay may have begun at any time during the sleep.
    const elapsedMs = atMs - fromMs;
    this.#unresponsiveMs += elapsedMs;
    this.#lateAtMs = atMs;
    const wasBusy = this.#cpuMs() - fromCpuMs >= BUSY_CPU_RATIO * elapsedMs;
    if (!wasBusy) this.#delays = [...this.#recentDelays(), { atMs, lateMs }];
    return true;
  }

  #cpuMs(): number {
    return this.#deps.cpuMs?.() ?? 0;
  }

  #recentDelays(): { readonly atMs: number; readonly lateMs: number }[] {
    const sinceMs = this.#deps.clock.monotonicMs() - STARVATION_WINDOW_MS;
    return this.#delays.filter(({ atMs }) => atMs > sinceMs);
  }
}
