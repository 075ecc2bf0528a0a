// Revisions that are larger than their requests. Neither applying one nor sending it to watchers
// may hold it in memory.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  decodeRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnResponse,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { Code } from "../../../src/wire/status.ts";
import type { MemberApi } from "../member-api.ts";
import { TestCluster } from "../test-cluster.ts";
import { type ClientWatch, WatchClient } from "./watch-client.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const PREFIX = { key: bytes("a/"), rangeEnd: bytes("a0") };
const VALUE_BYTES = 256 << 10;
const COUNT = 48;
const KEYS = Array.from({ length: COUNT }, (_, n) => bytes(`a/${100 + n}`));
const VALUES = KEYS.map((_, n) => Buffer.alloc(VALUE_BYTES, n));

/** Starts a member with 12 MiB of values under the prefix. */
function startWithValues(): { cluster: TestCluster; api: MemberApi } {
  const cluster = TestCluster.started({ size: 1 });
  const api = cluster.api(1);
  for (const [n, key] of KEYS.entries())
    api.invoke(Paths.KV.Put, encodePutRequest({ key, value: VALUES[n]! }), decodePutResponse);
  api.world.runFor(1000);
  return { cluster, api };
}

function deleteAll(api: MemberApi): number {
  const request = encodeDeleteRangeRequest(PREFIX);
  return api.invoke(Paths.KV.DeleteRange, request, decodeDeleteRangeResponse).header!.revision;
}

function eventResponses({ received }: ClientWatch) {
  return received.map(({ response }) => response).filter(({ events }) => events.length > 0);
}

function assertPreviousValues(watch: ClientWatch): void {
  const events = eventResponses(watch).flatMap((response) => response.events);
  assert.equal(events.length, COUNT);
  for (const [n, { prevKv }] of events.entries()) assert.ok(VALUES[n]!.equals(prevKv!.value));
}

function stalledWatch(api: MemberApi, fragment = false): [WatchClient, ClientWatch] {
  const client = new WatchClient(api.member, api.methods);
  const watch = client.watch({ ...PREFIX, prevKv: true, fragment });
  client.call.readsImmediately = false;
  deleteAll(api);
  api.world.runFor(1000);
  return [client, watch];
}

for (const fragment of [false, true]) {
  test(`previous values are read only as the client takes them (fragment: ${fragment})`, () => {
    const { api } = startWithValues();
    const [client, watch] = stalledWatch(api, fragment);
    // Its response must wait for the end of the revision.
    const later = client.watch({ key: bytes("other") });
    for (let round = 0; later.received.length === 0; round++) {
      assert.ok(round < 100 && client.call.queuedBytes < 3 << 20, `${client.call.queuedBytes}`);
      client.call.read(1);
      api.world.runFor(100);
    }
    assertPreviousValues(watch);
    assert.equal(eventResponses(watch).length > 1, fragment);
    assert.equal(api.member.mvcc.pins.count, 0);
  });
}

test("a stalled client's revision is released when it disconnects, or when history must go", () => {
  for (const isDisconnected of [true, false]) {
    const { api } = startWithValues();
    const { pins } = api.member.mvcc;
    const [client] = stalledWatch(api);
    assert.equal(pins.count, 1);
    if (isDisconnected) client.close();
    else pins.revoke();
    assert.equal(pins.count, 0);
    assert.equal(client.call.error?.code, isDisconnected ? undefined : Code.Unavailable);
  }
});

test("a transport that needs whole messages refuses only the watchers without fragments", () => {
  const { api } = startWithValues();
  const client = new WatchClient(api.member, api.methods);
  const whole = { beginMessage: undefined, sendPart: undefined, maxMessageBytes: 4 << 20 };
  Object.assign(client.call, whole);
  const refused = client.watch({ ...PREFIX, prevKv: true });
  const fragmented = client.watch({ ...PREFIX, prevKv: true, fragment: true });
  const revision = deleteAll(api);
  api.world.runFor(5000);
  const { canceled, cancelReason } = refused.received.at(-1)!.response;
  assert.ok(canceled);
  assert.match(cancelReason, new RegExp(`revision ${revision} take 13 MB.*fragment option`));
  assertPreviousValues(fragmented);
  assert.equal(client.call.heldBytes, 0);
});

test("values that a transaction keeps are generated until their commit, and survive a crash", () => {
  const { cluster, api } = startWithValues();
  const { backend, state } = api.member;
  const watch = new WatchClient(api.member, api.methods).watch(PREFIX);
  const assertValues = (member: MemberApi): void => {
    const { kvs } = member.invoke(Paths.KV.Range, encodeRangeRequest(PREFIX), decodeRangeResponse);
    assert.deepEqual(
      kvs.map(({ value, version }, n) => [VALUES[n]!.equals(value), version]),
      KEYS.map(() => [true, 2]),
    );
  };
  const success = KEYS.map((key) => ({ requestPut: { key, ignoreValue: true } }));
  const { header } = api.invoke(Paths.KV.Txn, encodeTxnRequest({ success }), decodeTxnResponse);
  assert.equal(backend.firstGeneratedRevision, header!.revision);
  state.compaction.schedule(header!.revision, "client");
  assert.equal(state.compaction.step(), "blocked");
  assertValues(api);
  api.world.runFor(5000);
  assert.equal(backend.firstGeneratedRevision, Number.POSITIVE_INFINITY);
  assert.deepEqual(
    eventResponses(watch).map(({ events }) => events.length),
    [COUNT],
  );
  cluster.crash(1);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  assertValues(cluster.api(1));
});

test("the tombstones of long keys are generated until their commit", () => {
  const cluster = TestCluster.started({ size: 1 });
  const api = cluster.api(1);
  const keys = KEYS.map((key) => Buffer.concat([key, VALUES[0]!]));
  for (const key of keys) api.invoke(Paths.KV.Put, encodePutRequest({ key }), decodePutResponse);
  const revision = deleteAll(api);
  assert.equal(api.member.backend.firstGeneratedRevision, revision);
  const assertEvents = ({ member, methods, world }: MemberApi): void => {
    const watch = new WatchClient(member, methods).watch({ ...PREFIX, startRevision: revision });
    world.runFor(5000);
    const [{ events } = assert.fail()] = eventResponses(watch);
    assert.deepEqual(
      events.map(({ kv }, n) => keys[n]!.equals(kv!.key)),
      keys.map(() => true),
    );
  };
  assertEvents(api);
  cluster.crash(1);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  assertEvents(cluster.api(1));
});
