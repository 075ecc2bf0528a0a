// Many unit files set `--force-new-cluster` permanently. The flag then applies to every startup,
// even one that follows a kill immediately after an acknowledged write.

import assert from "node:assert/strict";
import { test } from "node:test";
import { contentOf, replaceFile } from "../../simulation/content-of.ts";
import { backupOf, restoreMember, runForceNewCluster } from "../../simulation/restoring.ts";
import { urlOf } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

/** Forces a new cluster, and checks that the member is alone and has the acknowledged write. */
async function assertContinuesAlone(cluster: TestCluster, node: number): Promise<void> {
  await runForceNewCluster(cluster, node);
  const member = cluster.start(node);
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.read(member, "k"), "v");
  assert.deepEqual(
    member.state.members.all().map(({ id }) => id),
    [member.id],
  );
}

test("a single member keeps every acknowledged write, however often it is killed", async () => {
  const cluster = new TestCluster({ size: 1 });
  let member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  for (let kill = 1; kill <= 6; kill++) {
    cluster.putMany(member, 10, `${kill}.`);
    assert.ok(cluster.awaitResponses());
    cluster.kill(1);
    await runForceNewCluster(cluster, 1);
    member = cluster.start(1);
    assert.ok(cluster.awaitReady());
    for (let i = 0; i < 10; i++) {
      assert.equal(cluster.read(member, `${kill}.${i}`), `value ${i}`);
    }
  }
});

test("the remaining member of a cluster keeps the last acknowledged write", async () => {
  const cluster = TestCluster.started({ size: 3 });
  const leader = cluster.leader!;
  const node = cluster.numberOf(leader);
  cluster.put(leader, "k", "v");
  assert.ok(cluster.awaitResponses());
  for (const peer of [1, 2, 3]) cluster.kill(peer);
  await assertContinuesAlone(cluster, node);
});

test("an uncommitted removal of the remaining member is dropped", async () => {
  const cluster = TestCluster.started({ size: 3, options: { strictReconfigCheck: false } });
  const leader = cluster.leader!;
  const node = cluster.numberOf(leader);
  cluster.put(leader, "k", "v");
  assert.ok(cluster.awaitResponses());
  cluster.world.network.isolate(BigInt(node));
  leader.cluster.membership.remove(leader.id, () => {});
  cluster.world.runFor(500);
  for (const peer of [1, 2, 3]) cluster.kill(peer);
  await assertContinuesAlone(cluster, node);
});

test("a member that has been removed cannot force a new cluster", async () => {
  const cluster = TestCluster.started({ size: 2, options: { strictReconfigCheck: false } });
  cluster.elect(2);
  const removed = cluster.member(2);
  removed.cluster.membership.remove(removed.id, () => {});
  assert.ok(cluster.until(() => cluster.removed.has(removed)));
  await assert.rejects(runForceNewCluster(cluster, 2), /has been permanently removed/);
});

test("a WAL that is older than its database is rejected and left unchanged", async () => {
  const cluster = new TestCluster({ size: 1 });
  const { disk } = cluster.world.machine(1n);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.stop(1);
  const path = "/data/member/wal/0000000000000000-0000000000000000.wal";
  const older = contentOf(disk, path);
  cluster.putMany(cluster.start(1), 10);
  assert.ok(cluster.awaitResponses());
  cluster.stop(1);
  replaceFile(disk, path, older);
  await assert.rejects(runForceNewCluster(cluster, 1), /the log is older than the database/);
  assert.equal(Buffer.compare(contentOf(disk, path), older), 0, "the log has changed");
});

/** Adds a member to member 1's cluster, and starts it as member 2. */
function join(cluster: TestCluster, isLearner: boolean): void {
  const { membership } = cluster.member(1).cluster;
  const { members } = cluster.member(1).state;
  const { clusterId } = cluster.member(1);
  let memberId = 0n;
  membership.add([urlOf(2n)], isLearner, (_, added) => {
    memberId = added.id;
  });
  assert.ok(cluster.until(() => memberId !== 0n));
  cluster.start(2, { name: "m2", joined: { memberId, clusterId, members: members.all() } });
}

