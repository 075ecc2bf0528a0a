// @isolate because it measures the heap, which garbage from other test files would distort.

import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { RecordingLog } from "../../../test/support/net/peers.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import {
  deletionTooLarge,
  historyTooLong,
  MemoryForecast,
  MemoryRoom,
  memoryShort,
} from "./memory-room.ts";

const GIB = 2 ** 30;

class Bench {
  readonly applied = new AppliedState();
  readonly clock = new ManualClock();
  readonly log = new RecordingLog();
  memory = { usedBytes: 0, limitBytes: GIB, heapUsedBytes: 0, heapLimitBytes: GIB };
  readonly room = new MemoryRoom({
    ...{ clock: this.clock, log: this.log, mvcc: this.applied.state.mvcc },
    memory: { read: () => this.memory, collectGarbage: () => this.collect() },
  });

  collect: () => void = () => {};

  measure(figures: Partial<typeof this.memory>): void {
    this.memory = { ...this.memory, ...figures };
    for (let n = 0; n < 2; n++) {
      this.clock.pass(10_000);
      this.room.check();
    }
  }

  refuses(field: number, body: Uint8Array): boolean {
    const refusal = this.room.refuse(field, body, 0, body.length);
    assert.ok(refusal === null || refusal === memoryShort);
    return refusal !== null;
  }

  refusesPut(key: string): boolean {
    return this.refuses(RequestField.Put, encodePutRequest({ key: bytes(key) }));
  }
}

test("with memory exhausted, only new keys and leases are rejected", () => {
  const bench = new Bench();
  bench.applied.put("old", "1");
  bench.measure({ usedBytes: 0.8 * GIB });
  assert.ok(bench.log.has("memory is nearly full"));
  assert.ok(!bench.refusesPut("new"));
  bench.measure({ usedBytes: 0.9 * GIB });
  assert.ok(bench.refusesPut("new"));
  assert.ok(!bench.refusesPut("old"));
  assert.ok(bench.refuses(RequestField.LeaseGrant, new Uint8Array(0)));
  for (const field of [RequestField.DeleteRange, RequestField.Compaction, RequestField.Alarm]) {
    assert.ok(!bench.refuses(field, new Uint8Array(0)));
  }
  const putOf = (key: string) => ({ requestPut: { key: bytes(key) } });
  const update = encodeTxnRequest({ success: [putOf("old")], failure: [putOf("old")] });
  assert.ok(!bench.refuses(RequestField.Txn, update));
  const create = encodeTxnRequest({ success: [putOf("old"), putOf("new")] });
  assert.ok(bench.refuses(RequestField.Txn, create));
  bench.measure({ usedBytes: 0.5 * GIB });
  assert.ok(!bench.refusesPut("new"));
});

test("with memory exhausted, updates are rejected if history keeps growing", () => {
  const bench = new Bench();
  // This limit allows 100 old revisions.
  bench.measure({ usedBytes: 1000, limitBytes: 80_000 });
  assert.equal(bench.room.maxHistoryRecords, Number.POSITIVE_INFINITY);
  bench.measure({ usedBytes: 59_000 });
  assert.equal(bench.room.maxHistoryRecords, 100);
  assert.ok(!bench.room.awaitsCompaction);
  for (let n = 0; n < 200; n++) bench.applied.put("old", "1");
  bench.room.check();
  assert.ok(bench.room.awaitsCompaction);
  assert.ok(!bench.refusesPut("old"));
  bench.applied.put("old", "1");
  bench.room.check();
  const body = encodePutRequest({ key: bytes("old") });
  assert.equal(bench.room.refuse(RequestField.Put, body, 0, body.length), historyTooLong);
});

test("a deletion of more keys than memory allows is rejected", () => {
  const bench = new Bench();
  for (let n = 0; n < 100; n++) bench.applied.put(`/a/${"k".repeat(1000)}/${n}`, "1");
  bench.applied.put("/b/1", "1");
  const refusal = (field: number, body: Uint8Array) =>
    bench.room.refuse(field, body, 0, body.length);
  const all = encodeDeleteRangeRequest({ key: bytes("/"), rangeEnd: bytes("0") });
  const inTxn = encodeTxnRequest({
    success: [{ requestDeleteRange: { key: bytes("/"), rangeEnd: bytes("0") } }],
  });
  bench.measure({ usedBytes: GIB - 300_000 });
  assert.equal(refusal(RequestField.DeleteRange, all), null);
  assert.equal(refusal(RequestField.Txn, inTxn), null);
  bench.measure({ usedBytes: GIB - 200_000 });
  assert.equal(refusal(RequestField.DeleteRange, all), deletionTooLarge);
  assert.equal(refusal(RequestField.Txn, inTxn), deletionTooLarge);
  for (const request of [{ key: bytes("/b/1") }, { key: bytes("/b/"), rangeEnd: bytes("/b0") }]) {
    assert.equal(refusal(RequestField.DeleteRange, encodeDeleteRangeRequest(request)), null);
  }
});

