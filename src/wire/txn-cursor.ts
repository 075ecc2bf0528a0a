// Reads an encoded TxnRequest in place. Validation, permission checks, cost estimates and apply all
// use this cursor, so they cannot disagree about which operations a transaction contains.
//
//   TxnRequest   compare   success: put   success: txn{ compare   success: range }   failure: …
//   next         Compare   Success        Success                                    Failure
//   nextLeaf     compare   put                          compare   range              …
//
// The cursor does not recurse, and all its state is in its fields, so a job can pause between any
// two calls. It allocates only when it enters a nested transaction.

import { EMPTY_BYTES, Reader } from "./protobuf/reader.ts";

/** The repeated fields of TxnRequest. */
export const TxnPart = { End: 0, Compare: 1, Success: 2, Failure: 3 } as const;
export type TxnPart = (typeof TxnPart)[keyof typeof TxnPart];

/** The fields of RequestOp and ResponseOp. */
export const OpField = { None: 0, Range: 1, Put: 2, DeleteRange: 3, Txn: 4 } as const;

const LENGTH_DELIMITED = 2;

/** Shared by all cursors, because it holds no state between calls. */
const reader = new Reader(EMPTY_BYTES, 0, 0);

/** The methods that read throw ProtoError if the request is malformed. */
export class TxnCursor {
  bytes: Uint8Array = EMPTY_BYTES;
  /** The list that the current element belongs to. */
  part: TxnPart = TxnPart.End;
  /** The `OpField` of the current element, once `readOp` has read it. None for a compare. */
  field: number = OpField.None;
  /** The current element is `bytes[start … end)`, without its tag and length. */
  start = 0;
  end = 0;
  /** True once the cursor has skipped an unknown field, or a request that a later one replaced. */
  hasSkippedFields = false;
  /** The bounds of the transaction being read, and the position of its next element. */
  #txnStart = 0;
  #txnEnd = 0;
  #at = 0;
  /** The bounds and position of each enclosing transaction, innermost last. */
  #outer: number[] | undefined;

  /** Positions the cursor before the first element of the TxnRequest `bytes[start … end)`. */
  constructor(bytes: Uint8Array = EMPTY_BYTES, start = 0, end = 0) {
    this.reset(bytes, start, end);
  }

  /** Prepares the cursor for another request, without an allocation. */
  reset(bytes: Uint8Array, start: number, end: number): void {
    this.bytes = bytes;
    this.hasSkippedFields = false;
    this.#txnStart = this.#at = start;
    this.#txnEnd = end;
    this.#outer = undefined;
  }

  /** Advances to the next compare or operation of the current transaction, in wire order. */
  next(): TxnPart {
    const r = reader;
    r.reset(this.bytes, this.#at, this.#txnEnd);
    this.field = OpField.None;
    this.part = this.#readField(r, TxnPart.Failure) as TxnPart;
    this.#at = r.at;
    return this.part;
  }

  /**
   * Reads the current operation, narrows `start` and `end` to its request, and returns its `field`.
   * RequestOp is a oneof, so the last request counts if there are several.
   */
  readOp(): number {
    const r = reader;
    r.reset(this.bytes, this.start, this.end);
    while (r.at < r.end) {
      const field = this.#readField(r, OpField.Txn);
      if (field === OpField.None) break;
      if (this.field !== OpField.None) this.hasSkippedFields = true;
      this.field = field;
    }
    return this.field;
  }

  /** Descends into the nested transaction that `readOp` has just returned. */
  enter(): void {
    this.#outer ??= [];
    this.#outer.push(this.#txnStart, this.#txnEnd, this.#at);
    this.#txnStart = this.#at = this.start;
    this.#txnEnd = this.end;
  }

  /** Continues after the current nested transaction. Returns false in the outermost one. */
  leave(): boolean {
    const outer = this.#outer;
    if (outer === undefined || outer.length === 0) return false;
    this.#at = outer.pop()!;
    this.#txnEnd = outer.pop()!;
    this.#txnStart = outer.pop()!;
    return true;
  }

  /** Returns to the beginning of the current transaction. */
  rewind(): void {
    this.#at = this.#txnStart;
  }

  /**
   * Advances to the next compare, range, put or delete, in both branches and at any depth. Returns
   * false at the end of the request. A whole request takes less than 2 ms, because the API limits
   * it to about ten thousand operations.
   */
  nextLeaf(): boolean {
    for (;;) {
      const part = this.next();
      if (part === TxnPart.Compare) return true;
      if (part === TxnPart.End) {
        if (!this.leave()) return false;
      } else if (this.readOp() === OpField.Txn) this.enter();
      else if (this.field !== OpField.None) return true;
    }
  }

  /**
   * Finds the next message field with a number up to `maxField`, sets `start` and `end` to it, and
   * returns its number. Returns 0 if there is none.
   */
  #readField(r: Reader, maxField: number): number {
    while (r.at < r.end) {
      const tag = r.tag();
      if ((tag & 7) === LENGTH_DELIMITED && tag >>> 3 <= maxField) {
        const length = r.length();
        this.start = r.at;
        this.end = r.at += length;
        return tag >>> 3;
      }
      r.skip(tag);
      this.hasSkippedFields = true;
    }
    return 0;
  }
}
