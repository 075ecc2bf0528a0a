// Revisions that readers continue to read in a later turn. A compaction deletes nothing that a
// reader at its revision or above needs, so it waits only for older readers, and new ones cannot
// delay it.

/** For `add`: a reader that every compaction would affect. */
export const ALL_REVISIONS = -1;

export class Pins {
  readonly #counts = new Map<number, number>();
  count = 0;
  /** Functions that end long readers when the records are about to be replaced. */
  readonly revocable: Set<() => void> = new Set<() => void>();

  add(revision: number): void {
    this.#counts.set(revision, (this.#counts.get(revision) ?? 0) + 1);
    this.count++;
  }

  remove(revision: number): void {
    const left = this.#counts.get(revision)! - 1;
    if (left === 0) this.#counts.delete(revision);
    else this.#counts.set(revision, left);
    this.count--;
  }

  /** Ends the readers that depend on the speed of their clients; all others end by themselves. */
  revoke(): void {
    for (const end of [...this.revocable]) end();
  }

  /** Reports whether a reader needs a revision below `revision`. */
  hasBelow(revision: number): boolean {
    if (this.count === 0) return false;
    for (const pinned of this.#counts.keys()) if (pinned < revision) return true;
    return false;
  }
}
