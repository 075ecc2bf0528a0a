// Logs warnings that can occur thousands of times a second, such as rejections at a limit.

import type { Fields, Logger } from "../base/log.ts";
import type { Clock } from "./io.ts";

const INTERVAL_MS = 60_000;
/**
 * Further topics are not logged within an interval, because clients can influence their number.
 * @fixed Fewer would hide the lines that tests look for.
 */
const MAX_TOPICS = 32;

interface RateLimitedLogDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly log: Logger;
}

export class RateLimitedLog {
  readonly #deps: RateLimitedLogDeps;
  /** The topics that have been logged in the current interval. */
  readonly #topics: string[] = [];
  #intervalEndMs = Number.NEGATIVE_INFINITY;

  constructor(deps: RateLimitedLogDeps) {
    this.#deps = deps;
  }

  /** Logs the first warning about each topic in a minute. */
  warn(message: string, fields: Fields, topic: string = message): void {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs >= this.#intervalEndMs) {
      this.#intervalEndMs = nowMs + INTERVAL_MS;
      this.#topics.length = 0;
    }
    if (this.#topics.length >= MAX_TOPICS || this.#topics.includes(topic)) return;
    this.#topics.push(topic);
    this.#deps.log.warn(message, fields);
  }
}
