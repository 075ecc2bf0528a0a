// Tests that diverged data does not spread, and that a copy does not vote with its source.

import assert from "node:assert/strict";
import { test } from "node:test";
import { latin1 } from "../../../src/base/latin1.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { DISPUTED_ERROR } from "../../../src/server/replication/internal-error.ts";
import { Records } from "../../../src/storage/local-record-table.ts";
import {
  decodeRangeResponse,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { SimCall } from "../../simulation/cluster/sim-call.ts";
import {
  DATABASE,
  diverge,
  flipBitIn,
  overwriteFile,
  recordsOf,
} from "../../simulation/corruption.ts";
import { moveLeader, restartAsEtcd } from "../../simulation/roles.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

const PROVENANCE = "/data/member/quorate-provenance";
const SHORT_LOG = { snapshotCount: 20, snapshotCatchupEntries: 5 };
/** Long enough for several comparisons, even of HashKV, and for a repair. */
const SETTLE_MS = 45_000;

/** Returns a cluster that m1 leads. The `lagging` members are stopped and will need a snapshot. */
function withLagging(
  size: number,
  lagging: number[],
  options: Partial<MemberOptions> = {},
): TestCluster {
  const cluster = TestCluster.started({
    size,
    status: true,
    options: { ...SHORT_LOG, ...options },
  });
  for (const at of lagging) cluster.stop(at);
  write(cluster, 100);
  return cluster;
}

function write(cluster: TestCluster, count: number): void {
  for (let written = 0; written < count; written += 20) {
    cluster.putMany(cluster.leader!, 20);
    assert.ok(cluster.awaitResponses());
    cluster.world.runFor(200);
  }
}

/** Returns the members' values of the key "a", which is "2" if a member has diverged. */
function valuesOf(cluster: TestCluster, ...numbers: number[]): string {
  return numbers.map((at) => cluster.read(cluster.member(at), "a")).join("");
}

function hasCaughtUp(cluster: TestCluster, at: number): boolean {
  return cluster.read(cluster.member(at), "key0") !== undefined;
}

/**
 * Lets a stopped member catch up from the leader while the members in `unaware` cannot be asked.
 */
function copyUnnoticed(cluster: TestCluster, start: () => void, unaware: number[]): void {
  for (const at of unaware) cluster.stop(at);
  start();
  cluster.world.runFor(5000);
  for (const at of unaware) cluster.start(at);
}

/** Follows the runbook to discard the data of the given members. */
function discard(cluster: TestCluster, ...numbers: number[]): void {
  for (const at of numbers) {
    cluster.stop(at);
    const { disk } = cluster.world.machine(BigInt(at));
    disk.rename(DATABASE, `${DATABASE}.corrupted`);
    disk.remove(PROVENANCE);
  }
  for (const at of numbers) cluster.start(at);
}

function assertOnlyRepairsReported(cluster: TestCluster): void {
  const codes = cluster.report(2).problems.map(({ code }) => code);
  assert.deepEqual([...new Set(codes)], ["member-repaired"]);
}

test("a diverged leader withholds snapshots and reports it, until an operator decides", () => {
  const cluster = withLagging(3, [3]);
  // No periodic comparison has noticed this when m3 asks for the snapshot.
  diverge(cluster, cluster.member(1));
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.ok(!hasCaughtUp(cluster, 3));
  assert.equal(valuesOf(cluster, 1, 2, 3), "211");
  const { status, members, problems, faultTolerance } = cluster.report(2);
  assert.deepEqual([status, members[2]!.status, faultTolerance], ["CRITICAL", "needs snapshot", 0]);
  assert.ok(problems[0]!.details.includes("m1 is withholding a snapshot from m3."));

  discard(cluster, 1);
  cluster.world.runFor(SETTLE_MS);
  assert.ok(hasCaughtUp(cluster, 3));
  assert.equal(valuesOf(cluster, 1, 2, 3), "111");
  assertOnlyRepairsReported(cluster);
});

/** Returns each running member's response to a linearizable read of "a", or its error. */
function readsOf(cluster: TestCluster, ...numbers: number[]): string[] {
  return numbers.map((at) => {
    const call = new SimCall(() => {});
    cluster.api(at).call(Paths.KV.Range, encodeRangeRequest({ key: Buffer.from("a") }), call);
    assert.ok(cluster.until(() => call.isDone));
    return call.error?.message ?? latin1(decodeRangeResponse(call.response!).kvs[0]!.value);
  });
}

test("two members that disagree serve no keys, until the third one breaks the tie", () => {
  const cluster = withLagging(3, []);
  diverge(cluster, cluster.member(2));
  cluster.kill(3);
  cluster.world.runFor(20_000);
  const { message } = DISPUTED_ERROR;
  assert.deepEqual(readsOf(cluster, 1, 2), [message, message]);
  const put = new SimCall(() => {});
  cluster.api(1).call(Paths.KV.Put, encodePutRequest({ key: Buffer.from("a") }), put);
  assert.equal(put.error?.message, message);
  const request = encodeRangeRequest({ key: Buffer.from("a"), serializable: true });
  assert.match(cluster.api(2).invokeForError(Paths.KV.Range, request), /have different data/);

  cluster.kill(2);
  assert.ok(cluster.start(2).status.isDisputed);
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.deepEqual(readsOf(cluster, 1, 2, 3), ["1", "1", "1"]);
});

test("a stopping leader does not wait for the member from which it withholds a snapshot", () => {
  const cluster = withLagging(3, [3]);
  diverge(cluster, cluster.member(1));
  cluster.start(3);
  cluster.world.runFor(15_000);
  // Make m3 the member that has been connected longest.
  cluster.stop(2);
  cluster.start(2);
  cluster.world.runFor(5000);
  moveLeader(cluster, cluster.member(1));
  cluster.world.runFor(2000);
  const startMs = cluster.world.nowMs;
  cluster.stop(1);
  assert.ok(cluster.world.nowMs - startMs < 1000);
  assert.equal(cluster.leader, cluster.member(2));
});

test("a dispute outlasts a power failure and the absence of the other member", () => {
  const cluster = withLagging(3, [3]);
  diverge(cluster, cluster.member(1));
  write(cluster, 20);
  assert.ok(cluster.until(() => cluster.member(1).integrity.consistency.mayHaveDiverged));
  cluster.stop(2);
  cluster.crash(1);
  const backup = { directory: "/backups", intervalMs: 5000, keepCount: 2 };
  const { backups } = cluster.start(1, { backup }).additions;
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(cluster.leader, cluster.member(1));
  assert.ok(!hasCaughtUp(cluster, 3));
  assert.equal(backups!.latest, undefined);
  assert.equal(cluster.report(1).status, "CRITICAL");
});

test("a corrupted record does not erase a dispute", () => {
  const cluster = withLagging(3, [3]);
  diverge(cluster, cluster.member(1));
  write(cluster, 20);
  assert.ok(cluster.until(() => cluster.member(1).integrity.consistency.mayHaveDiverged));
  cluster.stop(2);
  cluster.crash(1);
  cluster.world.machine(1n).disk.flipBit(PROVENANCE, 0);
  const backup = { directory: "/backups", intervalMs: 5000, keepCount: 2 };
  cluster.start(3);
  // The first process rewrites the record, and the second one reads that.
  for (let start = 0; start < 2; start++) {
    if (start > 0) cluster.crash(1);
    const { backups } = cluster.start(1, { backup }).additions;
    cluster.world.runFor(SETTLE_MS);
    assert.equal(cluster.leader, cluster.member(1));
    assert.ok(!hasCaughtUp(cluster, 3));
    assert.equal(backups!.latest, undefined);
    const { status, summary, problems } = cluster.report(1);
    assert.equal(status, "CRITICAL");
    assert.match(summary, /writes are not committing/);
    const cause = /m1 may have diverged, and is withholding a snapshot from m3/;
    assert.match(problems[0]!.details.join(), cause);
  }
});

test("a member with a corrupted record is trusted again once its peers have confirmed its data", () => {
  const cluster = withLagging(3, []);
  cluster.stop(1);
  const { disk } = cluster.world.machine(1n);
  overwriteFile(disk, PROVENANCE, new Uint8Array(100));
  const { consistency } = cluster.start(1).integrity;
  assert.ok(consistency.mayHaveDiverged);
  assert.deepEqual(consistency.disputedBy, []);
  assert.ok(cluster.until(() => !consistency.mayHaveDiverged));
  assert.ok(!disk.exists(PROVENANCE));
  assert.equal(cluster.report(1).status, "HEALTHY");
});

test("the recipient's objection stops a snapshot from a leader that has seen no mismatch", () => {
  const cluster = withLagging(3, []);
  // Only m3 compares in time.
  for (const at of [1, 2]) {
    cluster.stop(at);
    cluster.start(at, { consistencyCheckMs: 3_600_000 });
    cluster.world.runFor(5000);
  }
  moveLeader(cluster, cluster.member(1));
  cluster.stop(2);
  diverge(cluster, cluster.member(1));
  write(cluster, 20);
  assert.ok(cluster.until(() => cluster.member(3).integrity.consistency.mayHaveDiverged));
  cluster.stop(3);
  cluster.start(2, { consistencyCheckMs: 0 });
  cluster.world.runFor(5000);
  write(cluster, 100);
  cluster.stop(2);
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 3), "21");
  assert.deepEqual(cluster.member(1).integrity.consistency.withheldFrom, [cluster.member(3).id]);
});

