// Tests a host that missed a restore and returns with its old data, under the same cluster token.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { addStandby, backupOf, restoreMember } from "../../simulation/restoring.ts";
import { urlOf } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

function restore(cluster: TestCluster, nodes: readonly number[], added: number[] = []): void {
  const except = [1, 2, 3, ...added].filter((node) => !nodes.includes(node));
  cluster.checks.beginHistory({ except });
  for (const node of nodes) {
    const machine = cluster.world.machine(BigInt(node));
    for (const path of ["/data", "/snapshot.db"]) machine.disk.remove(path);
    restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(node));
  }
}

function put(cluster: TestCluster, value: string): void {
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  cluster.put(cluster.leader!, "k", value);
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
}

/** Returns a stopped cluster with a higher term and a longer log than a restored one has. */
function previousIncarnation(seed: number, isRestored: boolean): TestCluster {
  const cluster = new TestCluster({ seed, size: 3 });
  if (isRestored) restore(cluster, [1, 2, 3]);
  for (let term = 0; term < 4; term++) {
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    for (let count = 0; count < 5; count++) put(cluster, "old");
    cluster.world.runFor(6000);
    for (const node of [1, 2, 3]) cluster.kill(node);
  }
  return cluster;
}

for (const [isRestored, title] of [
  [false, "that was never restored"],
  [true, "from an earlier restore of the same file"],
] as const) {
  test(`a restored cluster rejects an old member ${title}`, () => {
    for (const seed of [1, 2]) {
      const cluster = previousIncarnation(seed, isRestored);
      const warnings: string[] = [];
      cluster.log = { ...silentLogger, warn: (message) => warnings.push(message) };
      restore(cluster, [1, 2]);
      for (const node of [1, 2]) cluster.start(node);
      assert.ok(cluster.awaitReady());
      put(cluster, "new");
      cluster.start(3);
      cluster.world.runFor(12_000);
      // While one restored member is down, the old one must not complete a quorum.
      cluster.kill(2);
      cluster.kill(1);
      cluster.start(1);
      cluster.world.runFor(12_000);
      assert.equal(cluster.leader?.id, undefined, `seed ${seed}`);
      cluster.start(2);
      cluster.world.runFor(12_000);

      const values = [1, 2, 3].map((node) => cluster.read(cluster.member(node), "k"));
      assert.deepEqual(values, ["new", "new", "old"], `seed ${seed}`);
      put(cluster, "newer");
      assert.ok(warnings.some((message) => message.includes("previous incarnation")));
    }
  });
}