test("fast growth of the index is noticed before the next scheduled measurement", () => {
  const bench = new Bench();
  bench.measure({ usedBytes: 0.1 * GIB });
  for (let n = 0; n < 1500; n++) bench.applied.put(`${n}${"k".repeat(3000)}`, "1");
  bench.memory = { ...bench.memory, usedBytes: 0.9 * GIB };
  bench.clock.pass(100);
  bench.room.check();
  assert.ok(bench.refusesPut("new"));
});

test("the watermarks also apply to V8's heap limit", () => {
  const bench = new Bench();
  bench.measure({ heapUsedBytes: 0.95 * GIB });
  assert.ok(bench.refusesPut("new"));
});

test("garbage is collected before anything is rejected", () => {
  const bench = new Bench();
  let count = 0;
  bench.collect = () => {
    count++;
    bench.memory = { ...bench.memory, usedBytes: 0.5 * bench.memory.limitBytes };
  };
  bench.measure({ usedBytes: 0.95 * GIB });
  assert.ok(!bench.refusesPut("new"));
  assert.equal(bench.log.lines.length, 0);
  assert.equal(count, 1);
  bench.measure({ usedBytes: 9.5 * GIB, limitBytes: 10 * GIB });
  assert.equal(count, 1, "a large heap is not collected");
  assert.ok(bench.refusesPut("new"));
});

test("client buffers are evicted before new keys are rejected", () => {
  const bench = new Bench();
  let heldBytes = 3 * GIB;
  const read = () => ({
    ...{ usedBytes: 6.5 * GIB + heldBytes, limitBytes: 10 * GIB },
    ...{ heapUsedBytes: 0, heapLimitBytes: GIB },
  });
  const leaveToClients = (bytes: number): boolean => {
    if (bytes < 0) heldBytes += bytes;
    return bytes < 0;
  };
  const { clock, log } = bench;
  const memory = { read, collectGarbage() {}, leaveToClients };
  const room = new MemoryRoom({ clock, log, mvcc: bench.applied.state.mvcc, memory });
  for (let n = 0; n < 100; n++) {
    room.check();
    clock.pass(100);
    assert.ok(!room.isShort);
  }
});

test("the index slots of deleted keys count as free", () => {
  const bench = new Bench();
  bench.measure({ usedBytes: 0.9 * GIB, limitBytes: GIB });
  assert.ok(bench.room.isShort);
  for (let n = 0; n < 100; n++) bench.applied.put(`key ${n}`, "1");
  bench.applied.delete("key", "kez");
  bench.applied.put("other", "1");
  bench.applied.compact(bench.applied.state.mvcc.currentRevision);
  bench.applied.finishCompaction();
  const { memoryBytes } = bench.applied.state.mvcc;
  assert.equal(bench.room.measure()!.usedBytes, 0.9 * GIB - (100 / 101) * memoryBytes);
});

test("startup warns when the key index is projected to exceed the memory limit", () => {
  const log = new RecordingLog();
  let usedBytes = 0.1 * GIB;
  const collectGarbage = (): void => {};
  const figures = { limitBytes: GIB, heapUsedBytes: 0, heapLimitBytes: GIB };
  const forecast = new MemoryForecast(
    { read: () => ({ usedBytes, ...figures }), collectGarbage },
    log,
  );
  usedBytes = 0.3 * GIB;
  forecast.check(0.1);
  usedBytes = 0.85 * GIB;
  forecast.check(0.9);
  assert.equal(log.lines.length, 0);
  forecast.check(0.8);
  forecast.check(0.8);
  assert.equal(log.lines.length, 1);
});

test("empty leases get a share of the smaller of the memory and the heap limit", () => {
  const bench = new Bench();
  bench.measure({ limitBytes: GIB / 4 });
  assert.equal(bench.room.emptyLeasesMax, 29_491);
  bench.measure({ limitBytes: 64 * GIB, heapLimitBytes: 4 * GIB });
  assert.equal(bench.room.emptyLeasesMax, 629_145);
});
