// Disaster recovery for simulated clusters: backups, `etcdutl snapshot restore`, and
// `--force-new-cluster`.

import assert from "node:assert/strict";
import { gunzipSync } from "node:zlib";
import { silentLogger } from "../../src/base/log.ts";
import type { Disk } from "../../src/io/io.ts";
import { MemoryDisk } from "../../src/io/memory-disk.ts";
import { initialMembers } from "../../src/server/bootstrap/boot.ts";
import { forceNewCluster } from "../../src/server/bootstrap/force-new-cluster.ts";
import { clusterIdOf } from "../../src/server/cluster/identity.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { encodeMember } from "../../src/state/members.ts";
import {
  type ContentSummary,
  loadMvccFromFile,
  summarize,
} from "../../src/state/mvcc/content-summary.ts";
import { copyBackup, openDatabase } from "../../src/storage/backup/backup.ts";
import { restoreDataDir } from "../../src/storage/backup/restore.ts";
import { runTask } from "../support/run-task.ts";
import { TestCluster } from "./test-cluster.ts";
import type { SimMachine, SimWorld } from "./world.ts";

interface Backup {
  /** The database file. */
  readonly bytes: Uint8Array;
  /** The puts that produced the contents, one revision each. */
  readonly puts: readonly { readonly key: string; readonly value: string }[];
}

interface RestoreOverrides {
  readonly fileName?: string;
  readonly bumpRevision?: number;
}

const backupCache = new Map<string, Backup>();

/** Returns a cached backup with `count` puts and, if `hasLease` is true, one lease. */
export function backupOf(count: number, hasLease = false): Backup {
  const name = `${count} ${hasLease}`;
  let backup = backupCache.get(name);
  if (backup !== undefined) return backup;
  const source = new TestCluster({ size: 1 });
  const member = source.start(1);
  assert.ok(source.awaitReady());
  const puts = Array.from({ length: count }, (_, at) => ({ key: `old${at % 9}`, value: `${at}` }));
  for (const { key, value } of puts) source.put(member, key, value);
  if (hasLease) source.grant(member, 7n, 1000);
  assert.ok(source.awaitResponses());
  source.stop(1);
  const file = source.world.machine(1n).disk.open("/data/member/snap/db", { mode: "read" });
  const bytes = new Uint8Array(file.sizeBytes());
  file.read(bytes, 0);
  backup = { bytes, puts };
  backupCache.set(name, backup);
  return backup;
}

/** Returns what a member would load from the backup at `path`. @throws Error if it is unusable */
export function summarizeBackup(disk: Disk, path: string): ContentSummary {
  const target = "/restored.db";
  const stored = disk.open(path, { mode: "read" });
  const bytes = new Uint8Array(stored.sizeBytes());
  stored.read(bytes, 0);
  stored.close();
  const source = new MemoryDisk().open("/backup.db", { mode: "create" });
  source.writeBlocking(path.endsWith(".gz") ? gunzipSync(bytes) : bytes, 0);
  copyBackup(disk, source, target, { skipHashCheck: false });
  const store = openDatabase(disk.open(target, { mode: "read" }));
  try {
    assert.deepEqual(store.checkIntegrity(), []);
    return summarize(loadMvccFromFile(store, /* hashKey */ { low: 0, high: 0 }).mvcc);
  } finally {
    store.closeWhenUnused();
    disk.remove(target);
  }
}

/** Restores a data directory for one member of a new cluster. The member must be stopped. */
export function restoreMember(
  world: SimWorld,
  machine: SimMachine,
  { bytes }: Pick<Backup, "bytes">,
  options: MemberOptions,
  { fileName = "snapshot.db", bumpRevision = 0 }: RestoreOverrides = {},
): void {
  const { disk, clock } = machine.start();
  const path = `/${fileName}`;
  const file = disk.open(path, { mode: "create" });
  file.writeBlocking(bytes, 0);
  file.close();
  const members = initialMembers(options).sort((a, b) => (a.id < b.id ? -1 : 1));
  const task = restoreDataDir({
    disk,
    clock,
    log: silentLogger,
    path,
    dataDir: options.dataDir,
    walDir: undefined,
    skipHashCheck: true,
    memberId: members.find(({ name }) => name === options.name)!.id,
    clusterId: clusterIdOf(members.map(({ id }) => id)),
    members: members.map((member) => ({ ...member, json: encodeMember(member) })),
    bumpRevision,
  });
  runTask(task, world);
  machine.kill();
}

/** Applies --force-new-cluster to a stopped member's data directory. */
export async function runForceNewCluster(cluster: TestCluster, at: number): Promise<void> {
  const { clock, disk } = cluster.world.machine(BigInt(at)).start();
  let isDone = false;
  const options = {
    dataDir: "/data",
    walDir: undefined,
    maxSnapshots: 5,
    maxWals: 5,
    maxLearners: 1,
    backendBatchIntervalMs: 100,
    bootstrapDefragThresholdBytes: 0,
    backendBatchLimit: 10_000,
  };
  const forced = forceNewCluster({ clock, disk, log: silentLogger, options }).finally(() => {
    isDone = true;
  });
  forced.catch(() => {}); // Rethrown by the final await.
  while (!isDone) {
    cluster.world.runFor(1);
    // Let the pending promises run.
    await new Promise((resolve) => setImmediate(resolve));
  }
  await forced;
  const others = cluster.nodes.map(({ number }) => number).filter((number) => number !== at);
  cluster.checks.beginHistory({ except: others });
}
