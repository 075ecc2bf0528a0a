import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { Job } from "../../base/job.ts";
import { Column, MAX_PREFIX_NODES } from "../../state/accounting/prefix-tree.ts";
import { CONTENT_COLUMNS } from "../../state/mvcc/space-usage.ts";
import { scanFoldedPrefixes } from "./folded-prefixes.ts";
import { prefixRows, TopKeysScan } from "./usage.ts";

function scanOf({ state: { mvcc } }: AppliedState): TopKeysScan {
  const scan = new TopKeysScan(mvcc);
  Job.runSync(scan.run());
  return scan;
}

/** Returns a store in which "/tenants/" has more children than the prefix tree can track. */
function withManyTenants(): AppliedState {
  const applied = new AppliedState();
  for (let i = 0; i < MAX_PREFIX_NODES; i++) applied.put(`/tenants/${i}/key`, "x");
  applied.put("/tenants/count", "many");
  return applied;
}

function compactAll(applied: AppliedState): void {
  applied.put("last", "");
  applied.compact(applied.state.mvcc.currentRevision);
  applied.finishCompaction();
}

test("a large prefix without a node is reported with the sizes that a node would have", () => {
  const applied = withManyTenants();
  // The two prefixes have the same length, and the second one gets a node.
  for (const prefix of ["/tenants/hog/", "/tracked/hog/"]) {
    for (let i = 0; i < 60; i++) {
      applied.put(`${prefix}${i % 7}/key`, "v".repeat(100 + i));
      if (i % 5 === 3) applied.delete(`${prefix}${i % 7}/key`);
    }
  }
  const { spaceUsage } = applied.state.mvcc;
  assert.equal(spaceUsage.tree.findExact("/tenants/hog/"), undefined);
  const scan = scanOf(applied);
  const [folded] = prefixRows(spaceUsage, "/tenants/hog/", 1, scan)!;
  const [tracked] = prefixRows(spaceUsage, "/tracked/hog/", 1, scan)!;
  assert.deepEqual(folded!.sums.slice(0, CONTENT_COLUMNS), tracked!.sums.slice(0, CONTENT_COLUMNS));
  assert.equal(folded!.largestBytes, tracked!.largestBytes);
  const [, first] = prefixRows(spaceUsage, "/tenants/", 1, scan)!;
  assert.deepEqual(first, { ...folded, depth: 1 });

  applied.delete("/tenants/", "/tenants/zzz");
  compactAll(applied);
  applied.put("/tenants/count", "none");
  const [parent, ...children] = prefixRows(spaceUsage, "/tenants/", 1, scan)!;
  const childBytes = children.reduce((sum, { sums }) => sum + sums[Column.LiveBytes]!, 0);
  assert.ok(childBytes <= parent!.sums[Column.LiveBytes]!, "an old scan exceeds the parent");
});

test("the scan for prefixes without a node continues after a compaction within a history", () => {
  const applied = withManyTenants();
  for (let i = 0; i < 9000; i++) applied.put("/tenants/hog/a", "x");
  applied.put("/tenants/hog/b", "v".repeat(1000));
  const steps = scanFoldedPrefixes(applied.state.mvcc);
  // Four steps pass the other tenants, and the fifth ends within the long history.
  for (let i = 0; i < 5; i++) steps.next();
  compactAll(applied);
  const { prefix, content } = Job.runSync(steps)[0]!;
  assert.deepEqual([prefix, content[Column.Keys]], ["/tenants/hog/", 2]);
  const oldRecords = content[Column.HistoryRecords]!;
  assert.ok(oldRecords > 0 && oldRecords < 5000, `${oldRecords} old records`);
});
