// Large pieces of memory between two uses. New ones for each use would cause a full collection
// every few uses. Kept for good, they would make a member as large as it was in its busiest second.
// So they are dropped when the process has nothing to do.

/** Limits the pieces of one kind: eight are enough for a commit of ten thousand records. */
const PIECES_MAX = 8;
/**
 * Larger pieces are not kept. The events of the largest transaction of the default limits fit, with
 * their previous values.
 */
const PIECE_BYTES_MAX = 4 << 20;

/** One kind of pieces. It lives as long as the process, and all members in that share it. */
export class SpareMemory {
  static readonly #all: SpareMemory[] = [];
  readonly #pieces: Uint8Array[] = [];

  /** Leaves the pieces of all kinds to the garbage collector. */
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
    return new Uint8Array(Buffer.allocUnsafeSlow(lengthMin).buffer);
  }

  /** Returns at least `lengthMin` bytes, and twice as many as `bytes`, with its first `count`. */
  enlarge(bytes: Uint8Array, count: number, lengthMin: number): Uint8Array {
    const larger = this.take(Math.max(lengthMin, 2 * bytes.length));
    larger.set(bytes.subarray(0, count));
    return larger;
  }

  /** Takes back a piece that nobody reads or writes any more. */
  give(piece: Uint8Array): void {
    const isKept = piece.length <= PIECE_BYTES_MAX && this.#pieces.length < PIECES_MAX;
    if (isKept) this.#pieces.push(piece);
  }
}
