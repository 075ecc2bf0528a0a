import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { txn } from "../../test/model/arbitraries.ts";
import {
  decodeDeleteRangeRequest,
  decodePutRequest,
  decodeRangeRequest,
} from "./generated/messages/rpc-kv.ts";
import {
  decodeCompare,
  decodeTxnRequest,
  encodeRequestOp,
  encodeTxnRequest,
  type TxnRequest,
} from "./generated/messages/rpc-txn.ts";
import { OpField, TxnCursor, TxnPart } from "./txn-cursor.ts";

function decodedLeaves({ compare, success, failure }: TxnRequest): unknown[] {
  const ops = [...success, ...failure].flatMap((op) =>
    op.requestTxn === undefined
      ? [op.requestRange ?? op.requestPut ?? op.requestDeleteRange]
      : decodedLeaves(op.requestTxn),
  );
  return [...compare, ...ops].filter((leaf) => leaf !== undefined);
}

function cursorLeaves(bytes: Uint8Array): unknown[] {
  const leaves: unknown[] = [];
  const cursor = new TxnCursor(bytes, 0, bytes.length);
  while (cursor.nextLeaf()) {
    const { part, field, start, end } = cursor;
    if (part === TxnPart.Compare) leaves.push(decodeCompare(bytes, start, end));
    else if (field === OpField.Put) leaves.push(decodePutRequest(bytes, start, end));
    else if (field === OpField.Range) leaves.push(decodeRangeRequest(bytes, start, end));
    else leaves.push(decodeDeleteRangeRequest(bytes, start, end));
  }
  return leaves;
}

function assertAgreesWithDecoder(bytes: Uint8Array): void {
  assert.deepEqual(cursorLeaves(bytes), decodedLeaves(decodeTxnRequest(bytes, 0, bytes.length)));
}

test("the cursor finds the same compares and operations as the generated decoder", () => {
  fc.assert(
    fc.property(txn, (request) => assertAgreesWithDecoder(encodeTxnRequest(request))),
    { numRuns: 500 },
  );
});

test("the last request of an operation counts, and unknown fields are skipped", () => {
  const key = Uint8Array.of(1);
  const put = encodeRequestOp({ requestPut: { key } });
  const deletion = encodeRequestOp({ requestDeleteRange: { key } });
  const unknownVarint = [9 << 3, 1];
  for (const op of [
    [...put, ...deletion],
    [...deletion, ...put],
    [...put, ...unknownVarint],
  ]) {
    const bytes = Uint8Array.from([(TxnPart.Success << 3) | 2, op.length, ...op]);
    assertAgreesWithDecoder(bytes);
    const cursor = new TxnCursor(bytes, 0, bytes.length);
    assert.ok(cursor.nextLeaf() && cursor.hasSkippedFields);
  }
});
