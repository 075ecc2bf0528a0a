// Watch edge cases and misbehaving clients. Each client must get a clear response, and no other
// client may be affected.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultWatchLimits } from "../../../src/state/watch/watcher.ts";
import {
  decodePutResponse,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeCompactionResponse,
  encodeCompactionRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import type { WatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import type { MemberApi } from "../member-api.ts";
import { startSingleMember } from "../test-cluster.ts";
import { WatchClient } from "./watch-client.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const key = bytes("k");

function put(member: MemberApi, value: Uint8Array = key): number {
  const request = encodePutRequest({ key, value });
  return member.invoke("/etcdserverpb.KV/Put", request, decodePutResponse).header!.revision;
}

function client(member: MemberApi): WatchClient {
  return new WatchClient(member.member, member.methods);
}

function revisions(received: readonly { response: WatchResponse }[]): number[] {
  return received.flatMap(({ response }) => response.events.map((event) => event.kv!.modRevision));
}

test("a watcher that never reads uses bounded memory, and delays no other watcher", () => {
  const member = startSingleMember();
  const [stuck, other] = [client(member), client(member)];
  stuck.call.readsImmediately = false;
  const [stuckWatch, otherWatch] = [stuck.watch({ key }), other.watch({ key })];
  member.world.runFor(100);
  const value = new Uint8Array(64 * 1024);
  const written = Array.from({ length: 200 }, () => {
    const revision = put(member, value);
    // The event arrives immediately, despite the stuck watcher.
    member.world.runFor(1);
    assert.equal(revisions(otherWatch.received).at(-1), revision);
    return revision;
  });
  const { maxStreamBytes, responseBytes } = defaultWatchLimits(0);
  assert.ok(stuck.call.queuedBytes <= maxStreamBytes + responseBytes, `${stuck.call.queuedBytes}`);
  stuck.call.readsImmediately = true;
  stuck.call.read(Number.POSITIVE_INFINITY);
  member.world.runFor(1000);
  assert.deepEqual(revisions(stuckWatch.received), written);
});

test("a watcher of a compacted revision is canceled with the compact revision", () => {
  const member = startSingleMember();
  for (let i = 0; i < 5; i++) put(member);
  const request = encodeCompactionRequest({ revision: 4 });
  member.invoke("/etcdserverpb.KV/Compact", request, decodeCompactionResponse);
  const stream = client(member);
  const [compacted, available] = [
    stream.watch({ key, startRevision: 3 }),
    stream.watch({ key, startRevision: 4 }),
  ];
  member.world.runFor(100);
  assert.equal(compacted.received[0]?.response.created, true);
  const last = compacted.received.at(-1)!.response;
  assert.deepEqual(
    [last.canceled, last.compactRevision, last.header?.revision, last.cancelReason],
    [true, 4, 0, ""],
  );
  assert.deepEqual(revisions(available.received), [4, 5, 6]);
});

test("a watcher of a future revision gets no earlier events", () => {
  const member = startSingleMember();
  const watch = client(member).watch({ key, startRevision: 5 });
  for (let i = 0; i < 5; i++) put(member);
  member.world.runFor(100);
  assert.deepEqual(revisions(watch.received), [5, 6]);
});

test("a stream reports progress only once all its watchers have reached their start revisions", () => {
  const member = startSingleMember();
  const stream = client(member);
  const [now, later] = [stream.watch({ key }), stream.watch({ key, startRevision: 2 })];
  const isNotified = (): boolean => {
    stream.requestProgress();
    member.world.runFor(100);
    const last = now.received.at(-1)!.response;
    return last.watchId === -1 && last.events.length === 0;
  };
  assert.ok(!isNotified());
  put(member);
  assert.ok(isNotified());
  assert.deepEqual([revisions(now.received), revisions(later.received)], [[2], [2]]);
});

test("a stream with many watchers coalesces simultaneous progress requests", () => {
  const member = startSingleMember();
  const stream = client(member);
  const watches = Array.from({ length: 1000 }, () => stream.watch({ key }));
  member.world.runFor(100);
  for (let i = 0; i < 1000; i++) stream.requestProgress();
  member.world.runFor(100);
  for (const { received } of watches) assert.equal(received.length, 2);
});

test("one stream can have 10,000 watchers with distinct IDs", () => {
  const member = startSingleMember();
  const stream = client(member);
  const watches = Array.from({ length: 10_000 }, () => stream.watch({ key }));
  member.world.runFor(100);
  assert.equal(new Set(watches.map(({ id }) => id)).size, 10_000);
  const revision = put(member);
  member.world.runFor(100);
  for (const watch of watches) assert.deepEqual(revisions(watch.received), [revision]);
  for (const watch of watches) stream.cancel(watch.id!);
  member.world.runFor(100);
  assert.equal(stream.live.size, 0);
  put(member);
  member.world.runFor(100);
  for (const watch of watches) assert.equal(watch.received.at(-1)?.response.canceled, true);
});

test("an invalid watcher gets one response with both created and canceled set, as in etcd", () => {
  const member = startSingleMember();
  const stream = client(member);
  const first = stream.watch({ key, watchId: 7 });
  const rejected = [
    stream.watch({ key, watchId: 7 }),
    stream.watch({ key: bytes("b"), rangeEnd: bytes("a") }),
    stream.watch({ key, startRevision: -1 }),
  ].map(({ received }) => received[0]!.response);
  assert.deepEqual(
    rejected.map(({ created, canceled, watchId }) => [created, canceled, watchId]),
    Array(3).fill([true, true, -1]),
  );
  assert.deepEqual(
    rejected.map(({ cancelReason }) => cancelReason),
    [
      "mvcc: duplicate watch ID provided on the WatchStream",
      "mvcc: watcher range is empty",
      "etcdserver: mvcc: required revision has been compacted",
    ],
  );
  const revision = put(member);
  member.world.runFor(100);
  assert.deepEqual(revisions(first.received), [revision]);
  // Canceling an unknown ID has no effect, and a canceled ID may be reused.
  stream.cancel(99);
  stream.cancel(7);
  assert.equal(stream.watch({ key, watchId: 7 }).id, 7);
});

test("catch-up responses carry the store's current revision, as in etcd", () => {
  const member = startSingleMember();
  let current = 0;
  for (let i = 0; i < 1100; i++) current = put(member);
  const watch = client(member).watch({ key, startRevision: 1 });
  member.world.runFor(1000);
  const responses = watch.received.filter(({ response }) => response.events.length > 0);
  assert.ok(responses.length > 1);
  for (const { response } of responses) assert.equal(response.header?.revision, current);
});
