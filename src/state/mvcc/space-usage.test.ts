import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { Job } from "../../base/job.ts";
import { decodeKeyValue } from "../../wire/generated/messages/kv.ts";
import { COLUMN_COUNT, Column, PrefixTree, ROOT } from "../accounting/prefix-tree.ts";

/** The expected counters for one directory, computed by scanning all records. */
interface Scanned {
  liveBytes: number;
  historyBytes: number;
  keys: number;
  historyRecords: number;
  tombstones: number;
}

function scan(applied: AppliedState): Map<string, Scanned> {
  const result = new Map<string, Scanned>();
  const newest = new Map<string, { bytes: number; row: Scanned }>();
  applied.store.scanRecords(1, 0, (_main, _sub, tombstone, bytes, start, end) => {
    const key = Buffer.from(decodeKeyValue(bytes, start, end).key).toString("latin1");
    const directory = key.slice(0, key.lastIndexOf("/") + 1);
    let row = result.get(directory);
    if (row === undefined) {
      row = { liveBytes: 0, historyBytes: 0, keys: 0, historyRecords: 0, tombstones: 0 };
      result.set(directory, row);
    }
    // A record's revision key has 17 bytes, plus a marker byte for a tombstone.
    const sizeBytes = end - start + (tombstone ? 18 : 17);
    const previous = newest.get(key);
    if (previous !== undefined) {
      row.liveBytes -= previous.bytes;
      row.historyBytes += previous.bytes;
      row.keys--;
      row.historyRecords++;
      newest.delete(key);
    }
    if (tombstone) {
      row.historyBytes += sizeBytes;
      row.historyRecords++;
      row.tombstones++;
    } else {
      row.liveBytes += sizeBytes;
      row.keys++;
      newest.set(key, { bytes: sizeBytes, row });
    }
    return true;
  });
  return result;
}

function rowOf(tree: PrefixTree, node: number): Scanned {
  const at = node * COLUMN_COUNT;
  const { counters } = tree;
  return {
    liveBytes: counters[at + Column.LiveBytes]!,
    historyBytes: counters[at + Column.HistoryBytes]!,
    keys: counters[at + Column.Keys]!,
    historyRecords: counters[at + Column.HistoryRecords]!,
    tombstones: counters[at + Column.Tombstones]!,
  };
}

/**
 * Checks every node's counters against a full scan. A directory that has no node of its own counts
 * toward the ancestor that it was folded into.
 */
function assertCountersMatchScan(applied: AppliedState): void {
  const { spaceUsage } = applied.state.mvcc;
  assert.equal(spaceUsage.tombstones, spaceUsage.total(Column.Tombstones));
  const expected = new Map<number, Scanned>();
  for (const [directory, row] of scan(applied)) {
    const node = spaceUsage.tree.find(directory);
    const sum = expected.get(node);
    if (sum === undefined) expected.set(node, { ...row });
    else for (const name of Object.keys(sum) as (keyof Scanned)[]) sum[name] += row[name];
  }
  const nodes = (from: number): number[] => [
    from,
    ...[...spaceUsage.tree.childrenOf(from)].flatMap(nodes),
  ];
  const nothing = { liveBytes: 0, historyBytes: 0, keys: 0, historyRecords: 0, tombstones: 0 };
  for (const node of nodes(ROOT)) {
    assert.deepEqual(
      rowOf(spaceUsage.tree, node),
      expected.get(node) ?? nothing,
      `counters of ${JSON.stringify(spaceUsage.tree.pathOf(node))}`,
    );
  }
}

type Step =
  | { readonly do: "put"; readonly key: string; readonly bytes: number; readonly lease: boolean }
  | { readonly do: "delete"; readonly key: string; readonly end: string }
  | { readonly do: "compact"; readonly revisionFraction: number; readonly steps: number }
  | { readonly do: "revoke" }
  | { readonly do: "restart" }
  | { readonly do: "reopen" };

const key = fc
  .array(fc.constantFrom("a", "b", "cc", ""), { minLength: 0, maxLength: 4 })
  .chain((path) => fc.constantFrom("", "k", "l", "m").map((name) => [...path, name].join("/")))
  .filter((text) => text !== "");

const step: fc.Arbitrary<Step> = fc.oneof(
  {
    weight: 8,
    arbitrary: fc.record({
      do: fc.constant("put" as const),
      key,
      bytes: fc.integer({ min: 0, max: 300 }),
      lease: fc.boolean(),
    }),
  },
  { weight: 3, arbitrary: fc.record({ do: fc.constant("delete" as const), key, end: key }) },
  {
    weight: 2,
    arbitrary: fc.record({
      do: fc.constant("compact" as const),
      revisionFraction: fc.double({ min: 0, max: 1, noNaN: true }),
      steps: fc.integer({ min: 0, max: 6 }),
    }),
  },
  { weight: 1, arbitrary: fc.constant({ do: "revoke" as const }) },
  { weight: 1, arbitrary: fc.constant({ do: "restart" as const }) },
  { weight: 1, arbitrary: fc.constant({ do: "reopen" as const }) },
);

