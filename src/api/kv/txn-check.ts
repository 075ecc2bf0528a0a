// Validates and classifies a transaction before it is proposed, and produces its canonical encoding
// (wire/protobuf/canonical.ts). The rules and their order match etcd's.
//
// A request may have ten thousand operations, and decoding those into objects would block the event
// loop for tens of milliseconds. The check therefore reads the request in place, in short steps,
// and decodes only single operations that are not canonical.

import { IntervalTree } from "../../base/interval-tree.ts";
import type { Steps } from "../../base/job.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { latin1 } from "../../base/latin1.ts";
import { pushAll } from "../../base/lists.ts";
import { txnCostBytes } from "../../state/accounting/quota.ts";
import { decodeRangeEnd } from "../../state/mvcc/mvcc.ts";
import { compareHasKey } from "../../state/txn/txn-plan.ts";
import { hasTooManyTxnElements } from "../../wire/element-limits.ts";
import { Errors } from "../../wire/errors.ts";
import {
  Compare_DESCRIPTOR,
  decodeTxnRequest,
  encodeTxnRequest,
  RequestOp_DESCRIPTOR,
} from "../../wire/generated/messages/rpc-txn.ts";
import {
  DeleteView,
  PutView,
  RangeView,
  viewDelete,
  viewPut,
  viewRange,
} from "../../wire/kv-requests.ts";
import { CanonicalForm } from "../../wire/protobuf/canonical.ts";
import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import { NestedOutput, type Nesting } from "../../wire/protobuf/nested-output.ts";
import { checkDepth, EMPTY_BYTES } from "../../wire/protobuf/reader.ts";
import { copyRange, sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor, TxnPart } from "../../wire/txn-cursor.ts";
import { checkPutView, checkRangeView } from "./validate.ts";

/**
 * Maximum total operations per request, including nested ones, unless `--max-txn-ops` is higher.
 * etcd only limits the operations along each path from the outer transaction to a nested one, which
 * allows tens of thousands in one request. Authorizing 10,000 operations takes a few milliseconds.
 */
export const MAX_TOTAL_TXN_OPS = 10_000;
/**
 * A request is not decoded if its compares and operations together exceed this multiple of the
 * limit on total operations. The factor exceeds 1 because that limit counts only the longest of the
 * compare, success and failure lists.
 * @fixed A lower multiple would reject valid requests.
 */
const ELEMENTS_PER_OP = 4;
/**
 * The duplicate-key check (`Branch.merge`) visits an operation once per enclosing transaction. An
 * operation therefore counts twice against the limit if it is nested more than 4 levels deep, three
 * times if it is nested more than 8 levels deep, and so on.
 */
const LEVELS_PER_COST_UNIT = 4;
/**
 * An invalid request up to this size is decoded, so that it fails as malformed if it is also that,
 * as in etcd. A larger one fails with the first error found.
 */
const MAX_DECODED_INVALID_BYTES = 4096;

/** The cost of validating and copying a compare or an operation. */
const ELEMENT_COST_US = 1;
/** The cost of checking one change for conflicts. */
const CHANGE_COST_US = 0.5;
/** The cost of counting `COUNTED_PER_YIELD` elements. */
const COUNT_COST_US = 20;
const COUNTED_PER_YIELD = 1000;

const put = new PutView();
const range = new RangeView();
const deletion = new DeleteView();

export class TxnCheck {
  /** Why the transaction cannot be proposed, or null. The other fields are valid only if null. */
  error: RpcError | null = null;
  /** The canonical encoding of the request. It is not a view of the input. */
  body: Uint8Array = EMPTY_BYTES;
  /** The most bytes that the transaction can add to the database. */
  costBytes = 0;
  /** True if the transaction has only ranges and no nested transactions. */
  isReadOnly = true;
  /** True if all ranges are serializable, so that the read need not wait for a ReadIndex. */
  isSerializable = true;
  /** True if some branch has a put or a delete. */
  mayWrite = false;
  /** True if some range names a revision, even a negative one. */
  hasExplicitRevision = false;
  /** The oldest revision that is read explicitly, or Infinity. */
  oldestRevision: number = Number.POSITIVE_INFINITY;
  /** The remaining budget of operations for the whole request. */
  #remainingOps: number;
  #hasConflict = false;
  /** True if an operation has several requests, which protobuf merges, or an unknown field. */
  #needsDecoding = false;
  readonly #cursor: TxnCursor;
  readonly #output: NestedOutput;

