// Reference counts for the revisions that are in use by readers that run over several event-loop
// iterations. Such a reader pins its revision, so that a compaction does not delete the records
// that it needs. A compaction deletes nothing that is visible at or above its own revision, so it
// waits only for pins of older revisions, and new readers cannot starve it.

import { assert } from "../../base/assert.ts";

/** Pinning this value blocks every compaction, because it is below all revisions. */
export const ALL_REVISIONS = -1;

export class RevisionPins {
  readonly #counts = new Map<number, number>();
  count = 0;
  /** Callbacks that abort long-running readers, with the revision that each reader has pinned. */
  readonly abortCallbacks: Map<() => void, number> = new Map();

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

  /** Reports whether a reader needs a revision below `revision`. */
  hasBelow(revision: number): boolean {
    if (this.count === 0) return false;
    for (const pinned of this.#counts.keys()) if (pinned < revision) return true;
    return false;
  }
}
