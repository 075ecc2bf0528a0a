import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { hashOf } from "../../../test/model/hash-of.ts";
import { Job } from "../../base/job.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeCompactionEntry } from "../../wire/generated/messages/quorate.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { StateOptions } from "../state.ts";
import { checkHashRevision, KeyValueHashJob } from "./hash.ts";

function metaRevision(s: AppliedState, key: Uint8Array): number | undefined {
  const value = s.store.get(Bucket.meta, key);
  return value === undefined ? undefined : readRevision(value).main;
}

test("a compaction collects from the index, deletes in batches, and trims the index last", () => {
  const s = new AppliedState({ compactionBatchLimit: 3 });
  for (let n = 0; n < 6; n++) s.put("a", `${n}`);
  const { compaction } = s.compact(7);
  assert.equal(s.state.mvcc.compactRevision, 7);
  assert.equal(metaRevision(s, MetaKey.scheduledCompactRev), 7);
  let isReported = false;
  compaction!.whenDone(() => {
    isReported = true;
  });
  const steps: string[] = [];
  const counts: number[] = [];
  for (;;) {
    const step = s.state.compaction.step();
    if (step === "idle") break;
    assert.equal(isReported, step === "finished");
    steps.push(step);
    counts.push(s.store.recordCount);
  }
  // The first three steps compute the hash, because the store is small.
  assert.deepEqual(steps, [
    "records",
    "records",
    "records",
    "index",
    "records",
    "records",
    "finished",
  ]);
  assert.deepEqual(counts, [6, 6, 6, 6, 3, 1, 1]);
  assert.equal(metaRevision(s, MetaKey.finishedCompactRev), 7);
  assert.equal(s.state.compaction.deletedTotal, 5);
  assert.equal(s.value("a"), "5");
  compaction!.whenDone(() => {
    isReported = false;
  });
  assert.equal(isReported, false);
});

test("compactions run in the order in which they were scheduled", () => {
  const s = new AppliedState();
  for (let n = 0; n < 6; n++) s.put("a", `${n}`);
  const first = s.compact(3).compaction!;
  const second = s.compact(6).compaction!;
  assert.deepEqual([first.previousRevision, second.previousRevision], [-1, 3]);
  while (!first.isDone) s.state.compaction.step();
  assert.equal(second.isDone, false);
  assert.equal(metaRevision(s, MetaKey.finishedCompactRev), 3);
  s.finishCompaction();
  assert.equal(second.isDone, true);
});

test("a client's first compaction succeeds even if auto-maintenance got there first", () => {
  const s = new AppliedState();
  for (let n = 0; n < 9; n++) s.put("a", `${n}`);
  const autoMaintenance = (revision: number) =>
    s.apply(RequestField.Compaction, encodeCompactionEntry({ revision, autoMaintenance: true }));
  assert.equal(s.compact(2).error, null);
  assert.equal(autoMaintenance(8).error, null);
  const running = s.state.compaction.lastScheduled!;
  const repeated = s.compact(6);
  assert.equal(repeated.error, null);
  assert.equal(repeated.compaction, running, "--physical waits for it");
  assert.equal(s.state.mvcc.compactRevision, 8);
  assert.equal(s.compact(6).error, Errors.Compacted, "a repeated request must fail");
  assert.equal(s.compact(2).error, Errors.Compacted);
  assert.equal(autoMaintenance(8).error, Errors.Compacted);
  s.finishCompaction();
  const restarted = s.restarted();
  assert.equal(restarted.compact(6).error, Errors.Compacted);
  assert.equal(restarted.compact(8).error, null, "the requested revision must survive a restart");
  assert.equal(restarted.compact(8).error, Errors.Compacted);
  assert.equal(restarted.store.get(Bucket.meta, MetaKey.clientCompactRev), undefined);
  assert.equal(restarted.compact(10).error, null);
  assert.equal(restarted.compact(11).error, Errors.FutureRev);
});

test("compacting revision 0 fails after auto-maintenance has compacted", () => {
  const s = new AppliedState();
  s.put("a");
  s.apply(RequestField.Compaction, encodeCompactionEntry({ revision: 2, autoMaintenance: true }));
  assert.equal(s.compact(0).error, Errors.Compacted);
  assert.equal(s.compact(1).error, null);
});

