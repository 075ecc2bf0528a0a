// Tests auto-maintenance under adverse conditions: a leader failure during an action, a member that
// is down when it should defragment, a cron job doing the same work, and a watcher that blocks
// compaction for days.

// @nightly because it is too slow for the time budget of `.ci/run`.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { hashOf } from "../../model/hash-of.ts";
import { autoMaintenanceOptions } from "../../simulation/member-options.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";
import { countActions } from "./growth-workload.ts";

const MIB = 1024 ** 2;
const HOUR_MS = 3600_000;
const DAY_MS = 24 * HOUR_MS;
const VALUE_BYTES = 600;
const KEYS = 40;
const OPTIONS = autoMaintenanceOptions(MIB);

function startedCluster(seed: number, size: number): TestCluster {
  const cluster = TestCluster.started({ seed, size, options: OPTIONS });
  awaitLeader(cluster);
  return cluster;
}

function awaitLeader(cluster: TestCluster): Member {
  assert.ok(
    cluster.until(() => cluster.leader !== undefined),
    "no leader was elected",
  );
  return cluster.leader!;
}

/** Writes `count` values that must all be acknowledged, reusing the same `KEYS` keys. */
function fill(cluster: TestCluster, member: Member, count: number): void {
  for (let i = 0; i < count; i++) {
    cluster.put(member, `/jobs/k${i % KEYS}`, `${i} `.padEnd(VALUE_BYTES, "v"));
    assert.ok(cluster.awaitResponses());
  }
}

/** Checks that every member has a small, valid database and no NOSPACE alarm. */
function assertMaintained(cluster: TestCluster): void {
  for (const member of cluster.running) {
    assert.equal(member.state.alarms.isActive(AlarmType.NOSPACE), false);
    assert.ok(member.backend.sizeBytes < MIB, `${member.backend.sizeBytes}`);
    assert.deepEqual(member.backend.checkIntegrity(), []);
  }
}

test("if the leader fails during an action, the next leader continues auto-maintenance", () => {
  const cluster = startedCluster(31, 3);
  let interruptedCount = 0;
  for (let round = 0; round < 6; round++) {
    const leader = awaitLeader(cluster);
    for (let i = 0; !leader.maintenance.scheduler.auto.isRunning && i < 5000; i++)
      fill(cluster, leader, 1);
    if (leader.maintenance.scheduler.auto.isRunning) interruptedCount++;
    const node = cluster.numberOf(leader);
    cluster.crash(node);
    const next = awaitLeader(cluster);
    assert.notEqual(next, leader);
    fill(cluster, next, 200);
    cluster.start(node);
    assert.ok(cluster.awaitApplied());
    cluster.world.runFor(HOUR_MS / 10);
  }
  assert.ok(interruptedCount >= 3, `only ${interruptedCount} crashes hit an action`);
  cluster.world.runFor(HOUR_MS);
  assert.deepEqual(cluster.failures, []);
  assertMaintained(cluster);
  const { revision } = awaitLeader(cluster).status;
  const hashes = cluster.running.map(({ state }) => hashOf(state, revision));
  for (const hash of hashes) assert.deepEqual(hash, hashes[0]);
});

test("a member that was down is defragmented after it restarts", () => {
  const cluster = startedCluster(32, 3);
  const leader = awaitLeader(cluster);
  const absent = cluster.running.find((member) => member !== leader)!;
  const node = cluster.numberOf(absent);
  fill(cluster, leader, 1000);
  cluster.crash(node);
  for (let hour = 0; hour < 6; hour++) {
    fill(cluster, awaitLeader(cluster), 300);
    cluster.world.runFor(HOUR_MS);
  }
  const others = cluster.running;
  for (const member of others) assert.ok(countActions(member, "defragment") >= 1);
  cluster.start(node);
  assert.ok(cluster.awaitApplied());
  cluster.world.runFor(2 * HOUR_MS);
  assert.deepEqual(cluster.failures, []);
  assertMaintained(cluster);
});

test("auto-maintenance and an operator's cron job do not interfere", () => {
  const cluster = startedCluster(33, 1);
  const member = awaitLeader(cluster);
  const results: string[] = [];
  for (let hour = 0; hour < 24; hour++) {
    for (let quarter = 0; quarter < 4; quarter++) {
      fill(cluster, member, 190);
      cluster.world.runFor(HOUR_MS / 4);
    }
    const body = encodeCompactionRequest({ revision: member.status.revision });
    const record = (error: { message: string } | null): void => {
      results.push(error?.message ?? "done");
    };
    const waiter = { fail: record, settle: record.bind(null, null) };
    member.admission.chain.writeInternal(RequestField.Compaction, body, waiter);
    member.backend.defragment(record);
    // Keep writing while both are in progress.
    fill(cluster, member, 300);
  }
  cluster.world.runFor(HOUR_MS);
  assert.ok(results.length === 48 && results.every((result) => result === "done"), `${results}`);
  assert.deepEqual(cluster.failures, []);
  const failed = member.maintenance.scheduler.auto.events.filter(({ result }) =>
    result.startsWith("failed"),
  );
  assert.deepEqual(failed, []);
  assert.ok(countActions(member, "compact") >= 1);
  assertMaintained(cluster);
});

/** Opens a watcher for all keys whose client has stopped reading. */
function stalledWatcher(member: Member) {
  const watcher = {
    firstUnreadRevision: member.status.revision + 1,
    responses: 0,
    isCanceled: false,
    /** The client reads again. */
    resume: (): void => sink.drain(),
  };
  const sink = new FakeWatchSink(() => watcher.responses++);
  const stream = member.watch.openStream(sink, () => {
    watcher.isCanceled = true;
  });
  member.watch.create(stream, { from: "", to: undefined, flags: 0, startRevision: 0, id: 0n });
  sink.queuedBytes = 1e9;
  return watcher;
}

test("a watcher that blocks compaction for days misses no events", () => {
  const cluster = startedCluster(34, 1);
  const member = awaitLeader(cluster);
  const watcher = stalledWatcher(member);
  while (member.backend.sizeInUseBytes < 0.8 * MIB) {
    fill(cluster, member, 50);
    cluster.world.runFor(HOUR_MS);
  }
  cluster.world.runFor(3 * DAY_MS);
  assert.ok(member.mvcc.compactRevision < watcher.firstUnreadRevision);
  watcher.resume();
  cluster.world.runFor(HOUR_MS);
  assert.ok(watcher.responses > 0 && !watcher.isCanceled);
  assert.equal(member.watch.lag().watchers, 0);
  assertMaintained(cluster);
  assert.deepEqual(cluster.failures, []);
});

test("a watcher that is stalled for days does not block writes", () => {
  const cluster = startedCluster(36, 1);
  const member = awaitLeader(cluster);
  const watcher = stalledWatcher(member);
  for (let hour = 0; hour < 80; hour++) {
    fill(cluster, member, 50);
    cluster.world.runFor(HOUR_MS);
  }
  assert.deepEqual(cluster.failures, []);
  watcher.resume();
  cluster.world.runFor(HOUR_MS);
  assert.ok(watcher.isCanceled, "the watcher was not canceled");
  assertMaintained(cluster);
});
