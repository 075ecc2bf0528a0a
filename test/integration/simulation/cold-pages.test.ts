// After a page cache miss, a member fetches the page and retries the step (storage/prefetcher.ts).
// The retries must be invisible to clients.

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { crc32 } from "node:zlib";
import { Store } from "../../../src/storage/store.ts";
import * as kv from "../../../src/wire/generated/messages/rpc-kv.ts";
import * as txn from "../../../src/wire/generated/messages/rpc-txn.ts";
import * as watch from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { ResponseSource, ResponseStream } from "../../../src/wire/rpc.ts";
import { memberOptions } from "../../simulation/member-options.ts";
import { FakeStream, FakeUnary } from "../../simulation/watch/fake-call.ts";
import { ServedMember } from "../../simulation/watch/served-member.ts";
import { SimWorld } from "../../simulation/world.ts";

const NOTHING = new Uint8Array(0);
const all = { key: Buffer.of(0), rangeEnd: Buffer.of(0) };
const keyOf = (at: number): Buffer => Buffer.from(`key ${String(at).padStart(5, "0")}`);
const largeBytes = (at: number): number => 10_000 + ((at * 7919) % 90_000);
const summary = (one?: { key: Uint8Array; value: Uint8Array; modRevision: number }): string =>
  one === undefined ? "none" : `${Buffer.from(one.key)} ${one.modRevision} ${crc32(one.value)}`;

/** A call whose transport pulls the response chunk by chunk. */
class FlowCall extends FakeUnary {
  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    const parts: Buffer[] = [];
    let leftBytes = sizeBytes;
    const take = (): void => {
      parts.push(Buffer.from(source.next(150_000)));
      leftBytes -= parts.at(-1)!.length;
      if (leftBytes > 0) source.whenReady!(take);
      else {
        source.close();
        this.buffer = Buffer.concat(parts);
        this.send();
      }
    };
    take();
    return { abort: () => assert.fail("the response was abandoned") };
  }
}

/** A member with two versions of each key. */
class Bench {
  readonly world = new SimWorld(1);
  readonly machine = this.world.machine(1n);
  served = this.#start();

  constructor(keys: number, sizeOf: (at: number) => number) {
    // Disable the simulated OS page cache, so that every page misses once.
    this.machine.disk.cachedPages.has = () => false;
    for (let at = 0; at < 2 * keys; at++) {
      const put = { key: keyOf((at * 37) % keys), value: Buffer.alloc(sizeOf(at), `${at},`) };
      const call = this.served.call(Paths.KV.Put, kv.encodePutRequest(put));
      if (at % 20 === 19) this.until(() => call.isDone);
    }
  }

  #start(): ServedMember {
    return new ServedMember(this.world, this.machine.start(), memberOptions()).start();
  }

  /** Restarts the member, which clears its page cache and prefetched pages. */
  restart(isCold: boolean): void {
    this.await((done) => this.served.member.stop(done));
    this.served = this.#start();
    const pin = mock.method(Store.prototype, "pin");
    this.served.member.backend.snapshot((image) => image.close(), assert.ifError);
    this.world.runFor(500);
    const { db } = pin.mock.calls[0]!.this as Store;
    pin.mock.restore();
    db.cache.invalidate(0, db.view.meta.pageCount);
    this.machine.disk.isCold = isCold;
  }

  until(condition: () => boolean): void {
    assert.ok(this.world.runUntil(condition, 60_000), "the member is stuck");
  }

  await(begin: (done: () => void) => void): void {
    const done = mock.fn();
    begin(done);
    this.until(() => done.mock.callCount() > 0);
  }

  /** Returns a checksum of the response. */
  ask(path: string, request: Uint8Array, call = new FakeUnary()): number {
    this.served.call(path, request, call);
    this.until(() => call.isDone);
    assert.ifError(call.error);
    return crc32(call.response!);
  }

  stream(request: kv.RangeRequestInit): unknown {
    const messages: Uint8Array[] = [];
    const call = new FakeStream((one) => messages.push(one));
    this.served.listen(Paths.KV.RangeStream, kv.encodeRangeRequest(request), call);
    this.until(() => call.hasEnded);
    const parts = messages.map((one) => txn.decodeRangeStreamResponse(one).rangeResponse!);
    return [parts.flatMap(({ kvs }) => kvs.map(summary)), parts.at(-1)!.count, parts.at(-1)!.more];
  }

  watch(startRevision: number, meanwhile = (): unknown => 0, keys = all): unknown {
    const messages: Uint8Array[] = [];
    const call = new FakeStream((one) => messages.push(one));
    const createRequest = { ...keys, startRevision, prevKv: true };
    const request = watch.encodeWatchRequest({ createRequest });
    this.served.open(Paths.Watch.Watch, call).onMessage(request, 0, request.length);
    this.until(() => messages.length > 0);
    meanwhile();
    this.until(() => this.served.member.watch.oldestNeeded() === Infinity);
    const events = messages.flatMap((one) => watch.decodeWatchResponse(one).events);
    return events.map((one) => `${summary(one.kv)} after ${summary(one.prevKv)}`);
  }

  compact(revision = this.served.member.status.revision): number {
    return this.ask(Paths.KV.Compact, txn.encodeCompactionRequest({ revision, physical: true }));
  }
}

