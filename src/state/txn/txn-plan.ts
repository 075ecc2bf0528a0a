// Transaction planning, like etcd's compareToPath. It evaluates the compares of a transaction, and
// of the nested transactions in the branches taken, all at one revision. The result is a flat list
// of the operations to execute:
//
//   TxnRequest   compare … │ success: put, txn{ compare …, success: range, put }, delete │ …
//   plan                       put  txn  range  put  delete
//                                   └───────────────┘ `ends` of txn: index after its last operation
//
// Planning runs in short steps. Because the list is flat, the code that executes it needs no
// recursion and can also pause between operations.

import type { Job } from "../../base/job.ts";
import { latin1 } from "../../base/latin1.ts";
import { CompareResult, CompareTarget } from "../../wire/generated/messages/rpc-txn.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import { putCostBytes } from "../accounting/quota.ts";
import { decodeRangeEnd, type Mvcc } from "../mvcc/mvcc.ts";
import { workUnitsOf } from "../mvcc/record-store.ts";

const COMPARE_TAG = (1 << 3) | 2;
const SUCCESS_TAG = (2 << 3) | 2;
const FAILURE_TAG = (3 << 3) | 2;

/** The fields of RequestOp and ResponseOp. */
export const OpField = { None: 0, Range: 1, Put: 2, DeleteRange: 3, Txn: 4 } as const;
const MAX_OP_FIELD = OpField.Txn;

const reader = new Reader(new Uint8Array(0), 0, 0);

/** Parser state for a transaction that is still being planned. */
interface Frame {
  readonly start: number;
  readonly end: number;
  at: number;
  /** True if all compares evaluated so far hold. */
  holds: boolean;
  /**
   * Each transaction is read twice. This is 0 in the first pass, which evaluates the compares. In
   * the second pass, which collects the operations, it is the protobuf tag of the branch taken.
   */
  takenTag: number;
  /** This transaction's index in the list of operations, or -1 for the outermost transaction. */
  readonly opIndex: number;
  readonly outer: Frame | null;
}

export class TxnPlan implements Job {
  /** True if all compares of the outermost transaction hold. */
  succeeded = false;
  /** The `OpField` of each operation. */
  readonly fields: number[] = [];
  /**
   * Operation i is `bytes[starts[i] … ends[i])`. For a nested transaction, `starts[i]` is instead 1
   * if its compares succeeded and 0 otherwise.
   */
  readonly starts: number[] = [];
  /** For a nested transaction, `ends[i]` is instead the index after its last operation. */
  readonly ends: number[] = [];
  readonly #mvcc: Mvcc;
  readonly #bytes: Uint8Array;
  readonly #revision: number;
  #frame: Frame | null;
  #compareJob: CompareJob | null = null;

  /** Plans the TxnRequest `bytes[start … end)`, with compares evaluated at `revision`. */
  constructor(mvcc: Mvcc, bytes: Uint8Array, start: number, end: number, revision: number) {
    this.#mvcc = mvcc;
    this.#bytes = bytes;
    this.#revision = revision;
    this.#frame = newFrame(start, end, /* opIndex */ -1, /* outer */ null);
  }

