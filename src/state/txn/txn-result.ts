// A transaction's result, and its encoding as a TxnResponse without the outer `header`, which the
// API layer adds. As in etcd, each inner response has a header with only the revision, and a nested
// transaction has an empty header.
//
// `TxnResult.ops` is a flat list, in which a nested transaction is followed by its own operations.
// The encoding has the same order, because `responses` is the last field of a TxnResponse. In this
// example, the range and the second put are nested:
//
//   ops          put  txn  range  put  delete
//   TxnResponse  put  txn{ range  put} delete
//
// Sizes are computed from the last operation to the first, and bytes are written from the first to
// the last. Neither pass recurses, so both can stop at any operation and resume in a later
// event-loop iteration.

import type { Job } from "../../base/job.ts";
import {
  copyRange,
  sizeDelimited,
  sizeNumber,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";
import type { KeyValueList } from "../mvcc/key-value-list.ts";
import type { RangeResult } from "../range/range.ts";

export class OpResult {
  /**
   * The operation's type, as an `OpField` value: its field number in RequestOp and ResponseOp, or 0
   * for an empty RequestOp.
   */
  readonly field: number;
  revision = 0;
  deleted = 0;
  range: RangeResult | null = null;
  /** The previous KeyValues of a put or a delete, if the request asked for them. */
  previous: KeyValueList | null = null;
  /** For a nested transaction: whether its compares succeeded. */
  succeeded = false;
  /** For a nested transaction: the index in `TxnResult.ops` after its last operation. */
  end = 0;
  /** The encoded size of the response inside its ResponseOp. Set by `sizeTxnOps`. */
  sizeBytes = 0;

  constructor(field: number) {
    this.field = field;
  }

  /** The KeyValues in the response, or null. */
  get list(): KeyValueList | null {
    return this.range === null ? this.previous : this.range.kvs;
  }
}

export class TxnResult {
  readonly succeeded: boolean;
  /** All operations that were executed, including nested operations. */
  readonly ops: OpResult[] = [];
  /** The revision for the header of the whole response. */
  revision = 0;
  /** True if some ranges were skipped because the response would be too large to send. */
  isTooLarge = false;

  constructor(succeeded: boolean) {
    this.succeeded = succeeded;
  }
}

const HEADER_TAG = (1 << 3) | 2;
const HEADER_REVISION_TAG = 3 << 3;
const SUCCEEDED_TAG = 2 << 3;
const RESPONSES_TAG = (3 << 3) | 2;
/** The tag of RangeResponse.kvs and PutResponse.prev_kv. */
const KVS_TAG = (2 << 3) | 2;
const MORE_TAG = 3 << 3;
const COUNT_TAG = 4 << 3;
const DELETED_TAG = 2 << 3;
const PREV_KVS_TAG = (3 << 3) | 2;

const NO_CHUNKS: readonly Uint8Array[] = [];

const DELETE_FIELD = 3;
const NESTED_FIELD = 4;

/**
 * Computes the sizes of `ops[from … to)`. All later operations must already have sizes. Returns the
 * number of operations and KeyValues visited.
 */
function sizeTxnOps({ ops }: TxnResult, from: number, to: number): number {
  let visited = to - from;
  for (let at = to - 1; at >= from; at--) {
    const op = ops[at]!;
    if (op.field === NESTED_FIELD) {
      // The empty header takes 2 bytes: its tag and its length.
      op.sizeBytes = 2 + sizeBranch(ops, op.succeeded, at + 1, op.end);
      continue;
    }
    op.sizeBytes = sizeResponse(op);
    visited += op.list?.count ?? 0;
  }
  return visited;
}

/**
 * Returns the size of the TxnResponse fields `succeeded` and `responses`. All operations must
 * already have sizes.
 */
function sizeTxnFields({ ops, succeeded }: TxnResult): number {
  return sizeBranch(ops, succeeded, 0, ops.length);
}

/**
 * Writes the TxnResponse fields `succeeded` and `responses` in one step. Returns the offset after
 * them.
 */
export function writeTxnBody(txn: TxnResult, target: Uint8Array, at: number): number {
  let offset = writeSucceeded(txn.succeeded, target, at);
  for (const op of txn.ops) {
    offset = writeOpHead(op, target, offset);
    const { list } = op;
    // A large list starts with KeyValues that are already encoded.
    for (const chunk of list?.encoded?.chunks ?? NO_CHUNKS) {
      target.set(chunk, offset);
      offset += chunk.length;
    }
    for (let i = 0; list !== null && i < list.count; i++) {
      offset = writeKeyValueHead(op, list.ends[i]! - list.starts[i]!, target, offset);
      offset = copyRange(target, offset, list.buffers[i]!, list.starts[i]!, list.ends[i]!);
    }
    offset = writeOpTail(op, target, offset);
  }
  return offset;
}

function sizeBranch(
  ops: readonly OpResult[],
  succeeded: boolean,
  start: number,
  end: number,
): number {
  let size = succeeded ? 2 : 0;
  for (let at = start; at < end; ) {
    const { field, sizeBytes, end: next } = ops[at]!;
    size += 1 + sizeDelimited(field === 0 ? 0 : 1 + sizeDelimited(sizeBytes));
    at = field === NESTED_FIELD ? next : at + 1;
  }
  return size;
}

function sizeResponse(op: OpResult): number {
  // The header is a tag and a length (2 bytes), the revision's tag (1 byte) and the revision.
  let size = op.revision === 0 ? 0 : 2 + 1 + sizeNumber(op.revision);
  if (op.deleted !== 0) size += 1 + sizeNumber(op.deleted);
  if (op.range !== null) {
    if (op.range.more) size += 2;
    if (op.range.total !== 0) size += 1 + sizeNumber(op.range.total);
  }
  const { list } = op;
  if (list === null) return size;
  if (list.encoded !== null) size += list.encoded.sizeBytes;
  const { starts, ends, count } = list;
  for (let i = 0; i < count; i++) size += 1 + sizeDelimited(ends[i]! - starts[i]!);
  return size;
}

function writeSucceeded(succeeded: boolean, target: Uint8Array, at: number): number {
  if (!succeeded) return at;
  target[at] = SUCCEEDED_TAG;
  target[at + 1] = 1;
  return at + 2;
}

/** Writes the bytes that precede a response's KeyValues or a nested transaction's operations. */
function writeOpHead(op: OpResult, target: Uint8Array, at: number): number {
  let offset = at;
  target[offset++] = RESPONSES_TAG;
  if (op.field === 0) {
    target[offset++] = 0;
    return offset;
  }
  offset = writeUint32(target, offset, 1 + sizeDelimited(op.sizeBytes));
  target[offset++] = (op.field << 3) | 2;
  offset = writeUint32(target, offset, op.sizeBytes);
  if (op.field === NESTED_FIELD) {
    target[offset++] = HEADER_TAG;
    target[offset++] = 0;
    return writeSucceeded(op.succeeded, target, offset);
  }
  if (op.revision !== 0) {
    target[offset++] = HEADER_TAG;
    target[offset++] = 1 + sizeNumber(op.revision);
    target[offset++] = HEADER_REVISION_TAG;
    offset = writeNumber(target, offset, op.revision);
  }
  if (op.deleted !== 0) {
    target[offset++] = DELETED_TAG;
    offset = writeNumber(target, offset, op.deleted);
  }
  return offset;
}

/** Writes the tag and the length of a KeyValue of the response. */
function writeKeyValueHead(op: OpResult, length: number, target: Uint8Array, at: number): number {
  target[at] = op.field === DELETE_FIELD ? PREV_KVS_TAG : KVS_TAG;
  return writeUint32(target, at + 1, length);
}

/** Writes the fields that follow a range's KeyValues. */
function writeOpTail({ range }: OpResult, target: Uint8Array, at: number): number {
  let offset = at;
  if (range === null) return offset;
  if (range.more) {
    target[offset++] = MORE_TAG;
    target[offset++] = 1;
  }
  if (range.total !== 0) {
    target[offset++] = COUNT_TAG;
    offset = writeNumber(target, offset, range.total);
  }
  return offset;
}

// Incrementally encodes a large TxnResponse into chunks.

/** Operations and KeyValues per step: about 0.25 ms. */
const STEP_ITEMS = 2048;
const CHUNK_BYTES = 128 << 10;
/**
 * Extra space at the end of a chunk. It is enough for the output of `writeOpHead`, `writeOpTail`
 * and `writeKeyValueHead`.
 */
const SPARE_BYTES = 128;

const EMPTY = new Uint8Array(0);

export class TxnResponseEncoder implements Job {
  /** The total size of all chunks. Valid once `measureStep` has returned true. */
  sizeBytes = 0;
  readonly chunks: Uint8Array[] = [];
  readonly #txn: TxnResult;
  /** The sizes of the operations at this index and later have been computed. */
  #sizedFrom: number;
  /** The chunk being filled, and its write offset. */
  #chunk = EMPTY;
  #end = 0;
  /** The index of the next operation to write, or -1 if `succeeded` is not written yet. */
  #op = -1;
  /** The index of that operation's next KeyValue, or -1 before `writeOpHead` is called for it. */
  #keyValue = -1;

  constructor(txn: TxnResult) {
    this.#txn = txn;
    this.#sizedFrom = txn.ops.length;
  }

  /**
   * Computes the sizes of some operations. Call this method until it returns true, and then call
   * `step`.
   */
  measureStep(): boolean {
    for (let remaining = STEP_ITEMS; remaining > 0 && this.#sizedFrom > 0; ) {
      const to = this.#sizedFrom--;
      remaining -= sizeTxnOps(this.#txn, to - 1, to);
    }
    if (this.#sizedFrom > 0) return false;
    this.sizeBytes = sizeTxnFields(this.#txn);
    return true;
  }

  /** Writes some operations. Returns true when `chunks` is complete. */
  step(): boolean {
    const { ops, succeeded } = this.#txn;
    if (this.#op < 0) {
      this.#startChunk();
      this.#end = writeSucceeded(succeeded, this.#chunk, 0);
      this.#op = 0;
    }
    for (let remaining = STEP_ITEMS; remaining > 0; remaining--) {
      const op = ops[this.#op];
      if (op === undefined) {
        this.#finishChunk();
        return true;
      }
      if (this.#end >= CHUNK_BYTES) {
        this.#finishChunk();
        this.#startChunk();
        return false;
      }
      this.#writeItem(op);
    }
    return false;
  }

  #writeItem(op: OpResult): void {
    if (this.#keyValue < 0) {
      this.#end = writeOpHead(op, this.#chunk, this.#end);
      this.#keyValue = 0;
      const encoded = op.list?.encoded ?? null;
      if (encoded === null) return;
      this.#finishChunk();
      for (const chunk of encoded.chunks) this.chunks.push(chunk);
      this.#startChunk();
    } else if (this.#keyValue < (op.list?.count ?? 0)) {
      this.#writeKeyValue(op, this.#keyValue++);
    } else {
      this.#end = writeOpTail(op, this.#chunk, this.#end);
      this.#op++;
      this.#keyValue = -1;
    }
  }

  #writeKeyValue(op: OpResult, at: number): void {
    const { buffers, starts, ends } = op.list!;
    const start = starts[at]!;
    const end = ends[at]!;
    this.#end = writeKeyValueHead(op, end - start, this.#chunk, this.#end);
    if (this.#end + end - start <= CHUNK_BYTES) {
      this.#end = copyRange(this.#chunk, this.#end, buffers[at]!, start, end);
      return;
    }
    // The KeyValue does not fit into the current chunk. Its bytes are immutable, so they can become
    // a chunk of their own without being copied.
    this.#finishChunk();
    this.chunks.push(buffers[at]!.subarray(start, end));
    this.#startChunk();
  }

  #startChunk(): void {
    this.#chunk = Buffer.allocUnsafeSlow(CHUNK_BYTES + SPARE_BYTES);
    this.#end = 0;
  }

  #finishChunk(): void {
    this.chunks.push(this.#chunk.subarray(0, this.#end));
  }
}