function requestsOf(bench: Bench, keys: number): (() => unknown)[] {
  const revision = 1.5 * keys;
  const ranges: kv.RangeRequestInit[] = [
    all,
    { key: keyOf(3), revision },
    { ...all, revision, limit: keys / 2 },
    { ...all, limit: 9, sortTarget: kv.SortTarget.VALUE },
  ];
  const value = { target: txn.CompareTarget.VALUE, result: txn.CompareResult.GREATER };
  const compare = [{ key: keyOf(5) }, all].map((one) => ({ ...one, ...value, value: all.key }));
  const reads = ranges.map((requestRange) => ({ requestRange })).reverse();
  const put = (at: number) => ({ key: keyOf(at), prevKv: true, ignoreValue: true });
  const writes = [
    { requestPut: put(7) },
    { requestRange: { key: keyOf(8) } },
    { requestDeleteRange: { key: keyOf(9), prevKv: true } },
    { requestDeleteRange: { key: keyOf(10), rangeEnd: keyOf(15), prevKv: true } },
  ];
  const remove = (request: kv.DeleteRangeRequestInit) => () =>
    bench.ask(Paths.KV.DeleteRange, kv.encodeDeleteRangeRequest(request));
  const hashKv = () => bench.ask(Paths.Maintenance.HashKV, NOTHING);
  const hash = () => bench.ask(Paths.Maintenance.Hash, NOTHING);
  return [
    ...ranges.flatMap((range) => [
      () => bench.ask(Paths.KV.Range, kv.encodeRangeRequest(range)),
      () => bench.ask(Paths.KV.Range, kv.encodeRangeRequest(range), new FlowCall()),
      () => bench.stream(range),
    ]),
    () => bench.ask(Paths.KV.Txn, txn.encodeTxnRequest({ compare, success: reads })),
    () => bench.ask(Paths.KV.Txn, txn.encodeTxnRequest({ success: writes })),
    () => bench.ask(Paths.KV.Put, kv.encodePutRequest(put(1))),
    remove({ key: keyOf(2), prevKv: true }),
    () => bench.watch(0, remove({ key: keyOf(16), rangeEnd: keyOf(20) })),
    () => bench.watch(0, remove({ key: keyOf(25), rangeEnd: keyOf(keys - 10) })),
    () => bench.watch(revision),
    ...[hash, hashKv, () => bench.compact(revision), hashKv],
    ...[() => bench.ask(Paths.Maintenance.Defragment, NOTHING), hash, () => bench.compact(), hash],
  ];
}

for (const [name, keys, sizeOf] of [
  ["small values", 4200, (at: number) => 10 + (at % 90)],
  ["large values", 40, largeBytes],
] as const) {
  test(`${name}: responses are the same with a cold page cache`, () => {
    const [warm, cold] = [false, true].map((isCold) => {
      const bench = new Bench(keys, sizeOf);
      return requestsOf(bench, keys).map((request) => {
        bench.restart(isCold);
        const result = request();
        assert.deepEqual(bench.served.member.backend.problems(), []);
        return result;
      });
    });
    for (const [at, result] of warm!.entries()) assert.deepEqual(cold![at], result, `step ${at}`);
  });
}

