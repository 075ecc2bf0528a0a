// Buffers for socket output, in two sizes. All connections of a process share them.

import { bufferPool } from "../base/buffer-pool.ts";

/**
 * Fits about 200 small responses, which is a typical socket write under load. Larger output is sent
 * in several socket writes.
 */
export const OUTPUT_BUFFER_BYTES = 65_536;
/**
 * Fits a full watch response together with its frame headers. Each write wakes the client, so bulk
 * data is sent in fewer, larger writes.
 */
export const BULK_BUFFER_BYTES: number = 320 * 1024;

/**
 * A socket's backlog of this size is charged to the memory budget as it grows and shrinks. A
 * smaller one is charged once a second, which saves a callback for each small write.
 */
export const MIN_TRACKED_BACKLOG_BYTES: number = 64 * 1024;

/** Returns an uninitialized buffer of at least `sizeBytes`, to be released to `bufferPool`. */
export function acquireOutputBuffer(sizeBytes: number): Uint8Array {
  if (sizeBytes <= OUTPUT_BUFFER_BYTES) return bufferPool.acquire(OUTPUT_BUFFER_BYTES);
  return bufferPool.acquire(Math.max(sizeBytes, BULK_BUFFER_BYTES));
}
