// A log of events, one line each, to help debug a failure.

import type { Schedule } from "../sim-clock.ts";

/** The number of most recent lines to report, unless the full trace was requested. */
const TAIL_LINES = 80;

export class Trace {
  readonly lines: string[] = [];
  readonly isFull: boolean;
  readonly #schedule: Schedule;

  constructor(schedule: Schedule, isFull: boolean) {
    this.#schedule = schedule;
    this.isFull = isFull;
  }

  add(text: string): void {
    const { nowMs, eventCount } = this.#schedule;
    this.lines.push(`${eventCount} ${(nowMs / 1000).toFixed(4)} ${text}`);
    if (!this.isFull && this.lines.length > 4 * TAIL_LINES) this.lines.splice(0, 3 * TAIL_LINES);
  }

  last(): string[] {
    return this.isFull ? this.lines : this.lines.slice(-TAIL_LINES);
  }
}
