import type { Clock, Timer } from "./io.ts";
import { createJobQueues, type JobQueues } from "./job-queue.ts";

/**
 * The longest delay that setTimeout supports. It would fire immediately for a longer delay, so
 * longer delays are split.
 */
const MAX_TIMEOUT_MS = 0x7fff_ffff;

/** Runs a scheduled task. The server's clock (`NodeClock`) supplies one that times the task. */
type TaskRunner = (task: () => void) => void;

/**
 * The OS clock, for clients and command-line tools. Unlike the server's clock, it does not measure
 * how long tasks block the event loop.
 */
export class SystemClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  readonly #run: TaskRunner;

  constructor(run: TaskRunner = (task) => task()) {
    this.#run = run;
  }

  monotonicMs(): number {
    return monotonicMs();
  }

  wallMs(): number {
    return Date.now();
  }

  after(delayMs: number, task: () => void): Timer {
    return new SystemTimer(delayMs, this.#run, task);
  }

  setImmediate(task: () => void): void {
    // The task is passed as an argument to avoid a closure per call.
    setImmediate(this.#run, task);
  }
}

class SystemTimer implements Timer {
  #handle: NodeJS.Timeout;

  constructor(delayMs: number, run: TaskRunner, task: () => void) {
    this.#handle = this.#start(delayMs, run, task);
  }

  cancel(): void {
    clearTimeout(this.#handle);
  }

  unref(): void {
    this.#handle.unref();
  }

  #start(delayMs: number, run: TaskRunner, task: () => void): NodeJS.Timeout {
    if (delayMs <= MAX_TIMEOUT_MS) return setTimeout(run, delayMs, task);
    return setTimeout(() => {
      this.#handle = this.#start(delayMs - MAX_TIMEOUT_MS, run, task);
    }, MAX_TIMEOUT_MS);
  }
}

/**
 * Returns monotonic milliseconds. Avoids `performance.now()`, because its module takes longer to
 * load than an etcdctl request takes to complete.
 */
export function monotonicMs(): number {
  const [seconds, nanoseconds] = process.hrtime();
  return seconds * 1e3 + nanoseconds / 1e6;
}

// Time formatting and parsing. It lives here because only this layer may use Date.

/** Formats a time as RFC 3339 in UTC, with milliseconds. */
export function isoTime(wallMs: number): string {
  return new Date(wallMs).toISOString();
}

/** Parses an RFC 3339 timestamp into Unix milliseconds. Returns NaN if it is invalid. */
export function unixMsOfIso(text: string): number {
  return Date.parse(text);
}
