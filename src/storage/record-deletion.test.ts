import assert from "node:assert/strict";
import { test } from "node:test";
import { DeletedRecords } from "./batch.ts";
import type { Tree } from "./bolt/tree.ts";
import type { Tx } from "./bolt/tx.ts";
import { deleteRecords } from "./record-deletion.ts";

const RECORDS = 10_000;

/** Deletes records that each fill a leaf, with a cache miss in one of `missEvery` attempts. */
function runDeletion(missEvery: number): { waitCount: number; maxStepAttempts: number } {
  const deletions = new DeletedRecords();
  for (let main = 1; main <= RECORDS; main++) deletions.add(main, 0, false, /* checksum */ main);
  let stepAttempts = 0;
  let hadMiss = false;
  const tx = {
    nodesTouched: 0,
    tryNonBlocking(attempt: () => void): boolean {
      stepAttempts++;
      const isMiss = ++tx.nodesTouched % missEvery === 0;
      if (isMiss) hadMiss = true;
      else attempt();
      return !isMiss;
    },
  };
  const tree: Pick<Tree, "deleteLeaf"> = { deleteLeaf: () => 1 };
  const sums = { records: (RECORDS * (RECORDS + 1)) / 2, metadata: 0 };
  const result = { waitCount: 0, maxStepAttempts: 0 };
  for (const _ of deleteRecords(tx as Tx, tree as Tree, deletions, sums)) {
    if (hadMiss) result.waitCount++;
    result.maxStepAttempts = Math.max(result.maxStepAttempts, stepAttempts);
    hadMiss = false;
    stepAttempts = 0;
  }
  assert.equal(sums.records, 0, "every record is deleted once");
  return result;
}

test("cached records are deleted in short steps", () => {
  assert.deepEqual(runDeletion(Infinity), { waitCount: 0, maxStepAttempts: 1 });
});

test("scattered cache misses cost less than one wait per 100 records", () => {
  const { waitCount, maxStepAttempts } = runDeletion(20);
  assert.ok(waitCount < RECORDS / 100, `${waitCount} waits`);
  assert.ok(maxStepAttempts < 200, `${maxStepAttempts} attempts in one step`);
});
