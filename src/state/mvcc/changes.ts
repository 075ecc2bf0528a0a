// The changes made by one transaction, as passed to watchers. The encoded records are shared with
// the store, not copied.

/**
 * `clear` empties `buffers` only if the transaction had more changes than this. After a smaller
 * transaction, the stale references stay in the array until later transactions overwrite them.
 */
const MAX_STALE_REFS = 64;

export class TxnChanges {
  /**
   * The maximum number of changes that the arrays below hold. Watchers read the changes of a larger
   * transaction from the store, a few at a time.
   */
  readonly #maxListed: number;

  /** The main revision of all changes. A change's index is its sub revision. */
  revision = 0;
  count = 0;
  /**
   * Record i is `buffers[i][starts[i] … ends[i])`: a KeyValue, with only the key for a tombstone.
   */
  readonly buffers: Uint8Array[] = [];
  readonly starts: number[] = [];
  readonly ends: number[] = [];
  readonly tombstones: boolean[] = [];
  /** The keys' slots (IDs in the key index). They are valid until compaction removes the keys. */
  readonly slots: number[] = [];
  /** Each key's previous revision, for prev_kv. The main revision is 0 for a new key. */
  readonly previousMainRevisions: number[] = [];
  readonly previousSubRevisions: number[] = [];

  /** True if the transaction has too many changes to list them here. */
  get isTooLarge(): boolean {
    return this.count > this.#maxListed;
  }

  constructor(maxListed: number) {
    this.#maxListed = maxListed;
  }

  clear(revision: number): void {
    // Refilling a truncated array allocates, so keep a short array and its stale references.
    if (this.count > MAX_STALE_REFS) this.buffers.length = 0;
    this.revision = revision;
    this.count = 0;
  }

  push(bytes: Uint8Array, start: number, end: number, slot: number, tombstone: boolean): void {
    const at = this.count++;
    if (at >= this.#maxListed) return;
    this.buffers[at] = bytes;
    this.starts[at] = start;
    this.ends[at] = end;
    this.slots[at] = slot;
    this.tombstones[at] = tombstone;
    this.previousMainRevisions[at] = 0;
  }

  /** Sets the revision that the last pushed change replaced. */
  setPrevious(main: number, sub: number): void {
    if (this.isTooLarge) return;
    this.previousMainRevisions[this.count - 1] = main;
    this.previousSubRevisions[this.count - 1] = sub;
  }
}

/**
 * Called once for each transaction that changed something, before its revision becomes current.
 * `changes` is reused afterward, so copy its arrays to retain them. The record bytes are immutable
 * and need no copy.
 */
export type ChangesHook = (changes: TxnChanges) => void;
