// Pools large buffers, because allocating them repeatedly triggers frequent full garbage
// collections. The pools are cleared when the process is idle, so that memory usage does not stay
// at its peak.

import { rawMemory } from "./raw-memory.ts";

/** Maximum number of buffers per pool. Eight are enough for a commit of 10,000 records. */
const PIECES_MAX = 8;
/**
 * Larger buffers are not pooled. This size fits the events of the largest transaction allowed by
 * the default limits, including previous values.
 */
const PIECE_BYTES_MAX = 4 << 20;

/** A process-wide pool for one purpose, shared by all members in the process. */
export class SpareMemory {
  static readonly #all: SpareMemory[] = [];
  readonly #pieces: Uint8Array[] = [];

  /** Releases the buffers of all pools to the garbage collector. */
  static dropAll(): void {
    for (const spare of SpareMemory.#all) spare.#pieces.length = 0;
  }

  constructor() {
    SpareMemory.#all.push(this);
  }

  /** Returns an uninitialized buffer of at least `minLength` bytes. */
  take(lengthMin: number): Uint8Array {
    while (this.#pieces.length > 0) {
      const piece = this.#pieces.pop()!;
      if (piece.length >= lengthMin) return piece;
    }
    return rawMemory(lengthMin);
  }

  /** Copies the first `count` bytes to a buffer of at least max(`minLength`, 2 × length) bytes. */
  enlarge(bytes: Uint8Array, count: number, lengthMin: number): Uint8Array {
    const larger = this.take(Math.max(lengthMin, 2 * bytes.length));
    larger.set(bytes.subarray(0, count));
    return larger;
  }

  /** Returns a buffer to the pool. The caller must not use it afterwards. */
  give(piece: Uint8Array): void {
    const isKept = piece.length <= PIECE_BYTES_MAX && this.#pieces.length < PIECES_MAX;
    if (isKept) this.#pieces.push(piece);
  }
}