  step(): boolean {
    for (let remaining = this.#mvcc.keysPerStep; remaining > 0; remaining--) {
      const frame = this.#frame;
      if (frame === null) return true;
      if (this.#compareJob !== null) {
        if (!this.#compareJob.step()) return false;
        frame.holds &&= this.#compareJob.holds;
        this.#compareJob = null;
      } else if (frame.at < frame.end) {
        this.#readElement(frame);
      } else if (frame.takenTag === 0) {
        frame.takenTag = frame.holds ? SUCCESS_TAG : FAILURE_TAG;
        frame.at = frame.start;
      } else {
        this.#close(frame);
      }
    }
    return this.#frame === null;
  }

  #readElement(frame: Frame): void {
    const r = reader;
    r.reset(this.#bytes, frame.at, frame.end);
    const tag = r.tag();
    if (frame.takenTag === 0 && tag === COMPARE_TAG) {
      const length = r.length();
      frame.at = r.at + length;
      const result = evaluateCompare(this.#mvcc, this.#bytes, r.at, frame.at, this.#revision);
      if (typeof result !== "boolean") this.#compareJob = result;
      else if (!result) frame.holds = false;
    } else if (tag === frame.takenTag) {
      const outerEnd = r.enter();
      this.#readOp(r);
      frame.at = r.at;
      r.leave(outerEnd);
    } else {
      r.skip(tag);
      frame.at = r.at;
    }
  }

  /** Reads the RequestOp that fills the reader's range and appends it to the plan. */
  #readOp(r: Reader): void {
    let field: number = OpField.None;
    let start = r.at;
    let end = r.at;
    while (r.at < r.end) {
      const tag = r.tag();
      if ((tag & 7) === 2 && tag >>> 3 <= MAX_OP_FIELD) {
        const length = r.length();
        field = tag >>> 3;
        start = r.at;
        end = r.at += length;
      } else {
        r.skip(tag);
      }
    }
    const opIndex = this.fields.push(field) - 1;
    this.starts.push(start);
    this.ends.push(end);
    if (field === OpField.Txn) this.#frame = newFrame(start, end, opIndex, this.#frame);
  }

  #close(frame: Frame): void {
    const succeeded = frame.takenTag === SUCCESS_TAG;
    this.#frame = frame.outer;
    if (frame.opIndex < 0) {
      this.succeeded = succeeded;
      return;
    }
    this.starts[frame.opIndex] = succeeded ? 1 : 0;
    this.ends[frame.opIndex] = this.fields.length;
  }
}

function newFrame(start: number, end: number, opIndex: number, outer: Frame | null): Frame {
  return { start, end, at: start, holds: true, takenTag: 0, opIndex, outer };
}

// `TxnWalker` walks an encoded TxnRequest in wire order, including both branches and all nested
// transactions. Permission checks, prefix quotas and cost estimation are built on it.
//
//   TxnRequest   compare   success: put   success: txn{ compare   success: range }   failure: …
//   visitor      compare   op                           compare   op                 op
//
// The walk is not incremental. The API limits a request to roughly ten thousand operations
// (api/kv/txn-method.ts), which take less than 2 ms.

/** Each method returns false to stop the walk. Byte ranges exclude the tag and length prefix. */
interface TxnVisitor {
  compare(bytes: Uint8Array, start: number, end: number): boolean;
  /** Visits an operation. `field` is its `OpField`. */
  op(field: number, bytes: Uint8Array, start: number, end: number): boolean;
}

export class TxnWalker {
  readonly #reader: Reader;

  /** All methods throw ProtoError if the TxnRequest `bytes[start … end)` is malformed. */
  constructor(bytes: Uint8Array, start: number, end: number) {
    this.#reader = new Reader(bytes, start, end);
  }

  /** Returns false if the visitor stopped the walk. */
  visit(visitor: TxnVisitor): boolean {
    const r = this.#reader;
    while (r.at < r.end) {
      const tag = r.tag();
      if (tag === COMPARE_TAG) {
        const length = r.length();
        r.at += length;
        if (!visitor.compare(r.bytes, r.at - length, r.at)) return false;
      } else if (tag === SUCCESS_TAG || tag === FAILURE_TAG) {
        const outerEnd = r.enter();
        if (!this.#visitOp(visitor)) return false;
        r.leave(outerEnd);
      } else r.skip(tag);
    }
    return true;
  }

  #visitOp(visitor: TxnVisitor): boolean {
    const r = this.#reader;
    while (r.at < r.end) {
      const tag = r.tag();
      if (tag === OP_TXN_TAG) {
        if (!this.visitNested(visitor)) return false;
      } else if ((tag & 7) === 2 && tag >>> 3 < OpField.Txn) {
        const length = r.length();
        r.at += length;
        if (!visitor.op(tag >>> 3, r.bytes, r.at - length, r.at)) return false;
      } else r.skip(tag);
    }
    return true;
  }

  /** Visits the nested transaction at the reader's position. */
  visitNested(visitor: TxnVisitor): boolean {
    const outerEnd = this.#reader.enter();
    const shouldContinue = this.visit(visitor);
    this.#reader.leave(outerEnd);
    return shouldContinue;
  }

