// Copies the records of a large range whose positions are known (record-positions.ts). A record
// without neighbors is read straight into the output, and neighbors share one read.
//
// This path reports nothing. A record that is not in the OS page cache, or does not match its
// checksum, is left to record-copies.ts, which fetches its leaf or reports the corruption.

import { allocUninitialized } from "../base/alloc.ts";
import { copyBytes } from "../base/copy-bytes.ts";
import type { File } from "../io/io.ts";
import { recordChecksum } from "./checksum.ts";
import { type CopyList, MAX_COPIES } from "./record-copy-list.ts";
import { RecordPositions } from "./record-positions.ts";

/** The size of a shared read. It fits in the CPU cache, and larger reads are no faster. */
const MAX_SHARED_READ_BYTES = 256 << 10;
/** Reading this many unneeded bytes costs less than another system call. */
const MAX_GAP_BYTES = 4096;

/** Position × MAX_COPIES + record index, so that a numeric sort orders by position. */
const sortKeys = new Float64Array(MAX_COPIES);
let readBuffer: Uint8Array | undefined;

const positionAt = (at: number): number => Math.floor(sortKeys[at]! / MAX_COPIES);
const recordAt = (at: number): number => sortKeys[at]! - positionAt(at) * MAX_COPIES;

export class PositionedReader {
  readonly positions: RecordPositions = new RecordPositions();
  readonly #file: Pick<File, "readCached">;

  constructor(file: Pick<File, "readCached">) {
    this.#file = file;
  }

  /** Copies what it can of the records before `endRevision`, and sets their `isCopied` to 1. */
  copy(copies: CopyList, endRevision: number, isCopied: Uint8Array): void {
    const { mainRevisions, subRevisions, sizes } = copies;
    let count = 0;
    for (let record = 0; record < copies.count; record++) {
      const main = mainRevisions[record]!;
      const position = main < endRevision ? this.positions.find(main, subRevisions[record]!) : 0;
      if (position !== 0) sortKeys[count++] = position * MAX_COPIES + record;
    }
    sortKeys.subarray(0, count).sort();
    for (let from = 0, to = 0; from < count; from = to) {
      const start = positionAt(from);
      let end = start + sizes[recordAt(from)]!;
      for (to = from + 1; to < count; to++) {
        const next = positionAt(to);
        const nextEnd = next + sizes[recordAt(to)]!;
        if (next > end + MAX_GAP_BYTES || nextEnd > start + MAX_SHARED_READ_BYTES) break;
        end = Math.max(end, nextEnd);
      }
      if (!this.#tryRead(copies, from, to, end - start)) return;
      for (let at = from; at < to; at++)
        isCopied[recordAt(at)] = Number(this.isIntact(copies, recordAt(at)));
    }
  }

  /** Reads the records of `sortKeys[from, to)`, which span `lengthBytes` of the file. */
  #tryRead(
    { bytes, offsets, sizes }: CopyList,
    from: number,
    to: number,
    lengthBytes: number,
  ): boolean {
    const position = positionAt(from);
    if (to === from + 1) {
      const offset = offsets[recordAt(from)]!;
      return this.#file.readCached(bytes, position, offset, offset + lengthBytes);
    }
    readBuffer ??= allocUninitialized(MAX_SHARED_READ_BYTES);
    if (!this.#file.readCached(readBuffer, position, 0, lengthBytes)) return false;
    for (let at = from; at < to; at++) {
      const start = positionAt(at) - position;
      const record = recordAt(at);
      copyBytes(readBuffer.subarray(start, start + sizes[record]!), bytes, offsets[record]!);
    }
    return true;
  }

  /** Reports whether a record in the output matches the checksum from the key index. */
  isIntact(copies: CopyList, record: number): boolean {
    const start = copies.offsets[record]!;
    const end = start + copies.sizes[record]!;
    const main = copies.mainRevisions[record]!;
    const sub = copies.subRevisions[record]!;
    const checksum = recordChecksum(main, sub, /* tombstone */ false, copies.bytes, start, end);
    return checksum === copies.checksums[record];
  }
}
