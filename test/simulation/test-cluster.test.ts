// The default checks of `TestCluster` can fail, and its features work together.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Errors } from "../../src/wire/errors.ts";
import { MessageType } from "../../src/wire/generated/messages/raft.ts";
import { message } from "../support/raft-node.ts";
import { SafetyRule } from "./safety-checks.ts";
import { TestCluster } from "./test-cluster.ts";

test("a test fails if a member's data differs, unless it allows that", () => {
  for (const isAllowed of [false, true]) {
    const cluster = TestCluster.started({ size: 3 });
    if (isAllowed) cluster.checks.allow(SafetyRule.SameData, "the test alters a checksum");
    cluster.put(cluster.leader!, "a", "1");
    assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
    const { checksums } = cluster.member(2).mvcc;
    checksums.set(0, checksums.at(0) + 1);
    const write = (): void => cluster.writeFor(250, cluster.leader!);
    if (isAllowed) write();
    else assert.throws(write, { rule: SafetyRule.SameData });
    assert.deepEqual([...cluster.checks.violations.keys()], [SafetyRule.SameData]);
  }
});

test("a test fails if a member replaces a committed entry", () => {
  const cluster = TestCluster.started({ size: 1 });
  cluster.writeFor(250, cluster.leader!);
  cluster.kill(1);
  cluster.diskOf(1).remove("/data");
  cluster.start(1);
  assert.throws(() => cluster.awaitReady(), { rule: SafetyRule.SameEntries });
});

test("a test fails if a term has two leaders", () => {
  const cluster = TestCluster.started({ size: 3 });
  const follower = cluster.followers[0]!;
  const { id: to, status } = cluster.leader!;
  const heartbeat = { type: MessageType.MsgHeartbeat, from: follower.id, to, term: status.term };
  cluster.world.network.networkOf(BigInt(cluster.numberOf(follower)))!.send([message(heartbeat)]);
  assert.throws(() => cluster.world.runFor(100), { rule: "at most one leader per term" });
});

test("a test fails if a stopped member leaves a timer behind", () => {
  const cluster = TestCluster.started({ size: 1 });
  cluster.member(1).clock.after(3_600_000, () => {});
  assert.throws(() => cluster.stop(1), { rule: SafetyRule.NoLeaks });
});

test("a hung disk is reported and replaced, while auth and the continuous backup hold", async () => {
  const features = { archive: true, auth: true, autoJoin: true, status: true };
  const cluster = TestCluster.started({ size: 3, ...features });
  const { archive, auth, autoJoin, status } = cluster;
  const { id: oldId } = cluster.member(3);

  cluster.diskOf(3).hang();
  assert.equal(auth.put("ann", "a/during the hang"), "");
  cluster.writeFor(6000, cluster.member(1));
  assert.match((await status.run()).out, /^DEGRADED: .*m3.* disk/);

  const host = autoJoin.hosts[2]!;
  host.wipe();
  cluster.diskOf(3).resume();
  host.start();
  assert.ok(autoJoin.awaitHealed());
  assert.notEqual(cluster.member(3).id, oldId);
  auth.via = 3;
  auth.logIn("ann", "ann-password");
  assert.equal(auth.put("ann", "a/after the replacement"), "");
  assert.equal(auth.put("ann", "b"), Errors.PermissionDenied.message);

  archive.awaitArchived();
  assert.match((await status.run()).out, /^HEALTHY/);
  const restored = await archive.restore(undefined, ({ authStore }) => {
    assert.ok(authStore.isEnabled);
  });
  assert.equal(restored, cluster.member(3).status.revision);
  assert.deepEqual(cluster.failures, []);
  for (const at of [3, 2, 1]) cluster.stop(at);
});

// The example in CONTRIBUTING.md.
test("status reports a backup outage, and the archive catches up afterward", async () => {
  const cluster = TestCluster.started({ size: 3, archive: true, status: true });
  cluster.archive.bucket.status = "down";
  cluster.put(cluster.leader!, "key", "value");
  cluster.world.runFor(120_000);
  assert.match((await cluster.status.run()).out, /^DEGRADED: .*backup/);

  cluster.archive.bucket.status = "up";
  cluster.archive.awaitArchived();
  assert.equal(await cluster.archive.restore(), cluster.leader!.status.revision);
});
