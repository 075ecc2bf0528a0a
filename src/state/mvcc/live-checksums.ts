// The checksum of every live key's newest record (`recordChecksum`), and the sum of these
// checksums. Keys are identified by their slots (integer IDs in the key index).
//
// The per-key values let a read detect that its record has changed on disk. The sum lets members
// compare their data in constant time: it depends only on the applied entries, not on how far a
// member has compacted or whether it got its data from the log, a snapshot or a backup.

import { padToLength } from "./key-arena.ts";
import { BLOCK_BITS, BLOCK_MASK, BLOCK_SLOTS } from "./slot-blocks.ts";

export class LiveChecksums {
  #sum = 0;
  readonly #chunks: Int32Array[] = [];

  /** The sum over all live keys, as an unsigned 32-bit integer. */
  get sum(): number {
    return this.#sum >>> 0;
  }

  get memoryBytes(): number {
    return this.#chunks.length * BLOCK_SLOTS * 4;
  }

  /** Returns the checksum of the key's newest record; 0 if the key is deleted. */
  at(slot: number): number {
    return this.#chunks[slot >>> BLOCK_BITS]![slot & BLOCK_MASK]!;
  }

  /** Records a put, or a deletion if `checksum` is 0. */
  set(slot: number, checksum: number): void {
    while (slot >>> BLOCK_BITS >= this.#chunks.length) {
      this.#chunks.push(new Int32Array(BLOCK_SLOTS));
    }
    const chunk = this.#chunks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    this.#sum = (this.#sum + checksum - chunk[at]!) | 0;
    chunk[at] = checksum;
  }

  /**
   * Appends one chunk of checksums from an index checkpoint, for the next slots. Every chunk except
   * the last must have `BLOCK_SLOTS` elements.
   */
  load(saved: Int32Array): void {
    this.#chunks.push(padToLength(saved, Int32Array, BLOCK_SLOTS));
  }

  /** Finishes loading. `sum` is the sum of all loaded checksums. */
  finishLoad(sum: number): void {
    this.#sum = sum;
  }
}
