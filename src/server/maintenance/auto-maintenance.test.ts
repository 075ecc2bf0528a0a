// The cases that test/simulation/space/ does not generate.
//
// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { autoMaintenanceOptions } from "../../../test/simulation/member-options.ts";
import { addStandby } from "../../../test/simulation/restoring.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { PeerError } from "../../io/peer-error.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { diskFull } from "../admission/space-budget.ts";
import type { MemberOptions } from "../options.ts";

const QUOTA_BYTES = 1_000_000;
const MINUTE_MS = 60_000;

function start(size: number, options: Partial<MemberOptions> = {}): TestCluster {
  return TestCluster.started({
    size,
    status: true,
    options: { ...autoMaintenanceOptions(QUOTA_BYTES), ...options },
  });
}

/** Writes about `ratio` times the quota to `keyCount` keys. */
function write(cluster: TestCluster, ratio: number, keyCount = 1, valueBytes = 10_000): void {
  for (let at = 0; at < (ratio * QUOTA_BYTES) / valueBytes; at++) {
    cluster.put(cluster.member(1), `/k/${at % keyCount}`, "v".repeat(valueBytes));
    cluster.world.runFor(20);
  }
}

const resultsOf = (cluster: TestCluster): string[] =>
  cluster.member(1).maintenance.auto.events.map(({ action, result }) => `${action} ${result}`);

test("history expires after five minutes, or five minutes after it was last read", () => {
  const cluster = start(1);
  const { mvcc, maintenance } = cluster.member(1);
  write(cluster, 0.7);
  cluster.world.runFor(4.9 * MINUTE_MS);
  assert.equal(mvcc.compactRevision, -1);
  maintenance.needs.recordRead(10);
  cluster.world.runFor(4.9 * MINUTE_MS);
  assert.equal(mvcc.compactRevision, 10);
  cluster.world.runFor(MINUTE_MS);
  assert.equal(mvcc.compactRevision, mvcc.currentRevision);
  assert.equal(resultsOf(cluster).at(-1), "defragment done");
  assert.ok(maintenance.auto.reclaimedBytes.value > QUOTA_BYTES);
});

test("an unreachable peer delays the expiry by five minutes", () => {
  const cluster = start(3);
  write(cluster, 0.7);
  cluster.crash(3);
  cluster.world.runFor(9 * MINUTE_MS);
  assert.equal(cluster.member(1).mvcc.compactRevision, -1);
  cluster.world.runFor(2 * MINUTE_MS);
  assert.ok(cluster.member(1).mvcc.compactRevision > 70);
});

test("with an etcd peer, the pages in use stay below the quota", () => {
  const cluster = start(3);
  cluster.failProbes(1, 3, new PeerError("runs-etcd", "it runs etcd"));
  cluster.world.runFor(20_000);
  for (let round = 0; round < 20; round++) {
    write(cluster, 0.05, 1, 2100);
    assert.ok(cluster.member(3).backend.sizeBytes < QUOTA_BYTES);
  }
  assert.deepEqual(cluster.failures, []);
});

test("history does not fill the file of a peer that has auto-maintenance off", () => {
  const cluster = start(3);
  cluster.restart(3, { autoMaintenance: "off" });
  cluster.world.runFor(20_000);
  write(cluster, 0.8, 1, 2100);
  assert.deepEqual(cluster.failures, []);
});

test("the leader leaves the alarm of a member that counts its file", () => {
  const cluster = start(3);
  cluster.restart(3, { autoMaintenance: "off", quotaBackendBytes: QUOTA_BYTES / 4 });
  write(cluster, 0.4);
  cluster.world.runFor(30_000);
  assert.equal(cluster.member(1).state.alarms.count, 1);
  assert.deepEqual(resultsOf(cluster), []);
});

test("a write that is too large for the quota fails without an alarm", () => {
  const cluster = start(1);
  const request = encodePutRequest({ key: Buffer.from("k"), value: new Uint8Array(QUOTA_BYTES) });
  assert.match(cluster.api(1).invokeForError(Paths.KV.Put, request), /database space exceeded/);
  assert.equal(cluster.member(1).state.alarms.count, 0);
});

/** Puts 10 kB through a member, and returns the error and how long it took. */
function timedPut(cluster: TestCluster, at: number): [string | undefined, number] {
  const { nowMs } = cluster.world;
  const request = encodePutRequest({ key: Buffer.from("hot"), value: new Uint8Array(10_000) });
  const call = cluster.api(at).call(Paths.KV.Put, request);
  assert.ok(cluster.until(() => call.isDone));
  return [call.error?.message, cluster.world.nowMs - nowMs];
}

