// After a page cache miss, a member fetches the page and retries the step (storage/prefetcher.ts).
// The retries must be invisible to clients.

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { crc32 } from "node:zlib";
import { keyValueHashJob } from "../../../src/state/mvcc/hash.ts";
import { Store } from "../../../src/storage/store.ts";
import * as kv from "../../../src/wire/generated/messages/rpc-kv.ts";
import * as txn from "../../../src/wire/generated/messages/rpc-txn.ts";
import * as watch from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { ResponseSource, ResponseStream } from "../../../src/wire/rpc.ts";
import type { MemberApi } from "../../simulation/member-api.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeStream, FakeUnary } from "../../support/fake-call.ts";
import { runTask } from "../../support/run-task.ts";

const EMPTY = new Uint8Array(0);
const all = { key: Buffer.of(0), rangeEnd: Buffer.of(0) };
const keyOf = (i: number): Buffer => Buffer.from(`key ${String(i).padStart(5, "0")}`);
const largeBytes = (i: number): number => 10_000 + ((i * 7919) % 90_000);
const summary = (item?: { key: Uint8Array; value: Uint8Array; modRevision: number }): string =>
  item === undefined ? "none" : `${Buffer.from(item.key)} ${item.modRevision} ${crc32(item.value)}`;

/** A call whose transport pulls the response chunk by chunk. */
class PullCall extends FakeUnary {
  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    const chunks: Buffer[] = [];
    let remainingBytes = sizeBytes;
    const take = (): void => {
      chunks.push(Buffer.from(source.next(150_000)));
      remainingBytes -= chunks.at(-1)!.length;
      if (remainingBytes > 0) source.whenReady!(take);
      else {
        source.close();
        this.buffer = Buffer.concat(chunks);
        this.send();
      }
    };
    take();
    return { abort: () => assert.fail("the response was abandoned") };
  }
}

/** A member with two versions of each key. */
class Fixture {
  readonly cluster = TestCluster.started({ size: 1 });
  readonly world = this.cluster.world;
  readonly machine = this.cluster.node(1).machine;

  constructor(keys: number, sizeOf: (i: number) => number) {
    // Disable the simulated OS page cache, so that every page misses once.
    this.machine.disk.cachedPages.has = () => false;
    for (let i = 0; i < 2 * keys; i++) {
      const put = { key: keyOf((i * 37) % keys), value: Buffer.alloc(sizeOf(i), `${i},`) };
      const call = this.served.call(Paths.KV.Put, kv.encodePutRequest(put));
      if (i % 20 === 19) this.until(() => call.isDone);
    }
  }

  get served(): MemberApi {
    return this.cluster.api(1);
  }

  /** Restarts the member, which clears its page cache and prefetched pages. */
  restart(isCold: boolean): void {
    this.cluster.stop(1);
    this.cluster.start(1);
    assert.ok(this.cluster.awaitReady());
    // The backend's store is private, so capture it from the `pin` call that a snapshot makes.
    const pin = mock.method(Store.prototype, "pin");
    runTask(this.served.member.backend.openSnapshot(), this.world).close();
    this.world.runFor(500);
    const { db } = pin.mock.calls[0]!.this as Store;
    pin.mock.restore();
    db.cache.invalidate(0, db.view.meta.pageCount);
    this.machine.disk.hasColdCache = isCold;
  }

  until(condition: () => boolean): void {
    assert.ok(this.world.runUntil(condition, 60_000), "the member is stuck");
  }

  waitForCallback(begin: (done: () => void) => void): void {
    const done = mock.fn();
    begin(done);
    this.until(() => done.mock.callCount() > 0);
  }

  /** Returns a checksum of the response. */
  call(path: string, request: Uint8Array, call = new FakeUnary()): number {
    this.served.call(path, request, call);
    this.until(() => call.isDone);
    assert.ifError(call.error);
    return crc32(call.response!);
  }

  stream(request: kv.RangeRequestInit): unknown {
    const messages: Uint8Array[] = [];
    const call = new FakeStream((item) => messages.push(item));
    this.served.callServerStream(Paths.KV.RangeStream, kv.encodeRangeRequest(request), call);
    this.until(() => call.hasEnded);
    const chunks = messages.map((item) => txn.decodeRangeStreamResponse(item).rangeResponse!);
    return [
      chunks.flatMap(({ kvs }) => kvs.map(summary)),
      chunks.at(-1)!.count,
      chunks.at(-1)!.more,
    ];
  }

