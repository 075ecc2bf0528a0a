// Clients write as fast as they can and produce many times the quota in history. A write whose live
// data fits must never be rejected. Either compaction keeps up, or the write waits for it.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import type { AutoCompaction } from "../../../src/server/options.ts";
import type { ApplyOutcome } from "../../../src/state/outcome.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { autoMaintenanceOptions } from "../../simulation/member-options.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

const QUOTA_BYTES = 1 << 20;
/** How many times the clients fill the quota. */
const FILLS = 8;
const TIMEOUT_MS = 600_000;
/** NOSPACE must clear within this time after space becomes reclaimable. */
const ALARM_MS = 5000;

interface Flood {
  readonly members: number;
  readonly writers: number;
  readonly keys: number;
  readonly valueBytes: number;
  /** The range of one member's fsync latency. */
  readonly slowSyncMs?: readonly [number, number];
}

const FLOODS: readonly Flood[] = [
  { members: 1, writers: 1, keys: 1, valueBytes: 10_000 },
  { members: 1, writers: 10, keys: 10, valueBytes: 10_000 },
  { members: 1, writers: 20, keys: 100, valueBytes: 1000 },
  { members: 3, writers: 9, keys: 10, valueBytes: 10_000 },
  { members: 3, writers: 9, keys: 5, valueBytes: 40_000, slowSyncMs: [20, 100] },
];

function startedCluster(seed: number, size: number): TestCluster {
  const cluster = TestCluster.started({ seed, size, options: autoMaintenanceOptions(QUOTA_BYTES) });
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  return cluster;
}

const hasAlarm = (member: Member): boolean => member.state.alarms.isActive(AlarmType.NOSPACE);

FLOODS.forEach((flood, i) => {
  const { members, writers, keys, valueBytes, slowSyncMs } = flood;
  test(`no write is rejected with ${writers} writers of ${valueBytes} bytes on ${members} members`, () => {
    const cluster = startedCluster(51 + i, members);
    if (slowSyncMs !== undefined) cluster.world.machine(1n).disk.syncMs = slowSyncMs;
    const puts = Math.ceil((FILLS * QUOTA_BYTES) / valueBytes);
    let sent = 0;
    let completed = 0;
    let maxFileBytes = 0;
    const write = (member: Member): void => {
      if (sent === puts) return;
      const value = `${sent} `.padEnd(valueBytes, "v");
      cluster.put(member, `/jobs/${sent++ % keys}`, value, () => {
        completed++;
        maxFileBytes = Math.max(maxFileBytes, member.backend.sizeBytes);
        write(member);
      });
    };
    for (let writer = 0; writer < writers; writer++) {
      write(cluster.running[writer % members]!);
    }
    const isDone = (): boolean => completed === puts || cluster.failures.length > 0;
    assert.ok(
      cluster.world.runUntil(isDone, TIMEOUT_MS),
      `only ${completed} of ${puts} puts completed`,
    );
    assert.deepEqual(cluster.failures, []);
    assert.ok(!cluster.running.some(hasAlarm));
    assert.ok(maxFileBytes < 3 * QUOTA_BYTES, `the file had ${maxFileBytes} bytes`);
  });
});

/** Overwrites 20 keys with values of 5 KB, until `count` puts have succeeded or one has failed. */
function overwrite(cluster: TestCluster, count: number, pauseMs: number): void {
  for (let i = 0; i < count && cluster.failures.length === 0; i++) {
    cluster.put(cluster.running[i % 3]!, `/jobs/${i % 20}`, "v".repeat(5000));
    assert.ok(cluster.awaitResponses());
    cluster.world.runFor(pauseMs);
  }
}

function clusterWithRetention(autoCompaction: AutoCompaction): TestCluster {
  return TestCluster.started({
    seed: 63,
    size: 3,
    options: { ...autoMaintenanceOptions(QUOTA_BYTES), autoCompaction },
  });
}

test("history beyond the retention flag is compacted before a write is rejected", () => {
  const cluster = clusterWithRetention({ mode: "revision", retention: 50 });
  overwrite(cluster, 600, 0);
  assert.deepEqual(cluster.failures, []);
  assert.ok(!cluster.running.some(hasAlarm));
  const { compactRevision, currentRevision } = cluster.leader!.mvcc;
  assert.ok(compactRevision <= currentRevision - 50);
});