test("one step of HashKV, a watcher or a compaction reads at most a few megabytes", () => {
  const bench = new Bench(60, () => 100_000);
  bench.restart(false);
  const { backend } = bench.served.member;
  const scan = backend.scanRecords.bind(backend);
  let mostBytes = 0;
  backend.scanRecords = (main, sub, visit, memory) => {
    let bytes = 0;
    const count: typeof visit = (...record) => {
      bytes += record[5] - record[4];
      return visit(...record);
    };
    scan(main, sub, count, memory);
    mostBytes = Math.max(mostBytes, bytes);
  };
  for (const request of [
    () => bench.ask(Paths.Maintenance.HashKV, NOTHING),
    () => bench.watch(1, undefined, { ...all, key: Buffer.from("other") }),
    () => bench.compact(),
  ]) {
    mostBytes = 0;
    request();
    assert.ok(mostBytes > 0 && mostBytes < 5e6, `${request}: ${mostBytes}`);
  }
});

test("a compaction waits for a transaction that will read an old revision", () => {
  const bench = new Bench(40, largeBytes);
  bench.restart(true);
  const success = [0, 41].map((revision) => ({ requestRange: { ...all, revision } }));
  const { backend } = bench.served.member;
  const slowDisk = mock.method(backend, "afterPrefetch", () => {}, { times: 1 });
  const call = bench.served.call(Paths.KV.Txn, txn.encodeTxnRequest({ success }));
  bench.until(() => slowDisk.mock.callCount() > 0);
  bench.ask(Paths.KV.Compact, txn.encodeCompactionRequest({ revision: 81 }));
  bench.world.runFor(1000);
  slowDisk.mock.calls[0]!.arguments[0]!();
  bench.until(() => call.isDone);
  assert.equal(txn.decodeTxnResponse(call.response!).responses[1]!.responseRange!.count, 40);
});

test("a range fails if a snapshot install revokes its revision while it is being sized", () => {
  const bench = new Bench(40, largeBytes);
  bench.restart(true);
  const request = kv.encodeRangeRequest({ ...all, revision: 41, serializable: true });
  const call = bench.served.call(Paths.KV.Range, request, new FlowCall());
  for (const revoke of bench.served.member.mvcc.pins.revocable) revoke();
  bench.until(() => call.isDone);
  assert.ok(call.error !== undefined);
});

test("a put does not wait behind the page fetches of earlier reads", () => {
  const bench = new Bench(400, () => 4000);
  bench.restart(true);
  bench.machine.disk.writeMs = [10, 11];
  const reads = Array.from({ length: 399 }, (_, at) =>
    bench.served.call(Paths.KV.Range, kv.encodeRangeRequest({ key: keyOf(at), revision: 401 })),
  );
  bench.until(() => reads.some((call) => call.isDone));
  const fetched = mock.method(bench.machine.disk.cachedPages, "add");
  for (const at of [100, 200]) {
    bench.ask(Paths.KV.Put, kv.encodePutRequest({ key: keyOf(at), prevKv: true }));
  }
  const before = fetched.mock.callCount();
  bench.until(() => reads.every((call) => call.isDone));
  assert.ok(before < fetched.mock.callCount() / 2, `${before} of ${fetched.mock.callCount()}`);
});

test("Hash does not reread earlier pages after a cache miss", () => {
  const bench = new Bench(40, largeBytes);
  const [hashKv, hash] = [Paths.Maintenance.HashKV, Paths.Maintenance.Hash].map((path) => {
    bench.restart(true);
    bench.machine.disk.waitedCount = 0;
    bench.ask(path, NOTHING);
    return bench.machine.disk.waitedCount;
  });
  assert.ok(hash! < 2 * hashKv!, `${hash} reads, and ${hashKv} for HashKV`);
});
