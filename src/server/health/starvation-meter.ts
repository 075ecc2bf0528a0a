// Measures how much of the time this member is ready to run but is not running: because of a CPU
// quota, an overloaded host or hypervisor, swapping, or a debugger or signal that pauses it.
//
// It sleeps and checks how late it wakes up. The interval is random, because a fixed one falls into
// step with a cgroup's period and then always wakes up on time. A delay that the process has spent
// computing is not starvation; io/stall-meter.ts attributes those delays.

import type { Clock, Random } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { MemberOptions } from "../options.ts";

/** The mean interval is the heartbeat interval, but at least this, to limit idle CPU usage. */
const MIN_INTERVAL_MS = 100;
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

export class StarvationMeter {
  readonly #deps: StarvationMeterDeps;
  /** The delays within `STARVATION_WINDOW_MS`, oldest first. */
  #delays: { readonly atMs: number; readonly lateMs: number }[] = [];
  #unresponsiveMs = 0;
  /** When the meter last woke up late. */
  #lateAtMs = 0;
  /** The current sleep. Undefined while the meter is not running. */
  #sleep: { readonly fromMs: number; readonly untilMs: number } | undefined;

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
    const { clock, random, options, cpuMs = () => 0 } = this.#deps;
    const meanMs = Math.max(MIN_INTERVAL_MS, options.tickMs);
    try {
      for (;;) {
        const fromMs = clock.monotonicMs();
        const fromCpuMs = cpuMs();
        const intervalMs = meanMs / 2 + random.below(meanMs);
        this.#sleep = { fromMs, untilMs: fromMs + intervalMs };
        yield* sleep(clock, intervalMs);
        const atMs = clock.monotonicMs();
        const elapsedMs = atMs - fromMs;
        const lateMs = elapsedMs - intervalMs;
        if (lateMs <= MAX_NORMAL_DELAY_MS) continue;
        // The delay may have begun at any time during the sleep.
        this.#unresponsiveMs += elapsedMs;
        this.#lateAtMs = atMs;
        if (cpuMs() - fromCpuMs >= BUSY_CPU_RATIO * elapsedMs) continue;
        this.#delays = [...this.#recentDelays(), { atMs, lateMs }];
      }
    } finally {
      this.#sleep = undefined;
    }
  }

  #recentDelays(): { readonly atMs: number; readonly lateMs: number }[] {
    const sinceMs = this.#deps.clock.monotonicMs() - STARVATION_WINDOW_MS;
    return this.#delays.filter(({ atMs }) => atMs > sinceMs);
  }
}
