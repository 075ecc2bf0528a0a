import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { encodeDeleteRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../wire/generated/messages/rpc-txn.ts";
import {
  decodeLeaderResponse,
  encodeLeaderRequest,
} from "../../wire/generated/messages/v3election.ts";
import { encodeLockRequest } from "../../wire/generated/messages/v3lock.ts";
import { Paths } from "../../wire/generated/services.ts";
import { serviceContext } from "../api.ts";
import { searchQueue } from "./lock-queue.ts";

/** More keys than one time slice scans. */
const KEYS = 10_000;
const KEYS_PER_TXN = 1000;

const name = Buffer.from("queue");
const keyOf = (at: number): Buffer => Buffer.from(`queue/${String(at).padStart(6, "0")}`);

/** Creates the keys in descending batches, one revision per transaction. */
function serverWithQueue() {
  const server = startSingleMember({ maxTxnOps: KEYS_PER_TXN });
  for (let first = KEYS - KEYS_PER_TXN; first >= 0; first -= KEYS_PER_TXN) {
    const success = Array.from({ length: KEYS_PER_TXN }, (_, at) => ({
      requestPut: { key: keyOf(first + at) },
    }));
    const call = server.call(Paths.KV.Txn, encodeTxnRequest({ success }));
    server.world.runUntil(() => call.isDone, 60_000);
  }
  return server;
}

test("a long queue is searched in slices, even if the holder leaves during the search", () => {
  const server = serverWithQueue();
  const oldest = KEYS - KEYS_PER_TXN;
  const call = server.call(Paths.Election.Leader, encodeLeaderRequest({ name }));
  assert.equal(server.member.mvcc.pins.count, 1, "the search must still be running");
  const deletion = encodeDeleteRangeRequest({ key: keyOf(oldest) });
  const gone = server.call(Paths.KV.DeleteRange, deletion);
  server.world.runUntil(() => call.isDone && gone.isDone, 60_000);
  assert.deepEqual(Buffer.from(decodeLeaderResponse(call.response!).kv!.key), keyOf(oldest));
  const later = new FakeUnary();
  let found: string | undefined;
  const { headers } = serviceContext(server.member);
  searchQueue({ ...server.member, headers }, later, { prefix: "queue/" }, (first) => {
    found = first?.key;
  });
  server.world.runFor(1000);
  assert.equal(found, String(keyOf(oldest + 1)));
  assert.equal(server.member.mvcc.pins.count, 0);
});

test("a lock is acquired even if its predecessor's key is deleted during the search", () => {
  const server = serverWithQueue();
  const call = server.call(Paths.Lock.Lock, encodeLockRequest({ name }));
  server.world.runUntil(() => server.member.mvcc.pins.count === 1, 60_000);
  const all = { key: keyOf(0), rangeEnd: keyOf(KEYS) };
  server.call(Paths.KV.DeleteRange, encodeDeleteRangeRequest(all));
  server.world.runUntil(() => call.isDone, 10_000);
  assert.ok(call.response !== undefined, call.error?.message ?? "still waiting for a deleted key");
});

test("a client that disconnects during the search leaves the queue", () => {
  const server = serverWithQueue();
  const call = server.call(Paths.Lock.Lock, encodeLockRequest({ name }));
  server.world.runUntil(() => server.member.mvcc.pins.count === 1, 60_000);
  const before = server.member.mvcc.index.liveCount;
  call.isCanceled = true;
  server.world.runFor(1000);
  assert.equal(server.member.mvcc.pins.count, 0);
  assert.equal(server.member.mvcc.index.liveCount, before - 1);
});