test("a restored member with a corrupted record does not start without its guard", () => {
  const cluster = previousIncarnation(1, /* isRestored */ false);
  restore(cluster, [1, 2]);
  for (const node of [1, 2]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  put(cluster, "new");
  for (const node of [1, 2]) cluster.kill(node);
  const { disk } = cluster.world.machine(1n);
  const path = "/data/member/quorate-incarnation";
  disk.flipBit(path, 0);
  assert.throws(() => cluster.start(1), /quorate-incarnation: .*delete the file/);
  cluster.kill(1);
  // The remedy, while the old member stays down.
  disk.remove(path);
  for (const node of [1, 2]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.read(cluster.member(1), "k"), "new");
});

test("restored members do not contact an old member with another ID, which could stop them", () => {
  const cluster = TestCluster.started({
    seed: 4,
    size: 3,
    options: { strictReconfigCheck: false },
  });
  const { membership } = cluster.member(2).cluster;
  const { members } = cluster.member(2).state;
  const { clusterId } = cluster.member(2);
  for (const node of [3, 1]) {
    const { id } = cluster.member(node);
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    membership.remove(id, () => {});
    cluster.world.runFor(5000);
    assert.ok(members.isRemoved(id));
    cluster.kill(node);
  }
  // m3's URL now belongs to a member whose ID differs from the one that a restore assigns.
  let memberId = 0n;
  membership.add([urlOf(3n)], /* isLearner */ false, (_, added) => {
    memberId = added.id;
  });
  assert.ok(cluster.until(() => memberId !== 0n));
  cluster.world.machine(3n).disk.remove("/data");
  cluster.start(3, { joined: { memberId, clusterId, members: members.all() } });
  assert.ok(cluster.awaitReady());
  cluster.world.runFor(6000);
  for (const node of [2, 3]) cluster.kill(node);

  restore(cluster, [1, 2]);
  const restored = [1, 2].map((node) => cluster.start(node));
  assert.ok(cluster.awaitReady());
  const recipients = new Set<bigint>();
  cluster.onSent = ({ from, to }) => {
    if (restored.some(({ id }) => id === from)) recipients.add(to);
  };
  cluster.start(3);
  cluster.world.runFor(12_000);
  assert.deepEqual(recipients, new Set(restored.map(({ id }) => id)));
  assert.ok(!restored.some((member) => cluster.removed.has(member)));
  put(cluster, "new");
});

test("a member that is restored late joins, even while another member is down", () => {
  const cluster = previousIncarnation(3, /* isRestored */ false);
  restore(cluster, [1, 2, 3]);
  for (const node of [1, 2]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  cluster.kill(1);
  cluster.start(3);
  assert.ok(cluster.awaitReady());
  put(cluster, "new");
  // Make m3 the leader. m1 was down when m3 started, so it must verify m3 before it can accept the
  // log that records m3's startup.
  for (let election = 0; cluster.leader !== cluster.member(3); election++) {
    assert.ok(election < 20, "m3 never became the leader");
    cluster.kill(2);
    cluster.start(2);
    put(cluster, "new");
  }
  cluster.start(1);
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  assert.equal(cluster.read(cluster.member(1), "k"), "new");
});

test("two restored members that have never run at the same time elect a leader", () => {
  const cluster = previousIncarnation(5, /* isRestored */ true);
  restore(cluster, [1, 2, 3]);
  for (const node of [1, 2]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  cluster.crash(2);
  cluster.start(3);
  assert.ok(cluster.awaitReady());
  put(cluster, "new");
  cluster.kill(1);
  cluster.start(2);
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  assert.equal(cluster.read(cluster.member(2), "k"), "new");
});

/** Adds node 4 through m2, and starts it. */
function addFourth(cluster: TestCluster): void {
  const { membership } = cluster.member(2).cluster;
  const { members } = cluster.member(2).state;
  const { clusterId } = cluster.member(2);
  let memberId = 0n;
  membership.add([urlOf(4n)], /* isLearner */ false, (_, added) => {
    memberId = added.id;
  });
  assert.ok(cluster.until(() => memberId !== 0n));
  cluster.start(4, { joined: { memberId, clusterId, members: members.all() } });
  assert.ok(cluster.awaitReady());
}

test("a member that was once restored forms a quorum with one that joined during its outage", () => {
  const cluster = new TestCluster({ size: 3, options: { strictReconfigCheck: false } });
  restore(cluster, [1, 2, 3]);
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  put(cluster, "before");
  cluster.world.runFor(2000);
  cluster.stop(3);
  put(cluster, "during");
  addFourth(cluster);
  const { id } = cluster.member(1);
  cluster.member(2).cluster.membership.remove(id, () => {});
  assert.ok(cluster.until(() => cluster.member(4).state.members.isRemoved(id)));
  for (const node of [1, 2]) cluster.kill(node);
  cluster.start(3);
  put(cluster, "after");
  assert.ok(cluster.awaitApplied());
  assert.equal(cluster.read(cluster.member(3), "k"), "after");
});

test("an old member outside the restored membership stays rejected during a later outage", () => {
  const cluster = previousIncarnation(6, /* isRestored */ false);
  for (const node of [1, 2, 3]) cluster.start(node, { strictReconfigCheck: false });
  assert.ok(cluster.awaitReady());
  addFourth(cluster);
  put(cluster, "old");
  assert.ok(cluster.awaitApplied());
  for (const node of [1, 2, 3, 4]) cluster.kill(node);

  restore(cluster, [1, 2, 3], [4]);
  for (const node of [1, 2, 3]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  put(cluster, "new");
  cluster.start(4);
  cluster.world.runFor(12_000);
  for (const node of [2, 3]) cluster.kill(node);
  const { id } = cluster.member(4);
  const recipients = new Set<bigint>();
  cluster.onSent = ({ to }) => recipients.add(to);
  cluster.kill(1);
  cluster.start(1);
  cluster.world.runFor(20_000);
  assert.ok(recipients.size > 0 && !recipients.has(id));
  cluster.kill(4);
  for (const node of [2, 3]) cluster.start(node);
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.read(cluster.member(1), "k"), "new");
});

test("a member that is added after a restore rejects an old member too", () => {
  const cluster = previousIncarnation(1, /* isRestored */ false);
  restore(cluster, [1, 2]);
  for (const node of [1, 2]) cluster.start(node, { strictReconfigCheck: false });
  put(cluster, "new");
  addStandby(cluster, 4);
  const [old, added] = [cluster.start(3), cluster.member(4)];
  cluster.world.runFor(12_000);
  const network = cluster.world.network.networkOf(4n)!;
  assert.equal(network.activeSinceMs(old.id), undefined);
  assert.notEqual(network.activeSinceMs(cluster.member(1).id), undefined);
  const contact = added.cluster.peerStatus.lastContact(old.id);
  assert.equal(contact?.report, undefined);
});
