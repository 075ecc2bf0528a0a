// Simulated situations for --auto-join that random faults reach rarely or never.

import assert from "node:assert/strict";
import { test } from "node:test";
import { EvictedData } from "../../../src/additions/auto-join/evicted-data.ts";
import { JoinChannel, type JoinRequest } from "../../../src/additions/auto-join/protocol.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { attempt, type Task, TaskScope } from "../../../src/io/task.ts";
import type { MemberRecord } from "../../../src/state/members.ts";
import { memberPaths } from "../../../src/storage/data-dir.ts";
import type { HealthReport } from "../../../src/wire/generated/messages/quorate.ts";
import { type InitRunOptions, OPERATOR_MACHINE } from "../../simulation/auto-join/init-run.ts";
import { overwriteFile } from "../../simulation/corruption.ts";
import { type Host, Rule } from "../../simulation/features/auto-join.ts";
import { backupOf, restoreMember } from "../../simulation/restoring.ts";
import { urlOf } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

type Hosts = readonly [Host, Host, Host, Host];

/**
 * Returns `[cluster, ...hosts]` for a healthy cluster that has acknowledged some writes. The
 * founders (the initial members) are running, and the other hosts have not been started.
 */
function bootstrapped(founders: number, others = 0): [TestCluster, ...Hosts] {
  const cluster = new TestCluster({ size: founders, autoJoin: { spareHosts: others } });
  for (const host of cluster.autoJoin.hosts.slice(0, founders)) host.start();
  assertHeals(cluster);
  return [cluster, ...(cluster.autoJoin.hosts as Hosts)];
}

function assertHeals(cluster: TestCluster): void {
  assert.ok(cluster.autoJoin.awaitHealed());
  assert.equal(
    cluster.autoJoin.checkWrites(),
    cluster.autoJoin.hosts.filter(({ isUp }) => isUp).length,
  );
  assert.deepEqual([...cluster.checks.violations], []);
}

/** Starts an empty host, and checks that it still waits for `reason` some time later. */
function assertWaits(cluster: TestCluster, host: Host, reason: RegExp): void {
  if (!host.isUp) host.start();
  cluster.world.runFor(10_000);
  assert.equal(host.member, undefined);
  assert.match(host.waitReason, reason);
}

const idsOf = ({ member }: Host): bigint[] => member!.state.members.all().map(({ id }) => id);

const evictedPaths = ({ machine, options }: Host): string[] =>
  new EvictedData(machine.disk, options).list();

function recordOf(id: bigint, peerUrls = [urlOf(id)]): MemberRecord {
  return { id, name: `m${id}`, peerUrls, isLearner: false, clientUrls: [] };
}

/** Sends a request from a stopped host to the machine `to`. Returns the error, or "". */
function send(cluster: TestCluster, from: Host, to: bigint, request: JoinRequest): string {
  const channel = new JoinChannel(from.machine.start(), from.options.autoJoin!.secret);
  let error: string | undefined;
  function* run(): Task {
    const result = yield* attempt(channel.send([urlOf(to)], request));
    error = result instanceof Error ? result.message : "";
  }
  new TaskScope().spawn("request", run());
  assert.ok(cluster.world.runUntil(() => error !== undefined, 5000));
  return error!;
}

/** Reboots hosts, and starts them on the other one of their volume and its bare mount point. */
function toggleMounts(cluster: TestCluster, ...hosts: Host[]): void {
  for (const host of hosts) cluster.autoJoin.rebootAndToggleMount(host);
  for (const host of hosts) host.start();
}

/** Copies the data directory of a stopped host, as cloning its disk image would. */
function cloneDataDir(source: Host, target: Host, path = source.options.dataDir): void {
  const [from, to] = [source.machine.disk, target.machine.disk];
  if (from.isDirectory(path)) {
    to.makeDirectory(path);
    for (const name of from.list(path)) cloneDataDir(source, target, `${path}/${name}`);
    return;
  }
  const [original, copy] = [from.open(path, { mode: "read" }), to.open(path, { mode: "create" })];
  // The rest of a preallocated WAL segment is zero.
  const bytes = new Uint8Array(Math.min(original.sizeBytes(), 1 << 20));
  original.read(bytes, 0);
  copy.writeBlocking(bytes, 0);
  for (const file of [original, copy]) file.close();
}

