// Detects that this process was not running, or that its event loop was blocked, from the gaps
// between the member's ticks. After such a pause, I/O completions and peer responses that arrived
// long ago have not been seen yet. Code that measures a disk or a peer must therefore not count
// the pause, or it would blame them for it.
//
// Ticks continue in quarantine. They miss a pause that fits between two of them, so
// additions/health/starvation-meter.ts also samples at random times to measure a shortage of CPU
// time.

import { Fifo } from "../base/fifo.ts";
import type { Clock } from "../io/io.ts";
import type { MemberOptions } from "./options.ts";

/** A longer gap between two ticks means that this process was not running. */
const MAX_GAP_TICKS = 2;

export class PauseMeter {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #tickMs: number;
  readonly #electionMs: number;
  /** The times of the ticks that `recentTickCount` counts, oldest first. */
  readonly #tickTimesMs = new Fifo<number>();
  #lastTickMs: number | undefined;
  /** The time between the last two ticks. */
  #gapMs = 0;

  constructor(
    clock: Pick<Clock, "monotonicMs">,
    { tickMs, electionMs }: Pick<MemberOptions, "tickMs" | "electionMs">,
  ) {
    this.#clock = clock;
    this.#tickMs = tickMs;
    this.#electionMs = electionMs;
  }

  /**
   * How late the last tick was. This can understate a pause, because it excludes the part of the
   * pause before the tick was due.
   */
  get tickDelayMs(): number {
    return Math.max(0, this.#gapMs - this.#tickMs);
  }

  /** The time between the last two ticks, without any pause. */
  get runningMs(): number {
    return Math.min(this.#gapMs, MAX_GAP_TICKS * this.#tickMs);
  }

  /** The number of ticks in the last election timeout and one tick interval before it. */
  get recentTickCount(): number {
    this.#dropOldTicks();
    return this.#tickTimesMs.length;
  }

  /** Called on every Raft tick, before the components that use the measurements. */
  tick(): void {
    const nowMs = this.#clock.monotonicMs();
    this.#gapMs = nowMs - (this.#lastTickMs ?? nowMs);
    this.#lastTickMs = nowMs;
    this.#dropOldTicks();
    this.#tickTimesMs.push(nowMs);
  }

  #dropOldTicks(): void {
    const cutoffMs = this.#clock.monotonicMs() - this.#electionMs - this.#tickMs;
    const timesMs = this.#tickTimesMs;
    while (timesMs.first !== undefined && timesMs.first <= cutoffMs) timesMs.shift();
  }
}
