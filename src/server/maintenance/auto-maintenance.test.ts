// The cases that test/simulation/space/ does not generate.
//
// @slow

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { recordsOf } from "../../../test/simulation/corruption.ts";
import { autoMaintenanceOptions } from "../../../test/simulation/member-options.ts";
import { addStandby } from "../../../test/simulation/restoring.ts";
import { restartAsEtcd } from "../../../test/simulation/roles.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { setLimits } from "../../../test/support/limits.ts";
import { variants } from "../../../test/support/scale.ts";
import { PeerError } from "../../io/peer-error.ts";
import { Records } from "../../storage/local-record-table.ts";
import { MIN_RESERVE_BYTES } from "../../storage/store.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../wire/generated/messages/rpc-lease.ts";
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
  cluster
    .member(1)
    .maintenance.scheduler.auto.events.map(({ action, result }) => `${action} ${result}`);

/** Writes history until the pages in use take this fraction of the quota. */
function fillTo(cluster: TestCluster, ratio: number): void {
  const { backend, state } = cluster.member(1);
  while (backend.sizeInUseBytes < ratio * state.quota.quotaBytes) {
    write(cluster, 0.01);
    cluster.world.runFor(1000);
  }
}

function compactAll(cluster: TestCluster): void {
  const { currentRevision: revision } = cluster.member(1).mvcc;
  cluster.api(1).call(Paths.KV.Compact, encodeCompactionRequest({ revision }));
}

test("history expires after five minutes, or five minutes after it was last read", () => {
  const cluster = start(1);
  fillTo(cluster, 0.81);
  cluster.restart(1);
  const { mvcc, maintenance, backend } = cluster.member(1);
  cluster.world.runFor(4.9 * MINUTE_MS);
  assert.equal(mvcc.compactRevision, -1);
  maintenance.scheduler.needs.recordRead(3);
  cluster.world.runFor(4.9 * MINUTE_MS);
  assert.equal(mvcc.compactRevision, 3);
  cluster.world.runFor(30 * MINUTE_MS);
  const ratio = backend.sizeInUseBytes / QUOTA_BYTES;
  assert.ok(ratio > 0.68 && ratio < 0.77, `${ratio}`);
  assert.ok(maintenance.scheduler.auto.reclaimedBytes.value > 0.03 * QUOTA_BYTES);
});

for (const valueBytes of [1000, 10_000]) {
  test(`history expires in steps that keep the file just below 80% (${valueBytes} bytes)`, () => {
    const quotaBytes = 8 * QUOTA_BYTES;
    const cluster = start(1, { quotaBackendBytes: quotaBytes });
    const { backend } = cluster.member(1);
    for (let round = 0; round < 120; round++) {
      write(cluster, 0.1, 100_000 / valueBytes, valueBytes);
      cluster.world.runFor(20_000);
      assert.ok(backend.sizeBytes < 0.8 * quotaBytes, `a file of ${backend.sizeBytes} bytes`);
      assert.ok(round < 65 || backend.sizeInUseBytes > 0.69 * quotaBytes, "too much has expired");
    }
  });
}

test("a mass delete at 56% of the quota stays revertible", () => {
  const cluster = start(1);
  const member = cluster.member(1);
  write(cluster, 0.56, Infinity);
  cluster.delete(member, "/k/", "/k0");
  write(cluster, 0.01);
  cluster.world.runFor(60 * MINUTE_MS);
  assert.equal(member.mvcc.compactRevision, -1);
});

for (const role of ["leader", "follower"]) {
  test(`a ${role}'s full disk costs no history while the others have space`, (context) => {
    useSmallReserve(context);
    const cluster = start(3, { quotaBackendBytes: 100 * QUOTA_BYTES });
    write(cluster, 2);
    cluster.diskOf(role === "leader" ? 1 : 3).fill();
    cluster.world.runFor(10 * MINUTE_MS);
    assert.equal(cluster.member(1).mvcc.compactRevision, -1);
    cluster.stop(2);
    cluster.world.runFor(MINUTE_MS);
    assert.ok(cluster.member(1).mvcc.compactRevision > 0, "the quorum now needs that member");
  });
}

