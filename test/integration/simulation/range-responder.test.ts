// Tests large range responses. The member reads them in slices, one per event-loop iteration, and
// sends them in chunks.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Mvcc } from "../../../src/state/mvcc/mvcc.ts";
import { RangeResult, range } from "../../../src/state/range/range.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { encodeKeyValue } from "../../../src/wire/generated/messages/kv.ts";
import {
  decodeDeleteRangeResponse,
  decodePutResponse,
  decodeRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  type RangeRequestInit,
  type RangeResponse,
  SortOrder,
  SortTarget,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeRangeStreamResponse,
  decodeTxnResponse,
  encodeCompactionRequest,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RangeView, viewRange } from "../../../src/wire/kv-requests.ts";
import type { ResponseSource, ResponseStream } from "../../../src/wire/rpc.ts";
import { startSingleMember } from "../../simulation/test-cluster.ts";
import { FakeStream, FakeUnary } from "../../support/fake-call.ts";

const all = { key: Buffer.of(0), rangeEnd: Buffer.of(0) };

/** A call whose transport pulls the message chunk by chunk. */
class PullCall extends FakeUnary {
  chunkBytes: number[] = [];
  source: ResponseSource | undefined;
  isAborted = false;
  willRewind = false;
  sizeBytes = 0;
  heldBytes: number | undefined;
  readonly #chunks: Buffer[] = [];

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    this.source = source;
    this.sizeBytes = sizeBytes;
    this.heldBytes = source.heldBytes;
    this.isCanceled = true;
    const willRewind = (): boolean => this.willRewind;
    return {
      get willRewind() {
        return willRewind();
      },
      abort: () => (this.isAborted = true),
      failAfterMessage: (error) => (this.error = error),
    };
  }

  /** Simulates a client that reads up to `maxBytes`. Returns true if there is more. */
  take(maxBytes: number): boolean {
    const chunk = Buffer.from(this.source!.next(maxBytes));
    this.#chunks.push(chunk);
    this.chunkBytes.push(chunk.length);
    if (this.chunkBytes.reduce((sum, bytes) => sum + bytes, 0) < this.sizeBytes) return true;
    this.source!.close();
    this.response = Buffer.concat(this.#chunks);
    assert.equal(this.response.length, this.sizeBytes);
    return false;
  }
}

/** Creates a member whose values cycle through the given sizes. */
function filledMember(keys: number, valueBytes: readonly number[]) {
  const member = startSingleMember({ maxRequestBytes: 8 << 20 });
  for (let i = 0; i < keys; i++) {
    // Values sort in a different order than their keys.
    const value = Buffer.alloc(valueBytes[i % valueBytes.length]!, (i * 31) % 251);
    const key = Buffer.from(`key ${String(i).padStart(6, "0")}`);
    const call = member.call(Paths.KV.Put, encodePutRequest({ key, value }));
    if (i % 100 === 99 || i === keys - 1) {
      member.world.runUntil(() => call.isDone, 60_000);
      assert.ok(call.isDone);
    }
  }
  return member;
}

type Fixture = ReturnType<typeof filledMember>;

function startRange(member: Fixture, request: RangeRequestInit, call: FakeUnary): void {
  const method = member.methods.get(Paths.KV.Range);
  assert.ok(method?.kind === "unary");
  const bytes = encodeRangeRequest(request);
  method.handle(call, bytes, 0, bytes.length);
}

function rangeOf(
  member: Fixture,
  request: RangeRequestInit,
  call: FakeUnary = new FakeUnary(),
): RangeResponse {
  startRange(member, request, call);
  const pullCall = call instanceof PullCall ? call : undefined;
  member.world.runUntil(() => call.isDone || pullCall?.source !== undefined, 60_000);
  if (pullCall?.source !== undefined) while (pullCall.take(100_000));
  assert.ok(call.response !== undefined, call.error?.message);
  return decodeRangeResponse(call.response);
}

