// Buffers for socket output, in two sizes. All connections of a server share one pool.

import { BufferPool } from "../base/buffer-pool.ts";

/**
 * Fits about 200 small responses, which is a typical socket write under load. Larger output is sent
 * in several socket writes.
 */
export const OUTPUT_BUFFER_BYTES = 65_536;
/**
 * Fits one chunk of a streamed Range response, or a full watch response, together with its frame
 * headers. Each write wakes the client, so bulk data is sent in fewer, larger writes.
 */
export const BULK_BUFFER_BYTES: number = 320 * 1024;
/** Caps the pool at 4 MiB. More than 64 connections rarely have unsent output at the same time. */
const MAX_POOLED_BUFFERS = 64;

/** Shared by the whole process, and emptied when the process is idle. */
const bulkBuffers = new BufferPool();

export class OutputBufferPool {
  readonly #free: Uint8Array[] = [];

  /** Returns a buffer of at least `size` bytes. */
  acquire(size: number): Uint8Array {
    if (size > BULK_BUFFER_BYTES) return Buffer.allocUnsafeSlow(size);
    if (size > OUTPUT_BUFFER_BYTES) return bulkBuffers.acquire(BULK_BUFFER_BYTES);
    return this.#free.pop() ?? Buffer.allocUnsafeSlow(OUTPUT_BUFFER_BYTES);
  }

  /** Returns a buffer to the pool. Oversized buffers are left to the garbage collector. */
  release(bytes: Uint8Array): void {
    if (bytes.length === BULK_BUFFER_BYTES) bulkBuffers.release(bytes);
    if (bytes.length !== OUTPUT_BUFFER_BYTES) return;
    if (this.#free.length < MAX_POOLED_BUFFERS) this.#free.push(bytes);
  }
}
