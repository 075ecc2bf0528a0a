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

import type { Steps } from "../../base/job.ts";
import { sizeDelimited, sizeNumber, writeNumber, writeUint32 } from "../../wire/protobuf/writer.ts";
import { MAX_MESSAGE_BYTES } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import { OpField } from "../../wire/txn-cursor.ts";
import type { RangeSource } from "../mvcc/mvcc.ts";
import { type DeferredRead, MEASURED_KEYS_PER_STEP } from "../range/deferred-read.ts";
import type { OutputChunk, ResponseBody } from "../range/response-body.ts";

export class OpResult {
  /**
   * The operation's type, as an `OpField` value: its field number in RequestOp and ResponseOp, or 0
   * for an empty RequestOp.
   */
  readonly field: number;
  revision = 0;
  deleted = 0;
  /** The KeyValues of a range, or the previous ones of a put or a delete that asked for them. */
  read: DeferredRead | null = null;
  /** For a nested transaction: whether its compares succeeded. */
  succeeded = false;
  /** For a nested transaction: the index in `TxnResult.ops` after its last operation. */
  end = 0;
  /** The encoded size of the response inside its ResponseOp. Set by `TxnBody.measure`. */
  sizeBytes = 0;

  constructor(field: number) {
    this.field = field;
  }
}

export class TxnResult {
  readonly succeeded: boolean;
  /** All operations that were executed, including nested operations. */
  readonly ops: OpResult[] = [];
  /** The revision for the header of the whole response. */
  revision = 0;
  /** True if the transaction has changed a key. */
  hasWritten = false;
  /** The oldest revision that the operations' reads need, or Infinity if there are none. */
  oldestRevision: number = Number.POSITIVE_INFINITY;

  constructor(succeeded: boolean) {
    this.succeeded = succeeded;
  }
}

const HEADER_TAG = (1 << 3) | 2;
const HEADER_REVISION_TAG = 3 << 3;
const SUCCEEDED_TAG = 2 << 3;
const RESPONSES_TAG = (3 << 3) | 2;
const MORE_TAG = 3 << 3;
const COUNT_TAG = 4 << 3;
const DELETED_TAG = 2 << 3;

/**
 * Writes the TxnResponse fields `succeeded` and `responses` of a measured transaction without
 * reads, in one step. Returns the offset after them.
 */
export function writeTxnBody(txn: TxnResult, target: Uint8Array, at: number): number {
  let offset = writeSucceeded(txn.succeeded, target, at);
  for (const op of txn.ops) offset = writeOpHead(op, target, offset);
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
    at = field === OpField.Txn ? next : at + 1;
  }
  return size;
}

