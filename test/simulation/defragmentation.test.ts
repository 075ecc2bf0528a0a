// Tests what a defragmentation waits for, and what it must not wait for.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { ALL_REVISIONS } from "../../src/state/mvcc/pins.ts";
import { Errors } from "../../src/wire/errors.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { encodeCompactionRequest } from "../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import type { RpcError } from "../../src/wire/status.ts";
import { SEED } from "../support/seed.ts";
import { SafetyRule } from "./safety-checks.ts";
import { SimFile } from "./sim-disk.ts";
import { TestCluster } from "./test-cluster.ts";

const VALUE = "x".repeat(20_000);
const REVISIONS = 100;
const SMALL_FILE_BYTES = (REVISIONS * VALUE.length) / 4;
/** At its normal pace, a compaction would take hours. */
const SLOW_COMPACTION = { compactionBatchLimit: 10, compactionSleepMs: 3600_000 };

function clusterWithHistory(size: number, options: Partial<MemberOptions>): TestCluster {
  const cluster = TestCluster.started({ seed: SEED, size, options });
  for (let n = 0; n < REVISIONS; n++) cluster.put(cluster.leader!, "key", VALUE);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.world.runFor(1000);
  return cluster;
}

/** Compacts all history, and returns as soon as the leader has acknowledged that. */
function compact(cluster: TestCluster): void {
  const leader = cluster.leader!;
  const body = encodeCompactionRequest({ revision: leader.mvcc.currentRevision });
  let isAcknowledged = false;
  leader.admission.chain.writeInternal(RequestField.Compaction, body, {
    settle: () => {
      isAcknowledged = true;
    },
    fail: (error) => assert.fail(error.message),
  });
  assert.ok(cluster.until(() => isAcknowledged));
}

/** Returns how many milliseconds the defragmentation took. */
function defragment(cluster: TestCluster, member: Member): number {
  const beganMs = cluster.world.nowMs;
  const results: (RpcError | null)[] = [];
  member.maintenance.defragmenter.request((error) => results.push(error));
  assert.ok(cluster.until(() => results.length > 0));
  assert.deepEqual(results, [null]);
  return cluster.world.nowMs - beganMs;
}

test("a follower that has not applied a compaction yet reclaims its space, at full speed", () => {
  const cluster = clusterWithHistory(3, SLOW_COMPACTION);
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  cluster.world.machine(BigInt(cluster.numberOf(follower))).pause(200);
  compact(cluster);
  assert.equal(follower.mvcc.compactRevision, -1);
  for (const member of [follower, cluster.leader!]) {
    assert.ok(defragment(cluster, member) < 1000);
    assert.ok(member.backend.sizeBytes < SMALL_FILE_BYTES, `${member.backend.sizeBytes} bytes`);
  }
});

test("a member without a quorum defragments within etcdctl's timeout", () => {
  const cluster = clusterWithHistory(3, SLOW_COMPACTION);
  compact(cluster);
  const leader = cluster.leader!;
  for (const member of cluster.running)
    if (member !== leader) cluster.kill(cluster.numberOf(member));
  assert.ok(defragment(cluster, leader) < 3000);
  assert.ok(leader.backend.sizeBytes < SMALL_FILE_BYTES);
});

test("maintenance neither aborts nor awaits a slow reader, and reclaims the older history", () => {
  const cluster = clusterWithHistory(1, {});
  const member = cluster.member(1);
  const { pins, currentRevision } = member.mvcc;
  const revision = currentRevision - 3;
  const pin = pins.acquire(revision, { onRevoked: () => assert.fail("the reader was aborted") });
  compact(cluster);
  const results: (RpcError | null)[] = [];
  member.maintenance.compactor.awaitDurable((error) => results.push(error));
  cluster.world.runFor(3000);
  assert.deepEqual(results, [null]);
  assert.ok(defragment(cluster, member) < 3000);
  assert.ok(member.backend.sizeBytes < SMALL_FILE_BYTES);
  cluster.world.runFor(6 * 60_000);
  assert.ok(member.backend.findRecord(revision, 0));
  pin.release();
  assert.ok(cluster.until(() => member.state.compaction.current === undefined));
  assert.ok(!member.backend.findRecord(revision, 0));
});