test("a member that was killed while installing its first snapshot can force a new cluster", async () => {
  let interruptedCount = 0;
  for (let seed = 1; seed <= 12; seed++) {
    const shortLog = { snapshotCount: 50, snapshotCatchupEntries: 10, keysPerStep: 1 };
    const cluster = new TestCluster({ seed, size: 1, options: shortLog });
    const first = cluster.start(1);
    assert.ok(cluster.awaitReady());
    cluster.put(first, "k", "v");
    cluster.putMany(first, 200);
    assert.ok(cluster.awaitResponses());
    join(cluster, /* isLearner */ false);
    const joined = cluster.member(2);
    // The installation takes a few event-loop iterations.
    cluster.world.machine(2n).clock.loopIterationMs = 10;
    assert.ok(cluster.until(() => cluster.snapshotsOf(joined).length > 0));
    cluster.world.runFor(seed * 5);
    if (joined.status.revision < 200) interruptedCount++;
    cluster.kill(1);
    cluster.kill(2);
    await assertContinuesAlone(cluster, 2);
  }
  assert.ok(interruptedCount > 3, `${interruptedCount} installations were interrupted`);
});

test("a surviving learner becomes the voter of the new cluster", async () => {
  const cluster = new TestCluster({ size: 1 });
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  join(cluster, /* isLearner */ true);
  cluster.put(cluster.member(1), "k", "v");
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.awaitApplied());
  cluster.kill(1);
  for (let start = 1; start <= 2; start++) {
    cluster.kill(2);
    await assertContinuesAlone(cluster, 2);
  }
});

test("a restored member whose peers never start can force a new cluster", async () => {
  const cluster = new TestCluster({ size: 3 });
  const machine = cluster.world.machine(1n);
  restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(1));
  const waiting = cluster.start(1);
  cluster.world.runFor(5000);
  assert.equal(waiting.status.raftStatus().role, "follower");
  cluster.stop(1);
  await runForceNewCluster(cluster, 1);
  const member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.read(member, "old0"), "18");
  assert.equal(member.state.members.all().length, 1);
});

test("a forced cluster rejects an old member that joined while the survivor was down", async () => {
  const cluster = TestCluster.started({ size: 3, options: { strictReconfigCheck: false } });
  cluster.world.runFor(6000);
  cluster.kill(1);
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  const { membership } = cluster.leader!.cluster;
  const { members } = cluster.leader!.state;
  const { clusterId } = cluster.leader!;
  let memberId = 0n;
  membership.add([urlOf(4n)], /* isLearner */ false, (_, added) => {
    memberId = added.id;
  });
  assert.ok(cluster.until(() => memberId !== 0n));
  const m4 = cluster.start(4, { joined: { memberId, clusterId, members: members.all() } });
  assert.ok(cluster.awaitReady());
  for (let count = 0; count < 20; count++) cluster.put(m4, "k", "old");
  assert.ok(cluster.awaitResponses());
  for (const node of [2, 3, 4]) cluster.kill(node);

  await runForceNewCluster(cluster, 1);
  const survivor = cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.put(survivor, "k", "new");
  assert.ok(cluster.awaitResponses());
  const { term } = survivor.status.raftStatus();
  // The old side elects a leader with a higher term. The survivor has not removed m4, because it
  // never knew of it.
  cluster.world.network.isolate(1n);
  for (const node of [2, 3, 4]) cluster.start(node);
  for (let election = 0; cluster.member(4).status.raftStatus().role !== "leader"; election++) {
    assert.ok(election < 20, "m4 never became the leader");
    assert.ok(cluster.awaitReady());
    const leader = [2, 3].find(
      (node) => cluster.member(node).status.raftStatus().role === "leader",
    );
    if (leader !== undefined) {
      cluster.kill(leader);
      cluster.start(leader);
    }
    cluster.world.runFor(5000);
  }
  cluster.world.network.heal();
  cluster.world.runUntil(() => survivor.status.raftStatus().term !== term, 10_000);
  assert.deepEqual([survivor.status.raftStatus().term, cluster.read(survivor, "k")], [term, "new"]);
});
