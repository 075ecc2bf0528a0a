// The records that a large range wants copied, and where. record-copies.ts copies them.

import { allocUninitialized } from "../base/alloc.ts";

/** The maximum number of records per call. */
export const MAX_COPIES = 1024;
/** The default size of `RecordCopies.bytes`. A single large record may need more. */
const DEFAULT_BUFFER_BYTES = 512 << 10;

/** The records to copy and their destinations. Tombstones are not allowed. */
export class RecordCopies {
  count = 0;
  readonly mainRevisions: Float64Array = new Float64Array(MAX_COPIES);
  readonly subRevisions: Uint32Array = new Uint32Array(MAX_COPIES);
  /** The expected size of each record's value. A mismatch is reported as corruption. */
  readonly sizes: Uint32Array = new Uint32Array(MAX_COPIES);
  /** Offset of each record in `bytes`. */
  readonly offsets: Uint32Array = new Uint32Array(MAX_COPIES);
  /** The expected `recordChecksum` of each record. */
  readonly checksums: Int32Array = new Int32Array(MAX_COPIES);
  bytes: Uint8Array = new Uint8Array(0);

  /** Clears the list and ensures a capacity of `capacityBytes`. */
  reset(capacityBytes: number): void {
    this.count = 0;
    // Do not keep a buffer that was enlarged for a large record.
    const isLarge = this.bytes.length > DEFAULT_BUFFER_BYTES;
    if (capacityBytes > this.bytes.length || isLarge)
      this.bytes = allocUninitialized(Math.max(capacityBytes, DEFAULT_BUFFER_BYTES));
  }

  add(main: number, sub: number, size: number, offset: number, checksum: number): void {
    const at = this.count++;
    this.checksums[at] = checksum;
    this.mainRevisions[at] = main;
    this.subRevisions[at] = sub;
    this.sizes[at] = size;
    this.offsets[at] = offset;
  }
}

/** What is left of `RecordCopies` on another thread. */
export type CopyList = Omit<RecordCopies, "reset" | "add">;
