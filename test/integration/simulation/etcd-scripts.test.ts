// Scripts that were written for etcd copy, delete and replace only `member/wal` and `member/snap`.
// These tests check that the local records that they leave behind do no harm.

import assert from "node:assert/strict";
import { test } from "node:test";
import { EvictedData } from "../../../src/additions/auto-join/evicted-data.ts";
import { ALL_RECORDS, Records } from "../../../src/storage/local-record-table.ts";
import {
  contentOfRecord,
  keepingRecords,
  overwriteFile,
  recordsOf,
} from "../../simulation/corruption.ts";
import { backupOf, restoreMember, runForceNewCluster } from "../../simulation/restoring.ts";
import type { SimDisk } from "../../simulation/sim-disk.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

const ALL = [1, 2, 3];
const backup = { directory: "/backups", intervalMs: 3_600_000, keepCount: 2 };

const diskOf = (cluster: TestCluster, at: number): SimDisk =>
  cluster.world.machine(BigInt(at)).disk;

function put(cluster: TestCluster, value: string): void {
  assert.ok(cluster.awaitReady() && cluster.until(() => cluster.leader !== undefined));
  cluster.put(cluster.leader!, "k", value);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  assert.deepEqual(cluster.failures, []);
}

/** Restores a backup elsewhere, and moves etcd's files into place. */
function restoreInPlace(cluster: TestCluster, at: number): void {
  const machine = cluster.world.machine(BigInt(at));
  keepingRecords(machine.disk, () => {
    for (const path of ["/data", "/snapshot.db"]) machine.disk.remove(path);
    restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(at));
  });
}

/** Copies etcd's files, and returns a function that puts the copy back. */
function copyEtcdFiles(disk: SimDisk): () => void {
  const copies = ["/data/member/wal", "/data/member/snap"].map(
    (directory) => [directory, disk.contentsOf(directory)] as const,
  );
  return () => {
    for (const [directory, files] of copies) {
      disk.remove(directory);
      disk.makeDirectory(directory);
      for (const [name, bytes] of files) overwriteFile(disk, `${directory}/${name}`, bytes);
    }
  };
}

function stoppedCluster(): TestCluster {
  const cluster = TestCluster.started({ size: 3 });
  put(cluster, "old");
  for (const at of ALL) cluster.stop(at);
  return cluster;
}

/** Leaves m1 with a record that excludes the other members. */
async function forceOnFirst(cluster: TestCluster): Promise<void> {
  await runForceNewCluster(cluster, 1);
  cluster.start(1);
  put(cluster, "forced");
  cluster.stop(1);
}

function assertAllServe(cluster: TestCluster): void {
  cluster.startAll();
  put(cluster, "new");
  for (const member of cluster.running) assert.equal(cluster.read(member, "k"), "new");
}

test("a new cluster with the same IDs forms after etcd's files were deleted", async () => {
  const cluster = stoppedCluster();
  await forceOnFirst(cluster);
  // Not even a corrupted record matters anymore.
  diskOf(cluster, 1).flipBit("/data/member/quorate-incarnation", 0);
  for (const at of ALL) {
    for (const name of ["wal", "snap"]) diskOf(cluster, at).remove(`/data/member/${name}`);
  }
  cluster.checks.beginHistory();
  assertAllServe(cluster);
});

test("a restore in place admits the members that --force-new-cluster had removed", async () => {
  const cluster = stoppedCluster();
  await forceOnFirst(cluster);
  for (const at of ALL) restoreInPlace(cluster, at);
  cluster.checks.beginHistory();
  assertAllServe(cluster);
});

test("putting a copy of etcd's files back undoes --force-new-cluster", async () => {
  const cluster = stoppedCluster();
  const putBack = copyEtcdFiles(diskOf(cluster, 1));
  await forceOnFirst(cluster);
  putBack();
  cluster.checks.beginHistory();
  assertAllServe(cluster);
});

test("so does a copy whose log is longer than the forced one", async () => {
  const cluster = stoppedCluster();
  const disk = diskOf(cluster, 1);
  const putShorterBack = copyEtcdFiles(disk);
  cluster.startAll();
  put(cluster, "longer");
  for (const at of ALL) cluster.stop(at);
  const putLongerBack = copyEtcdFiles(disk);
  putShorterBack();
  await forceOnFirst(cluster);
  putLongerBack();
  cluster.checks.beginHistory();
  assertAllServe(cluster);
});

test("a second restore in place of the same backup rejects the member that missed it", () => {
  const cluster = new TestCluster({ size: 3 });
  for (const at of ALL) restoreInPlace(cluster, at);
  cluster.startAll();
  put(cluster, "old");
  cluster.world.runFor(6000);
  for (const at of ALL) cluster.kill(at);
  for (const at of [1, 2]) restoreInPlace(cluster, at);
  cluster.checks.beginHistory({ except: [3] });
  for (const at of [1, 2]) cluster.start(at);
  put(cluster, "new");
  cluster.kill(2);
  cluster.start(3);
  cluster.world.runFor(12_000);
  assert.equal(cluster.leader?.id, undefined);
  assert.equal(cluster.read(cluster.member(1), "k"), "new");
});

test("a restart before the restored cluster has formed is not another restore", () => {
  const cluster = new TestCluster({ size: 3 });
  restoreInPlace(cluster, 1);
  const startOnce = (): unknown => {
    cluster.start(1);
    cluster.world.runFor(1000);
    cluster.kill(1);
    return recordsOf(diskOf(cluster, 1)).read(Records.incarnation)!.tokens;
  };
  assert.deepEqual(startOnce(), startOnce());
});

test("after a restore in place, the previous cluster's backup does not count", () => {
  const cluster = TestCluster.started({ size: 1, options: { backup } });
  put(cluster, "old");
  const disk = diskOf(cluster, 1);
  assert.ok(cluster.until(() => contentOfRecord(disk, Records.lastBackup) !== undefined));
  cluster.stop(1);
  restoreInPlace(cluster, 1);
  cluster.checks.beginHistory();
  cluster.start(1);
  assert.equal(contentOfRecord(disk, Records.lastBackup), undefined);
});

test("a pending eviction does not set aside the data of another member", () => {
  const cluster = stoppedCluster();
  const evicted = new EvictedData(diskOf(cluster, 1), cluster.optionsOf(1));
  evicted.mark(0x1234n);
  assert.equal(evicted.setAsideIfMarked(), undefined);
  assert.equal(contentOfRecord(diskOf(cluster, 1), Records.evicted), undefined);
});

test("restored members run without any of their records", () => {
  const cluster = new TestCluster({ size: 3 });
  for (const at of ALL) restoreInPlace(cluster, at);
  cluster.startAll();
  put(cluster, "old");
  for (const at of ALL) {
    cluster.stop(at);
    for (const record of ALL_RECORDS) recordsOf(diskOf(cluster, at)).remove(record);
  }
  assertAllServe(cluster);
});