test("full disks delay and reject writes only if no quorum has space, and raise no alarm", () => {
  const cluster = start(3);
  const setFreeBytes = (at: number, bytes: number): void => {
    cluster.diskOf(at).availableBytes = bytes;
    cluster.world.runFor(21_000);
  };
  const addKeysUntilRejected = (): string | undefined => {
    while (cluster.failures.length === 0) {
      cluster.putMany(cluster.member(1), 20, `/new/${cluster.world.nowMs}/`.padEnd(900));
      cluster.world.runFor(21_000);
    }
    return cluster.failures.splice(0)[0];
  };
  // The file is larger than the quota, although live data is not.
  write(cluster, 0.6, Infinity, 2100);
  write(cluster, 0.1);
  setFreeBytes(3, 0);
  for (const at of [1, 3]) {
    const [error, tookMs] = timedPut(cluster, at);
    assert.ok(error === undefined && tookMs < 100, `${error} after ${tookMs} ms`);
  }
  assert.equal(cluster.member(1).mvcc.compactRevision, -1);
  setFreeBytes(2, 0);
  assert.equal(addKeysUntilRejected(), diskFull.message);
  assert.equal(cluster.member(1).state.alarms.count, 0);
  setFreeBytes(3, 1e9);
  assert.equal(timedPut(cluster, 1)[0], undefined);
  cluster.stop(3);
  assert.equal(addKeysUntilRejected(), diskFull.message);
});

for (const valueBytes of [3000, 5000, 8000, 30_000]) {
  test(`on a full disk, puts of ${valueBytes} bytes are rejected once no free run fits them`, () => {
    const cluster = start(1, { quotaBackendBytes: 100 * QUOTA_BYTES });
    const member = cluster.member(1);
    // Each of these values takes one page, so the compaction frees every other page.
    for (let at = 0; at < 400; at++)
      cluster.put(member, at % 2 ? `/k/${at}` : "hot", "v".repeat(3000));
    cluster.world.runFor(1000);
    const compaction = encodeCompactionRequest({ revision: member.mvcc.currentRevision });
    cluster.api(1).call(Paths.KV.Compact, compaction);
    cluster.world.runFor(1000);
    const disk = cluster.diskOf(1);
    disk.capacityBytes = 1e12;
    disk.capacityBytes += 300_000 - disk.freeBytes();
    cluster.world.runFor(11_000);
    let count = 0;
    for (; cluster.failures.length === 0; count++) {
      cluster.put(member, `/new/${count}`, "v".repeat(valueBytes));
      cluster.world.runFor(4000);
    }
    assert.deepEqual(cluster.failures.splice(0), [diskFull.message]);
    // Values that fit into a page can use the scattered pages.
    assert.ok(count > (valueBytes === 3000 ? 150 : 1), `${count} puts`);
  });
}

test("automatic shrinking keeps disk space in reserve, and a client's defrag does not", () => {
  const cluster = start(1);
  const { backend, defragmenter } = cluster.member(1);
  write(cluster, 0.7);
  cluster.world.runFor(12 * MINUTE_MS);
  assert.ok(backend.sizeBytes < 100_000 && backend.allocatedBytes > 0.7 * QUOTA_BYTES);
  defragmenter.request(assert.ifError);
  assert.ok(cluster.until(() => backend.allocatedBytes < 200_000));
});

test("status shows how far back history goes, with a notice while that is too short", async () => {
  const cluster = start(1);
  write(cluster, 0.8, Infinity);
  cluster.world.runFor(6 * MINUTE_MS);
  // About 150 kB of history fit, which is 15 s of these writes.
  for (let second = 0; second < 60; second++) {
    write(cluster, 0.01);
    cluster.world.runFor(1000);
  }
  const { out } = await cluster.status.run();
  assert.match(out, /^live data +m1 +8\d\d kB \/ 1.0 MB/m);
  assert.match(out, /^History: +goes back about 1\ds$/m);
  assert.match(out, /^NOTICE +less history is kept than the usual five minutes$/m);
  cluster.world.runFor(6 * MINUTE_MS);
  assert.doesNotMatch((await cluster.status.run()).out, /NOTICE/);
});