function run(steps: readonly Step[], options: { checksEachStep: boolean }): void {
  let applied = new AppliedState({ compactionBatchLimit: 3 });
  let lease = 0n;
  for (const step of steps) {
    switch (step.do) {
      case "put":
        if (step.lease && !applied.state.leases.exists(lease)) applied.grant(++lease);
        applied.put(step.key, "v".repeat(step.bytes), step.lease ? { lease } : {});
        break;
      case "delete":
        applied.delete(step.key, step.end > step.key ? step.end : "");
        break;
      case "compact":
        applied.compact(Math.floor(step.revisionFraction * applied.state.mvcc.currentRevision));
        for (let i = 0; i < step.steps; i++) applied.state.compaction.step();
        break;
      case "revoke":
        applied.revoke(lease);
        break;
      case "reopen": {
        const loader = applied.state.prepareReplacement(applied.store);
        Job.runSync(loader.load(7));
        applied.state.replace(loader);
        break;
      }
      case "restart":
        applied = applied.restarted({ compactionBatchLimit: 3 });
        break;
    }
    if (options.checksEachStep) assertCountersMatchScan(applied);
  }
  applied.finishCompaction();
  assertCountersMatchScan(applied);
}

test("the incremental counters match a scan of all records", () => {
  assertWithSmallLimits(
    fc.property(fc.array(step, { minLength: 1, maxLength: 60 }), (steps) =>
      run(steps, { checksEachStep: true }),
    ),
    { numRuns: 200 },
  );
});

test("after repeated pruning, sums are exact and large prefixes keep their nodes", () => {
  const applied = new AppliedState();
  for (let i = 0; i < 9000; i++) {
    applied.put(`/registry/heavy/k${i % 10}`, "v".repeat(500));
    applied.put(`/locks/${i}/holder`, "x");
    if (i % 2 === 0) applied.delete(`/locks/${i}/holder`);
    if (i % 3000 === 2999) {
      applied.compact(applied.state.mvcc.currentRevision - 500);
      applied.finishCompaction();
    }
  }
  assertCountersMatchScan(applied);
  const { spaceUsage } = applied.state.mvcc;
  assert.ok(spaceUsage.tree.count <= 4096);
  const heavy = spaceUsage.tree.findExact("/registry/heavy/");
  assert.ok(heavy !== undefined);
  assert.equal(rowOf(spaceUsage.tree, heavy).keys, 10);
  assert.ok(spaceUsage.tree.hasFoldedChildren(spaceUsage.tree.findExact("/locks/")!));
  assertCountersMatchScan(applied.restarted());
  applied.delete("/locks/", "/locks0");
  applied.put("/registry/last", "");
  applied.compact(applied.state.mvcc.currentRevision);
  applied.finishCompaction();
  applied.put("/locks/again/holder", "");
  assertCountersMatchScan(applied);
  assert.ok(
    spaceUsage.tree.findExact("/locks/again/") !== undefined,
    "a pruned node must accept children again once it is empty",
  );
});

test("creations, updates, deletions and locks are counted separately", () => {
  const applied = new AppliedState();
  applied.grant(0x6f1an);
  applied.put("lock/6f1a", "", { lease: 0x6f1an });
  applied.delete("lock/6f1a");
  applied.put("lock/6f1a", "", { lease: 0x6f1an });
  applied.put("lock/other", "", { lease: 0x6f1an });
  applied.put("lock/other", "2", { lease: 0x6f1an });
  const { tree } = applied.state.mvcc.spaceUsage;
  const at = tree.findExact("lock/")! * COLUMN_COUNT;
  const row = (column: number): number => tree.counters[at + column]!;
  assert.equal(row(Column.Creates), 3);
  assert.equal(row(Column.Updates), 1);
  assert.equal(row(Column.Deletes), 1);
  assert.equal(row(Column.LeasedCreates), 3);
  assert.equal(row(Column.LockCreates), 2);
  assert.equal(row(Column.Keys), 2);
});

test("long names, deep paths and empty path parts are counted", () => {
  const tree = new PrefixTree(64);
  assert.equal(tree.pathOf(tree.findOrAdd("plain")), "");
  assert.equal(tree.pathOf(tree.findOrAdd("//a")), "//");
  assert.equal(tree.pathOf(tree.findOrAdd(`a/${"x".repeat(500)}/b`)), "a/");
  assert.equal(
    tree.pathOf(tree.findOrAdd("1/2/3/4/5/6/7/8/9/10/11/12/13/14")),
    "1/2/3/4/5/6/7/8/9/10/11/12/",
  );
  assert.equal(tree.findExact("nowhere/"), undefined);
});

for (const levels of [1, 8]) {
  test(`deleted prefixes of ${levels} levels displace no live prefix, however small`, () => {
    const applied = new AppliedState();
    applied.put("/secrets/system/token", "x");
    for (let i = 0; i < 5000 / levels; i++) {
      const key = `/secrets/${`ci-${i}/`.repeat(levels)}object`;
      applied.put(key, "v".repeat(1000));
      applied.delete(key);
      if (i % 50 !== 49) continue;
      applied.compact(applied.state.mvcc.currentRevision);
      applied.finishCompaction();
    }
    applied.put("/secrets/new/object", "x");
    const { tree } = applied.state.mvcc.spaceUsage;
    assert.ok(tree.pruneCount > 0);
    assert.notEqual(tree.findExact("/secrets/system/"), undefined);
    assert.notEqual(tree.findExact("/secrets/new/"), undefined);
    assertCountersMatchScan(applied);
  });
}