/** Returns the expected response, read in one step. */
function expected(member: Fixture, request: RangeRequestInit) {
  const bytes = encodeRangeRequest(request);
  const view = new RangeView();
  viewRange(bytes, 0, bytes.length, view);
  const result = new RangeResult();
  assert.equal(range(member.member.mvcc, bytes, view, result), null);
  const { more, total, revision } = result;
  return { kvs: result.kvs.views().map((kv) => Buffer.from(kv)), more, total, revision };
}

function check(member: Fixture, request: RangeRequestInit, response: RangeResponse): void {
  const { kvs, more, total, revision } = expected(member, request);
  assert.equal(response.kvs.length, kvs.length);
  response.kvs.forEach((kv, i) => {
    assert.ok(kvs[i]!.equals(encodeKeyValue(kv)), `number ${i}`);
  });
  assert.deepEqual([response.more, response.count], [more, total]);
  assert.equal(response.header?.revision, revision);
}

test("large ranges are correct in any order, with limits and at old revisions", () => {
  const member = filledMember(5000, [10, 300]);
  const requests: RangeRequestInit[] = [
    all,
    { ...all, limit: 4200 },
    { ...all, sortOrder: SortOrder.DESCEND, sortTarget: SortTarget.KEY },
    { ...all, sortOrder: SortOrder.ASCEND, sortTarget: SortTarget.VALUE, limit: 3000 },
    { ...all, sortOrder: SortOrder.DESCEND, sortTarget: SortTarget.MOD },
    { ...all, keysOnly: true },
    { ...all, countOnly: true },
    { ...all, revision: 4500 },
    { ...all, minModRevision: 700, limit: 3000 },
    { ...all, limit: 10 },
  ];
  for (const request of requests) {
    check(member, request, rangeOf(member, request));
    check(member, request, rangeOf(member, request, new FakeUnary()));
    check(member, request, rangeOf(member, request, new PullCall()));
  }
});

test("other requests run between slices, and the range does not see their writes", () => {
  const member = filledMember(6000, [100]);
  const before = expected(member, all);
  const call = new FakeUnary();
  startRange(member, all, call);
  assert.ok(!call.isDone);
  const key = Buffer.from("key 005999");
  const put = member.call(Paths.KV.Put, encodePutRequest({ key, value: Buffer.from("new") }));
  const single = member.call(Paths.KV.Range, encodeRangeRequest({ key }));
  member.world.runUntil(() => call.isDone || single.isDone, 60_000);
  assert.ok(single.isDone && !call.isDone, "the small request did not finish first");
  member.world.runUntil(() => call.isDone && put.isDone, 60_000);
  const response = decodeRangeResponse(call.response!);
  assert.deepEqual(response.kvs.map((kv) => kv.modRevision).at(-1), 6001);
  assert.equal(response.kvs.length, before.kvs.length);
});

test("a transaction reads and deletes many keys, in one buffer or streamed", () => {
  for (const valueBytes of [10, 600]) {
    const member = filledMember(3000, [valueBytes]);
    const kvs = Buffer.concat(expected(member, all).kvs);
    const success = [{ requestRange: all }, { requestDeleteRange: { ...all, prevKv: true } }];
    const call = new PullCall();
    member.call(Paths.KV.Txn, encodeTxnRequest({ success }), call);
    member.world.runUntil(() => call.isDone || call.source !== undefined, 60_000);
    assert.equal(call.source !== undefined, valueBytes === 600);
    if (call.source !== undefined) while (call.take(100_000));
    const [range, deletion] = decodeTxnResponse(call.response!).responses;
    const { count, kvs: found } = range!.responseRange!;
    const { deleted, prevKvs } = deletion!.responseDeleteRange!;
    assert.deepEqual([count, deleted], [3000, 3000]);
    for (const list of [found, prevKvs]) {
      assert.deepEqual(Buffer.concat(list.map((kv) => encodeKeyValue(kv))), kvs);
    }
  }
});