  watch(startRevision: number, meanwhile = (): unknown => 0, keys = all): unknown {
    const messages: Uint8Array[] = [];
    const call = new FakeStream((item) => messages.push(item));
    const createRequest = { ...keys, startRevision, prevKv: true };
    const request = watch.encodeWatchRequest({ createRequest });
    this.served.open(Paths.Watch.Watch, call).onMessage(request, 0, request.length);
    this.until(() => messages.length > 0);
    meanwhile();
    this.until(() => this.served.member.watch.oldestUnsentRevision() === Infinity);
    const events = messages.flatMap((item) => watch.decodeWatchResponse(item).events);
    return events.map((item) => `${summary(item.kv)} after ${summary(item.prevKv)}`);
  }

  compact(revision = this.served.member.status.revision): number {
    return this.call(Paths.KV.Compact, txn.encodeCompactionRequest({ revision, physical: true }));
  }
}

function requestsOf(fixture: Fixture, keys: number): (() => unknown)[] {
  const revision = 1.5 * keys;
  const ranges: kv.RangeRequestInit[] = [
    all,
    { key: keyOf(3), revision },
    { ...all, revision, limit: keys / 2 },
    { ...all, limit: 9, sortTarget: kv.SortTarget.VALUE },
  ];
  const value = { target: txn.CompareTarget.VALUE, result: txn.CompareResult.GREATER };
  const compare = [{ key: keyOf(5) }, all].map((item) => ({ ...item, ...value, value: all.key }));
  const reads = ranges.map((requestRange) => ({ requestRange })).reverse();
  const put = (i: number) => ({ key: keyOf(i), prevKv: true, ignoreValue: true });
  const writes = [
    { requestPut: put(7) },
    { requestRange: { key: keyOf(8) } },
    { requestDeleteRange: { key: keyOf(9), prevKv: true } },
    { requestDeleteRange: { key: keyOf(10), rangeEnd: keyOf(15), prevKv: true } },
  ];
  const remove = (request: kv.DeleteRangeRequestInit) => () =>
    fixture.call(Paths.KV.DeleteRange, kv.encodeDeleteRangeRequest(request));
  const hashKv = () => fixture.call(Paths.Maintenance.HashKV, EMPTY);
  const hash = () => fixture.call(Paths.Maintenance.Hash, EMPTY);
  return [
    ...ranges.flatMap((range) => [
      () => fixture.call(Paths.KV.Range, kv.encodeRangeRequest(range)),
      () => fixture.call(Paths.KV.Range, kv.encodeRangeRequest(range), new PullCall()),
      () => fixture.stream(range),
    ]),
    () => fixture.call(Paths.KV.Txn, txn.encodeTxnRequest({ compare, success: reads })),
    () => fixture.call(Paths.KV.Txn, txn.encodeTxnRequest({ success: writes })),
    () => fixture.call(Paths.KV.Put, kv.encodePutRequest(put(1))),
    remove({ key: keyOf(2), prevKv: true }),
    () => fixture.watch(0, remove({ key: keyOf(16), rangeEnd: keyOf(20) })),
    () => fixture.watch(0, remove({ key: keyOf(25), rangeEnd: keyOf(keys - 10) })),
    () => fixture.watch(revision),
    hash,
    hashKv,
    () => fixture.compact(revision),
    hashKv,
    () => fixture.call(Paths.Maintenance.Defragment, EMPTY),
    hash,
    () => fixture.compact(),
    hash,
  ];
}

for (const [name, keys, sizeOf] of [
  ["small values", 4200, (i: number) => 10 + (i % 90)],
  ["large values", 40, largeBytes],
] as const) {
  test(`${name}: responses are the same with a cold page cache`, () => {
    const [warm, cold] = [false, true].map((isCold) => {
      const fixture = new Fixture(keys, sizeOf);
      return requestsOf(fixture, keys).map((request) => {
        fixture.restart(isCold);
        const result = request();
        assert.deepEqual(fixture.served.member.backend.checkIntegrity(), []);
        return result;
      });
    });
    for (const [i, result] of warm!.entries()) assert.deepEqual(cold![i], result, `step ${i}`);
  });
}

test("a cold list at an old revision is read in batches after its first miss", (t) => {
  const fixture = new Fixture(400, () => 10_000);
  fixture.restart(/* isCold */ true);
  const request = kv.encodeRangeRequest({ ...all, revision: 401 });
  const load = t.mock.method(fixture.served.member.mvcc, "loadRecord");
  const copy = t.mock.method(fixture.served.member.backend, "copyRecords");
  fixture.call(Paths.KV.Range, request, new PullCall());
  assert.deepEqual([load.mock.callCount(), copy.mock.callCount()], [0, 1]);
});