test("a copy made before anyone noticed does not outvote the correct member", () => {
  const cluster = withLagging(3, [3]);
  cluster.checks.expectWrongData(3);
  copyUnnoticed(cluster, () => {
    diverge(cluster, cluster.member(1));
    cluster.start(3);
  }, [2]);
  // The copy is remembered across a power failure.
  cluster.crash(3);
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 2, 3), "212");
  for (const at of [1, 2, 3]) {
    const { summary, problems } = cluster.report(at);
    assert.match(summary, /no independent majority/);
    assert.match(problems[0]!.details.join(), /m3 has an unverified copy/);
  }
  assert.deepEqual(cluster.leader!.status.alarms, []);

  discard(cluster, 1, 3);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 2, 3), "111");
  assertOnlyRepairsReported(cluster);
});

test("an etcd member that received a snapshot is not a witness either", () => {
  const cluster = withLagging(3, [3]);
  cluster.checks.expectWrongData(3);
  const startEtcd = (): void => {
    diverge(cluster, cluster.member(1));
    restartAsEtcd(cluster, 3);
  };
  copyUnnoticed(cluster, startEtcd, [2]);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 2, 3), "212");
  assert.ok(!cluster.member(2).status.isQuarantined && !cluster.member(2).status.isDisputed);
});

