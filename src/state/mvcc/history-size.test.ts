import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { withSmallLimits } from "../../../test/support/limits.ts";
import { Job } from "../../base/job.ts";
import { findHistoryCut } from "./history-size.ts";

function freedBy(applied: AppliedState, revision: number): number {
  const copy = applied.restarted();
  copy.compact(revision);
  copy.finishCompaction();
  return applied.state.mvcc.spaceUsage.historyBytes - copy.state.mvcc.spaceUsage.historyBytes;
}

test("a few large revisions before many small ones are cut by their size", () => {
  const applied = new AppliedState();
  for (let at = 0; at < 28; at++) applied.put("large", "v".repeat(50_000));
  for (let at = 0; at < 2000; at++) applied.put("small", "v");
  assert.equal(Job.runSync(findHistoryCut(applied.state.mvcc, 260_000)).revision, 7);
});

test("the memory of history is what the index has allocated for it, and compaction frees it", () => {
  const applied = new AppliedState();
  const { mvcc } = applied.state;
  const keys = [5, 900, 2000].flatMap((length) =>
    Array.from({ length: 100 }, (_, at) => `${at}/`.padEnd(length, "k")),
  );
  for (let generation = 0; generation < 2; generation++) {
    for (const key of [...keys, ...keys]) applied.put(key, "v");
    applied.delete("0", "a");
  }
  applied.put("live", "v");
  const nameBytes = keys.join("").length;
  for (const { state } of [applied, applied.restarted()]) {
    // Each key has four old values, and three nodes for its first tombstone.
    const keyBytes = state.mvcc.historyMemoryBytes - 24 * 7 * keys.length;
    assert.ok(keyBytes > nameBytes && keyBytes < nameBytes + 100 * keys.length, `${keyBytes}`);
  }
  const { indexBytes } = mvcc;
  applied.compact(mvcc.currentRevision);
  applied.finishCompaction();
  assert.deepEqual([mvcc.historyMemoryBytes, mvcc.index.longKeyBytes], [0, 0]);
  assert.ok(mvcc.indexBytes < indexBytes - 60_000, "the names of the removed keys are released");
});

test("a checkpoint passes on a long history while it is copying it", () => {
  const applied = new AppliedState();
  for (let at = 0; at < 40_000; at++) applied.put("hot", "");
  const sizesByStep = [0];
  const write = ({ length }: Uint8Array): void =>
    void (sizesByStep[sizesByStep.length - 1]! += length);
  for (const _ of applied.state.startIndexCheckpoint()!.run(write)) sizesByStep.push(0);
  assert.ok(Math.max(...sizesByStep) < applied.state.mvcc.historyMemoryBytes / 2);
});

test("a cut frees between half and all of the requested bytes, unless one revision is larger", () => {
  for (let seed = 1; seed <= 30; seed++) {
    withSmallLimits(seed, () => {
      const random = new SimRandom(seed);
      const applied = new AppliedState();
      const { mvcc } = applied.state;
      for (let at = 0; at < 100; at++) {
        const key = `k${random.below(8)}`;
        if (random.oneIn(4)) applied.delete(key);
        else applied.put(key, "v".repeat(random.oneIn(20) ? 9000 : 10));
        if (at === 30) applied.compact(10);
        applied.finishCompaction();
      }
      const bytes = random.between(0, mvcc.spaceUsage.historyBytes / 2);
      const { revision, freedBytes } = Job.runSync(findHistoryCut(mvcc, bytes));
      const [before, freed, after] = [-1, 0, 1].map((offset) =>
        freedBy(applied, revision + offset),
      );
      assert.equal(freedBytes, freed);
      assert.ok(freed! > 0 && (freed! <= bytes || before === 0), `seed ${seed}: too deep`);
      assert.ok(freed! >= bytes / 2 || after! > bytes, `seed ${seed}: too shallow`);
      assert.equal(mvcc.pins.count, 0);
    });
  }
});