test("a compaction interrupted by a crash resumes, but stores no hash", () => {
  const s = new AppliedState();
  for (let n = 0; n < 10; n++) s.put("a", `${n}`);
  s.compact(9);
  s.state.compaction.step();
  s.state.compaction.step();
  const restarted = s.restarted();
  assert.equal(restarted.state.mvcc.compactRevision, 9);
  assert.notEqual(restarted.state.compaction.current, undefined);
  assert.equal(restarted.range({ key: bytes("a"), revision: 8 }), Errors.Compacted);
  restarted.finishCompaction();
  assert.equal(restarted.state.hashes.find(9), undefined);
  s.finishCompaction();
  assert.notEqual(s.state.hashes.find(9), undefined);
  assert.equal(restarted.store.recordCount, s.store.recordCount);
  assert.equal(restarted.restarted().state.compaction.current, undefined);
});

test("a crash during a compaction to revision 0 does not undo it", () => {
  const s = new AppliedState();
  assert.equal(s.compact(0).error, null);
  const restarted = s.restarted();
  assert.equal(restarted.state.mvcc.compactRevision, 0);
  restarted.finishCompaction();
  assert.equal(restarted.compact(0).error, Errors.Compacted);
  assert.equal(restarted.restarted().state.compaction.current, undefined);
});

test("after a restart the current revision is at least the compact revision", () => {
  const s = new AppliedState();
  s.put("a", "1");
  s.delete("a");
  s.put("b", "1");
  s.delete("b");
  s.compact(4);
  s.finishCompaction();
  assert.equal(s.restarted().state.mvcc.currentRevision, 5);
  s.compact(5);
  s.finishCompaction();
  // A tombstone exactly at the compact revision remains until the next compaction.
  assert.equal(s.store.recordCount, 1);
  assert.equal(s.restarted().state.mvcc.currentRevision, 5);
  assert.equal(s.state.mvcc.index.keyCount, 1);
});

test("revision 0 can be compacted once, and its hash is then returned for the current revision, as in etcd", () => {
  const s = new AppliedState();
  s.put("a", "1");
  assert.equal(s.compact(-1).error, Errors.Compacted);
  assert.equal(s.compact(0).error, null);
  assert.equal(s.compact(0).error, Errors.Compacted);
  s.finishCompaction();
  s.put("a", "2");
  const hash = hashOf(s.state, 0);
  assert.deepEqual([hash.compactRevision, hash.revision], [-1, 0]);
});

test("a compaction stores the hash of the state before it", () => {
  const s = new AppliedState();
  const same = new AppliedState();
  for (const state of [s, same]) {
    for (let n = 0; n < 5; n++) state.put(`${n % 2}`, `${n}`);
    state.delete("0");
    state.put("0", "again");
  }
  const before = hashOf(s.state, 6);
  s.compact(6);
  s.finishCompaction();
  assert.deepEqual(hashOf(s.state, 6), before);
  assert.deepEqual([before.compactRevision, before.revision], [-1, 6]);
  // The hash does not depend on how many compacted records have been deleted so far.
  same.compact(6);
  assert.deepEqual(hashOf(s.state, 0), hashOf(same.state, 0));
  assert.equal(hashOf(s.state, 0).compactRevision, 6);
  assert.equal(checkHashRevision(s.state.mvcc, 5), Errors.Compacted);
  assert.equal(checkHashRevision(s.state.mvcc, 9), Errors.FutureRev);
});

test("the hashes of the last ten compactions are kept", () => {
  const s = new AppliedState();
  for (let n = 0; n < 15; n++) {
    s.put("a", `${n}`);
    s.compact(s.state.mvcc.currentRevision);
  }
  s.finishCompaction();
  const revisions = s.state.hashes.all().map(({ revision }) => revision);
  assert.deepEqual(revisions, [7, 8, 9, 10, 11, 12, 13, 14, 15, 16]);
});

