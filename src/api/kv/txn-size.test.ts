// Tests responses that are read after their request has been applied.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { MemberApi } from "../../../test/simulation/member-api.ts";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import {
  decodeDeleteRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  SortOrder,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnResponse,
  encodeCompactionRequest,
  encodeTxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { ResponseSource, ResponseStream } from "../../wire/rpc.ts";
import { Code } from "../../wire/status.ts";

const KEYS = 8;
const VALUE_BYTES = 100_000;
const all = { key: Buffer.from("k"), rangeEnd: Buffer.from("l") };
const put = { requestPut: { key: Buffer.from("other") } };

/** A call whose client reads only when the test says so. */
class StalledCall extends FakeUnary {
  source: ResponseSource | undefined;
  sizeBytes = 0;
  abortedAfterWrite: boolean | undefined;

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    this.source = source;
    this.sizeBytes = sizeBytes;
    this.isCanceled = true;
    return { abort: () => (this.abortedAfterWrite = this.mayHaveWritten) };
  }

  readAll({ world }: MemberApi): Uint8Array {
    const source = this.source!;
    const message = new Uint8Array(this.sizeBytes);
    for (let at = 0; at < message.length; ) {
      const chunk = source.next(16_000);
      assert.ok(chunk.length < 16_000 + 2 * VALUE_BYTES);
      message.set(chunk, at);
      at += chunk.length;
      let isReady = chunk.length > 0;
      if (!isReady) source.whenReady!(() => (isReady = true));
      assert.ok(world.runUntil(() => isReady, 60_000));
    }
    source.close();
    return message;
  }
}

function fill(server: MemberApi, letter: string, valueBytes = VALUE_BYTES): MemberApi {
  const value = Buffer.alloc(valueBytes, letter);
  for (let at = 0; at < KEYS; at++)
    server.complete(Paths.KV.Put, encodePutRequest({ key: Buffer.from(`k${at}`), value }));
  return server;
}

function begin(server: MemberApi, path: string, request: Uint8Array): StalledCall {
  const call = new StalledCall();
  server.call(path, request, call);
  assert.ok(server.world.runUntil(() => call.source !== undefined, 60_000));
  return call;
}

/** Returns each key with the first letter of its value. */
function summary(kvs: readonly { key: Uint8Array; value: Uint8Array }[]): string {
  return kvs.map(({ key, value }) => Buffer.from([...key, ...value.subarray(0, 1)])).join(" ");
}

const ORIGINAL = "k0a k1a k2a k3a k4a k5a k6a k7a";

function overwriteAndCompact(server: MemberApi): void {
  fill(server, "z");
  const { revision } = server.member.status;
  server.complete(Paths.KV.Compact, encodeCompactionRequest({ revision }));
  server.world.runFor(1000);
}

test("each read of a streamed transaction sees the writes before it, and no later ones", () => {
  // No range but the last keeps its sorted keys.
  overrideLimits({ MAX_KEPT_SORT_BYTES: 1 });
  const server = fill(startSingleMember(), "a");
  const descending = { requestRange: { ...all, sortOrder: SortOrder.DESCEND } };
  const k1 = Buffer.from("k1");
  const success = [
    descending,
    {
      requestTxn: { success: [{ requestPut: { key: k1, value: Buffer.from("b"), prevKv: true } }] },
    },
    descending,
    { requestRange: { key: k1 } },
    { requestTxn: { success: [{ requestDeleteRange: { ...all, prevKv: true } }] } },
    { requestRange: all },
  ];
  const call = begin(server, Paths.KV.Txn, encodeTxnRequest({ success }));
  overwriteAndCompact(server);
  const [before, written, between, one, deleted, after] = decodeTxnResponse(
    call.readAll(server),
  ).responses;
  const changed = ORIGINAL.replace("k1a", "k1b");
  assert.equal(summary(before!.responseRange!.kvs.toReversed()), ORIGINAL);
  assert.equal(summary([written!.responseTxn!.responses[0]!.responsePut!.prevKv!]), "k1a");
  assert.equal(summary(between!.responseRange!.kvs.toReversed()), changed);
  assert.equal(summary(one!.responseRange!.kvs), "k1b");
  assert.equal(summary(deleted!.responseTxn!.responses[0]!.responseDeleteRange!.prevKvs), changed);
  assert.equal(after!.responseRange!.count, 0);
  assert.equal(server.member.mvcc.pins.count, 0);
});

test("the previous values of a delete are streamed, and outlive a compaction", () => {
  const server = fill(startSingleMember(), "a");
  const request = encodeDeleteRangeRequest({ ...all, prevKv: true });
  const call = begin(server, Paths.KV.DeleteRange, request);
  overwriteAndCompact(server);
  const { deleted, prevKvs } = decodeDeleteRangeResponse(call.readAll(server));
  assert.deepEqual([deleted, summary(prevKvs)], [KEYS, ORIGINAL]);
  assert.equal(server.member.mvcc.pins.count, 0);
});

test("a stalled response to a write is aborted, in a way that prevents a retry", () => {
  const server = fill(startSingleMember(), "a");
  const call = begin(
    server,
    Paths.KV.Txn,
    encodeTxnRequest({ success: [put, { requestRange: all }] }),
  );
  const { pins } = server.member.mvcc;
  assert.equal(pins.revoke(), 1);
  assert.deepEqual([call.abortedAfterWrite, call.error, pins.count], [true, undefined, 0]);
});

test("a transaction reads nothing before its client does, up to the size limit of gRPC", (t) => {
  const server = fill(startSingleMember({ maxTxnOps: 1000 }), "a", 1_000_000);
  const { mvcc } = server.member;
  const reads = [t.mock.method(mvcc, "loadRecord"), t.mock.method(mvcc.records, "copyRecords")];
  const ranges = (count: number) => Array.from({ length: count }, () => ({ requestRange: all }));
  const call = begin(server, Paths.KV.Txn, encodeTxnRequest({ success: [put, ...ranges(260)] }));
  assert.ok(call.sizeBytes > 260 * KEYS * 1_000_000);
  call.source!.close();

  const errorOf = (success: object[]) =>
    server.complete(Paths.KV.Txn, encodeTxnRequest({ success }), new StalledCall()).error!;
  assert.equal(errorOf(ranges(270)).code, Code.ResourceExhausted);
  const { code, message } = errorOf([put, ...ranges(270)]);
  assert.equal(code, Code.Unknown);
  assert.match(message, /may have been applied/);
  assert.deepEqual([...reads.map(({ mock }) => mock.callCount()), mvcc.pins.count], [0, 0, 0]);
});