  /** Estimates the database growth as the cost of the more expensive branch. Only puts count. */
  costBytes(): number {
    const r = this.#reader;
    let success = 0;
    let failure = 0;
    while (r.at < r.end) {
      const tag = r.tag();
      if (tag !== SUCCESS_TAG && tag !== FAILURE_TAG) {
        r.skip(tag);
        continue;
      }
      const outerEnd = r.enter();
      const costBytes = this.#opCostBytes();
      r.leave(outerEnd);
      if (tag === SUCCESS_TAG) success += costBytes;
      else failure += costBytes;
    }
    return Math.max(success, failure);
  }

  #opCostBytes(): number {
    const r = this.#reader;
    let costBytes = 0;
    while (r.at < r.end) {
      // RequestOp is a oneof, so a later field replaces an earlier one instead of adding to it.
      const tag = r.tag();
      if (tag === OP_TXN_TAG) costBytes = this.nestedCostBytes();
      else if (tag === OP_PUT_TAG) {
        const length = r.length();
        r.at += length;
        costBytes = putCostBytes(r.bytes, r.at - length, r.at);
      } else r.skip(tag);
    }
    return costBytes;
  }

  /** Returns the cost of the nested transaction at the reader's position. */
  nestedCostBytes(): number {
    const outerEnd = this.#reader.enter();
    const costBytes = this.costBytes();
    this.#reader.leave(outerEnd);
    return costBytes;
  }
}

const OP_PUT_TAG = (OpField.Put << 3) | 2;
const OP_TXN_TAG = (OpField.Txn << 3) | 2;

/** Returns the cost of the TxnRequest `bytes[start … end)`; see `TxnWalker.costBytes`. */
export function txnCostBytes(bytes: Uint8Array, start: number, end: number): number {
  return new TxnWalker(bytes, start, end).costBytes();
}

// ── compare evaluation ──

/** An etcdserverpb.Compare as offsets into its bytes. */
class CompareView {
  result = 0;
  target = 0;
  keyStart = 0;
  keyEnd = 0;
  rangeEndStart = 0;
  rangeEndEnd = 0;
  /** The last `target_union` field that was set, or 0. The other union fields count as zero. */
  unionField = 0;
  /** The operand, if it is a version or a revision. */
  number = 0;
  valueStart = 0;
  valueEnd = 0;
  lease = 0n;
}

const VERSION_FIELD = 4;
const CREATE_REVISION_FIELD = 5;
const MOD_REVISION_FIELD = 6;
const VALUE_FIELD = 7;
const LEASE_FIELD = 8;
const RANGE_END_TAG = (64 << 3) | 2;

const compareReader = new Reader(new Uint8Array(0), 0, 0);
/** Scratch view for single-key compares, which are evaluated synchronously. */
const scratchCompare = new CompareView();
const keyValue = new KeyValueView();

/**
 * Evaluates an encoded Compare at `revision`. If it covers a range or needs an uncached record,
 * returns a job that evaluates it incrementally.
 */
function evaluateCompare(
  mvcc: Mvcc,
  bytes: Uint8Array,
  start: number,
  end: number,
  revision: number,
): boolean | CompareJob {
  const compare = scratchCompare;
  readCompare(bytes, start, end, compare);
  if (compare.rangeEndStart !== compare.rangeEndEnd) {
    return new CompareJob(mvcc, bytes, start, end, revision);
  }
  const { index } = mvcc;
  const slot = index.find(bytes, compare.keyStart, compare.keyEnd);
  if (slot < 0 || !index.history.find(slot, revision)) return holdsForMissing(compare);
  if (!needsRecord(compare)) return holdsForKey(mvcc, slot, compare, bytes);
  let result: boolean | undefined;
  // A cache miss aborts the callback, which leaves `result` undefined.
  mvcc.records.tryNonBlocking(() => {
    result = holdsForKey(mvcc, slot, compare, bytes);
  });
  return result ?? new CompareJob(mvcc, bytes, start, end, revision);
}

/** Reports whether an encoded Compare has a non-empty key. */
export function compareHasKey(bytes: Uint8Array, start: number, end: number): boolean {
  readCompare(bytes, start, end, scratchCompare);
  return scratchCompare.keyStart < scratchCompare.keyEnd;
}

