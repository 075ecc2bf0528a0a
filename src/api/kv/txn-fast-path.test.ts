// The Txn fast path must give the same result as decoding the request.

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { txn } from "../../../test/model/arbitraries.ts";
import { Job } from "../../base/job.ts";
import { txnCostBytes } from "../../state/accounting/quota.ts";
import type { SortOrder } from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnRequest,
  encodeTxnRequest,
  type RequestOpInit,
  type TxnRequestInit,
} from "../../wire/generated/messages/rpc-txn.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { TxnCheck } from "./txn-check.ts";
import { fastPathTxnCost } from "./txn-method.ts";

/** Returns the cost via decoding, -1 for an invalid or read-only request, or "unreadable". */
function decodedCost(bytes: Uint8Array, maxOps: number): number | "unreadable" {
  try {
    const encoded = encodeTxnRequest(decodeTxnRequest(bytes, 0, bytes.length));
    const check = Job.runSync(TxnCheck.run(encoded, 0, encoded.length, maxOps));
    if (check.error !== null || check.isReadOnly) return -1;
    return txnCostBytes(encoded, 0, encoded.length);
  } catch (error) {
    assert.ok(error instanceof ProtoError);
    return "unreadable";
  }
}

/** Asserts that both paths agree. Returns false if the fast path deferred to the decoder. */
function checkFastPath(bytes: Uint8Array, maxOps: number): boolean {
  let cost: number;
  try {
    cost = fastPathTxnCost(bytes, 0, bytes.length, maxOps);
  } catch (error) {
    assert.ok(error instanceof ProtoError);
    assert.equal(decodedCost(bytes, maxOps), "unreadable");
    return true;
  }
  if (cost >= 0) assert.equal(cost, decodedCost(bytes, maxOps));
  return cost >= 0;
}

const bytes = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text));
const put: RequestOpInit = { requestPut: { key: bytes("k"), value: bytes("v"), lease: 7n } };
const get: RequestOpInit = { requestRange: { key: bytes("k"), limit: 1 } };
const update: TxnRequestInit = {
  compare: [{ target: 2, result: 0, key: bytes("k"), modRevision: 5 }],
  success: [put],
  failure: [get],
};

test("the fast path agrees with decoding for random valid and corrupted transactions", () => {
  const corruption = fc.record({
    at: fc.nat(),
    byte: fc.nat(255),
    kind: fc.constantFrom("none", "none", "set", "cut", "insert", "twice"),
  });
  const request = fc.oneof(txn, fc.constant(update));
  fc.assert(
    fc.property(
      request,
      corruption,
      fc.integer({ min: 0, max: 4 }),
      (init, { at, byte, kind }, max) => {
        const whole = encodeTxnRequest(init);
        const offset = whole.length === 0 ? 0 : at % whole.length;
        const rest = whole.subarray(offset);
        if (kind === "none") checkFastPath(whole, max);
        else if (kind === "cut") checkFastPath(whole.subarray(0, offset), max);
        else if (kind === "twice") checkFastPath(Buffer.concat([whole, whole]), max);
        else {
          const suffix = kind === "set" ? rest.subarray(1) : rest;
          checkFastPath(
            Buffer.concat([whole.subarray(0, offset), Uint8Array.of(byte), suffix]),
            max,
          );
        }
      },
    ),
    { numRuns: 3000 },
  );
});

test("Kubernetes transactions take the fast path", () => {
  assert.ok(checkFastPath(encodeTxnRequest(update), 128));
  assert.ok(checkFastPath(encodeTxnRequest({ ...update, failure: [] }), 128));
  assert.ok(checkFastPath(encodeTxnRequest({ success: [get, put] }), 128));
});

test("other transactions are left to the decoder", () => {
  const assertSlowPath = (request: TxnRequestInit, maxOps = 128): void =>
    assert.equal(fastPathTxnCost(...whole(encodeTxnRequest(request)), maxOps), -1);
  const whole = (request: Uint8Array): [Uint8Array, number, number] => [request, 0, request.length];
  assertSlowPath({});
  assertSlowPath({ success: [get] });
  assertSlowPath({ success: [put, put] });
  assertSlowPath({ success: [put], failure: [{}] });
  assertSlowPath({ success: [put, { requestDeleteRange: { key: bytes("a") } }] });
  assertSlowPath({ success: [put, { requestTxn: update }] });
  assertSlowPath({ ...update, compare: [{ target: 2, key: bytes("") }] });
  assertSlowPath({ success: [{ requestPut: { key: bytes("") } }] });
  assertSlowPath({
    success: [{ requestPut: { key: bytes("k"), value: bytes("v"), ignoreValue: true } }],
  });
  assertSlowPath({
    success: [put, { requestRange: { key: bytes("k"), sortOrder: 9 as SortOrder } }],
  });
  assertSlowPath(update, 0);
  // One operation with a repeated field: success { put { key: "AB" } put { key: "AB" } }
  const repeatedPut = Buffer.concat([
    Uint8Array.of(0x12, 12),
    ...Array(2)
      .fill([0x12, 4, 10, 2, 65, 66])
      .map((b) => Uint8Array.from(b)),
  ]);
  assert.equal(fastPathTxnCost(...whole(repeatedPut), 128), -1);
});
