// Shortcuts into the revision lists of keys with a long history, as in a skip list. Without them,
// reading each of a key's n revisions, as a watcher that catches up does, would cost O(n²).
//
// They are a cache. A long walk leaves them behind, and a compaction of the key drops them.

/** The distance between two shortcuts. Walking half of it costs about as much as a checksum. */
export const NODES_PER_SHORTCUT = 32;
/** All shortcuts are dropped beyond this number, which covers 100 MB of history in the index. */
const MAX_SHORTCUTS = 1 << 17;

/** The state of a walk that has just passed a revision. */
export interface Shortcut {
  /** The main revision that the walk has passed. */
  readonly main: number;
  /** The next node to visit. */
  readonly node: number;
  readonly created: number;
  readonly version: number;
}

export class HistoryShortcuts {
  /** Each list is sorted from newest to oldest. */
  readonly #bySlot = new Map<number, Shortcut[]>();
  #count = 0;

  /** Returns the oldest shortcut that has passed only revisions above `main`. */
  above(slot: number, main: number): Shortcut | undefined {
    const list = this.#bySlot.get(slot);
    const end = list === undefined ? 0 : endOfNewer(list, main);
    return end === 0 ? undefined : list![end - 1];
  }

  /** Adds the shortcuts of a walk that started at `above(slot, main)`, newest first. */
  add(slot: number, main: number, added: readonly Shortcut[]): void {
    if (this.#count + added.length > MAX_SHORTCUTS) {
      this.#bySlot.clear();
      this.#count = 0;
    }
    const list = this.#bySlot.get(slot) ?? [];
    const older = list.splice(endOfNewer(list, main));
    for (const shortcut of added) list.push(shortcut);
    for (const shortcut of older) list.push(shortcut);
    this.#bySlot.set(slot, list);
    this.#count += added.length;
  }

  drop(slot: number): void {
    if (this.#count === 0) return;
    this.#count -= this.#bySlot.get(slot)?.length ?? 0;
    this.#bySlot.delete(slot);
  }
}

/** Returns the position after the last shortcut whose revision is above `main`. */
function endOfNewer(list: readonly Shortcut[], main: number): number {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (list[middle]!.main > main) low = middle + 1;
    else high = middle;
  }
  return low;
}