test("a defragmentation that has no effect is retried with exponential backoff", () => {
  const cluster = start(1);
  cluster.member(1).backend.defragment = (done) => done(null);
  write(cluster, 0.7);
  cluster.world.runFor(60 * MINUTE_MS);
  const { length } = resultsOf(cluster).filter((result) => result === "defragment done");
  assert.ok(length >= 5 && length <= 9, `${length}`);
});

test("observe mode only logs, and off mode does nothing", () => {
  for (const [autoMaintenance, expected] of [
    ["observe", ["compact observed"]],
    ["off", []],
  ] as const) {
    const cluster = start(1, { autoMaintenance });
    write(cluster, 0.55);
    cluster.world.runFor(20 * MINUTE_MS);
    assert.deepEqual(resultsOf(cluster), expected);
    assert.equal(cluster.member(1).mvcc.compactRevision, -1);
  }
});

for (const [budget, keyBytes, freeBytes] of [
  ["disk", 10, 2.5 * QUOTA_BYTES],
  ["quota", 2000, Infinity],
] as const) {
  test(`a mass delete that exceeds the ${budget} budget can be reverted until writes need the space`, () => {
    const autoCompaction = { mode: "periodic", periodMs: 60 * MINUTE_MS } as const;
    const cluster = start(3, { autoCompaction, walSegmentBytes: 32_000 });
    const member = cluster.member(1);
    for (const { machine } of cluster.nodes) machine.disk.availableBytes = freeBytes;
    for (let at = 0; at < 85; at++)
      cluster.put(member, `/k/${at}/`.padEnd(keyBytes), "v".repeat(10_000 - keyBytes));
    cluster.delete(member, "/k/", "/k0");
    const deletedAt = member.mvcc.currentRevision;
    cluster.world.runFor(MINUTE_MS);
    const beganMs = cluster.world.nowMs;
    write(cluster, 0.05);
    assert.ok(cluster.world.nowMs - beganMs < 250, "writes were delayed");
    cluster.world.runFor(MINUTE_MS);
    assert.ok(member.mvcc.compactRevision < deletedAt);
    write(cluster, 0.2);
    assert.ok(member.mvcc.compactRevision >= deletedAt);
    assert.deepEqual(cluster.failures, []);
  });
}

test("a standby's small disk does not cost the voters their history", () => {
  const cluster = start(1, { walSegmentBytes: 32_000 });
  addStandby(cluster, 2);
  write(cluster, 0.3);
  cluster.diskOf(2).availableBytes = 150_000;
  cluster.world.runFor(MINUTE_MS);
  assert.equal(cluster.member(1).mvcc.compactRevision, -1);
});

test("a repack that a full disk has prevented is done once there is space", () => {
  const cluster = start(1);
  const member = cluster.member(1);
  cluster.diskOf(1).availableBytes = 200e6;
  for (let at = 0; at < 1000; at++)
    cluster.put(member, at % 3 ? `/k/${at}` : "hot", "v".repeat(850));
  cluster.world.runFor(7 * MINUTE_MS);
  const { sizeBytes } = member.backend;
  cluster.diskOf(1).availableBytes = Infinity;
  cluster.world.runFor(20 * MINUTE_MS);
  assert.ok(member.backend.sizeBytes < 0.9 * sizeBytes, `${member.backend.sizeBytes}/${sizeBytes}`);
});

test("repacks that gain little become rare", () => {
  const cluster = start(1);
  const member = cluster.member(1);
  write(cluster, 0.51, 240, 2100);
  for (let at = 0; at < 600; at++) {
    if (at === 300) member.maintenance.auto.events.length = 0;
    cluster.put(member, `/k/${at % 240}`, "v".repeat(2100));
    cluster.world.runFor(12_000);
  }
  const repacks = member.maintenance.auto.events.filter(({ reason }) => /fragmented/.test(reason));
  assert.ok(repacks.length <= 3, `${repacks.length} in an hour`);
});

test("WAL segments that were obsolete before a restart are purged after it", () => {
  const cluster = start(1, { walSegmentBytes: 32_000, snapshotCount: 20, maxWals: 0 });
  write(cluster, 0.45);
  cluster.restart(1, { maxWals: 5 });
  cluster.world.runFor(MINUTE_MS);
  const paths = [...cluster.diskOf(1).contentsOf("/data").keys()];
  assert.equal(paths.filter((path) => path.endsWith(".wal")).length, 5);
});
