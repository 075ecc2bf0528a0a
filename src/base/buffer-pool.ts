// The pool of reusable buffers. All members of a process share it.
//
// V8 frees a buffer that has outlived two minor collections only in a full collection, and starts
// one for every 64 MiB of new buffers. Large values would cause several per second.
//
// Buffers come in size classes, four per power of two, so at most a fifth of a buffer is unused.
// Releasing is optional: a buffer that is not released is left to the garbage collector, which is
// the right choice on a rare path, or if some code may still have a view of it.

import { allocUninitialized } from "./alloc.ts";
import { assert } from "./assert.ts";
import { endLoan, OVERWRITES_LOANS } from "./loans.ts";

/** The most that free buffers may take: a batch of records, its pages, and the sockets' output. */
export const MAX_POOLED_BYTES: number = 32 << 20;
/** So that the chunks of a large batch, which are released together, leave space for the rest. */
export const MAX_SIZE_CLASS_BYTES: number = 24 << 20;
/**
 * Buffers above this size are not pooled. This size fits the watch events of the largest
 * transaction allowed by the default limits, including previous values.
 */
export const MAX_POOLED_BUFFER_BYTES: number = 4 << 20;
/** @fixed `classLengthOf` needs at least three bits. */
const MIN_BUFFER_BYTES = 64;

interface SizeClass {
  /** A stack, so that the buffer that is reused first is the most likely to be in the CPU cache. */
  readonly free: Uint8Array[];
  /** The lowest length of `free` since the last `shrink`. */
  unusedCount: number;
}

export class BufferPool {
  /** By the length of their buffers. */
  readonly #classes = new Map<number, SizeClass>();
  #freeBytes = 0;

  /** Returns an uninitialized buffer of at least `minLength` bytes. */
  acquire(minLength: number): Uint8Array {
    if (minLength > MAX_POOLED_BUFFER_BYTES) return allocUninitialized(minLength);
    const length = classLengthOf(minLength);
    const sizeClass = this.#classes.get(length);
    const buffer = sizeClass?.free.pop();
    if (buffer === undefined) return allocUninitialized(length);
    sizeClass!.unusedCount = Math.min(sizeClass!.unusedCount, sizeClass!.free.length);
    this.#freeBytes -= length;
    return buffer;
  }

  /**
   * Copies the first `count` bytes of `bytes` to a new buffer that is at least twice as long and
   * has at least `minLength` bytes.
   */
  grow(bytes: Uint8Array, count: number, minLength: number): Uint8Array {
    const length = Math.max(minLength, 2 * bytes.length);
    // Powers of two, so that growing buffers use few size classes.
    const rounded = 2 ** Math.ceil(Math.log2(length));
    const larger = this.acquire(rounded <= MAX_POOLED_BUFFER_BYTES ? rounded : length);
    larger.set(bytes.subarray(0, count));
    return larger;
  }

  /** Takes back a buffer from `acquire`, or an empty one. No view of it may be used again. */
  release(buffer: Uint8Array): void {
    endLoan(buffer);
    const { length } = buffer;
    if (length === 0 || length > MAX_POOLED_BUFFER_BYTES) return;
    if (this.#freeBytes + length > MAX_POOLED_BYTES) return;
    let sizeClass = this.#classes.get(length);
    if (sizeClass === undefined) {
      sizeClass = { free: [], unusedCount: 0 };
      this.#classes.set(length, sizeClass);
    }
    if (sizeClass.free.length * length >= MAX_SIZE_CLASS_BYTES) return;
    if (OVERWRITES_LOANS) assert(!sizeClass.free.includes(buffer), "buffer released twice", length);
    sizeClass.free.push(buffer);
    this.#freeBytes += length;
  }

  /** Removes and returns the buffers that have not been needed since the last call. */
  shrink(): Uint8Array[] {
    return [...this.#classes].flatMap(([length, sizeClass]) => {
      const unused = sizeClass.free.splice(0, sizeClass.unusedCount);
      sizeClass.unusedCount = sizeClass.free.length;
      this.#freeBytes -= unused.length * length;
      return unused;
    });
  }

  /** Leaves all free buffers to the garbage collector. */
  clear(): void {
    this.#classes.clear();
    this.#freeBytes = 0;
  }
}

export const bufferPool: BufferPool = new BufferPool();

/** Rounds up to three significant bits. */
function classLengthOf(minLength: number): number {
  if (minLength <= MIN_BUFFER_BYTES) return MIN_BUFFER_BYTES;
  const step = 1 << (29 - Math.clz32(minLength - 1));
  return (minLength + step - 1) & -step;
}