  private constructor(bytes: Uint8Array, start: number, end: number, maxOps: number) {
    this.#remainingOps = Math.max(MAX_TOTAL_TXN_OPS, maxOps);
    this.#cursor = new TxnCursor(bytes, start, end);
    this.#output = new NestedOutput(Buffer.allocUnsafe(end - start));
  }

  /**
   * Returns the finished check of the TxnRequest `bytes[start, end)`, which must not change
   * meanwhile. `maxOps` is `--max-txn-ops`, which nested transactions share with their parents.
   *
   * @throws ProtoError if the request is malformed
   */
  static *run(bytes: Uint8Array, start: number, end: number, maxOps: number): Steps<TxnCheck> {
    const check = new TxnCheck(bytes, start, end, maxOps);
    const branches = yield* check.#readTxn(maxOps, 1);
    if (check.#needsDecoding) {
      const maxElements = ELEMENTS_PER_OP * Math.max(MAX_TOTAL_TXN_OPS, maxOps);
      if (!hasTooManyTxnElements(bytes, start, end, maxElements)) {
        const merged = encodeTxnRequest(decodeTxnRequest(bytes, start, end));
        return yield* TxnCheck.run(merged, 0, merged.length, maxOps);
      }
      check.error = Errors.TooManyOps;
    }
    if (branches === undefined) {
      if (end - start <= MAX_DECODED_INVALID_BYTES) decodeTxnRequest(bytes, start, end);
    } else if (check.#hasConflict) check.error = Errors.DuplicateKey;
    else {
      check.body = check.#output.finish();
      check.costBytes = txnCostBytes(check.body, 0, check.body.length);
    }
    return check;
  }

  /** Reads the cursor's current transaction. Returns undefined if the check cannot continue. */
  *#readTxn(maxOps: number, level: number): Steps<Branches | undefined> {
    const cursor = this.#cursor;
    const counts = [0, 0, 0, 0];
    let count = 0;
    for (let total = 1; count <= maxOps && cursor.next() !== TxnPart.End; total++) {
      count = Math.max(count, ++counts[cursor.part]!);
      if (total % COUNTED_PER_YIELD === 0) yield COUNT_COST_US;
    }
    this.#remainingOps -= count * Math.ceil(level / LEVELS_PER_COST_UNIT);
    if (count > maxOps || this.#remainingOps < 0) this.error = Errors.TooManyOps;
    const branches: Branches = [new Branch(), new Branch()];
    // The lists may be interleaved on the wire, so each takes a pass of its own.
    for (let part: number = TxnPart.Compare; part <= TxnPart.Failure; part++) {
      const branch = branches[part === TxnPart.Failure ? 1 : 0];
      cursor.rewind();
      for (let remaining = counts[part]!; remaining > 0 && this.error === null; ) {
        if (cursor.next() !== part) continue;
        remaining--;
        if (part === TxnPart.Compare) this.#readCompare();
        else if (this.#readOp(branch) === OpField.Txn) {
          // Each level is two messages: the operation and its transaction.
          checkDepth(2 * level);
          const op = this.#beginField(part);
          const txn = this.#beginField(OpField.Txn);
          cursor.enter();
          const nested = yield* this.#readTxn(maxOps - count, level + 1);
          if (nested === undefined) return undefined;
          cursor.leave();
          this.#output.end(txn);
          this.#output.end(op);
          branch.nested.push(nested);
        }
        if (this.#needsDecoding) return undefined;
        yield ELEMENT_COST_US;
      }
    }
    if (this.error !== null) return undefined;
    for (const branch of branches) {
      if (branch.needsMerge && !this.#hasConflict) this.#hasConflict = !(yield* branch.merge());
    }
    return branches;
  }

  #readCompare(): void {
    const { bytes, start, end } = this.#cursor;
    if (compareHasKey(bytes, start, end)) this.#copyElement(Compare_DESCRIPTOR, start, end);
    else this.error = Errors.EmptyKey;
  }

  /** Returns the operation's `OpField`. The caller must read a nested transaction. */
  #readOp(branch: Branch): number {
    const cursor = this.#cursor;
    const { start, end } = cursor;
    cursor.hasSkippedFields = false;
    const field = cursor.readOp();
    if (cursor.hasSkippedFields) {
      this.#needsDecoding = true;
      return OpField.None;
    }
    // As in etcd, a request that contains a nested transaction is never treated as read-only.
    this.isReadOnly &&= field === OpField.Range;
    if (field === OpField.Txn) return field;
    this.error = this.#validateOp(branch);
    this.#copyElement(RequestOp_DESCRIPTOR, start, end);
    return field;
  }

  #validateOp(branch: Branch): RpcError | null {
    const { field, bytes, start, end } = this.#cursor;
    if (field === OpField.Range) {
      viewRange(bytes, start, end, range);
      this.isSerializable &&= range.serializable;
      this.hasExplicitRevision ||= range.revision !== 0;
      if (range.revision > 0) this.oldestRevision = Math.min(this.oldestRevision, range.revision);
      return checkRangeView(range);
    }
    this.mayWrite = true;
    if (field === OpField.Put) {
      viewPut(bytes, start, end, put);
      branch.puts.push(latin1(bytes, put.keyStart, put.keyEnd));
      return checkPutView(put);
    }
    // etcd returns this error for an operation that has no request set.
    if (field === OpField.None) return Errors.KeyNotFound;
    viewDelete(bytes, start, end, deletion);
    const from = latin1(bytes, deletion.keyStart, deletion.keyEnd);
    const to = decodeRangeEnd(bytes, deletion.rangeEndStart, deletion.rangeEndEnd);
    branch.deletions.push({ from, to: to === "" ? `${from}\0` : to });
    return from === "" ? Errors.EmptyKey : null;
  }

