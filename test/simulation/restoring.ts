// Disaster recovery for simulated clusters: backups, `etcdutl snapshot restore`,
// `--force-new-cluster`, a standby and `etcdutl recover`.

import assert from "node:assert/strict";
import { gunzipSync } from "node:zlib";
import { silentLogger } from "../../src/base/log.ts";
import type { Disk } from "../../src/io/io.ts";
import { MemoryDisk } from "../../src/io/memory-disk.ts";
import { toPromise } from "../../src/io/task.ts";
import { Recovery, type RecoveryOptions, type RecoveryPlan } from "../../src/salvage/recovery.ts";
import { forceNewCluster } from "../../src/server/bootstrap/force-new-cluster.ts";
import { clusterIdOf, initialMembers } from "../../src/server/cluster/identity.ts";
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
import { PowerLoss } from "./sim-disk.ts";
import { urlOf } from "./sim-network.ts";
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
  const members = initialMembers(options).sort((a, b) => (a.id < b.id ? -1 : 1));
  const task = restoreDataDir({
    disk,
    clock,
    log: silentLogger,
    path,
    source: file,
    dataDir: options.dataDir,
    walDir: undefined,
    skipHashCheck: true,
    memberId: members.find(({ name }) => name === options.name)!.id,
    clusterId: clusterIdOf(members.map(({ id }) => id)),
    members: members.map((member) => ({ ...member, json: encodeMember(member) })),
    bumpRevision,
  });
  runTask(task, world);
  file.close();
  machine.kill();
}

/** Applies --force-new-cluster to a stopped member's data directory. */
export async function runForceNewCluster(cluster: TestCluster, at: number): Promise<void> {
  const { clock, disk } = cluster.world.machine(BigInt(at)).start();
  const options = {
    dataDir: "/data",
    walDir: undefined,
    backendBatchIntervalMs: 100,
    bootstrapDefragThresholdBytes: 0,
    autoMaintenance: "off" as const,
    backendBatchLimit: 10_000,
  };
  await runToEnd(cluster, at, forceNewCluster({ clock, disk, log: silentLogger, options }));
}

interface RecoverOverrides extends Partial<RecoveryOptions> {
  /** Called before the first file is changed. */
  readonly onPlanned?: () => void;
}

/** Runs `etcdutl recover` on a stopped member, without probing the other members. */
export async function runRecover(
  cluster: TestCluster,
  at: number,
  { onPlanned, ...overrides }: RecoverOverrides = {},
): Promise<RecoveryPlan> {
  const machine = cluster.world.machine(BigInt(at));
  const { disk, clock } = cluster.node(at).isRunning ? machine : machine.start();
  const random = cluster.world.random.fork("recover");
  const { dataDir, walDir } = cluster.optionsOf(at);
  const options = { dataDir, walDir, ...overrides };
  const recovery = new Recovery({ disk, clock, random }, options);
  const run = async (): Promise<RecoveryPlan> => {
    try {
      const plan = await toPromise(recovery.plan());
      onPlanned?.();
      await toPromise(recovery.run());
      return plan;
    } finally {
      recovery.close();
    }
  };
  return runToEnd(cluster, at, run());
}

/** Lets time pass until an offline tool has given member `at` a history of its own. */
async function runToEnd<Result>(
  cluster: TestCluster,
  at: number,
  tool: Promise<Result>,
): Promise<Result> {
  let isDone = false;
  const settle = (): void => {
    isDone = true;
  };
  tool.then(settle, settle);
  while (!isDone) {
    if (cluster.diskOf(at).hasLostPower) throw new PowerLoss();
    cluster.world.runFor(1);
    // Let the pending promises run.
    await new Promise((resolve) => setImmediate(resolve));
  }
  const result = await tool;
  const others = cluster.nodes.map(({ number }) => number).filter((number) => number !== at);
  cluster.checks.beginHistory({ except: others });
  return result;
}

/** Adds a learner as an operator would, and waits until it has caught up. */
export function addStandby(cluster: TestCluster, at: number): void {
  const { membership } = cluster.leader!.cluster;
  const { members } = cluster.leader!.state;
  const { clusterId } = cluster.leader!;
  // Members count as connected only after five seconds.
  cluster.world.runFor(6000);
  let memberId = 0n;
  membership.add([urlOf(BigInt(at))], /* isLearner */ true, (_, added) => {
    memberId = added.id;
  });
  assert.ok(cluster.until(() => memberId !== 0n));
  cluster.start(at, { joined: { memberId, clusterId, members: members.all() } });
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
}