function sizeResponse(op: OpResult): number {
  // The header is a tag and a length (2 bytes), the revision's tag (1 byte) and the revision.
  let size = op.revision === 0 ? 0 : 2 + 1 + sizeNumber(op.revision);
  if (op.deleted !== 0) size += 1 + sizeNumber(op.deleted);
  const { read } = op;
  if (read === null) return size;
  if (op.field === OpField.Range) {
    if (read.more) size += 2;
    if (read.total !== 0) size += 1 + sizeNumber(read.total);
  }
  return size + read.sizeBytes;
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
  if (op.field === OpField.Txn) {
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

/** Writes the fields that follow a range's KeyValues. */
function writeOpTail({ field, read }: OpResult, target: Uint8Array, at: number): number {
  let offset = at;
  if (field !== OpField.Range || read === null) return offset;
  if (read.more) {
    target[offset++] = MORE_TAG;
    target[offset++] = 1;
  }
  if (read.total !== 0) {
    target[offset++] = COUNT_TAG;
    offset = writeNumber(target, offset, read.total);
  }
  return offset;
}

/** The number of operations that one call writes: about 0.5 ms if each reads a record. */
const OPS_PER_CHUNK = 128;
/**
 * The memory for sorted keys that is kept between measuring and writing. Further ranges are sorted
 * again when they are written, so that the memory does not grow with the number of operations.
 */
const MAX_KEPT_SORT_BYTES = 1 << 20;
/** The cost of resuming a read that needs no check. */
const RESUME_COST_US = 0.5;

/** Encodes the fields `succeeded` and `responses` incrementally, and does the deferred reads. */
export class TxnBody implements ResponseBody {
  /** Measuring stops once it exceeds the size of any message. It is then only a lower bound. */
  sizeBytes = 0;
  readonly mayHoldMemory = true;
  readonly #txn: TxnResult;
  /** The sizes of the operations at this index and later have been computed. */
  #sizedFrom: number;
  #isSized = false;
  #keptBytes = 0;
  /** The operations before this index have not kept their sorted keys. */
  #keptFrom = 0;
  /** The read that is being measured or written. */
  #current: DeferredRead | null = null;
  /** The index of the next operation to write, or -1 if `succeeded` is not written yet. */
  #op = -1;
  #isHeadWritten = false;

  constructor(txn: TxnResult) {
    this.#txn = txn;
    this.#sizedFrom = txn.ops.length;
  }

  get oldestRevision(): number {
    return this.#txn.oldestRevision;
  }

  get heldBytes(): number {
    return this.#keptBytes + (this.isMeasured ? 0 : (this.#current?.heldBytes ?? 0));
  }

  get isDone(): boolean {
    return this.#op === this.#txn.ops.length;
  }

  get isMeasured(): boolean {
    const read = this.#current;
    return this.#isSized && (read === null || read.isMeasured || read.isDone);
  }

  measure(): boolean {
    if (this.#isSized) return this.isMeasured || this.#current!.measure();
    this.#isSized = this.#sizeNextOps();
    return this.#isSized;
  }

  #sizeNextOps(): boolean {
    const { ops, succeeded } = this.#txn;
    for (let budget = MEASURED_KEYS_PER_STEP; this.#sizedFrom > 0; budget--) {
      if (budget <= 0) return false;
      const op = ops[this.#sizedFrom - 1]!;
      if (op.read !== null) {
        if (!this.#measureRead(op.read)) return false;
        if (this.sizeBytes > MAX_MESSAGE_BYTES) return true;
        budget -= op.read.stepCost;
      }
      // A nested transaction's empty header takes 2 bytes: its tag and its length.
      op.sizeBytes =
        op.field === OpField.Txn
          ? 2 + sizeBranch(ops, op.succeeded, this.#sizedFrom, op.end)
          : sizeResponse(op);
      this.#sizedFrom--;
    }
    this.sizeBytes = sizeBranch(ops, succeeded, 0, ops.length);
    return true;
  }

  #measureRead(read: DeferredRead): boolean {
    this.#current = read;
    if (!read.measure()) return false;
    this.#current = null;
    this.sizeBytes += read.sizeBytes;
    if (this.#keptBytes >= MAX_KEPT_SORT_BYTES && read.heldBytes > 0) {
      this.#keptFrom ||= this.#sizedFrom;
      read.close();
    }
    this.#keptBytes += read.heldBytes;
    return true;
  }

  writeNext(output: OutputChunk): void {
    const { ops, succeeded } = this.#txn;
    if (this.#op < 0) {
      output.length = writeSucceeded(succeeded, output.spaceForFields(), output.length);
      this.#op = 0;
    }
    const end = Math.min(ops.length, this.#op + OPS_PER_CHUNK);
    for (; this.#op < end && output.freeBytes > 0; this.#op++) {
      const op = ops[this.#op]!;
      const { read } = op;
      if (!this.#isHeadWritten)
        output.length = writeOpHead(op, output.spaceForFields(), output.length);
      this.#isHeadWritten = true;
      if (read !== null) {
        this.#current = read;
        if (read.isMeasured && !read.isDone && output.freeBytes > 0) read.writeNext(output);
        if (!read.isDone) return;
        if (this.#op < this.#keptFrom && read.heldBytes > 0) read.close();
        output.length = writeOpTail(op, output.spaceForFields(), output.length);
      }
      this.#isHeadWritten = false;
    }
  }

  whenReady(task: () => void): void {
    if (this.#current === null) task();
    else this.#current.whenReady(task);
  }

  rewind(): void {
    for (const { read } of this.#txn.ops) read?.rewind();
    this.#current = null;
    this.#op = -1;
    this.#isHeadWritten = false;
  }

  *resume(willRewind: boolean): Steps<number | RpcError> {
    let oldestRevision = Number.POSITIVE_INFINITY;
    for (const { read } of this.#txn.ops) {
      const revision = read === null ? oldestRevision : yield* read.resume(willRewind);
      if (revision instanceof RpcError) return revision;
      oldestRevision = Math.min(oldestRevision, revision);
      yield RESUME_COST_US;
    }
    return oldestRevision;
  }

  moveTo(source: RangeSource): boolean {
    for (const { read } of this.#txn.ops) read?.moveTo(source);
    // Only the current store can be sorted.
    return this.#keptFrom === 0;
  }

  close(): void {
    for (const { read } of this.#txn.ops) read?.close();
  }
}