  /** Appends the current compare or operation, which is at `start`, in its canonical encoding. */
  #copyElement(descriptor: MessageDescriptor, start: number, end: number): void {
    const { bytes, part } = this.#cursor;
    const form = CanonicalForm.of(descriptor);
    if (form.matches(bytes, start, end)) this.#writeField(part, bytes, start, end);
    else {
      const converted = form.convert(bytes, start, end);
      this.#writeField(part, converted, 0, converted.length);
    }
  }

  #writeField(field: number, bytes: Uint8Array, start: number, end: number): void {
    const output = this.#output;
    output.ensure(1 + sizeDelimited(end - start));
    output.bytes[output.length] = tagOf(field);
    const at = writeUint32(output.bytes, output.length + 1, end - start);
    output.length = copyRange(output.bytes, at, bytes, start, end);
  }

  #beginField(field: number): Nesting {
    const output = this.#output;
    output.ensure(1);
    output.bytes[output.length++] = tagOf(field);
    return output.begin();
  }
}

/** Returns the one-byte tag of a length-delimited field. */
function tagOf(field: number): number {
  return (field << 3) | 2;
}

type Branches = readonly [success: Branch, failure: Branch];

interface Deletion {
  readonly from: string;
  readonly to: string | undefined;
}

/** The keys that a branch changes. Those of nested transactions are included after `merge`. */
class Branch {
  readonly puts: string[] = [];
  readonly deletions: Deletion[] = [];
  readonly nested: Branches[] = [];
  /** The first `#indexedCount` deletions. They are indexed only when a put is checked. */
  readonly #deletedRanges = new IntervalTree<null>();
  #indexedCount = 0;

  get needsMerge(): boolean {
    const { puts, deletions, nested } = this;
    return nested.length > 0 || (puts.length > 0 && puts.length + deletions.length > 1);
  }

  /**
   * Adds the changes of the nested transactions. Returns false if the branch puts a key twice, or
   * both puts and deletes it, because the result would depend on the order of operations.
   *
   * The two branches of a transaction may change the same key, since only one runs. Deletes may
   * overlap. As in etcd, a nested transaction may delete a key that an earlier nested transaction
   * put.
   */
  *merge(): Steps<boolean> {
    const { puts, deletions } = this;
    const ownPuts = puts.splice(0);
    const putKeys = new KeyedSet<string>();
    const isChanged = (key: string): boolean => putKeys.has(key) || this.#deletedRanges.has(key);
    for (const [success, failure] of this.nested.splice(0)) {
      const nestedPuts = success.puts.concat(failure.puts);
      while (nestedPuts.length > 0 && this.#indexNextDeletion()) yield CHANGE_COST_US;
      for (const key of nestedPuts) {
        if (isChanged(key)) return false;
        yield CHANGE_COST_US;
      }
      for (const key of nestedPuts) {
        putKeys.add(key);
        puts.push(key);
        yield CHANGE_COST_US;
      }
      pushAll(deletions, success.deletions);
      pushAll(deletions, failure.deletions);
    }
    while (ownPuts.length > 0 && this.#indexNextDeletion()) yield CHANGE_COST_US;
    for (const key of ownPuts) {
      if (isChanged(key)) return false;
      putKeys.add(key);
      puts.push(key);
      yield CHANGE_COST_US;
    }
    return true;
  }

  /** Returns false if all deletions are indexed already. */
  #indexNextDeletion(): boolean {
    if (this.#indexedCount === this.deletions.length) return false;
    const { from, to } = this.deletions[this.#indexedCount++]!;
    this.#deletedRanges.set(from, to, null);
    return true;
  }
}
