// Tests clusters whose members are restored from the same backup or from different backups, and the
// consistency check between running members.
//
// @isolate because it needs less CPU time in a process of its own.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FullMember } from "../../../src/additions/member.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { diverge } from "../../simulation/corruption.ts";
import { backupOf, restoreMember } from "../../simulation/restoring.ts";
import { interceptPeerMethod, moveLeader, restartAsEtcd } from "../../simulation/roles.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

/** Restores member n from a backup with `counts[n - 1]` revisions. Starts no member. */
function restoredCluster(seed: number, counts: readonly number[], bumps: readonly number[] = []) {
  const cluster = new TestCluster({ seed, size: counts.length });
  /** By member number. */
  const startupErrors = new Map<number, string>();
  const errors: string[] = [];
  cluster.onFatal = (node, { message }) => {
    startupErrors.set(node, message);
    cluster.kill(node);
  };
  cluster.log = { ...silentLogger, error: (message) => errors.push(message) };
  for (const [index, count] of counts.entries()) {
    const { machine } = cluster.node(index + 1);
    const more = { fileName: `backup-${index}.db`, bumpRevision: bumps[index] ?? 0 };
    restoreMember(cluster.world, machine, backupOf(count), cluster.optionsOf(index + 1), more);
  }
  return { cluster, startupErrors, errors };
}

function putAndWait(cluster: TestCluster, key: string): void {
  cluster.put(cluster.leader!, key, "new");
  assert.ok(cluster.awaitResponses());
}

function corruptMembers({ leader }: TestCluster): bigint[] {
  return leader!.state.alarms.list(AlarmType.CORRUPT).map(({ memberID }) => memberID);
}

test("members restored from the same backup under different names form a cluster", () => {
  const { cluster, startupErrors, errors } = restoredCluster(1, [20, 20, 20]);
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  putAndWait(cluster, "a");
  assert.ok(cluster.awaitApplied());
  cluster.world.runFor(60_000);
  assert.deepEqual(new Set(cluster.running.map(({ status }) => status.revision)), new Set([22]));
  assert.deepEqual([...startupErrors, ...errors, ...corruptMembers(cluster)], []);
});

test("members restored from different backups never form a cluster", () => {
  for (let seed = 1; seed <= 15; seed++) {
    const random = new SimRandom(seed);
    const draw = (first: number, second: number): number[] => {
      const drawn = [0, 1, 2].map(() => random.pick([first, second]));
      return new Set(drawn).size === 1 ? [first, second, first] : drawn;
    };
    const isBumped = random.oneIn(3);
    const counts = isBumped ? [20, 20, 20] : draw(20, 21);
    const bumps = isBumped ? draw(0, 1000) : [0, 0, 0];
    const { cluster, startupErrors, errors } = restoredCluster(seed, counts, bumps);
    const { network } = cluster.world;
    if (random.oneIn(2)) network.isolate(BigInt(1 + random.below(3)));
    for (const node of [1, 2, 3]) {
      cluster.start(node);
      cluster.world.runFor(random.pick([0, 1, 5000]));
      // Members that are already running may accept writes and restart before the next one starts.
      if (cluster.leader !== undefined) putAndWait(cluster, "a");
      if (random.oneIn(2) && !startupErrors.has(node)) {
        cluster.kill(node);
        cluster.start(node);
      }
    }
    cluster.world.runFor(10_000);
    network.heal();
    cluster.world.runFor(30_000);
    const name = `seed ${seed}: ${counts}, ${bumps}`;
    const contents = cluster.running.map((member) => {
      const node = cluster.numberOf(member) - 1;
      return `${counts[node]} + ${bumps[node]}`;
    });
    assert.ok(new Set(contents).size <= 1, name);
    assert.ok(startupErrors.size > 0, name);
    for (const text of startupErrors.values()) assert.match(text, /etcdutl snapshot restore/);
    assert.deepEqual(errors, [], name);
  }
});

test("members restored with the same keys but different leases do not form a cluster", () => {
  const cluster = new TestCluster({ size: 3 });
  const rejected = new Set<number>();
  cluster.onFatal = (node) => {
    rejected.add(node);
    cluster.kill(node);
  };
  for (const node of [1, 2, 3]) {
    const machine = cluster.world.machine(BigInt(node));
    restoreMember(
      cluster.world,
      machine,
      backupOf(20, /* hasLease */ node === 3),
      cluster.optionsOf(node),
    );
    cluster.start(node);
    cluster.world.runFor(3000);
  }
  assert.deepEqual([...rejected], [3]);
});

test("a new member that was killed before the first election is not mistaken for a restored one", () => {
  const cluster = new TestCluster({ size: 3, options: { snapshotCount: 1 } });
  cluster.start(2);
  assert.ok(cluster.until(() => cluster.snapshotsOf(cluster.member(2)).length > 0));
  cluster.kill(2);
  cluster.start(1);
  cluster.start(3);
  assert.ok(cluster.awaitReady());
  cluster.put(cluster.leader!, "a", "1");
  assert.ok(cluster.awaitResponses());
  cluster.start(2);
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
});

test("a backup restored on only one member of a running cluster is rejected", () => {
  const cluster = TestCluster.started({ seed: 2, size: 3 });
  for (const { key, value } of backupOf(20).puts) cluster.put(cluster.leader!, key, value);
  assert.ok(cluster.awaitResponses());
  cluster.kill(3);
  const machine = cluster.world.machine(3n);
  machine.disk.remove("/data");
  restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(3));
  let startupError = "";
  cluster.onFatal = (node, { message }) => {
    startupError = message;
    cluster.kill(node);
  };
  cluster.start(3);
  cluster.world.runFor(10_000);
  assert.match(startupError, /replace this one instead: "etcdctl member remove/);
});