test("a range stops when its client disconnects, and no longer blocks compaction", () => {
  const member = filledMember(5000, [100]);
  const call = new FakeUnary();
  startRange(member, all, call);
  assert.equal(member.member.mvcc.pins.count, 1);
  call.isCanceled = true;
  member.world.runFor(1000);
  assert.equal(member.member.mvcc.pins.count, 0);
  assert.equal(call.response, undefined);
});

test("a large response is encoded as the client reads it, and does not see later writes", () => {
  const member = filledMember(5000, [10, 300]);
  const before = expected(member, all);
  const call = new PullCall();
  startRange(member, all, call);
  member.world.runUntil(() => call.source !== undefined, 60_000);
  for (let round = 0; call.take(50_000); round++) {
    // Change, delete and compact keys both before and after the reader's position.
    const key = Buffer.from(`key ${String((round * 397) % 5000).padStart(6, "0")}`);
    const value = Buffer.alloc(round * 50);
    member.call(Paths.KV.Put, encodePutRequest({ key, value }));
    const deletedKey = Buffer.from(`key ${String((round * 811) % 5000).padStart(6, "0")}`);
    member.call(Paths.KV.DeleteRange, encodeDeleteRangeRequest({ key: deletedKey }));
    const { currentRevision } = member.member.mvcc;
    member.call(Paths.KV.Compact, encodeCompactionRequest({ revision: currentRevision }));
    member.world.runFor(500);
  }
  assert.ok(call.chunkBytes.length > 10, `${call.chunkBytes.length} chunks`);
  for (const chunk of call.chunkBytes) assert.ok(chunk <= 50_000, `${chunk}`);
  const response = decodeRangeResponse(call.response!);
  assert.deepEqual(
    response.kvs.map((kv) => Buffer.from(encodeKeyValue(kv))),
    before.kvs,
  );
  assert.equal(response.count, before.total);
  member.world.runFor(5000);
  assert.equal(member.member.mvcc.pins.count, 0);
  assert.equal(member.member.state.compaction.current, undefined, "compaction did not finish");
});

test("a large response at an old revision includes records that have since been overwritten", () => {
  const member = filledMember(3000, [300]);
  const { currentRevision } = member.member.mvcc;
  for (let i = 0; i < 3000; i += 3) {
    const key = Buffer.from(`key ${String(i).padStart(6, "0")}`);
    member.call(Paths.KV.Put, encodePutRequest({ key, value: Buffer.alloc(i) }));
  }
  member.world.runFor(5000);
  const request = { ...all, revision: currentRevision };
  const call = new PullCall();
  check(member, request, rangeOf(member, request, call));
  assert.ok(call.chunkBytes.length > 5);
});

for (const [when, readable] of [
  ["the first", 0],
  ["a later", 2500],
] as const) {
  test(`an unreadable page in ${when} slice fails only the range`, () => {
    const member = startSingleMember({ maxTxnOps: 3000 });
    const { mvcc } = member.member;
    const puts = Array.from({ length: 3000 }, (_, i) => {
      return { requestPut: { key: Buffer.from(`key ${i}`), value: Buffer.alloc(100) } };
    });
    const write = encodeTxnRequest({ success: puts });
    member.invoke(Paths.KV.Txn, write, decodeTxnResponse);
    const revision = mvcc.currentRevision;
    let left = readable;
    mvcc.loadRecord = (...args) => {
      if (left-- === 0) throw new Error("read db: input/output error");
      Mvcc.prototype.loadRecord.apply(mvcc, args);
    };
    const call = new PullCall();
    // A sort by value reads records before the response begins.
    startRange(member, { ...all, revision, sortTarget: SortTarget.VALUE }, call);
    member.world.runUntil(() => call.isDone, 60_000);
    assert.match(call.error!.message, /because of an internal error/);
    assert.equal(mvcc.pins.count, 0, "the range still blocks compaction");
  });
}

test("aborting a slow reader ends its response and releases its pin", () => {
  const member = filledMember(3000, [300]);
  const call = new PullCall();
  startRange(member, all, call);
  member.world.runUntil(() => call.source !== undefined, 60_000);
  assert.ok(call.take(1000) && call.take(1000));
  member.member.mvcc.pins.revoke();
  assert.ok(call.isAborted);
  assert.equal(member.member.mvcc.pins.count, 0);
});

