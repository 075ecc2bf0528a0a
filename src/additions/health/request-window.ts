// A sliding window over the cumulative request counters, for the failed-request rate.

import type { RequestCounts } from "../../wire/generated/messages/quorate.ts";

/** Requests since startup. */
type RequestTotals = Readonly<RequestCounts>;

const NO_REQUESTS: RequestTotals = { reads: 0, failedReads: 0, writes: 0, failedWrites: 0 };

/** The window is short, so that the health status recovers soon after the failures stop. */
const WINDOW_MS = 60_000;

export class RequestWindow {
  /** Oldest first. Callers sample at most once a second, which bounds the length. */
  readonly #samples: { readonly atMs: number; readonly totals: RequestTotals }[] = [];

  sample(atMs: number, totals: RequestTotals): void {
    this.#samples.push({ atMs, totals });
    while (this.#samples[0]!.atMs < atMs - WINDOW_MS) this.#samples.shift();
  }

  /**
   * Returns the request counts since the oldest sample, given the current totals. They cover the
   * last minute, and at most one sampling interval more.
   */
  recent(now: RequestTotals): RequestCounts {
    const start = this.#samples[0]?.totals ?? NO_REQUESTS;
    return {
      reads: now.reads - start.reads,
      failedReads: now.failedReads - start.failedReads,
      writes: now.writes - start.writes,
      failedWrites: now.failedWrites - start.failedWrites,
    };
  }
}
