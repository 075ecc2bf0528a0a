import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { Job } from "../../base/job.ts";
import { Column, MAX_PREFIX_NODES } from "../../state/accounting/prefix-tree.ts";
import { CONTENT_COLUMNS } from "../../state/mvcc/space-usage.ts";
import { scanFoldedPrefixes } from "./folded-prefixes.ts";
import { findPatterns, prefixRows, TopKeysScan } from "./usage.ts";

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

test("a new key that is written constantly outranks old keys with more versions", () => {
  const applied = new AppliedState();
  for (let i = 0; i < 20 * 1000; i++) applied.put(`old-${i % 20}`, "");
  for (let i = 0; i < 900; i++) applied.put("new", "");
  assert.equal(scanOf(applied).mostWritten()[0]!.key, "new");
});

test("a key is not reported as rewritten for its age, or after its history is gone", () => {
  const keyWith = (key: string, version: number, modRevision: number) => {
    return { key, bytes: 1, version, createRevision: 1, modRevision };
  };
  const findings = findPatterns({
    space: new AppliedState().state.mvcc.spaceUsage,
    currentRevision: 100e6,
    compactRevision: 99e6,
    mostWritten: [
      keyWith("busy", 50e6, 100e6),
      keyWith("stopped", 40e6, 98e6),
      keyWith("hourly", 9000, 100e6),
    ],
    largestHistory: undefined,
    leaseCount: 0,
    emptyLeaseCount: 0,
    consecutiveGrowthMinutes: () => 0,
    recentLockAttempts: () => 0,
    isAutoCompacted: false,
  });
  assert.deepEqual(
    findings.map(({ subject }) => subject),
    ["busy"],
  );
});

test("a large object that fills the history in a few writes is named, with fitting advice", () => {
  const applied = new AppliedState();
  const key = "/registry/configmaps/shop/state";
  for (let i = 0; i < 500; i++) applied.put("/registry/leases/kube-system/scheduler", "");
  for (let i = 0; i < 21; i++) applied.put(key, "v".repeat(100_000));
  const { spaceUsage, currentRevision } = applied.state.mvcc;
  const scan = scanOf(applied);
  const [finding, ...others] = findPatterns({
    space: spaceUsage,
    currentRevision,
    compactRevision: 0,
    mostWritten: scan.mostWritten(),
    largestHistory: scan.largestHistory,
    leaseCount: 0,
    emptyLeaseCount: 0,
    consecutiveGrowthMinutes: () => 0,
    recentLockAttempts: () => 0,
    isAutoCompacted: false,
  });
  assert.deepEqual([finding!.subject, others], [key, []]);
  assert.match(finding!.text, /^2\.0 MB in 20 old values, 98% of all history$/);
  assert.match(finding!.advice, /the controller .* would not help/);
  compactAll(applied);
  assert.equal(scanOf(applied).largestHistory, undefined);
});