test("a half-sent response that loses its revision is padded to its size, and then fails", () => {
  const member = filledMember(3000, [300]);
  const readers = [1000, 1001].map((chunkBytes) => ({ chunkBytes, call: new PullCall() }));
  for (const { call } of readers) {
    startRange(member, all, call);
    member.world.runUntil(() => call.source !== undefined, 60_000);
    assert.ok(call.take(1000) && call.take(1000));
  }
  const { mvcc } = member.member;
  member.complete(Paths.KV.DeleteRange, encodeDeleteRangeRequest(all));
  member.complete(Paths.KV.Compact, encodeCompactionRequest({ revision: mvcc.currentRevision }));
  mvcc.pins.revoke();
  assert.equal(mvcc.pins.count, 0);
  for (const { chunkBytes, call } of readers) {
    while (call.take(chunkBytes));
    assert.deepEqual([call.error, call.isAborted], [Errors.Compacted, false]);
    assert.ok(decodeRangeResponse(call.response!).more, "the message looks like a whole result");
  }
});

const keyOf = (n: number): Buffer => Buffer.from(`key ${String(n).padStart(6, "0")}`);
const someKeys = { key: Buffer.from("key "), rangeEnd: Buffer.from("key!") };
const descending = { ...someKeys, sortOrder: SortOrder.DESCEND };
const putOf = (key: string) => ({ requestPut: { key: Buffer.from(key) } });
const READS = [
  ["a Range", Paths.KV.Range, encodeRangeRequest(someKeys)],
  ["a sorted Range", Paths.KV.Range, encodeRangeRequest(descending)],
  ["a Txn", Paths.KV.Txn, encodeTxnRequest({ success: [{ requestRange: someKeys }] })],
  [
    "a Txn with writes and several reads",
    Paths.KV.Txn,
    encodeTxnRequest({
      success: [
        putOf("a"),
        { requestRange: someKeys },
        { requestRange: { key: keyOf(99) } },
        { requestRange: descending },
        putOf("b"),
      ],
    }),
  ],
] as const;

/** Pauses a reader after its first keys, rewrites `changed`, and compacts with short space. */
function interrupt(path: string, request: Uint8Array, changed: Buffer, willRewind = false) {
  // Members with the same seed give the same response.
  const wanted = filledMember(100, [5000]).complete(path, request).response!;
  const member = filledMember(100, [5000]);
  const { mvcc, state } = member.member;
  const call = new PullCall();
  call.willRewind = willRewind;
  member.call(path, request, call);
  assert.ok(member.world.runUntil(() => call.source !== undefined, 60_000));
  assert.ok(call.take(20_000) && call.take(20_000));
  for (const key of [changed, Buffer.from("other")])
    member.complete(Paths.KV.Put, encodePutRequest({ key }));
  state.compaction.schedule(mvcc.currentRevision, "auto-maintenance");
  member.member.maintenance.compactor.wake();
  assert.equal(mvcc.pins.revoke(mvcc.compactRevision), 1);
  member.world.runFor(5000);
  assert.equal(state.compaction.current, undefined, "compaction did not finish");
  while (!call.isAborted && call.take(20_000)) member.world.runFor(10);
  assert.equal(mvcc.pins.count, 0);
  const hasFailed = call.isAborted || call.error === Errors.Compacted;
  assert.ok(hasFailed || Buffer.from(wanted).equals(call.response!), "the response has changed");
  return hasFailed ? "failed" : "survived";
}

for (const [name, path, request] of READS) {
  test(`${name} survives a revoked pin, unless a key that it has yet to read has changed`, () => {
    assert.equal(interrupt(path, request, Buffer.from("other")), "survived");
    assert.equal(interrupt(path, request, keyOf(50)), "failed");
  });
}