test("a requested defragmentation fails while another process has the file open", (t) => {
  const cluster = clusterWithHistory(1, {});
  const member = cluster.member(1);
  const isOpenElsewhere = t.mock.method(SimFile.prototype, "isOpenElsewhere", () => true);
  compact(cluster);
  const results: (RpcError | null)[] = [];
  member.maintenance.defragmenter.request((error) => results.push(error));
  cluster.world.runFor(3000);
  assert.match(String(results[0]?.message), /another process has .*\/db open/);
  assert.ok(member.backend.sizeBytes > SMALL_FILE_BYTES);

  isOpenElsewhere.mock.restore();
  defragment(cluster, member);
  assert.ok(member.backend.sizeBytes < SMALL_FILE_BYTES);
});

for (const [disk, freeBytes, waitMs] of [
  ["roomy", 1e12, 3700_000],
  ["nearly full", 200e6, 5000],
] as const) {
  test(`a file on a ${disk} disk never shrinks under a reader that arrives midway`, (t) => {
    const cluster = clusterWithHistory(1, {});
    const { backend } = cluster.member(1);
    t.mock.method(cluster.diskOf(1), "freeBytes", () => freeBytes);
    compact(cluster);
    cluster.world.runFor(1000);
    const truncations = t.mock.method(SimFile.prototype, "truncateGradually");
    const isOpenElsewhere = t.mock.method(SimFile.prototype, "isOpenElsewhere", () => true);
    isOpenElsewhere.mock.mockImplementationOnce(() => false);
    const results: (Error | null)[] = [];
    backend.defragment((error) => results.push(error));
    cluster.world.runFor(waitMs);
    assert.deepEqual(
      results.map((error) => error?.name),
      ["FileInUseError"],
    );
    assert.equal(truncations.mock.callCount(), 0);
  });
}

test("recovering from NOSPACE aborts only the readers that block the compaction", () => {
  const cluster = clusterWithHistory(1, { ...SLOW_COMPACTION, autoMaintenance: "off" });
  const member = cluster.member(1);
  const { pins, currentRevision } = member.mvcc;
  const alarm = encodeAlarmRequest({
    action: AlarmAction.ACTIVATE,
    alarm: AlarmType.NOSPACE,
    memberID: member.id,
  });
  member.admission.chain.writeInternal(RequestField.Alarm, alarm, { settle() {}, fail() {} });
  const aborted: number[] = [];
  for (const revision of [2, currentRevision])
    pins.acquire(revision, { onRevoked: () => aborted.push(revision) });
  compact(cluster);
  assert.ok(defragment(cluster, member) < 3000);
  assert.deepEqual(aborted, [2]);
  assert.ok(member.backend.sizeBytes < SMALL_FILE_BYTES);
});

test("a reader that cannot be aborted does not block a defragmentation forever", () => {
  const cluster = clusterWithHistory(1, {});
  cluster.member(1).mvcc.pins.acquire(ALL_REVISIONS);
  compact(cluster);
  defragment(cluster, cluster.member(1));
});

test("a shutdown fails a waiting defragmentation, and later ones", () => {
  const cluster = clusterWithHistory(1, {});
  const { defragmenter } = cluster.member(1).maintenance;
  const { mvcc } = cluster.member(1);
  const results: (RpcError | null)[] = [];
  mvcc.pins.acquire(ALL_REVISIONS);
  cluster.checks.allow(SafetyRule.NoLeaks, "the test's pin must outlast the shutdown");
  compact(cluster);
  defragmenter.request((error) => results.push(error));
  cluster.stop(1);
  defragmenter.request((error) => results.push(error));
  assert.deepEqual(results, [Errors.Stopped, Errors.Stopped]);
});

test("the scrub finishes although defragmentations are more frequent than it takes", () => {
  const cluster = clusterWithHistory(1, {});
  const member = cluster.member(1);
  const { scrubber } = member.integrity;
  const { lastCompletedMs } = scrubber;
  scrubber.start();
  const untilMs = cluster.world.nowMs + 15_000;
  while (scrubber.lastCompletedMs === lastCompletedMs) {
    assert.ok(cluster.world.nowMs < untilMs, "the scrub has not finished");
    assert.ok(defragment(cluster, member) < 1000);
    // A pass takes 30 ms.
    cluster.world.runFor(20);
  }
});
