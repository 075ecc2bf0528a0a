// Watch edge cases and misbehaving clients. Each client must get a clear response, and no other
// client may be affected.

import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultWatchLimits, SOCKET_WRITE_COST } from "../../../src/state/watch/watcher.ts";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeCompactionResponse,
  encodeCompactionRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
  type WatchResponse,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeStream } from "../../support/fake-call.ts";
import type { MemberApi } from "../member-api.ts";
import { startSingleMember } from "../test-cluster.ts";
import { WatchClient } from "./watch-client.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const key = bytes("k");
const PREFIX = { key: bytes("a/"), rangeEnd: bytes("a0") };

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

test("as in etcd, a client gets a response when it cancels a compacted watcher", () => {
  const member = startSingleMember();
  for (let i = 0; i < 5; i++) put(member);
  member.complete(Paths.KV.Compact, encodeCompactionRequest({ revision: 4 }));
  const canceled: boolean[] = [];
  const call = new FakeStream((message) => canceled.push(decodeWatchResponse(message).canceled));
  const handler = member.open(Paths.Watch.Watch, call);
  const cancelRequest = { watchId: 0n };
  for (const request of [
    { createRequest: { key, startRevision: 3 } },
    { cancelRequest },
    { cancelRequest },
  ]) {
    const message = encodeWatchRequest(request);
    handler.onMessage(message, 0, message.length);
    member.world.runFor(100);
  }
  assert.deepEqual(canceled, [false, true, true]);
});

test("watch IDs above 2^53 are exact, because a client may use a time in nanoseconds", () => {
  const member = startSingleMember();
  const stream = client(member);
  const ids = [1_799_000_000_000_000_001n, 1_799_000_000_000_000_002n];
  const watches = ids.map((watchId) => stream.watch({ key, watchId }));
  const revision = put(member);
  member.world.runFor(100);
  assert.deepEqual(
    watches.map(({ id }) => id),
    ids,
  );
  for (const { received } of watches) assert.deepEqual(revisions(received), [revision]);
});

