// Keeps large pieces of memory for reuse, because allocating them each time would cause frequent
// full collections. The process drops them when it is idle, so that a member does not stay as large
// as it was in its busiest second.

import { rawMemory } from "./raw-memory.ts";

/** Limits the pieces of one pool: eight are enough for a commit of ten thousand records. */
const PIECES_MAX = 8;
/**
 * Larger pieces are not kept. The events of the largest transaction of the default limits fit, with
 * their previous values.
 */
const PIECE_BYTES_MAX = 4 << 20;

/** A pool for one purpose. It lives as long as the process, whose members all share it. */
export class SpareMemory {
  static readonly #all: SpareMemory[] = [];
  readonly #pieces: Uint8Array[] = [];

  /** Leaves the pieces of all pools to the garbage collector. */
  static dropAll(): void {
    for (const spare of SpareMemory.#all) spare.#pieces.length = 0;
  }

  constructor() {
    SpareMemory.#all.push(this);
  }

  /** Returns at least `lengthMin` bytes with arbitrary content. */
  take(lengthMin: number): Uint8Array {
    while (this.#pieces.length > 0) {
      const piece = this.#pieces.pop()!;
      if (piece.length >= lengthMin) return piece;
    }
    return rawMemory(lengthMin);
  }

  /** Copies the first `count` bytes into a piece at least twice as long, and `lengthMin` long. */
  enlarge(bytes: Uint8Array, count: number, lengthMin: number): Uint8Array {
    const larger = this.take(Math.max(lengthMin, 2 * bytes.length));
    larger.set(bytes.subarray(0, count));
    return larger;
  }

  /** Keeps a piece for reuse. The caller must not read or write it afterwards. */
  give(piece: Uint8Array): void {
    const isKept = piece.length <= PIECE_BYTES_MAX && this.#pieces.length < PIECES_MAX;
    if (isKept) this.#pieces.push(piece);
  }
}