test("an incremental hash blocks compaction and ignores later writes", () => {
  const s = new AppliedState();
  for (let n = 0; n < 20; n++) s.put(`${n % 4}`, `${n}`);
  s.compact(10);
  s.finishCompaction();
  const expected = hashOf(s.state, 15);
  const job = new KeyValueHashJob(s.state.mvcc, 15);
  const steps = job.run(/* recordsPerStep */ 1);
  steps.next();
  s.compact(20);
  while (s.state.compaction.step() !== "blocked") assert.ok(s.state.compaction.current);
  for (let n = 0; n < 5; n++) s.put("new", `${n}`);
  assert.deepEqual(Job.runSync(steps), expected);
  assert.notEqual(s.state.compaction.step(), "blocked");
});

test("a key with many newer revisions keeps one old revision", () => {
  const s = new AppliedState({ compactionBatchLimit: 7 });
  for (let n = 0; n < 300; n++) s.put("hot", `${n}`);
  s.compact(100);
  for (let n = 0; n < 300; n++) s.put("hot", `${n}`);
  s.finishCompaction();
  assert.equal(s.store.recordCount, 600 - 98);
  assert.equal(s.value("hot", 100), "98");
});

/** Returns a store that is too large to compute compaction hashes without a reason. */
function largeStore(options: Partial<StateOptions> = {}): AppliedState {
  const s = new AppliedState({ compactionBatchLimit: 1000, ...options });
  for (let n = 0; n < 2000; n++) s.put(`key ${n}`, "v".repeat(600));
  return s;
}

test("a compaction reads no record, and visits only the keys that have obsolete revisions", (t) => {
  const s = largeStore();
  s.put("key 7");
  s.delete("key 3");
  s.put("key 7");
  const revision = s.state.mvcc.currentRevision;
  for (let n = 100; n < 200; n++) s.put(`key ${n}`, "v".repeat(600));
  const scans = t.mock.method(s.store, "scanRecords");
  const lookups = t.mock.method(s.store, "findRecord");
  const visits = t.mock.method(s.state.mvcc.index, "compact");
  const deletions = t.mock.method(s.store, "deleteRecord");
  s.compact(revision);
  s.finishCompaction();
  assert.deepEqual(
    [scans, lookups, visits].map(({ mock }) => mock.callCount()),
    [0, 0, 2],
  );
  const deleted = deletions.mock.calls.map(({ arguments: [main] }) => main);
  assert.deepEqual(deleted, [5, 9, revision - 2, revision - 1]);
});

test("a large store computes the compaction hash only if members compare it", () => {
  const s = largeStore();
  const { compaction, mvcc } = s.state;
  const hashesCompaction = (): boolean => {
    s.put("key 1");
    const before = hashOf(s.state, mvcc.currentRevision);
    s.compact(before.revision);
    s.finishCompaction();
    const after = hashOf(s.state, before.revision);
    // etcd's checks compare two hashes whenever their compact revisions are equal.
    if (after.compactRevision !== before.compactRevision) return false;
    assert.deepEqual(after, before);
    return true;
  };
  assert.equal(hashesCompaction(), false);
  compaction.areHashesCompared = () => true;
  assert.equal(hashesCompaction(), true);
  compaction.areHashesCompared = () => false;
  compaction.onHashRequested();
  const results = Array.from({ length: 11 }, hashesCompaction);
  assert.equal(results.indexOf(false), 10);
});

test("newer requests extend the waiting compaction, and the backlog counts down to 0", () => {
  const s = largeStore({ compactionBatchLimit: 10 });
  const { compaction, mvcc } = s.state;
  const [first, second, third] = [0, 1, 2].map((round) => {
    for (let n = 0; n < 100; n++) s.put(`key ${100 * round + n}`, "v".repeat(600));
    return s.compact(mvcc.currentRevision).compaction!;
  });
  assert.equal(third, second);
  assert.equal(compaction.backlogRecords, 300);
  const { backlogBytes } = compaction;
  while (!first!.isDone) compaction.step();
  assert.deepEqual([compaction.finishedRevision, compaction.backlogRecords], [2101, 200]);
  s.finishCompaction();
  assert.deepEqual([compaction.backlogRecords, compaction.backlogBytes], [0, 0]);
  assert.deepEqual([compaction.finishedRevision, compaction.deletedBytes], [2301, backlogBytes]);
});

