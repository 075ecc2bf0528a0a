// Encodes hot-path responses directly into the output buffer. Every response begins with a
// ResponseHeader (protobuf field `header = 1`), whose first two fields are constant for the
// lifetime of a member. The numbers below are protobuf field tags, in hexadecimal:
//
//   0a │length│ 08 cluster_id 10 member_id │ 18 revision 20 raft_term │ rest of the response
//              └──── encoded once ────────┘
//
// KeyValues are copied verbatim from their stored records.

import {
  copyBytes,
  copyRange,
  sizeBig,
  sizeDelimited,
  sizeNumber,
  writeBig,
  writeNumber,
  writeUint32,
} from "./protobuf/writer.ts";

const HEADER_TAG = (1 << 3) | 2;
const CLUSTER_ID_TAG = 1 << 3;
const MEMBER_ID_TAG = 2 << 3;
const REVISION_TAG = 3 << 3;
const RAFT_TERM_TAG = 4 << 3;

export const KVS_TAG: number = (2 << 3) | 2;
const MORE_TAG = 3 << 3;
const COUNT_TAG = 4 << 3;

export class HeaderTemplate {
  readonly #ids: Uint8Array;

  constructor(clusterId: bigint, memberId: bigint) {
    let size = 0;
    if (clusterId !== 0n) size += 1 + sizeBig(clusterId);
    if (memberId !== 0n) size += 1 + sizeBig(memberId);
    const ids = new Uint8Array(size);
    let at = 0;
    if (clusterId !== 0n) {
      ids[at++] = CLUSTER_ID_TAG;
      at = writeBig(ids, at, clusterId);
    }
    if (memberId !== 0n) {
      ids[at++] = MEMBER_ID_TAG;
      writeBig(ids, at, memberId);
    }
    this.#ids = ids;
  }

  /**
   * Returns the size of the whole field `header = 1`. It is at most 44 bytes, so the tag and the
   * length take one byte each.
   */
  size(revision: number, term: number): number {
    return 2 + this.#bodySize(revision, term);
  }

  /** Writes the whole field `header = 1`; returns the offset after it. */
  write(target: Uint8Array, at: number, revision: number, term: number): number {
    target[at] = HEADER_TAG;
    target[at + 1] = this.#bodySize(revision, term);
    let offset = copyBytes(target, at + 2, this.#ids);
    if (revision !== 0) {
      target[offset++] = REVISION_TAG;
      offset = writeNumber(target, offset, revision);
    }
    if (term !== 0) {
      target[offset++] = RAFT_TERM_TAG;
      offset = writeNumber(target, offset, term);
    }
    return offset;
  }

  /** Returns the encoded header without its tag and length, for the generated encoders. */
  encode(revision: number, term: number): Uint8Array {
    const field = new Uint8Array(this.size(revision, term));
    this.write(field, 0, revision, term);
    return field.subarray(2);
  }

  #bodySize(revision: number, term: number): number {
    let size = this.#ids.length;
    if (revision !== 0) size += 1 + sizeNumber(revision);
    if (term !== 0) size += 1 + sizeNumber(term);
    return size;
  }
}

/** Encoded KeyValues as parallel arrays. Item i < count is `buffers[i][starts[i] … ends[i])`. */
export interface KeyValueColumns {
  readonly buffers: readonly Uint8Array[];
  readonly starts: readonly number[];
  readonly ends: readonly number[];
  readonly count: number;
}

/** Returns the size of the field `kvs`. */
function sizeKeyValues({ starts, ends, count }: KeyValueColumns): number {
  let size = 0;
  for (let i = 0; i < count; i++) size += 1 + sizeDelimited(ends[i]! - starts[i]!);
  return size;
}

function writeKeyValues(target: Uint8Array, at: number, kvs: KeyValueColumns): number {
  const { buffers, starts, ends, count } = kvs;
  let offset = at;
  for (let i = 0; i < count; i++) {
    const start = starts[i]!;
    const end = ends[i]!;
    target[offset++] = KVS_TAG;
    offset = writeUint32(target, offset, end - start);
    offset = copyRange(target, offset, buffers[i]!, start, end);
  }
  return offset;
}

/**
 * Returns the size of the last two fields of a RangeResponse, `more` and `count`. `total` is the
 * value of `count`.
 */
export function sizeRangeResponseTail(more: boolean, total: number): number {
  return (more ? 2 : 0) + (total === 0 ? 0 : 1 + sizeNumber(total));
}

export function writeRangeResponseTail(
  target: Uint8Array,
  at: number,
  more: boolean,
  total: number,
): number {
  let offset = at;
  if (more) {
    target[offset++] = MORE_TAG;
    target[offset++] = 1;
  }
  if (total !== 0) {
    target[offset++] = COUNT_TAG;
    offset = writeNumber(target, offset, total);
  }
  return offset;
}

/**
 * Returns filler of exactly `sizeBytes`, at least 2, that may follow any field of a RangeResponse.
 * It repeats `more = true`, so that even a client that ignores the call's status does not take a
 * truncated result for a complete one.
 */
export function rangeResponsePadding(sizeBytes: number): Uint8Array {
  const padding = Buffer.alloc(sizeBytes, Uint8Array.of(MORE_TAG, 1));
  // An odd size takes one varint of two bytes.
  if (sizeBytes % 2 === 1) padding.set([0x81, 0], sizeBytes - 2);
  return padding;
}

export function sizeRangeResponse(
  header: HeaderTemplate,
  revision: number,
  term: number,
  kvs: KeyValueColumns,
  more: boolean,
  total: number,
): number {
  const keyValueBytes = sizeKeyValues(kvs);
  return header.size(revision, term) + keyValueBytes + sizeRangeResponseTail(more, total);
}

/** Writes a RangeResponse; `total` is its field `count`. */
export function writeRangeResponse(
  target: Uint8Array,
  at: number,
  header: HeaderTemplate,
  revision: number,
  term: number,
  kvs: KeyValueColumns,
  more: boolean,
  total: number,
): number {
  const kvsAt = header.write(target, at, revision, term);
  const end = writeKeyValues(target, kvsAt, kvs);
  return writeRangeResponseTail(target, end, more, total);
}