/** Evaluates a compare incrementally. The compare must hold for every key in its range. */
class CompareJob implements Job {
  /** The result, once `step` has returned true. */
  holds = true;
  readonly #mvcc: Mvcc;
  readonly #bytes: Uint8Array;
  readonly #compare = new CompareView();
  readonly #revision: number;
  readonly #to: string | undefined;
  readonly #slots: Uint32Array;
  #from: string;
  #isRangeEmpty = true;

  constructor(mvcc: Mvcc, bytes: Uint8Array, start: number, end: number, revision: number) {
    const compare = this.#compare;
    readCompare(bytes, start, end, compare);
    this.#mvcc = mvcc;
    this.#bytes = bytes;
    this.#revision = revision;
    this.#from = latin1(bytes, compare.keyStart, compare.keyEnd);
    const { rangeEndStart, rangeEndEnd } = compare;
    const isOneKey = rangeEndStart === rangeEndEnd;
    this.#to = isOneKey ? `${this.#from}\0` : decodeRangeEnd(bytes, rangeEndStart, rangeEndEnd);
    this.#slots = new Uint32Array(mvcc.keysPerStep);
  }

  step(): boolean {
    const { index, records } = this.#mvcc;
    const slots = this.#slots;
    const count = index.collect(this.#from, this.#to, slots, slots.length);
    let at = 0;
    // A cache miss aborts the callback. The next step then resumes at the key in `slots[at]`.
    records.tryNonBlocking(() => {
      for (let remaining = slots.length; at < count && remaining > 0 && this.holds; at++) {
        if (!index.history.find(slots[at]!, this.#revision)) continue;
        this.#isRangeEmpty = false;
        this.holds = holdsForKey(this.#mvcc, slots[at]!, this.#compare, this.#bytes);
        if (needsRecord(this.#compare))
          remaining -= workUnitsOf(records.foundEnd - records.foundStart);
      }
    });
    if (!this.holds) return true;
    if (at < count) {
      this.#from = index.keyOf(slots[at]!);
      return false;
    }
    if (count === slots.length) {
      this.#from = `${index.keyOf(slots[count - 1]!)}\0`;
      return false;
    }
    if (this.#isRangeEmpty) this.holds = holdsForMissing(this.#compare);
    return true;
  }
}

/** Returns the offsets of the keys in an encoded Compare; valid until the next call. */
export function viewCompare(
  bytes: Uint8Array,
  start: number,
  end: number,
): Readonly<Pick<CompareView, "keyStart" | "keyEnd" | "rangeEndStart" | "rangeEndEnd">> {
  readCompare(bytes, start, end, scratchCompare);
  return scratchCompare;
}

/** Evaluates a compare for a key that does not exist: its numbers are zero, and it has no value. */
function holdsForMissing(compare: CompareView): boolean {
  if (compare.target === CompareTarget.VALUE) return false;
  if (compare.target === CompareTarget.LEASE)
    return matchesOperator(compare, compareNumbers(0n, operandLease(compare)));
  return matchesOperator(
    compare,
    compareIndexedField(compare, /* version */ 0, /* createRevision */ 0, /* modRevision */ 0),
  );
}

/**
 * Reports whether the compare needs the stored record because the in-memory key index does not hold
 * the compared field.
 */
function needsRecord({ target }: CompareView): boolean {
  return target === CompareTarget.VALUE || target === CompareTarget.LEASE;
}

/**
 * Evaluates a compare for one key. `slot` is the key's ID in the key index. The caller must first
 * call `history.find`, which leaves the key's revision in the history's `found*` fields.
 */
function holdsForKey(mvcc: Mvcc, slot: number, compare: CompareView, bytes: Uint8Array): boolean {
  const { target } = compare;
  const { foundMainRevision, foundSubRevision, foundCreateRevision, foundVersion } =
    mvcc.index.history;
  if (!needsRecord(compare)) {
    return matchesOperator(
      compare,
      compareIndexedField(compare, foundVersion, foundCreateRevision, foundMainRevision),
    );
  }
  mvcc.loadVerifiedRecord(slot, foundMainRevision, foundSubRevision);
  const { foundBytes, foundStart, foundEnd } = mvcc.records;
  viewKeyValue(foundBytes, foundStart, foundEnd, keyValue);
  if (target === CompareTarget.LEASE) {
    return matchesOperator(compare, compareNumbers(keyValue.lease, operandLease(compare)));
  }
  const value = foundBytes.subarray(keyValue.valueStart, keyValue.valueEnd);
  return matchesOperator(compare, Buffer.compare(value, operandValue(compare, bytes)));
}

/** Three-way comparison of the key's target field with the compare's operand. */
function compareIndexedField(
  compare: CompareView,
  version: number,
  createRevision: number,
  modRevision: number,
): number {
  switch (compare.target) {
    case CompareTarget.VERSION:
      return compareNumbers(version, operandNumber(compare, VERSION_FIELD));
    case CompareTarget.CREATE:
      return compareNumbers(createRevision, operandNumber(compare, CREATE_REVISION_FIELD));
    case CompareTarget.MOD:
      return compareNumbers(modRevision, operandNumber(compare, MOD_REVISION_FIELD));
    default:
      // etcd treats an unknown target as equal.
      return 0;
  }
}

const NO_BYTES = new Uint8Array(0);

function operandNumber(compare: CompareView, field: number): number {
  return compare.unionField === field ? compare.number : 0;
}

function operandLease(compare: CompareView): bigint {
  return compare.unionField === LEASE_FIELD ? compare.lease : 0n;
}

function operandValue(
  { unionField, valueStart, valueEnd }: CompareView,
  bytes: Uint8Array,
): Uint8Array {
  return unionField === VALUE_FIELD ? bytes.subarray(valueStart, valueEnd) : NO_BYTES;
}

function compareNumbers<T extends number | bigint>(a: T, b: T): number {
  if (a === b) return 0;
  return a < b ? -1 : 1;
}

/** Reports whether the result of a three-way comparison satisfies the compare's operator. */
function matchesOperator({ result }: CompareView, ordering: number): boolean {
  switch (result) {
    case CompareResult.EQUAL:
      return ordering === 0;
    case CompareResult.NOT_EQUAL:
      return ordering !== 0;
    case CompareResult.GREATER:
      return ordering > 0;
    case CompareResult.LESS:
      return ordering < 0;
    default:
      // As in etcd, a compare with an unknown operator holds.
      return true;
  }
}

function readCompare(bytes: Uint8Array, start: number, end: number, compare: CompareView): void {
  const r = compareReader;
  r.reset(bytes, start, end);
  compare.result = 0;
  compare.target = 0;
  compare.keyStart = compare.keyEnd = start;
  compare.rangeEndStart = compare.rangeEndEnd = start;
  compare.unionField = 0;
  while (r.at < end) {
    const tag = r.tag();
    // The fields of Compare: 1 is `result` (the operator), 2 is `target` and 3 is `key`.
    switch (tag) {
      case 1 << 3:
        compare.result = r.int32();
        break;
      case 2 << 3:
        compare.target = r.int32();
        break;
      case (3 << 3) | 2: {
        const length = r.length();
        compare.keyStart = r.at;
        compare.keyEnd = r.at += length;
        break;
      }
      case RANGE_END_TAG: {
        const length = r.length();
        compare.rangeEndStart = r.at;
        compare.rangeEndEnd = r.at += length;
        break;
      }
      default:
        readUnion(r, tag, compare);
    }
  }
}

function readUnion(r: Reader, tag: number, compare: CompareView): void {
  switch (tag) {
    case VERSION_FIELD << 3:
    case CREATE_REVISION_FIELD << 3:
    case MOD_REVISION_FIELD << 3:
      compare.number = r.int64();
      break;
    case LEASE_FIELD << 3:
      compare.lease = r.bigInt64();
      break;
    case (VALUE_FIELD << 3) | 2: {
      const length = r.length();
      compare.valueStart = r.at;
      compare.valueEnd = r.at += length;
      break;
    }
    default:
      r.skip(tag);
      return;
  }
  compare.unionField = tag >>> 3;
}
