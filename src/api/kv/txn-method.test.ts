// Large transactions are applied and encoded in time slices, which must not change their results.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { bytes } from "../../client/rpc/bytes.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeRangeResponse,
  encodePutRequest,
  encodeRangeRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnResponse,
  encodeTxnRequest,
  type RequestOpInit,
  type ResponseOp,
  type TxnRequestInit,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Code } from "../../wire/status.ts";

const COUNT = 3000;
const GROUP = 50;
const keyOf = (at: number): Uint8Array => bytes(`key ${at}`);

/** Puts `COUNT` keys in nested transactions, each of which also reads the whole key range. */
function largeTxn(): TxnRequestInit {
  const groups: RequestOpInit[] = [];
  for (let from = 0; from < COUNT; from += GROUP) {
    const success: RequestOpInit[] = [];
    for (let at = from; at < from + GROUP; at++) {
      success.push({ requestPut: { key: keyOf(at), value: keyOf(at), prevKv: true } });
    }
    const read = { requestRange: { key: bytes("key "), rangeEnd: bytes("key!"), limit: 2 } };
    groups.push({ requestTxn: { success: [...success.slice(1), read, success[0]!] } });
  }
  return { success: groups };
}

const nestedOf = ({ responseTxn }: ResponseOp): ResponseOp[] => responseTxn!.responses;

test("a large transaction returns the correct result for each nested transaction", () => {
  const server = startSingleMember();
  const old = encodePutRequest({ key: keyOf(7), value: bytes("old") });
  const putCall = server.call(Paths.KV.Put, old);
  server.world.runUntil(() => putCall.isDone, 10_000);
  const request = encodeTxnRequest(largeTxn());
  const calls = [1, 2].map(() => server.call(Paths.KV.Txn, request));
  assert.ok(calls.every((call) => !call.isDone));
  server.world.runUntil(() => calls.every((call) => call.isDone), 60_000);
  const [first, second] = calls.map((call) => decodeTxnResponse(call.response!));
  assert.equal(first!.responses.length, COUNT / GROUP);
  assert.ok(first!.succeeded && first!.responses.every((op) => op.responseTxn!.succeeded));
  const previous = first!.responses.flatMap(nestedOf).filter((op) => op.responsePut?.prevKv);
  assert.deepEqual(
    previous.map((op) => op.responsePut!.prevKv!.value),
    [bytes("old")],
  );
  for (const [group, op] of second!.responses.entries()) {
    const responses = nestedOf(op);
    assert.equal(responses[GROUP - 1]!.responseRange!.count, COUNT);
    assert.deepEqual(responses[GROUP]!.responsePut!.prevKv!.value, keyOf(GROUP * group));
  }
  assert.equal(second!.header!.revision, first!.header!.revision + 1);
});

test("a transaction with duplicated protobuf fields is normalized before it is proposed", () => {
  const server = startSingleMember();
  const part = (key: string): Uint8Array =>
    encodeTxnRequest({ success: [{ requestPut: { key: bytes(key), value: bytes("1") } }] });
  const failure = encodeTxnRequest({ failure: [{ requestPut: { key: bytes("c") } }] });
  // RequestOp { put { key: "d" } put { value: "2" } }
  const twice = Uint8Array.of(0x12, 10, 0x12, 3, 0x0a, 1, 100, 0x12, 3, 0x12, 1, 50);
  const request = Buffer.concat([part("a"), failure, part("b"), twice]);
  const call = server.call(Paths.KV.Txn, request);
  server.world.runUntil(() => call.isDone, 10_000);
  assert.equal(decodeTxnResponse(call.response!).responses.length, 3);
  const range = encodeRangeRequest({ key: bytes("d") });
  const [found] = server.invoke(Paths.KV.Range, range, decodeRangeResponse).kvs;
  assert.deepEqual(found!.value, bytes("2"));
});

test("oversized transactions are rejected without affecting concurrent ones", () => {
  const server = startSingleMember();
  const put = (at: number): RequestOpInit => ({ requestPut: { key: keyOf(at) } });
  const group = (from: number): RequestOpInit => ({
    requestTxn: { success: Array.from({ length: 120 }, (_, at) => put(from + at)) },
  });
  const success = Array.from({ length: 100 }, (_, at) => group(120 * at));
  const request = encodeTxnRequest({ success });
  const tooMany = Array.from({ length: 100 }, () => server.call(Paths.KV.Txn, request));
  const good = server.call(Paths.KV.Txn, encodeTxnRequest(largeTxn()));
  assert.ok(tooMany.every(({ error }) => error === Errors.TooManyOps));
  server.world.runUntil(() => good.isDone, 60_000);
  assert.equal(decodeTxnResponse(good.response!).responses.length, COUNT / GROUP);
  const encoded = encodeTxnRequest(largeTxn());
  const torn = server.call(Paths.KV.Txn, encoded.subarray(0, encoded.length - 1));
  assert.equal(torn.error!.code, Code.Internal);
});

test("a large transaction is checked in slices, after its request's buffer has been reused", () => {
  const server = startSingleMember();
  const { success } = largeTxn();
  const duplicate = { requestPut: { key: keyOf(COUNT - 1) } };
  const calls = [[...success!, duplicate], success].map((ops) => {
    const request = encodeTxnRequest({ success: ops });
    const call = server.call(Paths.KV.Txn, request);
    request.fill(0xff);
    assert.ok(!call.isDone, "the check took only one slice");
    return call;
  });
  server.world.runUntil(() => calls.every(({ isDone }) => isDone), 60_000);
  assert.equal(calls[0]!.error, Errors.DuplicateKey);
  assert.equal(decodeTxnResponse(calls[1]!.response!).responses.length, COUNT / GROUP);
  assert.equal(server.member.mvcc.index.liveCount, COUNT);
});
