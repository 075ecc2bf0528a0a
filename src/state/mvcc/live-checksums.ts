// The checksum of every live key's newest record (`recordChecksum`), and the sum of these
// checksums. Keys are identified by their slots (integer IDs in the key index).
//
// The per-key values let a read detect that its record has changed on disk. The sum lets members
// compare their data in constant time: it depends only on the applied entries, not on how far a
// member has compacted or whether it got its data from the log, a snapshot or a backup.

import { padToLength } from "./key-arena.ts";

/** Checksums are stored in chunks, so that growing never copies all of them. */
const CHUNK_BITS = 13;
const CHUNK_SLOTS = 1 << CHUNK_BITS;
const CHUNK_MASK = CHUNK_SLOTS - 1;

export class LiveChecksums {
  #sum = 0;
  readonly #chunks: Int32Array[] = [];

  /** The sum over all live keys, as an unsigned 32-bit integer. */
  get sum(): number {
    return this.#sum >>> 0;
  }

  get memoryBytes(): number {
    return this.#chunks.length * CHUNK_SLOTS * 4;
  }

  /** Returns the checksum of the key's newest record; 0 if the key is deleted. */
  at(slot: number): number {
    return this.#chunks[slot >>> CHUNK_BITS]![slot & CHUNK_MASK]!;
  }

  /** Records a put, or a deletion if `checksum` is 0. */
  set(slot: number, checksum: number): void {
    while (slot >>> CHUNK_BITS >= this.#chunks.length) {
      this.#chunks.push(new Int32Array(CHUNK_SLOTS));
    }
    const chunk = this.#chunks[slot >>> CHUNK_BITS]!;
    const at = slot & CHUNK_MASK;
    this.#sum = (this.#sum + checksum - chunk[at]!) | 0;
    chunk[at] = checksum;
  }

  /**
   * Appends one chunk of checksums from an index checkpoint, for the next slots. Every chunk except
   * the last must have `CHUNK_SLOTS` elements.
   */
  load(saved: Int32Array): void {
    this.#chunks.push(padToLength(saved, Int32Array, CHUNK_SLOTS));
  }

  /** Finishes loading. `sum` is the sum of all loaded checksums. */
  finishLoad(sum: number): void {
    this.#sum = sum;
  }
}
