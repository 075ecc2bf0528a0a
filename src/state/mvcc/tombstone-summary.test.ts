import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { MemoryStore } from "../../../test/model/memory-store.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { SEED } from "../../../test/support/seed.ts";
import { Bucket } from "../../storage/schema.ts";
import { type KeyRange, TombstoneSummary } from "./tombstone-summary.ts";

const single = (key: string): KeyRange => ({ from: key, to: `${key}\0` });
const under = (name: string): KeyRange => ({ from: `${name}/`, to: `${name}0` });

function savedBytes(summary: TombstoneSummary, store = new MemoryStore()): number {
  summary.save(store, /* compactRevision */ 1e9);
  let bytes = 0;
  store.forEach(Bucket.meta, (_key, value) => {
    bytes += value.length;
  });
  return bytes;
}

test("queues and polled locks do not spoil the quiet keys between them", () => {
  const summary = new TombstoneSummary();
  const random = new SimRandom(SEED);
  const hex = (): string => random.below(2 ** 32).toString(16);
  // Patroni's keys have a longer common prefix than those of the queue.
  const patroni = "/service/a-cluster-with-a-long-name";
  summary.add(`${patroni}/leader`, 2);
  for (let revision = 3; revision < 30_000; revision++) {
    summary.add(`/q/${revision}`, revision);
    summary.add(`/service/lock/${hex()}`, revision);
    summary.add(`/tasks/${hex()}/result`, revision);
    summary.add(`${patroni}/${random.pick(["failover", "members/a", "sync"])}`, revision);
  }
  assert.equal(summary.newestRevisionIn(single(`${patroni}/leader`)), 2);
  const neverDeleted = [single(`${patroni}/status`), single("/service/lock/owner"), under("/r")];
  for (const range of [...neverDeleted, under("/service/flannel"), under("/service/lock2")]) {
    assert.ok(summary.newestRevisionIn(range) < 0, range.from);
  }
  assert.equal(summary.newestRevisionIn(under("/q")), 29_999);
  assert.ok(savedBytes(summary) < 120_000);
});

test("long keys keep the summary within the size that the guide states", () => {
  const summary = new TombstoneSummary();
  for (let n = 1; n <= 1000; n++) summary.add(`${n}`.padEnd(10_000, "x"), n);
  assert.ok(savedBytes(summary) < 530_000);
  assert.equal(summary.newestRevisionIn(single("7".padEnd(10_000, "x"))), 7);
});

test("a full summary never forgets a tombstone, even after it is saved and loaded", () => {
  overrideLimits({ MAX_SUMMARY_INTERVAL_COUNT: 4, MAX_SUMMARY_KEY_BYTES: 3 });
  const key = fc.string({ unit: fc.constantFrom("\0", "a", "b", "\xff"), maxLength: 5 });
  const tombstones = fc.array(fc.tuple(key, fc.integer({ min: 1, max: 50 })), { size: "medium" });
  const property = fc.property(tombstones, fc.nat(50), (added, floor) => {
    const [summary, loaded, store] = [
      new TombstoneSummary(),
      new TombstoneSummary(),
      new MemoryStore(),
    ];
    for (const [deleted, revision] of added) summary.add(deleted, revision);
    summary.raiseFloor(floor);
    summary.save(store, /* compactRevision */ 51);
    loaded.load(store, /* compactRevision */ 51);
    assert.equal(loaded.floorRevision, floor);
    for (const [deleted, revision] of added) {
      assert.ok(loaded.newestRevisionIn(single(deleted)) >= revision);
    }
  });
  fc.assert(property, { seed: SEED });
});

test("nothing is stored once a client has compacted as far as auto-maintenance", () => {
  const [summary, store] = [new TombstoneSummary(), new MemoryStore()];
  const emptyBytes = savedBytes(Object.assign(new TombstoneSummary(), { floorRevision: 1e9 }));
  for (let n = 1; n <= 1000; n++) summary.add(`key ${n}`, n);
  assert.ok(savedBytes(summary, store) > emptyBytes);
  summary.raiseFloor(1e9);
  assert.equal(savedBytes(summary, store), emptyBytes);
});
