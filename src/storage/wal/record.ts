// WAL record encoding, identical to etcd's:
//
//           8 bytes      protobuf walpb.Record            pad
//   ──────┬─────────────┬────────┬────────────┬──────────┬──────────────┐
//         │ length word │ 08 type│ 10 crc     │ 1a n data│ 0 to 7 zeros │   to a multiple of 8
//   ──────┴─────────────┴────────┴────────────┴──────────┴──────────────┘
//
// 08, 10 and 1a are the protobuf tags of the three fields, in hex, and n is the length of the data.
// A segment is one file of the WAL.
//
// The length word is little-endian. Its low 56 bits are the length of the protobuf, and its top
// byte is 0x80 plus the number of padding bytes, or 0 without padding. A zero length word marks the
// end of a segment's data. The CRC is chained over the data of all records, across segments. Each
// segment starts with a record that carries the running CRC and no data.

import { bufferPool } from "../../base/buffer-pool.ts";
import { crc32c } from "../../base/crc32c.ts";
import { endLoan } from "../../base/loans.ts";
import type { HardState } from "../../wire/generated/messages/raft.ts";
import {
  type SnapshotInit,
  sizeSnapshot,
  writeSnapshot,
} from "../../wire/generated/messages/record.ts";
import {
  copyBytes,
  sizeBig,
  sizeNumber,
  sizeUint32,
  writeBig,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";

export const RecordType = { Metadata: 1, Entry: 2, State: 3, Crc: 4, Snapshot: 5 } as const;
export type RecordType = (typeof RecordType)[keyof typeof RecordType];

/** A log entry as raft defines it. `data` may be empty. */
export interface WalEntry {
  readonly type: 0 | 1 | 2;
  readonly term: number;
  readonly index: number;
  readonly data: Uint8Array;
}

/** The size of the length word that precedes each record. */
export const LENGTH_WORD_BYTES = 8;
const PADDED = 0x80;
/** @fixed The size of a 32-bit varint. */
const MAX_CRC_BYTES = 5;
/**
 * The smallest CRC that needs a full five-byte varint. 15 of every 16 CRCs are at least this large.
 */
const MIN_FIVE_BYTE_CRC = 0x1000_0000;
/** An upper bound on a record's size, excluding its payload. */
const MAX_OVERHEAD_BYTES = 80;

/**
 * The size of the default buffer, which fits a typical batch. Larger batches use a pooled buffer.
 */
const BUFFER_BYTES = 256 * 1024;

/** Encodes a batch of records for a single write. Call `reset` to reuse the buffer. */
export class RecordEncoder {
  readonly #defaultBuffer = new Uint8Array(BUFFER_BYTES);
  #bytes: Uint8Array = this.#defaultBuffer;
  #length = 0;
  /** Running checksum over the data of all records so far. */
  crc: number;

  constructor(crc: number) {
    this.crc = crc;
  }

  get length(): number {
    return this.#length;
  }

  /** The encoded records; valid until the next `reset` or `add…`. */
  view(): Uint8Array {
    return this.#bytes.subarray(0, this.#length);
  }

  reset(): void {
    endLoan(this.#bytes, this.#length);
    this.#length = 0;
    if (this.#bytes !== this.#defaultBuffer) bufferPool.release(this.#bytes);
    this.#bytes = this.#defaultBuffer;
  }

  /** Reserves space for a whole batch up front, to avoid repeated copying as the buffer grows. */
  reserveFor(entries: readonly WalEntry[]): void {
    let size = 0;
    for (let at = 0; at < entries.length; at++)
      size += entries[at]!.data.length + MAX_OVERHEAD_BYTES;
    this.#reserve(size);
  }

  /**
   * Adds a raftpb.Entry, whose field tags are 0x08 (type), 0x10 (term), 0x18 (index) and 0x22
   * (data). As in etcd, term and index are always written, and type 0 is omitted.
   */
  addEntry(entry: WalEntry): void {
    const { type, term, index, data } = entry;
    const length = data.length;
    this.#reserve(length);
    let size = 2 + sizeNumber(term) + sizeNumber(index);
    if (type !== 0) size += 2;
    if (length > 0) size += 1 + sizeUint32(length) + length;
    const bytes = this.#bytes;
    const dataAt = this.#begin(RecordType.Entry, size);
    let at = dataAt;
    if (type !== 0) {
      bytes[at++] = 0x08;
      bytes[at++] = type;
    }
    bytes[at++] = 0x10;
    at = writeNumber(bytes, at, term);
    bytes[at++] = 0x18;
    at = writeNumber(bytes, at, index);
    if (length > 0) {
      bytes[at++] = 0x22;
      at = copyBytes(bytes, writeUint32(bytes, at, length), data);
    }
    this.#finish(dataAt, at);
  }

  /** Adds a raftpb.HardState, whose field tags are 0x08 (term), 0x10 (vote) and 0x18 (commit). */
  addState(state: HardState): void {
    this.#reserve(0);
    const { term, vote, commit } = state;
    const bytes = this.#bytes;
    const size = 3 + sizeNumber(term) + sizeBig(vote) + sizeNumber(commit);
    const dataAt = this.#begin(RecordType.State, size);
    let at = dataAt;
    bytes[at++] = 0x08;
    at = writeNumber(bytes, at, term);
    bytes[at++] = 0x10;
    at = writeBig(bytes, at, vote);
    bytes[at++] = 0x18;
    at = writeNumber(bytes, at, commit);
    this.#finish(dataAt, at);
  }

  addMetadata(metadata: Uint8Array): void {
    this.#reserve(metadata.length);
    const dataAt = this.#begin(RecordType.Metadata, metadata.length);
    this.#finish(dataAt, copyBytes(this.#bytes, dataAt, metadata));
  }

  addSnapshot(snapshot: SnapshotInit): void {
    const size = sizeSnapshot(snapshot);
    this.#reserve(size);
    const dataAt = this.#begin(RecordType.Snapshot, size);
    this.#finish(dataAt, writeSnapshot(snapshot, this.#bytes, dataAt));
  }

  /** Adds the first record of a file: the running checksum without data. */
  addCrc(): void {
    this.#reserve(0);
    const at = this.#length + LENGTH_WORD_BYTES;
    this.#bytes[at] = 0x08;
    this.#bytes[at + 1] = RecordType.Crc;
    this.#bytes[at + 2] = 0x10;
    this.#seal(writeUint32(this.#bytes, at + 3, this.crc));
  }

  #reserve(dataLength: number): void {
    const needed = this.#length + dataLength + MAX_OVERHEAD_BYTES;
    if (needed <= this.#bytes.length) return;
    const old = this.#bytes;
    this.#bytes = bufferPool.grow(old, this.#length, needed);
    if (old !== this.#defaultBuffer) bufferPool.release(old);
  }

  /** Writes the record header, leaving five bytes for the CRC. Returns the offset of the data. */
  #begin(type: RecordType, dataLength: number): number {
    const bytes = this.#bytes;
    let at = this.#length + LENGTH_WORD_BYTES;
    bytes[at] = 0x08;
    bytes[at + 1] = type;
    bytes[at + 2] = 0x10;
    at += 3 + MAX_CRC_BYTES;
    bytes[at] = 0x1a;
    return writeUint32(bytes, at + 1, dataLength);
  }

  /**
   * Writes the CRC and completes the record. If the CRC needs fewer than the five bytes that
   * `#begin` left for it, the rest of the record is shifted to close the gap.
   */
  #finish(dataAt: number, end: number): void {
    const bytes = this.#bytes;
    const crc = crc32c(bytes, dataAt, end, this.crc);
    this.crc = crc;
    const crcAt = this.#length + LENGTH_WORD_BYTES + 3;
    const crcEnd = writeUint32(bytes, crcAt, crc);
    if (crc >= MIN_FIVE_BYTE_CRC) {
      this.#seal(end);
      return;
    }
    bytes.copyWithin(crcEnd, crcAt + MAX_CRC_BYTES, end);
    this.#seal(end - (crcAt + MAX_CRC_BYTES - crcEnd));
  }

  /** Pads the record that ends at `end` and writes its length word. */
  #seal(end: number): void {
    const bytes = this.#bytes;
    const start = this.#length;
    const length = end - start - LENGTH_WORD_BYTES;
    const pad = -length & 7;
    for (let at = end; at < end + pad; at++) bytes[at] = 0;
    bytes[start] = length;
    bytes[start + 1] = length >>> 8;
    bytes[start + 2] = length >>> 16;
    bytes[start + 3] = length >>> 24;
    bytes[start + 4] = 0;
    bytes[start + 5] = 0;
    bytes[start + 6] = 0;
    bytes[start + 7] = pad === 0 ? 0 : PADDED | pad;
    this.#length = end + pad;
  }
}