for (const isRecordLost of [false, true]) {
  const peer = isRecordLost ? "a peer that has never responded" : "an etcd member";
  test(`after a restart, a quorum repairs a member although ${peer} is down`, () => {
    const cluster = withLagging(5, [5]);
    restartAsEtcd(cluster, 5);
    cluster.world.runFor(1000);
    cluster.stop(5);
    cluster.stop(2);
    if (isRecordLost) recordsOf(cluster.world.machine(2n).disk).remove(Records.peers);
    cluster.start(2);
    assert.ok(cluster.awaitReady());
    diverge(cluster, cluster.member(2));
    cluster.world.runFor(SETTLE_MS);
    assert.equal(valuesOf(cluster, 1, 2, 3, 4), "1111");
  });
}

test("after a restart, a member is repaired although a Quorate member is down", () => {
  const cluster = withLagging(5, [5]);
  cluster.restart(2);
  diverge(cluster, cluster.member(2));
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 2, 3, 4), "1111");
});

test("a transfer in progress is aborted when the sender's data becomes disputed", (t) => {
  const cluster = withLagging(3, [3]);
  const network = cluster.world.network.networkOf(1n)!;
  const { mock } = t.mock.method(network, "sendSnapshot", () => {});
  cluster.start(3);
  assert.ok(cluster.until(() => mock.callCount() > 0));
  const [, source] = mock.calls[0]!.arguments;
  assert.ok(source!.read(0, new Uint8Array(100)) > 0);
  diverge(cluster, cluster.member(1));
  cluster.report(1);
  assert.equal(source!.read(0, new Uint8Array(100)), 0);
});

test("a copy of a copy, and a repaired member, are not witnesses", () => {
  const cluster = withLagging(5, [4, 5]);
  for (const at of [4, 5]) cluster.checks.expectWrongData(at);
  cluster.stop(2);
  cluster.stop(3);
  diverge(cluster, cluster.member(1));
  cluster.start(4);
  cluster.start(5);
  assert.ok(cluster.awaitReady());
  // m5 is repaired from the leader, m4, whose data came from m1.
  moveLeader(cluster, cluster.member(4));
  discard(cluster, 5);
  cluster.world.runFor(15_000);
  // Let m2 and m3 catch up from the log.
  cluster.start(2);
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.equal(valuesOf(cluster, 1, 2, 3, 4, 5), "21122");
  assert.equal(cluster.report(2).status, "CRITICAL");
});

test("a cluster in which every database is a copy can still outvote a diverged member", () => {
  const cluster = withLagging(3, []);
  discard(cluster, 2, 3);
  cluster.world.runFor(20_000);
  discard(cluster, 1);
  cluster.world.runFor(20_000);
  diverge(cluster, cluster.member(2));
  cluster.world.runFor(20_000);
  assert.equal(valuesOf(cluster, 1, 2, 3), "111");
});

test("a member does not withdraw its objection by finding unrelated corruption", () => {
  const cluster = withLagging(3, [3]);
  cluster.put(cluster.leader!, "b", "<to be corrupted>");
  diverge(cluster, cluster.member(1));
  cluster.world.runFor(15_000);
  flipBitIn(cluster.world.machine(2n).disk, "<to be corrupted>");
  assert.throws(() => cluster.read(cluster.member(2), "b"));
  cluster.start(3);
  cluster.world.runFor(SETTLE_MS);
  assert.ok(cluster.member(2).status.isQuarantined && !hasCaughtUp(cluster, 3));
});

test("with --auto-repair=false, an outvoted member is reported and keeps its data", () => {
  const cluster = withLagging(3, [], { autoRepair: false });
  diverge(cluster, cluster.member(2));
  cluster.world.runFor(20_000);
  assert.equal(valuesOf(cluster, 1, 2, 3), "121");
  assert.equal(cluster.report(1).summary, "m2 has diverged from the majority.");
});