test("periodic retention needs a quota for one period of history, not for two", () => {
  // A period's pages take 60% of the quota, and the schedule compacts only once per period.
  const cluster = clusterWithRetention({ mode: "periodic", periodMs: 10_000 });
  overwrite(cluster, 400, 125);
  assert.ok(!cluster.leader!.maintenance.scheduler.auto.isRetentionCutShort);
  assert.deepEqual(cluster.failures, []);
});

for (const setting of [
  { mode: "periodic", periodMs: 120_000 },
  { mode: "revision", retention: 300 },
] as const) {
  test(`a ${setting.mode} retention that does not fit is cut short instead of raising NOSPACE`, () => {
    const cluster = clusterWithRetention(setting);
    const { mvcc, backend, maintenance } = cluster.leader!;
    overwrite(cluster, 120, 0);
    assert.ok(backend.sizeInUseBytes + backend.uncommittedBytes > 0.5 * QUOTA_BYTES);
    assert.equal(mvcc.compactRevision, -1);
    assert.ok(!maintenance.scheduler.auto.isRetentionCutShort);

    overwrite(cluster, 480, 0);
    assert.deepEqual(cluster.failures, []);
    assert.ok(!cluster.running.some(hasAlarm));
    const keptCount = mvcc.currentRevision - mvcc.compactRevision;
    assert.ok(keptCount >= 100, `only ${keptCount} revisions are left`);
    assert.ok(maintenance.scheduler.auto.isRetentionCutShort);

    cluster.putMany(cluster.leader!, 300);
    assert.ok(
      cluster.world.runUntil(() => !maintenance.scheduler.auto.isRetentionCutShort, TIMEOUT_MS),
    );
  });
}

test("NOSPACE clears soon after space becomes reclaimable", () => {
  const cluster = startedCluster(61, 3);
  const leader = cluster.leader!;
  for (let i = 0; cluster.failures.length === 0; i++) {
    cluster.put(leader, `/big/${i}`, "v".repeat(20_000));
    cluster.world.runFor(20);
  }
  assert.match(cluster.failures[0]!, /database space exceeded/);
  assert.ok(cluster.until(() => cluster.running.every(hasAlarm)));
  cluster.delete(leader, "/big/", "/big0");
  assert.ok(cluster.world.runUntil(() => !cluster.running.some(hasAlarm), ALARM_MS));
  cluster.failures.length = 0;
  cluster.put(leader, "/big/1", "v".repeat(20_000));
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
});

test("a backend that is slower than the WAL applies backpressure to writers", () => {
  const limit = 10;
  const cluster = TestCluster.started({ seed: 7, size: 3, options: { backendBatchLimit: limit } });
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  // A backend commit syncs twice, and a WAL write syncs once.
  for (const i of [1n, 2n, 3n]) cluster.world.machine(i).disk.syncMs = [20, 21];
  let maxUncommitted = 0;
  for (let round = 0; round < 10; round++) {
    cluster.putMany(cluster.leader!, 40 * limit);
    for (let ms = 0; ms < 50; ms++) {
      cluster.world.runFor(1);
      for (const { backend } of cluster.running) {
        maxUncommitted = Math.max(
          maxUncommitted,
          backend.appliedIndex - backend.durableAppliedIndex,
        );
      }
    }
  }
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
  // The open batch and the committing batch may each hold ten times the limit, plus one entry.
  assert.ok(
    maxUncommitted > 10 * limit && maxUncommitted <= 2 * (10 * limit + 1),
    `${maxUncommitted}`,
  );
});

test("a put that exceeds the quota at apply time succeeds, and NOSPACE is raised", () => {
  const cluster = TestCluster.started({
    seed: 8,
    size: 3,
    options: { quotaBackendBytes: 100_000 },
  });
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  const request = encodePutRequest({ key: Buffer.from("key"), value: new Uint8Array(200_000) });
  const seen: unknown[] = [];
  const record = (error: unknown): void => void seen.push(error);
  const waiter = { settle: ({ error }: ApplyOutcome) => record(error), fail: record };
  follower.admission.chain.writeInternal(RequestField.Put, request, waiter);
  assert.ok(cluster.until(() => seen.length > 0 && follower.status.alarms.length > 0));
  assert.deepEqual(seen, [null]);
});
