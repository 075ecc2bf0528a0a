// Tracks the oldest revision that clients have read within the history window (the last five
// minutes), so that auto-maintenance can avoid compacting it. A client that pages through a list
// will read at the same revision again. Reads are grouped in one-minute buckets, so a revision is
// remembered for up to a minute longer than the window.

import { HISTORY_WINDOW_MS } from "./policy.ts";

const BUCKET_MS = 60_000;
const BUCKETS: number = HISTORY_WINDOW_MS / BUCKET_MS + 1;

export class RecentReaders {
  /** The oldest revision read in each recent minute. Minute m is at index m % BUCKETS. */
  readonly #oldest = new Float64Array(BUCKETS).fill(Number.POSITIVE_INFINITY);
  #minute = 0;

  /**
   * Records a read at an explicit revision, or a revision at which a client may read the next page
   * of a list.
   */
  record(revision: number, nowMs: number): void {
    this.#rotate(nowMs);
    const at = this.#minute % BUCKETS;
    if (revision < this.#oldest[at]!) this.#oldest[at] = revision;
  }

  /**
   * Returns the oldest recently read revision that is not compacted, or Infinity if there is none.
   */
  oldest(nowMs: number, compactRevision: number): number {
    this.#rotate(nowMs);
    let oldest = Number.POSITIVE_INFINITY;
    for (const revision of this.#oldest) {
      if (revision >= compactRevision && revision < oldest) oldest = revision;
    }
    return oldest;
  }

  /** Clears the buckets of minutes that have left the window. */
  #rotate(nowMs: number): void {
    const minute = Math.floor(nowMs / BUCKET_MS);
    const elapsed = Math.min(BUCKETS, minute - this.#minute);
    for (let i = 0; i < elapsed; i++) {
      this.#oldest[(minute - i) % BUCKETS] = Number.POSITIVE_INFINITY;
    }
    this.#minute = minute;
  }
}