test("one step of HashKV or a watcher reads at most a few megabytes", (t) => {
  const fixture = new Fixture(60, () => 100_000);
  fixture.restart(/* isCold */ false);
  const { backend } = fixture.served.member;
  const scan = backend.scanRecords.bind(backend);
  let maxBytes = 0;
  backend.scanRecords = (main, sub, visit, memory) => {
    let bytes = 0;
    const count: typeof visit = (...record) => {
      bytes += record[5] - record[4]; // end - start
      return visit(...record);
    };
    scan(main, sub, count, memory);
    maxBytes = Math.max(maxBytes, bytes);
  };
  // HashKV reads a pinned state instead of the backend, and yields the size of each step.
  const { run } = keyValueHashJob;
  t.mock.method(keyValueHashJob, "run", function* (...args: Parameters<typeof run>) {
    const steps = run(...args);
    let step = steps.next();
    for (; step.done !== true; step = steps.next(yield step.value)) {
      if (typeof step.value === "number") maxBytes = Math.max(maxBytes, step.value);
    }
    return step.value;
  } satisfies typeof run);
  for (const request of [
    () => fixture.call(Paths.Maintenance.HashKV, EMPTY),
    () => fixture.watch(1, undefined, { ...all, key: Buffer.from("other") }),
  ]) {
    maxBytes = 0;
    request();
    assert.ok(maxBytes > 0 && maxBytes < 5e6, `${request}: ${maxBytes}`);
  }
});

test("a compaction waits for a transaction that will read an old revision", () => {
  const fixture = new Fixture(40, largeBytes);
  fixture.restart(/* isCold */ true);
  const success = [0, 41].map((revision) => ({ requestRange: { ...all, revision } }));
  const { backend } = fixture.served.member;
  const slowDisk = mock.method(backend.copier, "copy", () => {}, { times: 1 });
  const call = fixture.served.call(Paths.KV.Txn, txn.encodeTxnRequest({ success }));
  fixture.until(() => slowDisk.mock.callCount() > 0);
  fixture.call(Paths.KV.Compact, txn.encodeCompactionRequest({ revision: 81 }));
  fixture.world.runFor(1000);
  const [copies, done] = slowDisk.mock.calls[0]!.arguments;
  backend.copier.copy(copies!, done!);
  fixture.until(() => call.isDone);
  assert.equal(txn.decodeTxnResponse(call.response!).responses[1]!.responseRange!.count, 40);
});

test("a snapshot install waits for a range only while its response size is computed", () => {
  const fixture = new Fixture(40, largeBytes);
  fixture.restart(/* isCold */ true);
  // A sort by value has to wait for the disk before the size is known.
  const sortTarget = kv.SortTarget.VALUE;
  const request = kv.encodeRangeRequest({ ...all, sortTarget, serializable: true });
  const call = fixture.served.call(Paths.KV.Range, request, new PullCall());
  const { pins } = fixture.served.member.mvcc;
  assert.ok(!pins.isDrained);
  fixture.until(() => pins.isDrained);
  assert.equal(call.error, undefined);
});

test("a put does not wait behind the page fetches of earlier reads", () => {
  const fixture = new Fixture(400, () => 4000);
  fixture.restart(/* isCold */ true);
  fixture.machine.disk.writeMs = [10, 11];
  const reads = Array.from({ length: 399 }, (_, i) =>
    fixture.served.call(Paths.KV.Range, kv.encodeRangeRequest({ key: keyOf(i), revision: 401 })),
  );
  fixture.until(() => reads.some((call) => call.isDone));
  const fetched = mock.method(fixture.machine.disk.cachedPages, "add");
  // Applying such a put needs the previous record, and so blocks all other writes.
  for (const i of [100, 200]) {
    fixture.call(Paths.KV.Put, kv.encodePutRequest({ key: keyOf(i), ignoreValue: true }));
  }
  const before = fetched.mock.callCount();
  fixture.until(() => reads.every((call) => call.isDone));
  assert.ok(before < fetched.mock.callCount() / 2, `${before} of ${fetched.mock.callCount()}`);
});

test("Hash does not reread earlier pages after a cache miss", () => {
  const fixture = new Fixture(40, largeBytes);
  const [hashKv, hash] = [Paths.Maintenance.HashKV, Paths.Maintenance.Hash].map((path) => {
    fixture.restart(/* isCold */ true);
    fixture.machine.disk.blockedReadCount = 0;
    fixture.call(path, EMPTY);
    return fixture.machine.disk.blockedReadCount;
  });
  assert.ok(hash! < 2 * hashKv!, `${hash} reads, and ${hashKv} for HashKV`);
});
