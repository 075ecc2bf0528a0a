// Simulated situations for --auto-join that random faults reach rarely or never.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { JoinChannel } from "../../../src/server/auto-join/protocol.ts";
import { memberPaths } from "../../../src/storage/data-dir.ts";
import { type Host, JoinCluster, Rule } from "../../simulation/auto-join/join-cluster.ts";
import { backupOf, restoreMember } from "../../simulation/restoring.ts";
import { urlOf } from "../../simulation/sim-network.ts";

type Hosts = readonly [Host, Host, Host, Host];

/**
 * Returns `[cluster, ...hosts]` for a healthy cluster that has acknowledged some writes. The
 * founders (the initial members) are running, and the other hosts have not been started.
 */
function bootstrapped(founders: number, others = 0): [JoinCluster, ...Hosts] {
  const cluster = new JoinCluster(1, founders, others);
  for (const host of cluster.hosts.slice(0, founders)) cluster.start(host);
  assertHeals(cluster);
  return [cluster, ...(cluster.hosts as Hosts)];
}

function assertHeals(cluster: JoinCluster): void {
  assert.ok(cluster.awaitHealed());
  assert.equal(cluster.checkWrites(), cluster.hosts.filter(({ isUp }) => isUp).length);
  assert.deepEqual([...cluster.violations], []);
}

/** Starts an empty host, and checks that it still waits for `reason` after the bootstrap delay. */
function assertWaits(cluster: JoinCluster, host: Host, reason: RegExp): void {
  if (!host.isUp) cluster.start(host);
  cluster.world.runFor(10_000);
  assert.equal(host.member, undefined);
  assert.match(host.waitReason, reason);
}

const idsOf = ({ member }: Host): bigint[] => member!.members.all().map(({ id }) => id);

