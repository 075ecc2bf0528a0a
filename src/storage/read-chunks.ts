// Reads a file from start to end and computes its SHA-256, for snapshots and backups.

import { createHash } from "node:crypto";
import { BULK_STEP_BYTES, type BulkJob, whenCached } from "./bulk.ts";

interface ReadChunksArgs {
  /** The number of bytes to read. Zeros stand in for any beyond the end of the file. */
  readonly sizeBytes: number;
  /** Stands in for the start of the file. */
  readonly header?: Uint8Array;
  /**
   * A view of a SharedArrayBuffer. If it is given, the job fills it with one chunk after another,
   * and sends a message for each.
   */
  readonly buffer?: Uint8Array;
}

export interface Chunk {
  readonly position: number;
  readonly lengthBytes: number;
}

/** Returns the SHA-256. */
export const readChunksJob: BulkJob<ReadChunksArgs, Uint8Array, Chunk> = {
  name: "snapshot read",
  *run(source, { sizeBytes, header, buffer }) {
    const hash = createHash("sha256");
    const chunk = buffer ?? new Uint8Array(Math.min(sizeBytes, BULK_STEP_BYTES));
    for (let position = 0; position < sizeBytes; position += chunk.length) {
      const lengthBytes = Math.min(chunk.length, sizeBytes - position);
      for (let offset = 0; offset < lengthBytes; offset += BULK_STEP_BYTES) {
        const part = chunk.subarray(offset, Math.min(lengthBytes, offset + BULK_STEP_BYTES));
        const at = position + offset;
        let count = 0;
        yield* whenCached(source, () => {
          count = source.read(part, at);
        });
        part.fill(0, count);
        if (header !== undefined) part.set(header.subarray(at, at + part.length));
        hash.update(part);
        yield part.length;
      }
      if (buffer !== undefined) yield { position, lengthBytes };
    }
    return Uint8Array.from(hash.digest());
  },
};
