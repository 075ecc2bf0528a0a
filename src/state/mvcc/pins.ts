// Reference counts for the revisions that are in use by readers that run over several event-loop
// iterations. Such a reader pins its revision, so that a compaction does not delete the records
// that it needs. A compaction deletes nothing that is visible at or above its own revision, so it
// waits only for pins of older revisions, and new readers cannot starve it. A snapshot installation
// waits for pins of any revision, so it holds back new readers with `isDraining`.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { RangeSource } from "./mvcc.ts";

/** Pinning this value blocks every compaction, because it is below all revisions. */
export const ALL_REVISIONS = -1;

export class RevisionPins {
  readonly #counts = new KeyedMap<number, number>();
  count = 0;
  /** Callbacks that abort long-running readers, with the revision that each reader has pinned. */
  readonly abortCallbacks: Map<() => void, number> = new Map();
  /** Callbacks that move streamed ranges, with their pins, to the data that a snapshot replaces. */
  readonly moveCallbacks: Set<(to: RangeSource) => void> = new Set();
  /** True while a snapshot installation waits for readers. Requests that may pin must not start. */
  isDraining = false;

  add(revision: number): void {
    this.#counts.set(revision, (this.#counts.get(revision) ?? 0) + 1);
    this.count++;
  }

  remove(revision: number): void {
    const remaining = (this.#counts.get(revision) ?? 0) - 1;
    assert(remaining >= 0, "a revision was unpinned more often than pinned", revision);
    if (remaining === 0) this.#counts.delete(revision);
    else this.#counts.set(revision, remaining);
    this.count--;
  }

  /**
   * Aborts the readers of revisions below `revision` that a slow client could stall. Only those
   * readers register in `abortCallbacks`. All others finish on their own. Returns how many were
   * aborted.
   */
  abortReaders(revision: number = Number.POSITIVE_INFINITY): number {
    const readers = [...this.abortCallbacks].filter(([, pinned]) => pinned < revision);
    for (const [abort] of readers) abort();
    return readers.length;
  }

  /** True if every remaining reader is one that `abortReaders` would abort. */
  get isDrained(): boolean {
    return this.count === this.abortCallbacks.size;
  }

  /** Returns the oldest pinned revision, or Infinity. */
  oldest(): number {
    let oldest = Number.POSITIVE_INFINITY;
    for (const pinned of this.#counts.keys()) oldest = Math.min(oldest, pinned);
    return oldest;
  }
}