test("a bootstrap waits for every founder, and for permission", () => {
  const cluster = new JoinCluster(1, 3);
  const [m1, m2, m3] = cluster.hosts as Hosts;
  cluster.start(m2);
  assertWaits(cluster, m1, /cannot tell whether a cluster exists \(m3: .*no such host/);
  m3.mayBootstrap = false;
  cluster.start(m3);
  assertWaits(cluster, m1, /m3: it has --initial-cluster-state=existing/);
  m3.kill();
  m3.mayBootstrap = true;
  const { options } = m3;
  m3.options = { ...options, initialCluster: new Map([...options.initialCluster].slice(1)) };
  cluster.start(m3);
  assertWaits(cluster, m1, /m3: its --initial-cluster differs/);
  m3.kill();
  m3.options = options;
  cluster.start(m3);
  assertHeals(cluster);
});

test("stale reports that all founders are empty do not cause a second bootstrap", () => {
  const cluster = new JoinCluster(1, 3);
  const [m1, m2, m3] = cluster.hosts as Hosts;
  const { world } = cluster;
  // m1 and m3 start the cluster while m2 is down. Then m1 loses its disk.
  cluster.startAll();
  assert.ok(world.runUntil(() => m1.member !== undefined, 10_000));
  m2.kill();
  assert.ok(world.runUntil(() => m3.member !== undefined, 10_000));
  m1.wipe();
  world.network.isolate(3n);
  cluster.start(m2);
  assertWaits(cluster, m1, /cannot tell/);
  // In m1's next round, m2 responds immediately, and the probe of m3 is delayed.
  m1.waitReason = "";
  assert.ok(world.runUntil(() => m1.waitReason !== "", 10_000));
  world.network.heal();
  world.network.clog(1n, 3n, /* extraMs */ 1500, /* durationMs */ 1000);
  world.network.clog(2n, 3n, /* extraMs */ 1000, /* durationMs */ 1);
  m2.kill();
  cluster.start(m2);
  // Before that probe arrives, m2 starts the existing cluster, and m3 loses its disk.
  assert.ok(world.runUntil(() => m2.member !== undefined, 1500));
  m3.wipe();
  cluster.start(m3);
  m1.waitReason = "";
  world.runUntil(() => m1.waitReason !== "", 10_000);
  assert.match(m1.waitReason, /ready to bootstrap \(m2: it is a member of a cluster/);
  assert.deepEqual([...cluster.violations], []);
});

for (const size of [2, 3]) {
  test(`with one disk of ${size} left, the empty members wait and change nothing`, () => {
    const [cluster, m1] = bootstrapped(size);
    const survivor = cluster.hosts.at(-1)!;
    const ids = idsOf(survivor);
    for (const host of cluster.hosts.slice(0, -1)) host.wipe();
    cluster.startAll();
    assertWaits(cluster, m1, /the cluster has no quorum/);
    assert.deepEqual(idsOf(survivor), ids);
    survivor.kill();
    assertWaits(cluster, m1, /cannot tell whether a cluster exists/);
  });
}

test("a wiped sole founder finds its cluster through the members that joined later", () => {
  const [cluster, m1] = bootstrapped(1, 2);
  cluster.startAll();
  assertHeals(cluster);
  m1.wipe();
  cluster.start(m1);
  assertHeals(cluster);
});

test("a host that is misconfigured or unauthenticated cannot change the membership", () => {
  const [cluster, m1, , m3, m4] = bootstrapped(3, 1);
  const ids = idsOf(m1);
  const { options } = m4;
  const withoutM3 = [...options.initialCluster].slice(0, 2);
  for (const [changes, reason] of [
    [{ autoJoin: { secret: "another secret" } }, /different --auto-join-secret-file/],
    [{ autoJoin: { secret: undefined } }, /different --auto-join-secret-file/],
    [m3.options, /another member is running at http:\/\/m3:2380/],
    [{ name: "m3", initialCluster: new Map(withoutM3) }, /conflict with m3=/],
    [{ initialCluster: new Map([...withoutM3, ["m4", [urlOf(3n)]]]) }, /conflict with m3=/],
    [{ initialCluster: new Map([...withoutM3, ["m4", [urlOf(9n)]]]) }, /failed to probe/],
  ] as const) {
    m4.options = { ...options, ...changes };
    assertWaits(cluster, m4, reason);
    m4.wipe();
  }
  assert.deepEqual(idsOf(m1), ids);
});

test("an admission with a malformed URL or an old version is rejected", () => {
  const [cluster, , , , m4] = bootstrapped(3, 1);
  const channel = new JoinChannel(m4.machine.start().network, m4.options.autoJoin!.secret);
  const errorOf = (peerUrls: string[], version: string): string => {
    const members = [{ id: 4n, name: "m4", peerUrls, isLearner: false, clientUrls: [] }];
    let text = "";
    channel.send([urlOf(1n)], { action: "admit", members, query: { version } }, (result) => {
      text = String(result);
    });
    cluster.world.runUntil(() => text !== "", 5000);
    return text;
  };
  assert.match(errorOf([urlOf(4n), "no URL"], "3.7.5"), /malformed join request/);
  assert.match(errorOf([urlOf(4n)], "3.6.0"), /older than the cluster version/);
});

test("members without --auto-join reject admissions, and do not count as empty", () => {
  const cluster = new JoinCluster(1, 3);
  const [m1] = cluster.hosts as Hosts;
  const { options } = m1;
  for (const host of cluster.hosts) host.options = { ...host.options, autoJoin: undefined };
  cluster.startAll();
  assertHeals(cluster);
  m1.wipe();
  m1.options = options;
  assertWaits(cluster, m1, /m2: it is running without --auto-join/);
});

test("a removed member returns only after its data was deleted", () => {
  const [cluster, m1, , m3] = bootstrapped(3);
  const { id } = m3.member!;
  m3.kill();
  cluster.world.runFor(100);
  m1.member!.membership.remove(id, () => {});
  assert.ok(cluster.awaitHealed());
  cluster.start(m3);
  assert.ok(cluster.world.runUntil(() => !m3.isUp, 10_000));
  assert.ok(cluster.violations.delete(Rule.NoRemoval));
  assert.ok(m3.hasWal);
  m3.wipe();
  cluster.start(m3);
  assertHeals(cluster);
});

test("a joiner whose ID is removed before it starts generates a new ID", () => {
  const [cluster, m1, , , m4] = bootstrapped(3, 1);
  const { members, membership } = m1.member!;
  cluster.start(m4);
  assert.ok(cluster.world.runUntil(() => members.confState().learners.length > 0, 20_000));
  m4.kill();
  assert.ok(!m4.hasWal);
  cluster.world.runFor(100);
  membership.remove(members.confState().learners[0]!, () => {});
  assert.ok(cluster.awaitHealed());
  cluster.start(m4);
  assertHeals(cluster);
});

test("a learner that an operator has added is not promoted", () => {
  const [cluster, m1, m2] = bootstrapped(1, 1);
  const { members, membership, clusterId } = m1.member!;
  membership.add([urlOf(2n)], /* isLearner */ true, () => {});
  cluster.world.runFor(100);
  const memberId = members.confState().learners[0]!;
  const { options } = m2;
  const joined = { memberId, clusterId, members: members.all() };
  m2.options = { ...options, autoJoin: undefined, joined };
  cluster.start(m2);
  cluster.world.runFor(2000);
  m2.kill();
  m2.options = options;
  cluster.start(m2);
  cluster.world.runFor(10_000);
  assert.equal(cluster.checkWrites(), 2);
  assert.deepEqual(members.confState().learners, [memberId]);
});

test("a member that has lost only its WAL does not count as empty", () => {
  const [cluster, m1] = bootstrapped(1);
  m1.wipe([memberPaths(m1.options).wal]);
  assert.throws(() => cluster.start(m1), /there is a database at .*, but no write-ahead log/);
});

test("an identity file that predates a startup without --auto-join does not hide a database", () => {
  const cluster = new JoinCluster(1, 1);
  const [m1] = cluster.hosts as Hosts;
  const { options } = m1;
  cluster.start(m1);
  m1.kill();
  m1.options = { ...options, autoJoin: undefined };
  cluster.start(m1);
  assertHeals(cluster);
  m1.wipe([memberPaths(options).wal]);
  m1.options = options;
  assert.throws(() => cluster.start(m1), /there is a database at .*, but no write-ahead log/);
});

test("a sole founder that was removed and wiped does not bootstrap a second cluster", () => {
  const [cluster, m1, m2] = bootstrapped(1, 2);
  cluster.startAll();
  assertHeals(cluster);
  const { id } = m1.member!;
  m1.wipe();
  cluster.world.runFor(6000);
  m2.member!.membership.remove(id, () => {});
  assert.ok(cluster.awaitHealed());
  cluster.start(m1);
  cluster.world.runFor(6000);
  assert.equal(m1.clusterId, m2.clusterId);
  assertHeals(cluster);
});

test("an announcement prevents a bootstrap even before its sender has been probed", () => {
  const cluster = new JoinCluster(1, 2, 1);
  const [m1, m2, m3] = cluster.hosts as Hosts;
  const { world } = cluster;
  cluster.start(m1);
  cluster.start(m2);
  world.runFor(4500);
  const channel = new JoinChannel(m3.machine.start().network, m3.options.autoJoin!.secret);
  const members = [{ id: 3n, name: "m3", peerUrls: [urlOf(3n)], isLearner: false, clientUrls: [] }];
  let isDelivered = false;
  channel.send([urlOf(2n)], { action: "announce", members }, (result) => {
    isDelivered = !(result instanceof Error);
  });
  assert.ok(world.runUntil(() => isDelivered, 400));
  // m2's probe of m3 is still pending when m1 asks m2 to prepare.
  world.network.isolate(3n);
  assertWaits(cluster, m1, /m2: it has not confirmed that none of its peers has data/);
});

test("a founder that was removed between preparing and starting joins under a new ID", () => {
  const cluster = new JoinCluster(1, 3);
  const [m1, , m3] = cluster.hosts as Hosts;
  cluster.startAll();
  assert.ok(cluster.world.runUntil(() => m1.member !== undefined, 10_000));
  m3.kill();
  assert.ok(!m3.hasWal);
  cluster.world.runFor(6000);
  const { members, membership } = m1.member!;
  membership.remove(members.all().find(({ name }) => name === "m3")!.id, () => {});
  assert.ok(cluster.awaitHealed());
  cluster.start(m3);
  assertHeals(cluster);
});

test("an empty member joins a cluster that was restored on the other hosts", () => {
  const cluster = new JoinCluster(1, 3);
  const backup = backupOf(3);
  for (const { machine, options } of cluster.hosts.slice(0, 2)) {
    restoreMember(cluster.world, machine, backup, options);
  }
  cluster.startAll();
  assertHeals(cluster);
});

test("a learner that cannot be promoted logs the reason", () => {
  const [cluster, , m2] = bootstrapped(1, 1);
  const warnings: string[] = [];
  cluster.loggerOf = () => ({ ...silentLogger, warn: (text) => void warnings.push(text) });
  cluster.start(m2);
  const self = () => m2.member?.members.find(m2.member.id);
  assert.ok(cluster.world.runUntil(() => self()?.name === "m2", 20_000));
  assert.ok(self()!.isLearner);
  cluster.world.network.isolate(2n);
  assert.ok(cluster.world.runUntil(() => warnings.includes("waiting to be promoted"), 120_000));
});