/** Returns three members that have stored `a = 1`. */
function withOneKey(seed: number): TestCluster {
  const cluster = TestCluster.started({ seed, size: 3 });
  cluster.put(cluster.leader!, "a", "1");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  return cluster;
}

function assertHealed(cluster: TestCluster): void {
  assert.deepEqual(corruptMembers(cluster), []);
  assert.deepEqual(
    cluster.running.map((member) => cluster.read(member, "a")),
    ["1", "1", "1"],
  );
}

test("a member that diverges from the majority repairs itself without an alarm", () => {
  for (const leaderDiverges of [false, true]) {
    const cluster = withOneKey(3);
    diverge(
      cluster,
      cluster.running.find((member) => (member === cluster.leader) === leaderDiverges)!,
    );
    cluster.world.runFor(20_000);
    assertHealed(cluster);
  }
});

test("a mismatch that the next comparison does not confirm has no effect", () => {
  const cluster = withOneKey(3);
  const member = cluster.leader!;
  const { checksums } = member.mvcc;
  const original = checksums.at(0);
  checksums.set(0, original + 1);
  assert.ok(cluster.until(() => member.integrity.consistency.mayHaveDiverged));
  checksums.set(0, original);
  cluster.world.runFor(60_000);
  assert.ok(!member.status.isQuarantined && !member.integrity.consistency.mayHaveDiverged);
  assertHealed(cluster);
});

test("two members that disagree wait for the third to break the tie", () => {
  const cluster = withOneKey(3);
  cluster.stop(3);
  diverge(cluster, cluster.member(1));
  cluster.world.runFor(60_000);
  assert.deepEqual(corruptMembers(cluster), []);
  assert.ok(cluster.running.every(({ status }) => !status.isQuarantined));
  cluster.start(3);
  cluster.world.runFor(30_000);
  assertHealed(cluster);
});

test("without a healthy majority, the CORRUPT alarm is raised for the whole cluster", () => {
  const cluster = withOneKey(3);
  // Member 2 diverges twice, so that all three members differ.
  for (const node of [1, 2, 2]) diverge(cluster, cluster.member(node));
  cluster.world.runFor(20_000);
  assert.deepEqual(corruptMembers(cluster), [0n]);
});

test("a member of another cluster at a failed member's address raises no alarm", () => {
  const [cluster, other] = ["a", "b"].map((initialClusterToken) => {
    const created = new TestCluster({ seed: 3, size: 3, options: { initialClusterToken } });
    created.startAll();
    assert.ok(created.awaitReady());
    created.put(created.leader!, "a", "1");
    assert.ok(created.awaitResponses() && created.awaitApplied());
    return created;
  }) as [TestCluster, TestCluster];
  const [foreign] = other.running as [FullMember];
  diverge(other, foreign);
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  interceptPeerMethod(follower, "Checksums", (request, respond) =>
    foreign.peerRequests.handle(request, respond),
  );
  cluster.world.runFor(60_000);
  assert.deepEqual(corruptMembers(cluster), []);
});

test("while a member runs etcd, only an outvoted member stops serving, and it keeps its data", () => {
  for (const isLeaderEtcd of [false, true]) {
    for (const etcdDiverges of [false, true]) {
      const cluster = withOneKey(4);
      const at = cluster.numberOf(cluster.leader!);
      const etcd = restartAsEtcd(cluster, isLeaderEtcd ? at : (at % 3) + 1);
      if (isLeaderEtcd) moveLeader(cluster, etcd);
      cluster.world.runFor(60_000);
      assert.deepEqual(corruptMembers(cluster), [], "false alarm");
      const diverged = etcdDiverges ? etcd : cluster.running.findLast((member) => member !== etcd)!;
      diverge(cluster, diverged);
      cluster.world.runFor(60_000);
      assert.deepEqual(corruptMembers(cluster), []);
      for (const member of cluster.running.filter((peer) => peer !== etcd)) {
        const { members } = cluster.report(cluster.numberOf(member));
        assert.ok(members.find(({ id }) => id === diverged.id)!.diverged);
        assert.equal(member.integrity.consistency.mayHaveDiverged, member === diverged);
        assert.equal(member.status.isDisputed, member === diverged);
        assert.equal(cluster.read(member, "a") === "1", member !== diverged);
      }
    }
  }
});

test("a member that etcd members outvote stays out of service until the data agrees", () => {
  const cluster = withOneKey(5);
  const first = restartAsEtcd(cluster, 1);
  restartAsEtcd(cluster, 2);
  const outvoted = cluster.member(3);
  diverge(cluster, outvoted);
  assert.ok(cluster.world.runUntil(() => outvoted.status.isDisputed, 120_000));
  cluster.stop(2);
  cluster.world.runFor(120_000);
  assert.ok(outvoted.status.isDisputed, "the silence of a member has ended the dispute");
  diverge(cluster, first);
  assert.ok(cluster.world.runUntil(() => !outvoted.status.isDisputed, 120_000));
});

test("a quorum of Quorate members repairs a diverged one while a member runs etcd", () => {
  const cluster = TestCluster.started({ seed: 6, size: 5 });
  putAndWait(cluster, "a");
  restartAsEtcd(cluster, 1);
  assert.ok(cluster.awaitApplied());
  diverge(cluster, cluster.member(2));
  cluster.world.runFor(60_000);
  assert.equal(cluster.read(cluster.member(2), "a"), "new");
  assert.ok(cluster.running.every(({ status }) => !status.isDisputed && !status.isQuarantined));
});
