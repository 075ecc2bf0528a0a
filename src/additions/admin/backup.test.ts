import assert from "node:assert/strict";
import { test } from "node:test";
import { summarizeBackup } from "../../../test/simulation/restoring.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream } from "../../../test/support/fake-call.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type BackupResponse,
  decodeBackupResponse,
} from "../../wire/generated/messages/quorate.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Code } from "../../wire/status.ts";
import type { FullMember } from "../member.ts";

const backup = { directory: "/backups", intervalMs: 3_600_000, keepCount: 2 };

/** Returns a cluster whose members have taken their first backup. */
function backedUpCluster(size: number): TestCluster {
  const cluster = TestCluster.started({ size, options: { backup } });
  assert.ok(
    cluster.until(() => cluster.running.every(({ additions }) => additions.backups!.latest)),
  );
  cluster.world.runFor(2000);
  return cluster;
}

function requestBackup(cluster: TestCluster, member: FullMember) {
  const responses: BackupResponse[] = [];
  const call = new FakeStream((bytes) => responses.push(decodeBackupResponse(bytes)));
  const handler = cluster.api(member).callServerStream(Paths.Admin.Backup, new Uint8Array(0), call);
  return { call, responses, handler };
}

test("a follower's backup has the writes that the leader has acknowledged", () => {
  const cluster = backedUpCluster(3);
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  cluster.putMany(cluster.leader!, 5);
  assert.ok(cluster.awaitResponses());
  const { call, responses } = requestBackup(cluster, follower);
  assert.ok(cluster.until(() => call.hasEnded));
  const { step, path, revision, keyCount } = responses.at(-1)!;
  assert.deepEqual([step, revision, keyCount], ["done", 6, 5]);
  const { disk } = cluster.world.machine(BigInt(cluster.numberOf(follower)));
  assert.equal(summarizeBackup(disk, path).keyCount, 5);
});

test("calls during a backup share the next one, which has the writes in between", () => {
  const cluster = backedUpCluster(1);
  const member = cluster.member(1);
  cluster.world.machine(1n).disk.syncMs = [600, 601];
  const first = requestBackup(cluster, member);
  assert.ok(cluster.until(() => member.additions.backups!.progress.step === "copying"));
  cluster.put(member, "key", "value");
  const later = [requestBackup(cluster, member), requestBackup(cluster, member)];
  assert.ok(cluster.until(() => later.every(({ call }) => call.hasEnded)));
  const revisions = [first, ...later].map(({ responses }) => responses.at(-1)!.revision);
  assert.deepEqual(revisions, [1, 2, 2]);
  assert.equal(member.additions.backups!.results.with("good").value, 3);
  assert.ok(first.responses.some(({ step, totalBytes }) => step === "copying" && totalBytes > 0));
});

test("requested backups do not displace the scheduled ones", () => {
  const cluster = backedUpCluster(1);
  const member = cluster.member(1);
  const scheduled = member.additions.backups!.latest!.name;
  for (let count = 0; count < 4; count++) {
    requestBackup(cluster, member);
    cluster.world.runFor(2000);
  }
  const names = cluster.world
    .machine(1n)
    .disk.list("/backups")
    .filter((name) => !name.startsWith("."));
  assert.deepEqual([names.length, names[0]], [3, scheduled]);
});

test("a failed backup fails the call, and the next call does not wait for the backoff", () => {
  const cluster = backedUpCluster(1);
  const { disk } = cluster.world.machine(1n);
  disk.availableBytes = 300 << 20;
  const failed = requestBackup(cluster, cluster.member(1)).call;
  assert.ok(cluster.until(() => failed.error !== undefined));
  assert.match(failed.error!.message, /backup failed: not enough disk space/);
  disk.availableBytes = Number.POSITIVE_INFINITY;
  const { call } = requestBackup(cluster, cluster.member(1));
  assert.ok(cluster.world.runUntil(() => call.hasEnded, 5000));
});

test("a call fails if the backup is stuck, the member stops, or backups are off", () => {
  const cluster = backedUpCluster(3);
  cluster.world.network.isolate(1n);
  const stuck = requestBackup(cluster, cluster.member(1)).call;
  assert.ok(cluster.world.runUntil(() => stuck.error !== undefined, 301_000));
  assert.match(stuck.error!.message, /has not caught up with a leader/);
  assert.equal(requestBackup(cluster, cluster.member(1)).call.error?.message, stuck.error!.message);
  const stopped = requestBackup(cluster, cluster.member(2)).call;
  cluster.stop(2);
  assert.equal(stopped.error, Errors.Stopped);
  const withoutBackups = TestCluster.started({ size: 1 });
  const { error } = requestBackup(withoutBackups, withoutBackups.member(1)).call;
  assert.equal(error?.code, Code.FailedPrecondition);
});

test("a backup continues after its call is canceled", () => {
  const cluster = backedUpCluster(1);
  const member = cluster.member(1);
  requestBackup(cluster, member).handler.onCancel();
  assert.ok(!member.tasks.runningNames.includes("backup request"));
  assert.ok(cluster.until(() => member.additions.backups!.results.with("good").value === 2));
});