test("a key that has been read may change, unless the transport will read it again", () => {
  for (const [, path, request] of [READS[0], READS[2]]) {
    assert.equal(interrupt(path, request, keyOf(0)), "survived");
    assert.equal(interrupt(path, request, keyOf(0), /* willRewind */ true), "failed");
  }
});

test("one large value is not read before its client is ready, for a get or a put's prev_kv", (t) => {
  const member = filledMember(1, [1_400_000]);
  const { mvcc } = member.member;
  const reads = [t.mock.method(mvcc, "loadRecord"), t.mock.method(mvcc.records, "copyRecords")];
  const [get, put] = [new PullCall(), new PullCall()];
  startRange(member, { key: keyOf(0) }, get);
  member.call(Paths.KV.Put, encodePutRequest({ key: keyOf(0), prevKv: true }), put);
  assert.ok(member.world.runUntil(() => put.source !== undefined, 60_000));
  assert.deepEqual(
    reads.map(({ mock }) => mock.callCount()),
    [0, 0],
  );
  for (const call of [get, put]) while (call.take(16_000)) member.world.runFor(10);
  const { kvs, count } = decodeRangeResponse(get.response!);
  assert.deepEqual([count, kvs[0]!.value.length], [1, 1_400_000]);
  assert.deepEqual(decodePutResponse(put.response!).prevKv, kvs[0]);
  assert.equal(mvcc.pins.count, 0);
});

/** Merges the chunks that a stream has sent. */
class StreamedRange {
  readonly kvs: Buffer[] = [];
  more = false;
  count = 0;
  revision = 0;
  readonly call: FakeStream = new FakeStream((message) => {
    const { rangeResponse } = decodeRangeStreamResponse(message);
    for (const kv of rangeResponse!.kvs) this.kvs.push(Buffer.from(encodeKeyValue(kv)));
    if (rangeResponse!.header === undefined) return;
    this.revision = rangeResponse!.header.revision;
    this.more = rangeResponse!.more;
    this.count = rangeResponse!.count;
  });

  constructor(member: Fixture, request: RangeRequestInit, isFast = true) {
    this.call.readsImmediately = isFast;
    member.callServerStream(Paths.KV.RangeStream, encodeRangeRequest(request), this.call);
    member.world.runFor(1000);
  }
}

test("the merged chunks of RangeStream equal the Range response", () => {
  const member = filledMember(5000, [10, 2000]);
  const requests: RangeRequestInit[] = [
    all,
    { ...all, limit: 5000 },
    { ...all, limit: 2000 },
    { ...all, limit: 2000, revision: 4000 },
    { ...all, limit: 1, revision: 4000 },
    { ...all, countOnly: true },
    { ...all, countOnly: true, revision: 4000 },
    { ...all, keysOnly: true },
    { ...all, sortTarget: SortTarget.VALUE },
    { ...all, sortTarget: SortTarget.VALUE, countOnly: true },
    { key: Buffer.from("key 000100") },
    { key: Buffer.from("key 000100"), rangeEnd: Buffer.from("key 004000") },
    { key: Buffer.from("no such key") },
  ];
  for (const request of requests) {
    const found = new StreamedRange(member, request);
    assert.ok(found.call.hasEnded);
    const { kvs, more, total, revision } = expected(member, request);
    assert.deepEqual(found.kvs, kvs);
    assert.deepEqual([found.more, found.count, found.revision], [more, total, revision]);
    assert.equal(member.member.mvcc.pins.count, 0);
  }
});

test("RangeStream sends large values that have since been overwritten", () => {
  const member = filledMember(40, [900_000]);
  const { currentRevision } = member.member.mvcc;
  const request = { ...all, revision: currentRevision };
  const before = expected(member, request);
  const value = Buffer.from("new");
  for (let i = 0; i < 40; i++) {
    const key = Buffer.from(`key ${String(i).padStart(6, "0")}`);
    member.call(Paths.KV.Put, encodePutRequest({ key, value }));
  }
  member.world.runFor(1000);
  const found = new StreamedRange(member, request);
  assert.ok(found.call.hasEnded);
  assert.deepEqual(found.kvs, before.kvs);
});

