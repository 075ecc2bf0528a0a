import assert from "node:assert/strict";
import { test } from "node:test";
import { DeletedRecords } from "./batch.ts";
import type { Tree } from "./bolt/tree.ts";
import type { Tx } from "./bolt/tx.ts";
import { deleteRecords } from "./record-deletion.ts";

const RECORDS = 10_000;

/** Deletes records that each fill a leaf. `misses` selects the attempts with a cache miss. */
function runDeletion(misses: (attempt: number) => boolean) {
  const deletions = new DeletedRecords();
  for (let main = 1; main <= RECORDS; main++) deletions.add(main, 0, false, /* checksum */ main);
  let stepAttempts = 0;
  let stepMisses = 0;
  const tx = {
    nodesTouched: 0,
    tryNonBlocking(attempt: () => void): boolean {
      stepAttempts++;
      const isMiss = misses(++tx.nodesTouched);
      if (isMiss) stepMisses++;
      else attempt();
      return !isMiss;
    },
  };
  const tree: Pick<Tree, "deleteLeaf"> = { deleteLeaf: () => 1 };
  const sums = { records: (RECORDS * (RECORDS + 1)) / 2, metadata: 0 };
  const result = { waitCount: 0, maxStepAttempts: 0, maxStepMisses: 0 };
  for (const _ of deleteRecords(tx as Tx, tree as Tree, deletions, sums)) {
    if (stepMisses > 0) result.waitCount++;
    result.maxStepMisses = Math.max(result.maxStepMisses, stepMisses);
    result.maxStepAttempts = Math.max(result.maxStepAttempts, stepAttempts);
    stepMisses = 0;
    stepAttempts = 0;
  }
  assert.equal(sums.records, 0, "every record is deleted once");
  return result;
}

test("cached records are deleted in short steps", () => {
  assert.equal(runDeletion(() => false).maxStepAttempts, 1);
});

test("scattered cache misses cost less than one wait per 100 records", () => {
  const { waitCount, maxStepAttempts } = runDeletion((attempt) => attempt % 20 === 0);
  assert.ok(waitCount < RECORDS / 100, `${waitCount} waits`);
  assert.ok(maxStepAttempts < 200, `${maxStepAttempts} attempts in one step`);
});

test("a cold database is fetched in concurrent groups of a limited size", () => {
  const { waitCount, maxStepMisses } = runDeletion((attempt) => attempt <= 640);
  assert.deepEqual({ waitCount, maxStepMisses }, { waitCount: 10, maxStepMisses: 64 });
});