/** Returns `[cluster, ...hosts]` for founders that are running, and wait for `etcd init`. */
function waiting(founders: number): [TestCluster, ...Hosts] {
  const cluster = new TestCluster({ size: founders, autoJoin: true });
  cluster.autoJoin.initRun.interrupt();
  assertAllWait(cluster);
  return [cluster, ...(cluster.autoJoin.hosts as Hosts)];
}

function assertAllWait(cluster: TestCluster): void {
  cluster.autoJoin.startAll();
  for (const host of cluster.autoJoin.hosts) assertWaits(cluster, host, /run "etcd init" once/);
}

/** Runs `etcd init` to its end. Returns "created", "exists" or the reason for its failure. */
function init(cluster: TestCluster, options: Partial<InitRunOptions> = {}): string {
  const run = cluster.autoJoin.init({ timeoutMs: 20_000, ...options });
  assert.ok(cluster.until(() => !run.isRunning));
  return run.outcome!.kind === "failed" ? run.outcome!.reason : run.outcome!.kind;
}

/** Starts `etcd init`, and kills it as it sends its `nth` change. That request is only recorded. */
function interruptInit(cluster: TestCluster, nth: number): void {
  let count = 0;
  const run = cluster.autoJoin.init({
    onRequest: (_, { path }) => path.includes("probe") || ++count < nth,
  });
  assert.ok(cluster.until(() => count === nth));
  run.interrupt();
}

/** Delivers all recorded requests again, in their order. */
function replayRequests({ world, autoJoin }: TestCluster): void {
  const { network } = world.machine(99n).start();
  for (const { url, request } of [...autoJoin.sentRequests]) {
    network.request(url, request, () => {});
    world.runFor(10);
  }
}

test("empty founders wait for etcd init, which creates one cluster", () => {
  const [cluster] = waiting(3);
  assert.equal(init(cluster), "created");
  assert.ok(cluster.running.length >= 2);
  assertHeals(cluster);
  assert.equal(init(cluster), "exists");
  assertHeals(cluster);
});

