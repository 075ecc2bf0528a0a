// The changes made by one transaction, as passed to watchers. The encoded records are shared with
// the store, not copied.

/**
 * `clear` empties `buffers` only if the transaction had more changes than this. After a smaller
 * transaction, the stale references stay in the array until later transactions overwrite them.
 */
const MAX_STALE_REFS = 64;
/** The arrays stop listing changes once their records exceed this size. */
const MAX_LISTED_BYTES = 2 << 20;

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
  /** True if the transaction has more changes than the arrays list. */
  isTooLarge = false;
  #listedBytes = 0;

  /** True if no further change will be listed, so that its bytes need not be in memory. */
  get isFull(): boolean {
    return this.count >= this.#maxListed || this.#listedBytes > MAX_LISTED_BYTES;
  }

  constructor(maxListed: number) {
    this.#maxListed = maxListed;
  }

  clear(revision: number): void {
    // Refilling a truncated array allocates, so keep a short array and its stale references.
    if (this.count > MAX_STALE_REFS) this.buffers.length = 0;
    this.revision = revision;
    this.count = this.#listedBytes = 0;
    this.isTooLarge = false;
  }

  push(bytes: Uint8Array, start: number, end: number, slot: number, tombstone: boolean): void {
    if (this.isFull) {
      this.pushUnlisted();
      return;
    }
    const at = this.count++;
    this.#listedBytes += end - start;
    this.buffers[at] = bytes;
    this.starts[at] = start;
    this.ends[at] = end;
    this.slots[at] = slot;
    this.tombstones[at] = tombstone;
  }

  pushUnlisted(): void {
    this.count++;
    this.isTooLarge = true;
  }
}

/**
 * Called once for each transaction that changed something, before its revision becomes current.
 * `changes` is reused afterward, so copy its arrays to retain them. The record bytes are lent: see
 * `RecordStore.lendRecords`.
 */
export type ChangesHook = (changes: TxnChanges) => void;