test("a compaction with more records than one round holds can be interrupted at any step", () => {
  const s = new AppliedState({ keysPerStep: 1 });
  for (let n = 0; n < 60; n++) {
    if (n % 7 === 6) s.delete(`${(n - 1) % 9}`);
    else s.put(`${n % 9}`, `${n}`);
  }
  s.compact(55);
  const expected = s.restarted();
  expected.finishCompaction();
  while (s.state.compaction.step() !== "idle") {
    const restarted = s.restarted();
    restarted.finishCompaction();
    assert.equal(restarted.store.recordCount, expected.store.recordCount);
    assert.deepEqual(hashOf(restarted.state), hashOf(expected.state));
  }
});

test("one key with a long history is compacted in bounded rounds, oldest revisions first", () => {
  // With this step size, a round is full at 32 records.
  const s = new AppliedState({ keysPerStep: 2 });
  const { compaction, mvcc } = s.state;
  for (let n = 1; n <= 300; n++) {
    if (n % 100 === 0) s.delete("hot");
    else s.put("hot");
  }
  s.put("other");
  const job = s.compact(mvcc.currentRevision).compaction!;
  let deletedBeforeRound = 0;
  while (compaction.step() !== "idle") {
    const { deletedTotal } = compaction;
    assert.ok(deletedTotal - deletedBeforeRound <= 36, "the round is too large");
    if (job.phase === "trim") deletedBeforeRound = deletedTotal;
    // Recreating the key moves its last tombstone within the index.
    if (deletedTotal > 0 && s.value("hot") === undefined) s.put("hot", "again");
    s.store.scanRecords(/* fromMain */ 0, /* fromSub */ 0, (oldest) => {
      assert.equal(oldest, 2 + deletedTotal);
      return false;
    });
  }
  assert.deepEqual([s.store.recordCount, s.value("hot")], [2, "again"]);
});

test("a key that one transaction deleted and recreated survives a compaction to that revision", () => {
  const s = new AppliedState();
  s.put("a", "old");
  const key = bytes("a");
  s.txn({
    success: [
      { requestDeleteRange: { key, rangeEnd: bytes("\0") } },
      { requestPut: { key, value: bytes("new") } },
    ],
  });
  s.compact(3);
  s.finishCompaction();
  assert.deepEqual([s.value("a"), s.restarted().value("a")], ["new", "new"]);
  s.put("b");
  s.compact(4);
  s.finishCompaction();
  assert.equal(s.store.recordCount, 2);
});

test("pausing at a reader's revision changes neither the read nor the result, even after a crash", () => {
  const put = { requestPut: { key: bytes("a") } };
  const remove = { requestDeleteRange: { key: bytes("a") } };
  const txns = [[put], [put], [remove, put], [remove, put, remove], [put], [remove], [put], [put]];
  const compactRevision = 10;
  const scheduled = (): AppliedState => {
    const s = new AppliedState({ compactionBatchLimit: 1 });
    s.put("b");
    for (const success of txns) s.txn({ success });
    assert.equal(s.compact(compactRevision).error, null);
    return s;
  };
  const finish = (s: AppliedState): unknown => {
    s.finishCompaction();
    return [s.store.recordCount, hashOf(s.state), s.kvs("a", "c")];
  };
  const expected = finish(scheduled());
  for (let pinned = 4; pinned < compactRevision; pinned++) {
    const s = scheduled();
    const { pins, index } = s.state.mvcc;
    const { history } = index;
    const read = (): boolean =>
      history.find(index.find(bytes("a"), 0, 1), pinned) &&
      s.store.findRecord(history.foundMainRevision, history.foundSubRevision);
    const existed = read();
    const pin = pins.acquire(pinned);
    while (s.state.compaction.step() !== "blocked") {
      assert.notEqual(s.state.compaction.current, undefined);
      assert.equal(read(), existed);
      assert.deepEqual(finish(s.restarted()), expected);
    }
    assert.ok(s.state.compaction.deletedTotal > 0);
    pin.release();
    assert.deepEqual(finish(s), expected);
  }
});