test("a synced watcher gets one response per revision, even if they were committed together", () => {
  const member = startSingleMember();
  const watch = client(member).watch({ key });
  for (let i = 0; i < 20; i++) member.call(Paths.KV.Put, encodePutRequest({ key }));
  member.world.runFor(100);
  const eventCounts = watch.received.slice(1).map(({ response }) => response.events.length);
  assert.deepEqual(eventCounts, Array(20).fill(1));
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
    return last.watchId === -1n && last.events.length === 0;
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
  const first = stream.watch({ key, watchId: 7n });
  const rejected = [
    stream.watch({ key, watchId: 7n }),
    stream.watch({ key: bytes("b"), rangeEnd: bytes("a") }),
    stream.watch({ key, startRevision: -1 }),
  ].map(({ received }) => received[0]!.response);
  assert.deepEqual(
    rejected.map(({ created, canceled, watchId }) => [created, canceled, watchId]),
    Array(3).fill([true, true, -1n]),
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
  stream.cancel(99n);
  stream.cancel(7n);
  assert.equal(stream.watch({ key, watchId: 7n }).id, 7n);
});

test("a client that resumes after the revision in each header misses no event", () => {
  const member = startSingleMember();
  const written = [put(member)];
  const other = encodePutRequest({ key: bytes("other") });
  for (let i = 0; i < 1200; i++) member.call(Paths.KV.Put, other);
  for (let i = 0; i < 10; i++) written.push(put(member, new Uint8Array(100_000)));
  const current = member.invoke(Paths.KV.Put, other, decodePutResponse).header!.revision;
  const seen: number[] = [];
  const headers: number[] = [];
  for (let startRevision = 1; startRevision <= current; startRevision = headers.at(-1)! + 1) {
    const watch = client(member).watch({ key, startRevision });
    member.world.runFor(1000);
    const first = watch.received[1]!;
    seen.push(...revisions([first]));
    headers.push(first.response.header!.revision);
  }
  assert.deepEqual(seen, written);
  assert.ok(headers.length > 2, "the backlog was not split by both of its limits");
  assert.equal(headers.at(-1), current, "as in etcd, the last header has the current revision");
});

function putKey(member: MemberApi, name: string, valueBytes = 1): number {
  const request = encodePutRequest({ key: bytes(name), value: new Uint8Array(valueBytes) });
  return member.invoke(Paths.KV.Put, request, decodePutResponse).header!.revision;
}

test("a watcher that skips a quiet period does not take the next one in its round along", () => {
  const member = startSingleMember();
  const { watch, state } = member.member;
  Object.assign(watch.limits, { sliceRecords: 100, sliceBytes: 100_000, responseBytes: 25_000 });
  const fill = (count: number, name: string, valueBytes?: number) =>
    Array.from({ length: count }, () => putKey(member, name, valueBytes));
  fill(52, "other");
  fill(10, "hot", 12_000);
  fill(70, "other");
  const written = fill(3, "k");
  fill(5, "other");
  fill(1, "quiet");
  // These make a slice take several steps, during which the quiet watcher moves past the last one.
  for (let n = 0; n < 50; n++) client(member).watch({ key: bytes("hot"), startRevision: 2 });
  client(member).watch({ key: bytes("quiet"), startRevision: 2, prevKv: true });
  watch.continueCatchUp();
  state.compaction.schedule(watch.oldestUnsentRevision(), "auto-maintenance");
  const last = client(member).watch({ key, startRevision: written[0]! - 1 });
  member.world.runFor(5000);
  assert.deepEqual(revisions(last.received), written);
});

test("the scans of large quiet ranges do not delay the watcher of a single key", () => {
  const member = startSingleMember();
  const { watch, state } = member.member;
  for (let n = 0; n < 3000; n++)
    member.call(Paths.KV.Put, encodePutRequest({ key: bytes(`a/${n}`) }));
  const startRevision = putKey(member, "other") + 1;
  putKey(member, "other");
  state.compaction.schedule(putKey(member, "other"), "auto-maintenance");
  const revision = put(member);
  const stream = client(member);
  // Each range is larger than the previous one, so it cannot reuse that one's result.
  for (let n = 100; n < 200; n++)
    stream.watch({ key: bytes("a/"), rangeEnd: bytes(`b${n}`), startRevision });
  const single = client(member).watch({ key, startRevision });
  for (let step = 0; step < 5; step++) watch.continueCatchUp();
  assert.deepEqual(revisions(single.received), [revision]);
});

/** Deletes 20 keys in a revision that counts as large, and returns that revision. */
function deleteManyKeys(member: MemberApi): number {
  Object.assign(member.member.watch.limits, { largeRevisionRecords: 3, sliceRecords: 4 });
  for (let n = 0; n < 20; n++) putKey(member, `a/${n}`);
  putKey(member, "a/0");
  const request = encodeDeleteRangeRequest(PREFIX);
  return member.invoke(Paths.KV.DeleteRange, request, decodeDeleteRangeResponse).header!.revision;
}

test("a large delete keeps its previous values if an automatic compaction passes it midway", () => {
  const member = startSingleMember();
  const { watch, state, mvcc } = member.member;
  const startRevision = deleteManyKeys(member);
  const later = putKey(member, "other");
  const watcher = client(member).watch({ ...PREFIX, startRevision, prevKv: true });
  for (let step = 0; step < 2; step++) watch.continueCatchUp();
  assert.equal(mvcc.pins.count, 1, "the delete is not being read");
  state.compaction.schedule(later, "auto-maintenance");
  member.world.runFor(1000);
  const events = watcher.received.flatMap(({ response }) => response.events);
  assert.equal(events.filter(({ prevKv }) => prevKv !== undefined).length, 20);
});

test("a watcher is canceled if a large delete is compacted while the slice before it is sent", () => {
  const member = startSingleMember();
  const { watch, state } = member.member;
  const deletedAt = deleteManyKeys(member);
  const later = putKey(member, "other");
  // Two watchers share a slice that holds one put and ends before the delete.
  const options = { ...PREFIX, startRevision: deletedAt - 1 };
  const stream = client(member);
  const watchers = [stream.watch(options), stream.watch(options)];
  Object.assign(watch.limits, { stepBudget: SOCKET_WRITE_COST + 1 });
  watch.continueCatchUp();
  const counts = watchers.map(({ received }) => revisions(received).length);
  assert.deepEqual(counts.sort(), [0, 1], "the slice is not half sent");
  state.compaction.schedule(later, "auto-maintenance");
  for (let step = 0; step < 1000; step++) state.compaction.step();
  member.world.runFor(1000);
  for (const { received } of watchers)
    assert.equal(received.at(-1)!.response.compactRevision, later);
});

test("a watcher with prev_kv that starts at an automatic compaction is sent to the next revision", () => {
  const member = startSingleMember();
  const [, compacted, next] = [put(member), put(member), put(member)];
  member.member.state.compaction.schedule(compacted, "auto-maintenance");
  const watchFrom = (startRevision: number, prevKv: boolean) => {
    const { received } = client(member).watch({ key, startRevision, prevKv });
    member.world.runFor(100);
    return received;
  };
  assert.deepEqual(revisions(watchFrom(compacted, false)), [compacted, next]);
  const canceled = watchFrom(compacted, true);
  assert.deepEqual([revisions(canceled), canceled.at(-1)!.response.compactRevision], [[], next]);
  assert.equal(watchFrom(next, true).at(-1)!.response.events[0]!.prevKv!.modRevision, compacted);
});