test("a stream whose client does not read delays neither compaction nor a snapshot", () => {
  const member = filledMember(5000, [2000]);
  const before = expected(member, all);
  const [resumed, compacted] = [0, 1].map(() => new StreamedRange(member, all, /* isFast */ false));
  assert.ok(
    resumed!.call.queuedBytes > 0 && resumed!.kvs.length === 0,
    "the response should be queued and unread",
  );
  assert.equal(member.member.mvcc.pins.count, 0);
  const key = Buffer.from("key 004999");
  member.call(Paths.KV.DeleteRange, encodeDeleteRangeRequest({ key }));
  member.world.runFor(1000);
  resumed!.call.readsImmediately = true;
  resumed!.call.read(Number.POSITIVE_INFINITY);
  member.world.runFor(1000);
  assert.deepEqual(resumed!.kvs, before.kvs, "the stream did not resume at its revision");
  const revision = member.member.mvcc.currentRevision;
  member.call(Paths.KV.Compact, encodeCompactionRequest({ revision }));
  member.world.runFor(5000);
  assert.equal(member.member.state.compaction.current, undefined, "compaction did not finish");
  compacted!.call.read(Number.POSITIVE_INFINITY);
  member.world.runFor(1000);
  assert.equal(compacted!.call.error, Errors.Compacted);
});

test("a stream whose client keeps reading survives a compaction, unless its pin is revoked", () => {
  for (const isRevoked of [false, true]) {
    const member = filledMember(500, [20_000]);
    const { mvcc } = member.member;
    const before = expected(member, all);
    const stream = new StreamedRange(member, all, /* isFast */ false);
    const readSome = (): void => {
      stream.call.read(Number.POSITIVE_INFINITY);
      member.world.runFor(100);
    };
    readSome();
    member.call(Paths.KV.DeleteRange, encodeDeleteRangeRequest(all));
    readSome();
    member.call(Paths.KV.Compact, encodeCompactionRequest({ revision: mvcc.currentRevision }));
    readSome();
    assert.ok(!stream.call.hasEnded && mvcc.compactRevision === mvcc.currentRevision);
    if (isRevoked) mvcc.pins.revoke();
    for (let count = 0; count < 100; count++) readSome();
    if (isRevoked) assert.equal(stream.call.error, Errors.Compacted);
    else assert.deepEqual(stream.kvs, before.kvs);
    assert.equal(mvcc.pins.count, 0);
  }
});

test("later pages of a list at an old revision have the right count without a scan", (t) => {
  const member = filledMember(3000, [3000]);
  const { mvcc } = member.member;
  const revision = mvcc.currentRevision;
  const removal = encodeDeleteRangeRequest({ ...all, key: Buffer.from("key 002000") });
  member.invoke(Paths.KV.DeleteRange, removal, decodeDeleteRangeResponse);
  const find = t.mock.method(mvcc.index.history, "find");
  // The filter skips keys, which still count.
  const first = { ...all, revision, limit: 100, minModRevision: 50 };
  const lastKey = rangeOf(member, first, new PullCall()).kvs.at(-1)!.key;
  const second = { ...first, key: Buffer.concat([lastKey, Buffer.of(0)]) };
  find.mock.resetCalls();
  const page = rangeOf(member, second, new PullCall());
  assert.ok(find.mock.callCount() < 300, `${find.mock.callCount()} lookups`);
  find.mock.restore();
  assert.deepEqual([page.count, page.more], [expected(member, second).total, true]);
  const earlier = { ...second, revision: 2000 };
  assert.equal(rangeOf(member, earlier, new PullCall()).count, expected(member, earlier).total);
});

