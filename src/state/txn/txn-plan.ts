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
import { OpField, TxnCursor, TxnPart } from "../../wire/txn-cursor.ts";
import { decodeRangeEnd, type Mvcc } from "../mvcc/mvcc.ts";
import { workUnitsOf } from "../mvcc/record-store.ts";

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
  readonly #cursor: TxnCursor;
  readonly #revision: number;
  /**
   * The part of the current transaction that is being read. Each transaction is read twice, first
   * for its compares and then for the branch taken. `End` once the plan is complete.
   */
  #part: TxnPart = TxnPart.Compare;
  /** True if the current transaction's compares have all held so far. */
  #holds = true;
  /** The current transaction, if it is nested. */
  #nested: NestedTxn | null = null;
  #compareJob: CompareJob | null = null;

  /** Plans the TxnRequest `bytes[start … end)`, with compares evaluated at `revision`. */
  constructor(mvcc: Mvcc, bytes: Uint8Array, start: number, end: number, revision: number) {
    this.#mvcc = mvcc;
    this.#cursor = new TxnCursor(bytes, start, end);
    this.#revision = revision;
  }

  step(): boolean {
    for (let remaining = this.#mvcc.keysPerStep; remaining > 0; remaining--) {
      if (this.#part === TxnPart.End) return true;
      if (this.#compareJob !== null) {
        if (!this.#compareJob.step()) return false;
        this.#holds &&= this.#compareJob.holds;
        this.#compareJob = null;
      } else if (this.#part === TxnPart.Compare) this.#readForCompares();
      else this.#readForBranch();
    }
    return this.#part === TxnPart.End;
  }

  #readForCompares(): void {
    const cursor = this.#cursor;
    const part = cursor.next();
    if (part === TxnPart.Compare) {
      const { bytes, start, end } = cursor;
      const result = evaluateCompare(this.#mvcc, bytes, start, end, this.#revision);
      if (typeof result !== "boolean") this.#compareJob = result;
      else if (!result) this.#holds = false;
    } else if (part === TxnPart.End) {
      this.#part = this.#holds ? TxnPart.Success : TxnPart.Failure;
      cursor.rewind();
    }
  }

  #readForBranch(): void {
    const part = this.#cursor.next();
    if (part === this.#part) this.#addOp();
    else if (part === TxnPart.End) this.#closeTxn();
  }

  #addOp(): void {
    const cursor = this.#cursor;
    const opIndex = this.fields.push(cursor.readOp()) - 1;
    this.starts.push(cursor.start);
    this.ends.push(cursor.end);
    if (cursor.field !== OpField.Txn) return;
    cursor.enter();
    this.#nested = { opIndex, outerBranch: this.#part, outer: this.#nested };
    this.#part = TxnPart.Compare;
    this.#holds = true;
  }

  #closeTxn(): void {
    const succeeded = this.#part === TxnPart.Success;
    if (this.#nested === null) {
      this.succeeded = succeeded;
      this.#part = TxnPart.End;
      return;
    }
    const { opIndex, outerBranch, outer } = this.#nested;
    this.starts[opIndex] = succeeded ? 1 : 0;
    this.ends[opIndex] = this.fields.length;
    this.#cursor.leave();
    this.#nested = outer;
    this.#part = outerBranch;
  }
}

/** A nested transaction that is still being planned. */
interface NestedTxn {
  /** Its index in the list of operations. */
  readonly opIndex: number;
  /** The branch that the enclosing transaction took. */
  readonly outerBranch: TxnPart;
  readonly outer: NestedTxn | null;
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

let sharedSlots = new Uint32Array(0);

/**
 * Returns space for at least `count` slots, which is valid during one step. Allocating it for each
 * operation would cost more than an operation on a few keys does.
 */
export function scratchSlots(count: number): Uint32Array {
  if (sharedSlots.length < count) sharedSlots = new Uint32Array(count);
  return sharedSlots;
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
  }

  step(): boolean {
    const { index, records, keysPerStep } = this.#mvcc;
    const slots = scratchSlots(keysPerStep);
    const count = index.collect(this.#from, this.#to, slots, keysPerStep);
    let at = 0;
    // A cache miss aborts the callback. The next step then resumes at the key in `slots[at]`.
    records.tryNonBlocking(() => {
      for (let remaining = keysPerStep; at < count && remaining > 0 && this.holds; at++) {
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
    if (count === keysPerStep) {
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
  const { foundMainRevision, foundCreateRevision, foundVersion } = mvcc.index.history;
  if (!needsRecord(compare)) {
    return matchesOperator(
      compare,
      compareIndexedField(compare, foundVersion, foundCreateRevision, foundMainRevision),
    );
  }
  mvcc.loadFoundRecord(slot, "borrow");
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