test("an unreachable peer delays the expiry by five minutes", () => {
  const cluster = start(3);
  fillTo(cluster, 0.8);
  cluster.crash(3);
  cluster.world.runFor(8 * MINUTE_MS);
  assert.equal(cluster.member(1).mvcc.compactRevision, -1);
  cluster.world.runFor(3 * MINUTE_MS);
  assert.ok(cluster.member(1).mvcc.compactRevision > 0);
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

/** Restarts the other members while member 3 is down, and lets them poll it. */
function restartWithoutThird(cluster: TestCluster, isRecordLost = false): void {
  for (const at of [3, 1, 2]) cluster.stop(at);
  for (const at of [1, 2]) {
    if (isRecordLost) recordsOf(cluster.world.machine(BigInt(at)).disk).remove(Records.peers);
    cluster.start(at);
  }
  cluster.world.runFor(20_000);
}

for (const isRecordLost of [false, true]) {
  const peer = isRecordLost ? "a peer that has never responded" : "an etcd peer that is down";
  test(`after a restart, history leaves half of the quota for ${peer}`, () => {
    const cluster = start(3);
    cluster.stop(3);
    cluster.world.runFor(1000);
    restartAsEtcd(cluster, 3);
    cluster.world.runFor(1000);
    restartWithoutThird(cluster, isRecordLost);
    const { mvcc } = cluster.member(1);
    const { peerStatus } = cluster.member(1).cluster;
    assert.equal(peerStatus.mayHaveEtcdPeer, true);
    for (let round = 0; round < 30; round++) {
      write(cluster, 0.05);
      assert.ok(mvcc.spaceUsage.historyBytes < QUOTA_BYTES / 2);
    }
    assert.deepEqual(cluster.failures, []);
  });
}

test("after a restart, a Quorate peer that is down costs neither history nor writes", () => {
  const cluster = start(3);
  write(cluster, 0.7);
  restartWithoutThird(cluster);
  const { mvcc } = cluster.member(1);
  const { peerStatus } = cluster.member(1).cluster;
  assert.equal(peerStatus.mayHaveEtcdPeer, false);
  assert.equal(mvcc.compactRevision, -1);
  write(cluster, 3, 80);
  assert.deepEqual(cluster.failures, []);
});

test("no write fails for space while a peer counts as etcd only because it is silent", () => {
  const cluster = start(3);
  restartWithoutThird(cluster, /* isRecordLost */ true);
  write(cluster, 3, 85);
  assert.deepEqual(cluster.failures, []);
});

test("members that have not recorded their peers yet keep their history at startup", () => {
  const cluster = start(3);
  write(cluster, 0.7);
  for (const at of [1, 2, 3]) cluster.stop(at);
  for (const at of [1, 2, 3]) {
    recordsOf(cluster.world.machine(BigInt(at)).disk).remove(Records.peers);
    cluster.start(at);
    cluster.world.runFor(2000);
  }
  cluster.world.runFor(20_000);
  assert.equal(cluster.member(1).mvcc.compactRevision, -1);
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

/** Lets a test use up the database's reserve with few writes. */
function useSmallReserve(context: TestContext): void {
  setLimits({
    values: { "store.ts:MIN_RESERVE_BYTES": 1 << 20, "store.ts:GROWTH_BYTES": 1 << 18 },
  });
  context.after(() => setLimits());
}

test("full disks delay and reject writes only if no quorum has space, and raise no alarm", (context) => {
  useSmallReserve(context);
  const cluster = start(3, { quotaBackendBytes: 100 * QUOTA_BYTES });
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
  test(`on a full disk, puts of ${valueBytes} bytes are rejected once no free run fits them`, (context) => {
    useSmallReserve(context);
    const cluster = start(1, { quotaBackendBytes: 100 * QUOTA_BYTES });
    const member = cluster.member(1);
    // Each of these values takes one page, so the compaction frees every other page.
    for (let at = 0; at < 400; at++)
      cluster.put(member, at % 2 ? `/k/${at}` : "hot", "v".repeat(3000));
    cluster.world.runFor(1000);
    const compaction = encodeCompactionRequest({ revision: member.mvcc.currentRevision });
    cluster.api(1).call(Paths.KV.Compact, compaction);
    cluster.world.runFor(1000);
    cluster.diskOf(1).fill(300_000);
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

test("a full disk is noticed although the file system reports free space", (context) => {
  useSmallReserve(context);
  const cluster = start(1, { quotaBackendBytes: 100 * QUOTA_BYTES });
  const disk = cluster.diskOf(1);
  write(cluster, 0.1);
  disk.fill();
  // As with a user's quota. Only the member passes a path.
  const freeBytes = disk.freeBytes.bind(disk);
  disk.freeBytes = (path?: string) => (path === undefined ? freeBytes() : 1e10);
  write(cluster, 3);
  assert.deepEqual(cluster.failures, []);
  for (let at = 0; cluster.failures.length === 0; at++) {
    cluster.put(cluster.member(1), `/new/${at}`, "v".repeat(10_000));
    cluster.world.runFor(20);
  }
  cluster.world.runFor(5000);
  assert.deepEqual([...new Set(cluster.failures.splice(0))], [diskFull.message]);
  disk.capacityBytes = Infinity;
  cluster.world.runFor(11_000);
  assert.equal(timedPut(cluster, 1)[0], undefined);
});

test("on a full disk, a put that is too large does not hold up small ones", (context) => {
  useSmallReserve(context);
  const cluster = start(1, { quotaBackendBytes: 100 * QUOTA_BYTES });
  cluster.put(cluster.member(1), "large", "v".repeat(200_000));
  cluster.world.runFor(1000);
  cluster.diskOf(1).fill();
  cluster.world.runFor(11_000);
  const request = encodePutRequest({ key: Buffer.from("large"), value: new Uint8Array(1_200_000) });
  const large = cluster.api(1).call(Paths.KV.Put, request);
  for (let second = 0; second < 5; second++) {
    const [error, tookMs] = timedPut(cluster, 1);
    assert.ok(error === undefined && tookMs < 100, `${error} after ${tookMs} ms`);
    cluster.world.runFor(1000);
  }
  assert.equal(large.error, diskFull);
});

test("a burst that exceeds a sufficient disk waits instead of being rejected", (context) => {
  useSmallReserve(context);
  const cluster = start(1, { walSegmentBytes: 250_000, snapshotCount: 50, maxWals: 2 });
  cluster.diskOf(1).fill(4 * QUOTA_BYTES);
  cluster.diskOf(1).syncMs = [100, 100];
  cluster.world.runFor(11_000);
  const request = encodePutRequest({ key: Buffer.from("hot"), value: new Uint8Array(10_000) });
  const calls = Array.from({ length: 600 }, () => cluster.api(1).call(Paths.KV.Put, request));
  assert.ok(cluster.until(() => calls.every(({ isDone }) => isDone)));
  // This disk is too slow to take all of them in time.
  assert.ok(calls.every(({ error }) => error === undefined || /timed out/.test(error.message)));
  assert.ok(calls.filter(({ response }) => response !== undefined).length > 100);
});

test("a retention is cut short only when the disks of a majority are about to run out", (context) => {
  useSmallReserve(context);
  const autoCompaction = { mode: "periodic", periodMs: 60 * MINUTE_MS } as const;
  const options = { autoCompaction, quotaBackendBytes: 100 * QUOTA_BYTES, walSegmentBytes: 4e6 };
  const cluster = start(3, options);
  const { mvcc } = cluster.member(1);
  write(cluster, 12);
  const { capacityBytes } = cluster.diskOf(3);
  cluster.diskOf(3).fill(QUOTA_BYTES);
  cluster.world.runFor(MINUTE_MS);
  assert.equal(mvcc.compactRevision, -1);
  cluster.diskOf(3).capacityBytes = capacityBytes;
  for (const at of [2, 3]) cluster.diskOf(at).fill(22 * QUOTA_BYTES);
  cluster.world.runFor(MINUTE_MS);
  assert.equal(mvcc.compactRevision, -1);
  while (mvcc.compactRevision < 0) write(cluster, 0.01);
  assert.deepEqual([cluster.failures, cluster.running.length], [[], 3]);
});

const RUNAWAY_LOADS = [
  [0.19, 10_000],
  [0.45, 10_000],
  [0.45, 1000],
] as const;

for (const [liveRatio, valueBytes] of variants(RUNAWAY_LOADS, 2)) {
  test(`etcd's quota alert stays silent under a runaway writer (${liveRatio} live, ${valueBytes} bytes)`, () => {
    const quotaBytes = 4 * QUOTA_BYTES;
    const cluster = start(1, { quotaBackendBytes: quotaBytes });
    const member = cluster.member(1);
    const keyCount = Math.floor((liveRatio * quotaBytes) / valueBytes);
    const random = new SimRandom(1);
    const value = "v".repeat(valueBytes);
    for (let at = 0; at < keyCount; at++) cluster.put(member, `/k/${at}`, value);
    let silentAtMs = cluster.world.nowMs;
    for (let bytes = 0; bytes < 6 * quotaBytes; bytes += valueBytes) {
      cluster.put(member, `/k/${random.below(keyCount)}`, value);
      cluster.world.runFor(valueBytes / 25);
      if (member.backend.sizeBytes <= 0.95 * quotaBytes) silentAtMs = cluster.world.nowMs;
      // The alert fires after ten minutes.
      assert.ok(cluster.world.nowMs - silentAtMs < MINUTE_MS, `${member.backend.sizeBytes} bytes`);
    }
    assert.deepEqual(cluster.failures, []);
  });
}

test("small writes do not wait for history that is over its budget, but a flood does", () => {
  const cluster = start(1);
  const member = cluster.member(1);
  write(cluster, 0.3);
  // The history takes twice its budget, and its compaction makes no progress.
  member.state.compaction.step = () => "blocked";
  member.admission.memory.maxHistoryBytes = member.mvcc.historyMemoryBytes / 2;
  const put = (bytes: number) => {
    const request = encodePutRequest({ key: Buffer.from("hot"), value: new Uint8Array(bytes) });
    return cluster.api(1).call(Paths.KV.Put, request);
  };
  for (let at = 0; at < 50; at++) {
    const call = put(300);
    cluster.world.runFor(100);
    assert.ok(call.response !== undefined);
  }
  const flood = Array.from({ length: 500 }, () => put(1000));
  cluster.world.runFor(200);
  assert.ok(flood.filter(({ isDone }) => isDone).length < 300, "the flood was not delayed");
});

test("a compaction's commits stay small while memory is exhausted", () => {
  const cluster = start(1, { quotaBackendBytes: 100 * QUOTA_BYTES, memoryBytes: 8 * QUOTA_BYTES });
  const member = cluster.member(1);
  cluster.putMany(member, 2000, "/k/");
  cluster.world.runFor(1000);
  cluster.delete(member, "/k/", "/k0");
  write(cluster, 0.01);
  Object.defineProperty(member.admission.memory, "needsCompaction", { get: () => true });
  const { compaction } = member.state;
  const commitCounts = [0];
  const recordCommit = (): void => {
    commitCounts.push(compaction.deletedTotal);
    member.backend.atNextCut(recordCommit);
  };
  member.backend.atNextCut(recordCommit);
  const request = encodeCompactionRequest({ revision: member.mvcc.currentRevision });
  cluster.api(1).call(Paths.KV.Compact, request);
  cluster.world.runFor(10_000);
  assert.equal(commitCounts.at(-1), 4000);
  // Each deletion can rewrite two pages, and an eighth of the memory holds 244 pages.
  assert.ok(commitCounts.every((count, at) => count - (commitCounts[at - 1] ?? 0) <= 122));
});

test("leases without keys are granted while memory is free", () => {
  const usage = { usedBytes: 1e6, limitBytes: 4e6, heapUsedBytes: 0, heapLimitBytes: 4e6 };
  const memory = { read: () => usage, collectGarbage() {} };
  const cluster = TestCluster.started({ size: 1, depsFor: () => ({ memory }) });
  const request = encodeLeaseGrantRequest({ ttl: 3600 });
  const calls = Array.from({ length: 2000 }, () => {
    cluster.world.runFor(1);
    return cluster.api(1).call(Paths.Lease.LeaseGrant, request);
  });
  cluster.world.runFor(1000);
  assert.ok(calls.every(({ response }) => response !== undefined));
});

test("automatic shrinking keeps disk space in reserve, and a client's defrag releases it briefly", () => {
  const cluster = start(1);
  const { backend } = cluster.member(1);
  const { defragmenter } = cluster.member(1).maintenance;
  write(cluster, 0.7);
  compactAll(cluster);
  cluster.world.runFor(12 * MINUTE_MS);
  assert.ok(backend.sizeBytes < 100_000 && backend.reserveBytes >= MIN_RESERVE_BYTES);
  defragmenter.request(assert.ifError);
  assert.ok(cluster.until(() => backend.reserveBytes < 200_000));
  cluster.world.runFor(11_000);
  assert.ok(backend.reserveBytes >= MIN_RESERVE_BYTES);
});

test("status shows how far back history goes, with a notice while that is too short", async () => {
  const cluster = start(1);
  write(cluster, 0.6, Infinity);
  cluster.world.runFor(6 * MINUTE_MS);
  // About 200 kB of history fit, which is 20 s of these writes.
  for (let second = 0; second < 60; second++) {
    write(cluster, 0.01);
    cluster.world.runFor(1000);
  }
  const { out } = await cluster.status.run();
  assert.match(out, /^live data +m1 +6\d\d kB \/ 1.0 MB/m);
  assert.match(out, /^History: +goes back about [12]\ds$/m);
  assert.match(out, /^NOTICE +less history is kept than the usual five minutes$/m);
  cluster.world.runFor(6 * MINUTE_MS);
  assert.doesNotMatch((await cluster.status.run()).out, /NOTICE/);
});

test("a defragmentation that has no effect is retried with exponential backoff during writes", () => {
  const cluster = start(1);
  cluster.member(1).backend.defragment = (done) => done(null);
  write(cluster, 0.7);
  compactAll(cluster);
  for (let minute = 0; minute < 60; minute++) {
    cluster.put(cluster.member(1), "tick", "");
    cluster.world.runFor(MINUTE_MS);
  }
  const { length } = resultsOf(cluster).filter((result) => result === "defragment done");
  assert.ok(length >= 5 && length <= 9, `${length}`);
});

test("a file that a flood has kept from shrinking does so soon after the flood", () => {
  const cluster = start(1);
  const { backend } = cluster.member(1);
  const { defragment } = backend;
  backend.defragment = (done) => done(null);
  for (let round = 0; round < 100; round++) {
    write(cluster, 0.2, 10, 20_000);
    cluster.world.runFor(5000);
  }
  backend.defragment = defragment;
  const { sizeBytes } = backend;
  cluster.world.runFor(1.5 * MINUTE_MS);
  assert.ok(backend.sizeBytes < sizeBytes, `${backend.sizeBytes} of ${sizeBytes} bytes`);
});

test("observe mode only logs, and off mode does nothing", () => {
  for (const [autoMaintenance, expected] of [
    ["observe", ["compact observed"]],
    ["off", []],
  ] as const) {
    const cluster = start(1, { autoMaintenance });
    fillTo(cluster, 0.79);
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
  cluster.world.runFor(1000);
  compactAll(cluster);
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
    if (at === 300) member.maintenance.scheduler.auto.events.length = 0;
    cluster.put(member, `/k/${at % 240}`, "v".repeat(2100));
    cluster.world.runFor(12_000);
  }
  const repacks = member.maintenance.scheduler.auto.events.filter(({ reason }) =>
    /fragmented/.test(reason),
  );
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

test("a defragmentation without gain is not repeated until the data changes", () => {
  const cluster = start(1, autoMaintenanceOptions(4 << 20));
  const { events } = cluster.member(1).maintenance.scheduler.auto;
  // The free pages between such values are too few to hold another one.
  write(cluster, 5.5, 1, 100_000);
  cluster.world.runFor(10 * MINUTE_MS);
  const { action, bytesBefore, bytesAfter } = events.at(-1)!;
  assert.deepEqual([action, bytesAfter], ["defragment", bytesBefore]);
  const { length } = events;
  cluster.world.runFor(60 * MINUTE_MS);
  assert.equal(events.length, length);
  compactAll(cluster);
  cluster.world.runFor(2 * MINUTE_MS);
  assert.ok(events.at(-1)!.bytesAfter < bytesBefore / 2);
});