test("ranges that are read ahead", async (t) => {
  // One value is larger than a batch.
  const member = filledMember(400, [...Array(150).fill(20_000), 2_200_000]);
  const { world } = member;
  const { backend, mvcc } = member.member;
  const { copier } = backend;
  const copyNow = t.mock.method(backend, "copyRecords");
  const missOnce = (): void => copyNow.mock.mockImplementationOnce(() => false);
  const acquire = t.mock.method(copier, "acquire");
  const release = t.mock.method(copier, "release");
  const buffersInUse = (): number =>
    acquire.mock.calls.filter(({ result }) => result !== undefined).length -
    release.mock.callCount();
  const assertReleased = (): void => {
    world.runFor(1000);
    assert.deepEqual([buffersInUse(), backend.readTxCount, mvcc.pins.count], [0, 1, 0]);
  };
  const begin = (request: RangeRequestInit): PullCall => {
    const call = new PullCall();
    missOnce();
    startRange(member, request, call);
    assert.ok(call.take(1000) && call.take(1000));
    return call;
  };
  const finish = (call: PullCall): RangeResponse => {
    while (call.take(256_000)) world.runFor(1);
    return decodeRangeResponse(call.response!);
  };

  await t.test("are correct, even if there are more of them than buffers", () => {
    const requests = [all, all, { ...all, sortOrder: SortOrder.DESCEND }, all, all];
    const calls = requests.map(begin);
    world.runFor(100);
    assert.equal(backend.readTxCount, 1, "a slow client pins pages");
    for (const at of [4, 2, 0, 1, 3]) check(member, requests[at]!, finish(calls[at]!));
    assertReleased();
  });

  await t.test("free their buffers when they are aborted during a read", () => {
    const call = begin(all);
    assert.ok(buffersInUse() > 0 && backend.readTxCount > 1);
    mvcc.pins.revoke();
    assert.ok(call.isAborted);
    assertReleased();
  });

  await t.test("free their buffers while a stream stalls, and resume at the right key", () => {
    missOnce();
    const stream = new StreamedRange(member, all, /* isFast */ false);
    for (let count = 0; count < 200 && !stream.call.hasEnded; count++) {
      assertReleased();
      stream.call.read(Number.POSITIVE_INFINITY);
    }
    stream.call.read(Number.POSITIVE_INFINITY);
    assert.deepEqual(stream.kvs, expected(member, all).kvs);
  });

  await t.test("fail on an I/O error", (t) => {
    t.mock.method(copier, "copy", (_: unknown, done: (error: Error) => void) => {
      done(new Error("read db: input/output error"));
    });
    missOnce();
    assert.match(new StreamedRange(member, all).call.error!.message, /internal error/);
    assertReleased();
  });
});

const SORTED_REQUESTS: RangeRequestInit[] = [
  { ...all, sortOrder: SortOrder.DESCEND },
  { ...all, sortTarget: SortTarget.MOD },
  { ...all, sortTarget: SortTarget.VALUE },
];

test("a large sorted range is encoded as the client reads it", () => {
  const member = filledMember(400, [20_000]);
  for (const request of SORTED_REQUESTS) {
    const call = new PullCall();
    check(member, request, rangeOf(member, request, call));
    assert.ok(call.chunkBytes.length > 50, `${call.chunkBytes.length} chunks`);
    assert.equal(call.heldBytes, 4 * 400);
    assert.equal(member.member.mvcc.pins.count, 0);
  }
});

test("a sorted RangeStream does not read ahead of its client", () => {
  const member = filledMember(400, [20_000]);
  const { mvcc } = member.member;
  const request = { ...all, sortTarget: SortTarget.MOD };
  let loadCount = 0;
  mvcc.loadRecord = (...args) => {
    loadCount++;
    Mvcc.prototype.loadRecord.apply(mvcc, args);
  };
  const stream = new StreamedRange(member, request, /* isFast */ false);
  assert.ok(loadCount < 200, `${loadCount} records were loaded`);
  assert.deepEqual([stream.call.heldBytes, mvcc.pins.count], [4 * 400, 0]);
  stream.call.readsImmediately = true;
  stream.call.read(Number.POSITIVE_INFINITY);
  member.world.runFor(1000);
  assert.deepEqual(stream.kvs, expected(member, request).kvs);
  assert.equal(stream.call.heldBytes, 0);
});