test("etcd init acts only if every founder responds, is empty and has the same list", () => {
  const [cluster, m1, m2, m3] = waiting(3);
  const { options } = m3;
  m3.kill();
  assert.match(init(cluster), /^timed out: not all founders are responding \(m3: .*refused/);
  m3.machine.disk.makeDirectory("/data/member.evicted-1");
  m3.start();
  assert.match(init(cluster), /^m3 is not ready: it has the data of an earlier cluster in /);
  m3.machine.disk.remove("/data/member.evicted-1");
  const flags = { ...options, initialCluster: new Map([...options.initialCluster].slice(0, 1)) };
  assert.match(init(cluster, { flags }), /^m1 is not ready: its --initial-cluster differs/);
  const autoJoin = { ...options.autoJoin!, secret: "another secret" };
  assert.match(init(cluster, { flags: { ...options, autoJoin } }), /different --auto-join-secret/);
  cluster.world.network.cut(2n, 3n);
  cluster.world.runFor(5000);
  assert.match(init(cluster), /^timed out: m2 is not ready: cannot tell whether a cluster exists/);
  assert.deepEqual(cluster.running, []);
  cluster.world.network.heal();
  assert.equal(init(cluster), "created");
  assertHeals(cluster);

  // One founder with data is enough, even without a quorum.
  for (const host of [m1, m2]) host.wipe();
  m1.start();
  assert.equal(init(cluster), "exists");
});

for (const nth of [1, 2, 3, 4]) {
  test(`etcd init can be repeated after an interruption at its request ${nth} of 4`, () => {
    const [cluster, , m2] = waiting(3);
    interruptInit(cluster, nth);
    m2.wipe();
    assertAllWait(cluster);
    assert.equal(init(cluster), "created");
    replayRequests(cluster);
    assertHeals(cluster);
  });
}

test("the founders complete a bootstrap that etcd init has begun, even after a power cut", () => {
  const [cluster, m1, m2, m3] = waiting(3);
  const run = cluster.autoJoin.init();
  assert.ok(cluster.until(() => m1.member !== undefined));
  run.interrupt();
  for (const host of [m2, m3]) host.crash();
  assert.equal(init(cluster), "exists");
  cluster.autoJoin.startAll();
  assertHeals(cluster);
});

test("concurrent runs of etcd init create one cluster", () => {
  const [cluster] = waiting(3);
  const runs = [97n, 98n, 99n].map((machine) => cluster.autoJoin.init({ machine }));
  assertHeals(cluster);
  assert.ok(cluster.until(() => runs.every(({ isRunning }) => !isRunning)));
  assert.deepEqual(runs.map(({ outcome }) => outcome!.kind).sort(), [
    "created",
    "exists",
    "exists",
  ]);
});

test("a request to bootstrap expires with time, and with the founder's process", () => {
  const [cluster, m1] = waiting(3);
  interruptInit(cluster, 4);
  cluster.world.runFor(11_000);
  replayRequests(cluster);
  assertAllWait(cluster);
  interruptInit(cluster, 4);
  m1.kill();
  m1.start();
  cluster.world.runFor(1000);
  replayRequests(cluster);
  assertAllWait(cluster);
  // The same delivery succeeds if it is in time.
  interruptInit(cluster, 4);
  replayRequests(cluster);
  assertHeals(cluster);
});

test("founders that have all lost their disks wait, even if old requests arrive", () => {
  const [cluster] = bootstrapped(3);
  for (const host of cluster.autoJoin.hosts) host.wipe();
  assertAllWait(cluster);
  replayRequests(cluster);
  assertAllWait(cluster);
});

test("a run of etcd init that has missed its cluster's whole life does not create another", () => {
  const [cluster, m1] = waiting(3);
  const run = cluster.autoJoin.init();
  assert.ok(cluster.until(() => m1.member !== undefined));
  cluster.world.network.isolate(OPERATOR_MACHINE);
  assertHeals(cluster);
  for (const host of cluster.autoJoin.hosts) host.wipe();
  cluster.world.network.heal();
  assertAllWait(cluster);
  assert.equal(run.outcome?.kind, "failed");
});

for (const size of [2, 3]) {
  test(`with one disk of ${size} left, the empty members wait and change nothing`, () => {
    const [cluster, m1] = bootstrapped(size);
    const survivor = cluster.autoJoin.hosts.at(-1)!;
    const ids = idsOf(survivor);
    for (const host of cluster.autoJoin.hosts.slice(0, -1)) host.wipe();
    cluster.autoJoin.startAll();
    assertWaits(cluster, m1, /the cluster has no quorum/);
    assert.deepEqual(idsOf(survivor), ids);
    survivor.kill();
    assertWaits(cluster, m1, /cannot tell whether a cluster exists/);
  });
}

test("a wiped sole founder waits until the members that joined later can reach it", () => {
  const [cluster, m1] = bootstrapped(1, 2);
  cluster.autoJoin.startAll();
  assertHeals(cluster);
  m1.wipe();
  cluster.world.network.isolate(1n);
  assertWaits(cluster, m1, /no founder has data/);
  cluster.world.network.heal();
  assertHeals(cluster);
});

test("a host that is misconfigured or unauthenticated cannot change the membership", () => {
  const [cluster, m1, , m3, m4] = bootstrapped(3, 1);
  const ids = idsOf(m1);
  const { options } = m4;
  const withoutM3 = [...options.initialCluster].slice(0, 2);
  for (const [changes, reason] of [
    [
      { autoJoin: { ...options.autoJoin!, secret: "another secret" } },
      /different --auto-join-secret-file/,
    ],
    [
      { autoJoin: { ...options.autoJoin!, secret: undefined } },
      /different --auto-join-secret-file/,
    ],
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

test("an admission with malformed URLs, or a malformed or old version, is rejected", () => {
  const [cluster, , , , m4] = bootstrapped(3, 1);
  const errorOf = (peerUrls: string[], version: string): string =>
    send(cluster, m4, 1n, {
      action: "admit",
      members: [recordOf(4n, peerUrls)],
      query: { version },
    });
  const manyUrls = Array.from({ length: 100 }, (_, at) => `http://m4:${3000 + at}`);
  assert.match(errorOf(manyUrls, "3.7.5"), /malformed join request/);
  for (const version of ["", "4", "9.x", "Infinity.0.0"]) {
    assert.match(errorOf([urlOf(4n)], version), /its version is malformed/);
  }
  assert.match(errorOf([urlOf(4n), "no URL"], "3.7.5"), /malformed join request/);
  assert.match(errorOf([urlOf(4n)], "3.6.0"), /older than the cluster version/);
});

test("members without --auto-join reject admissions, and do not count as empty", () => {
  const cluster = new TestCluster({ size: 3, autoJoin: true });
  const [m1] = cluster.autoJoin.hosts as Hosts;
  const { options } = m1;
  for (const host of cluster.autoJoin.hosts)
    host.options = { ...host.options, autoJoin: undefined };
  cluster.autoJoin.startAll();
  assertHeals(cluster);
  m1.wipe();
  m1.options = options;
  assertWaits(cluster, m1, /m2: it is running without --auto-join/);
});

test("a removed member returns only after its data was deleted", () => {
  const [cluster, m1, , m3] = bootstrapped(3);
  cluster.checks.allow(Rule.NoRemoval, "an operator removes m3");
  const { id } = m3.member!;
  m3.kill();
  cluster.world.runFor(100);
  m1.member!.cluster.membership.remove(id, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  m3.start();
  assert.ok(cluster.world.runUntil(() => !m3.isUp, 10_000));
  assert.ok(cluster.checks.violations.delete(Rule.NoRemoval));
  assert.ok(m3.hasWal);
  m3.wipe();
  m3.start();
  assertHeals(cluster);
});

test("a joiner whose ID is removed before it starts generates a new ID", () => {
  const [cluster, m1, , , m4] = bootstrapped(3, 1);
  const { members } = m1.member!.state;
  const { membership } = m1.member!.cluster;
  m4.start();
  assert.ok(cluster.world.runUntil(() => members.confState().learners.length > 0, 20_000));
  m4.kill();
  assert.ok(!m4.hasWal);
  cluster.world.runFor(100);
  membership.remove(members.confState().learners[0]!, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  m4.start();
  assertHeals(cluster);
});

test("a learner that an operator has added is not promoted", () => {
  const [cluster, m1, m2] = bootstrapped(1, 1);
  const { members } = m1.member!.state;
  const { membership } = m1.member!.cluster;
  const { clusterId } = m1.member!;
  membership.add([urlOf(2n)], /* isLearner */ true, () => {});
  cluster.world.runFor(100);
  const memberId = members.confState().learners[0]!;
  const { options } = m2;
  const joined = { memberId, clusterId, members: members.all() };
  m2.options = { ...options, autoJoin: undefined, joined };
  m2.start();
  cluster.world.runFor(2000);
  m2.kill();
  m2.options = options;
  m2.start();
  cluster.world.runFor(10_000);
  assert.equal(cluster.autoJoin.checkWrites(), 2);
  assert.deepEqual(members.confState().learners, [memberId]);
});

test("a member that has lost only its WAL does not count as empty", () => {
  const [, m1] = bootstrapped(1);
  m1.wipe([memberPaths(m1.options).wal]);
  assert.throws(() => m1.start(), /but there is no write-ahead log.*etcdutl recover/);
});

test("an identity file that predates a startup without --auto-join does not hide a database", () => {
  const cluster = new TestCluster({ size: 1, autoJoin: true });
  const [m1] = cluster.autoJoin.hosts as Hosts;
  const { options } = m1;
  m1.start();
  m1.kill();
  m1.options = { ...options, autoJoin: undefined };
  m1.start();
  assertHeals(cluster);
  m1.wipe([memberPaths(options).wal]);
  m1.options = options;
  assert.throws(() => m1.start(), /but there is no write-ahead log.*etcdutl recover/);
});

test("a sole founder that was removed and wiped does not bootstrap a second cluster", () => {
  const [cluster, m1, m2] = bootstrapped(1, 2);
  cluster.autoJoin.startAll();
  assertHeals(cluster);
  const { id } = m1.member!;
  m1.wipe();
  cluster.world.runFor(6000);
  m2.member!.cluster.membership.remove(id, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  m1.start();
  cluster.world.runFor(6000);
  assert.equal(m1.clusterId, m2.clusterId);
  assertHeals(cluster);
});

test("etcd init does not create a cluster on a founder that has heard of a running one", () => {
  const [cluster, m1, m2, m3] = bootstrapped(1, 2);
  cluster.autoJoin.startAll();
  assertHeals(cluster);
  m1.wipe();
  m3.kill();
  assertWaits(cluster, m1, /the cluster has no quorum/);
  m2.kill();
  assert.match(init(cluster), /^timed out: m1 is not ready: cannot tell .* \(m2: /);
  cluster.autoJoin.startAll();
  assertHeals(cluster);
});

test("a founder that was removed between preparing and starting joins under a new ID", () => {
  const cluster = new TestCluster({ size: 3, autoJoin: true });
  const [m1, , m3] = cluster.autoJoin.hosts as Hosts;
  cluster.autoJoin.startAll();
  assert.ok(cluster.world.runUntil(() => m1.member !== undefined, 10_000));
  m3.kill();
  assert.ok(!m3.hasWal);
  cluster.world.runFor(6000);
  const { members } = m1.member!.state;
  const { membership } = m1.member!.cluster;
  membership.remove(members.all().find(({ name }) => name === "m3")!.id, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  m3.start();
  assertHeals(cluster);
});

test("an empty member joins a cluster that was restored on the other hosts", () => {
  const cluster = new TestCluster({ size: 3, autoJoin: true });
  const backup = backupOf(3);
  for (const { machine, options } of cluster.autoJoin.hosts.slice(0, 2)) {
    restoreMember(cluster.world, machine, backup, options);
  }
  cluster.autoJoin.startAll();
  assertHeals(cluster);
});

test("a learner that cannot be promoted logs the reason", () => {
  const [cluster, , m2] = bootstrapped(1, 1);
  const warnings: string[] = [];
  cluster.log = { ...silentLogger, warn: (text) => void warnings.push(text) };
  m2.start();
  const self = () => m2.member?.state.members.find(m2.member.id);
  assert.ok(cluster.world.runUntil(() => self()?.name === "m2", 20_000));
  assert.ok(self()!.isLearner);
  cluster.world.network.isolate(2n);
  assert.ok(cluster.world.runUntil(() => warnings.includes("waiting to be promoted"), 120_000));
});

test("without a secret, a peer cannot make a member contact a plaintext URL", () => {
  const [cluster, m1, m2] = bootstrapped(1, 1);
  m1.kill();
  for (const host of cluster.autoJoin.hosts) host.configureAutoJoin({ secret: undefined });
  m1.start();
  const members = [recordOf(2n, ["https://m2:2380", "http://other:80"])];
  assert.match(send(cluster, m2, 1n, { action: "announce", members }), /must use TLS/);
  assertHeals(cluster);
  const query = { version: "3.7.5" };
  assert.match(send(cluster, m2, 1n, { action: "admit", members, query }), /must use TLS/);
});

// Cloned disks

test("a copy of another member's data directory does not start until it is claimed", () => {
  const [cluster, m1, m2] = bootstrapped(1, 1);
  cluster.world.runFor(6000);
  m1.kill();
  cloneDataDir(m1, m2);
  const refusal = /belongs to the member m1=http:\/\/m1:2380, but .* specify m2=http:\/\/m2:2380/;
  const ownerPath = "/data/member/quorate-owner";
  assert.throws(() => m2.start(), refusal);
  m2.kill();
  m2.machine.disk.flipBit(ownerPath, 0);
  assert.throws(() => m2.start(), /belongs to the member \(unknown\)/);
  m2.kill();
  // A directory that was created without --auto-join has no such file.
  m2.machine.disk.remove(ownerPath);
  assert.throws(() => m2.start(), refusal);
  m2.kill();
  overwriteFile(m2.machine.disk, ownerPath, Buffer.from("m2=http://m2:2380\n"));
  m2.start();
  assert.ok(cluster.autoJoin.awaitHealed());
  assert.equal(cluster.autoJoin.checkWrites(), 1);
});

test("a member that is listed by its host name starts after its address has changed", () => {
  const [cluster, m1] = bootstrapped(1);
  for (const address of ["10.0.0.1", "10.0.0.2"]) {
    m1.kill();
    m1.configureAutoJoin({ peerUrls: [`http://${address}:2380`], aliasUrls: [urlOf(1n)] });
    m1.start();
    assertHeals(cluster);
  }
  // The host name does not resolve to the address of a clone.
  m1.kill();
  m1.configureAutoJoin({ peerUrls: ["http://10.0.0.3:2380"], aliasUrls: undefined });
  assert.throws(() => m1.start(), /belongs to the member m1=http:\/\/10\.0\.0\.2/);
});

test("copies of a directory that has an ID but no data bootstrap with different IDs", () => {
  const cluster = new TestCluster({ size: 3, autoJoin: true });
  const [m1, m2, m3] = cluster.autoJoin.hosts as Hosts;
  m1.start();
  m1.kill();
  for (const host of [m2, m3]) cloneDataDir(m1, host);
  cluster.autoJoin.startAll();
  assertHeals(cluster);
});

// Late mounts

for (const walDir of [undefined, "/data/wal"]) {
  test(`a member that is mounted late rejoins every time (WAL directory: ${walDir})`, () => {
    const cluster = new TestCluster({ size: 3, autoJoin: true, options: { walDir } });
    const [m1, , m3] = cluster.autoJoin.hosts as Hosts;
    cluster.autoJoin.startAll();
    assertHeals(cluster);
    for (let count = 0; count < 4; count++) {
      toggleMounts(cluster, m3);
      assertHeals(cluster);
    }
    const { disk } = m3.machine;
    for (const path of ["/data/member.evicted-1", "/data/member.evicted-2"]) {
      assert.ok(disk.exists(`${path}/snap/db`));
      const wal = walDir === undefined ? `${path}/wal` : path.replace("/data", walDir);
      assert.ok(disk.list(wal).some((name) => name.endsWith(".wal")));
    }
    let report: HealthReport | undefined;
    m1.member!.additions.health.report("admin", (result) => {
      assert.ok("status" in result);
      report = result;
    });
    assert.ok(cluster.world.runUntil(() => report !== undefined, 5000));
    const problem = report!.problems.find(({ code }) => code === "evicted-data");
    assert.match(problem!.details[0]!, /member\.evicted-1, \/data\/member\.evicted-2/);
  });
}

test("a member that has joined on the bare mount point switches to its volume", () => {
  const cluster = new TestCluster({
    size: 3,
    autoJoin: true,
    options: { snapshotCount: 10, snapshotCatchupEntries: 5 },
  });
  const [m1, , m3] = cluster.autoJoin.hosts as Hosts;
  const { world } = cluster;
  cluster.autoJoin.startAll();
  assertHeals(cluster);
  toggleMounts(cluster, m3);
  assertHeals(cluster);
  cluster.checks.allow(Rule.OneLogPerId, "the volume is mounted under a running process");
  cluster.checks.allow(Rule.NoRemoval, "the volume is mounted under a running process");
  m3.toggleMount();
  // A member that kept running would install the leader's snapshot over the volume's database.
  world.network.isolate(3n);
  for (let count = 0; count < 50; count++) {
    cluster.autoJoin.write(m1.member!);
    world.runFor(200);
  }
  world.network.heal();
  world.runFor(5000);
  m3.crash();
  m3.start();
  assert.ok(cluster.autoJoin.awaitHealed());
  // The simulation attributes the last messages of the old process to the volume's log.
  for (const rule of [Rule.OneLogPerId, Rule.NoRemoval]) cluster.checks.violations.delete(rule);
  assertHeals(cluster);
  assert.deepEqual(evictedPaths(m3), ["/data/member.evicted-1"]);
});

test("a sole member does not restart on a data directory that was emptied", () => {
  const [cluster, m1] = bootstrapped(1);
  m1.toggleMount();
  cluster.world.runFor(2000);
  assert.equal(cluster.autoJoin.rejoinCount, 0);
});

test("an evicted member rejoins however many old copies it has", () => {
  const [cluster, , , m3] = bootstrapped(3);
  for (const n of [1, 2, 3, 4, 5]) m3.machine.disk.makeDirectory(`/data/member.evicted-${n}`);
  m3.machine.disk.syncDirectory("/data");
  for (const _ of [1, 2]) {
    toggleMounts(cluster, m3);
    assertHeals(cluster);
  }
  assert.ok(m3.machine.disk.exists("/data/member.evicted-6/snap/db"));
});

test("a member rejoins even if its replacement was never added", () => {
  const [cluster, m1, m2, m3] = bootstrapped(3);
  cluster.checks.allow(Rule.NoRemoval, "the test evicts m3");
  const { id } = m3.member!;
  m3.kill();
  cluster.world.runFor(6000);
  m1.member!.cluster.membership.evict(id, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  // The record of the eviction must survive a restart.
  for (const host of [m1, m2]) host.crash();
  cluster.autoJoin.startAll();
  assert.ok(cluster.autoJoin.awaitHealed());
  assert.ok(cluster.checks.violations.delete(Rule.NoRemoval));
  assertHeals(cluster);
});

test("an evicted member stays out after an operator has removed its replacement", () => {
  const [cluster, m1, , m3] = bootstrapped(3);
  cluster.checks.allow(Rule.NoRemoval, "an operator removes m3's replacement");
  toggleMounts(cluster, m3);
  assertHeals(cluster);
  const { id } = m3.member!;
  cluster.autoJoin.rebootAndToggleMount(m3);
  cluster.world.runFor(6000);
  m1.member!.cluster.membership.remove(id, () => {});
  assert.ok(cluster.autoJoin.awaitHealed());
  m3.start();
  assert.ok(cluster.world.runUntil(() => !m3.isUp, 10_000));
  assert.ok(m3.hasWal);
  assert.deepEqual(evictedPaths(m3), []);
});

test("an evicted member keeps its data in place while there is no quorum or no disk space", () => {
  const [cluster, , m2, m3] = bootstrapped(3);
  toggleMounts(cluster, m3);
  assertHeals(cluster);
  m2.kill();
  toggleMounts(cluster, m3);
  cluster.world.runFor(10_000);
  assert.equal(cluster.autoJoin.rejoinCount, 0);
  m3.machine.disk.availableBytes = 1 << 20;
  m2.start();
  cluster.world.runFor(10_000);
  assert.equal(cluster.autoJoin.rejoinCount, 0);
  m3.machine.disk.availableBytes = Number.POSITIVE_INFINITY;
  assertHeals(cluster);
});

test("no data is given up while too few of the other members have usable data", (context) => {
  const [cluster, m1, m2, m3] = bootstrapped(3);
  const { local } = m2.member!.additions;
  const report = { ...local.report(), quarantined: true };
  const ids = idsOf(m1);
  let quarantine = context.mock.method(local, "report", () => report);
  toggleMounts(cluster, m3);
  assertWaits(cluster, m3, /too few members have usable data/);
  assert.deepEqual(idsOf(m1), ids);
  quarantine.mock.restore();
  assertHeals(cluster);
  quarantine = context.mock.method(local, "report", () => report);
  toggleMounts(cluster, m3);
  cluster.world.runFor(10_000);
  assert.equal(cluster.autoJoin.rejoinCount, 0);
  quarantine.mock.restore();
  assertHeals(cluster);
});

test("two members that wait for their volumes use them as soon as they are mounted", () => {
  const [cluster, m1, m2, m3] = bootstrapped(3);
  const ids = idsOf(m1);
  toggleMounts(cluster, m2, m3);
  assertWaits(cluster, m2, /the cluster has no quorum/);
  m2.toggleMount();
  m3.toggleMount();
  assertHeals(cluster);
  assert.deepEqual(idsOf(m1), ids);
});

test("when all volumes are late, the members wait for them", () => {
  const [cluster, m1] = bootstrapped(3);
  const ids = idsOf(m1);
  toggleMounts(cluster, ...cluster.autoJoin.hosts);
  assertAllWait(cluster);
  for (const host of cluster.autoJoin.hosts) host.toggleMount();
  assertHeals(cluster);
  assert.deepEqual(idsOf(m1), ids);
});

// Dead learners

test("a learner that dies while joining makes way for the next joiner, and can return", () => {
  const [cluster, , m2, m3] = bootstrapped(1, 2);
  m2.start();
  assert.ok(cluster.world.runUntil(() => m2.member !== undefined, 20_000));
  m2.kill();
  assertWaits(cluster, m3, /--max-learners is reached/);
  assertHeals(cluster);
  m2.start();
  assertHeals(cluster);
});

test("a learner that an operator has added is neither removed nor replaced", () => {
  const [cluster, m1, m2, m3] = bootstrapped(1, 2);
  const { members } = m1.member!.state;
  const { membership } = m1.member!.cluster;
  membership.add([urlOf(2n)], /* isLearner */ true, () => {});
  cluster.world.runFor(40_000);
  const { learners } = members.confState();
  assertWaits(cluster, m3, /--max-learners is reached/);
  m3.kill();
  assertWaits(cluster, m2, /an operator has added a learner/);
  assert.deepEqual(members.confState().learners, learners);
});
