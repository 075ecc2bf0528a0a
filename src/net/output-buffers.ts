// Buffers for socket output, in two sizes. All connections of a process share them.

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

const standardBuffers = new BufferPool({
  // Caps the pool at 4 MiB. More than 64 connections rarely have unsent output at the same time.
  maxBuffers: 64,
  // A socket would wrap a plain Uint8Array in a new Buffer on every write.
  allocate: (sizeBytes) => Buffer.allocUnsafeSlow(sizeBytes),
});
const bulkBuffers = new BufferPool();

/** Returns an uninitialized buffer of at least `sizeBytes`. */
export function acquireOutputBuffer(sizeBytes: number): Uint8Array {
  if (sizeBytes <= OUTPUT_BUFFER_BYTES) return standardBuffers.acquire(OUTPUT_BUFFER_BYTES);
  if (sizeBytes <= BULK_BUFFER_BYTES) return bulkBuffers.acquire(BULK_BUFFER_BYTES);
  return Buffer.allocUnsafeSlow(sizeBytes);
}

/** Returns a buffer to its pool. Buffers of any other size are left to the garbage collector. */
export function releaseOutputBuffer(bytes: Uint8Array): void {
  if (bytes.length === OUTPUT_BUFFER_BYTES) standardBuffers.release(bytes);
  else if (bytes.length === BULK_BUFFER_BYTES) bulkBuffers.release(bytes);
}
