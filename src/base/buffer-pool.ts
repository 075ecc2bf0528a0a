// Pools large buffers, because allocating them repeatedly triggers frequent full garbage
// collections. The pools are cleared when memory is short.

import { allocUninitialized } from "./alloc.ts";
import { endLoan } from "./loans.ts";

/** Eight buffers are enough for a database commit of 10,000 records. */
const DEFAULT_MAX_BUFFERS = 8;
/**
 * Buffers above this size are not pooled. This size fits the watch events of the largest
 * transaction allowed by the default limits, including previous values.
 */
const MAX_POOLED_BUFFER_BYTES = 4 << 20;

interface BufferPoolOptions {
  /** How many released buffers the pool keeps. */
  readonly maxBuffers?: number;
  /** Creates a buffer when the pool has none to reuse. */
  readonly allocate?: (length: number) => Uint8Array;
}

/** A process-wide pool for one purpose, shared by all members in the process. */
export class BufferPool {
  static readonly #all: BufferPool[] = [];
  readonly #buffers: Uint8Array[] = [];
  readonly #maxBuffers: number;
  readonly #allocate: (length: number) => Uint8Array;

  /** Releases the buffers of all pools to the garbage collector. */
  static clearAll(): void {
    for (const pool of BufferPool.#all) pool.#buffers.length = 0;
  }

  constructor(options: BufferPoolOptions = {}) {
    this.#maxBuffers = options.maxBuffers ?? DEFAULT_MAX_BUFFERS;
    this.#allocate = options.allocate ?? allocUninitialized;
    BufferPool.#all.push(this);
  }

  /** Returns an uninitialized buffer of at least `minLength` bytes. */
  acquire(minLength: number): Uint8Array {
    // Pooled buffers that are too small are left to the garbage collector.
    while (this.#buffers.length > 0) {
      const buffer = this.#buffers.pop()!;
      if (buffer.length >= minLength) return buffer;
    }
    return this.#allocate(minLength);
  }

  /**
   * Copies the first `count` bytes of `bytes` to a new buffer that is at least twice as long and
   * has at least `minLength` bytes.
   */
  grow(bytes: Uint8Array, count: number, minLength: number): Uint8Array {
    const larger = this.acquire(Math.max(minLength, 2 * bytes.length));
    larger.set(bytes.subarray(0, count));
    return larger;
  }

  /** Returns a buffer to the pool. The caller must not use it afterwards. */
  release(buffer: Uint8Array): void {
    endLoan(buffer);
    const shouldPool =
      buffer.length <= MAX_POOLED_BUFFER_BYTES && this.#buffers.length < this.#maxBuffers;
    if (shouldPool) this.#buffers.push(buffer);
  }
}
