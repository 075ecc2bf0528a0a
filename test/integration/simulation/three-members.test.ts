// Tests a simulated three-member cluster: elections, replication, snapshots, leadership transfer,
// member removal and lease forwarding.
//
// @isolate because it needs less CPU time in a process of its own.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FullMember } from "../../../src/additions/member.ts";
import type { Done, SnapshotSink } from "../../../src/io/io.ts";
import {
  decodeLeaseTimeToLiveResponse,
  encodeLeaseTimeToLiveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";

const SEEDS = [1, 2, 3, 4, 5];

test("three members elect one leader and converge", () => {
  for (const seed of SEEDS) {
    const cluster = new TestCluster({ seed, size: 3 });
    cluster.startAll();
    assert.ok(cluster.awaitReady(), `seed ${seed}: not all members are ready`);
    const leaders = cluster.running.filter(
      (member) => member.status.raftStatus().role === "leader",
    );
    assert.equal(leaders.length, 1);
    for (const member of cluster.running) cluster.put(member, "k", `of ${member.id}`);
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
    assert.ok(cluster.awaitApplied(), "the members did not converge");
    assert.equal(new Set(cluster.running.map((member) => cluster.read(member, "k"))).size, 1);
  }
});

test("any member can crash and recover", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    for (let node = 1; node <= 3; node++) {
      cluster.crash(node);
      const rest = cluster.running;
      assert.equal(rest.length, 2);
      const hasLeader = (): boolean => {
        const lead = rest[0]!.status.raftStatus().lead;
        return rest.some(({ id }) => id === lead) && rest[1]!.status.raftStatus().lead === lead;
      };
      assert.ok(cluster.until(hasLeader), "the remaining members have no leader");
      cluster.put(rest[0]!, "k", `${node}`);
      assert.ok(cluster.awaitResponses(), "the remaining members do not accept writes");
      assert.deepEqual(cluster.failures, []);
      cluster.start(node);
      assert.ok(cluster.awaitApplied(), `seed ${seed}: member ${node} did not catch up`);
      assert.equal(cluster.read(cluster.member(node), "k"), `${node}`);
    }
  }
});

test("if the leader's disk hangs, another member becomes the leader", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    const stuck = cluster.leader!;
    const { disk } = cluster.world.machine(BigInt(cluster.numberOf(stuck)));
    const { syncMs } = disk;
    disk.syncMs = [60_000, 60_001];
    cluster.put(stuck, "k", "old leader");
    const rest = cluster.running.filter((member) => member !== stuck);
    const hasLeader = (): boolean =>
      rest.some((member) => member.status.raftStatus().role === "leader");
    const sinceMs = cluster.world.schedule.nowMs;
    assert.ok(cluster.until(hasLeader), `seed ${seed}: no new leader`);
    assert.ok(cluster.world.schedule.nowMs - sinceMs < 2300);
    cluster.put(rest[0]!, "k", "new leader");
    assert.ok(cluster.until(() => cluster.read(rest[1]!, "k") === "new leader"));
    disk.syncMs = syncMs;
    cluster.world.runFor(61_000);
    assert.ok(cluster.awaitApplied(), `seed ${seed}: the members did not converge`);
    assert.equal(cluster.read(stuck, "k"), "new leader");
  }
});

test("if all disks are slow, the leader stays and writes succeed", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    const { term } = cluster.leader!.status;
    // As in etcd, a disk that lags the others by an election timeout can cause an election.
    for (const node of [1n, 2n, 3n]) cluster.world.machine(node).disk.syncMs = [1600, 2400];
    let completedCount = 0;
    const next = (): void => {
      completedCount++;
      cluster.put(cluster.leader ?? cluster.member(1), "k", "v", next);
    };
    next();
    cluster.world.runFor(60_000);
    const terms = cluster.running.map((member) => member.status.term);
    assert.ok(Math.max(...terms) <= term + 1, `seed ${seed}: terms ${term} to ${terms}`);
    assert.ok(completedCount > 15, `seed ${seed}: ${completedCount} writes`);
  }
});

test("members with slow disks elect a leader", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    for (const node of [1n, 2n, 3n]) cluster.world.machine(node).disk.syncMs = [500, 2500];
    const { term } = cluster.leader!.status;
    const node = cluster.numberOf(cluster.leader!);
    cluster.kill(node);
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    cluster.put(cluster.leader!, "k", "v");
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, [], `seed ${seed}`);
    assert.ok(
      cluster.leader!.status.term <= term + 2,
      `seed ${seed}: term ${cluster.leader!.status.term}`,
    );
  }
});

test("followers learn of a commit immediately when idle, and within milliseconds under load", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    const leader = cluster.leader!;
    const follower = cluster.running.find((member) => member !== leader)!;
    const { schedule } = cluster.world;
    const put = (): number => {
      const index = leader.status.appliedIndex + 1;
      cluster.put(leader, "k", "v");
      assert.ok(cluster.until(() => leader.status.appliedIndex === index));
      return schedule.nowMs;
    };
    const lagMs = (sinceMs: number): number => {
      assert.ok(cluster.until(() => follower.status.appliedIndex === leader.status.appliedIndex));
      return schedule.nowMs - sinceMs;
    };
    // The follower must not have to wait up to 100 ms for the next heartbeat.
    for (let round = 0; round < 5; round++) {
      cluster.world.runFor(50);
      const idleMs = lagMs(put());
      assert.ok(idleMs < 3, `seed ${seed}: ${idleMs} ms after a single put`);
      put();
      put();
      const loadedMs = lagMs(put());
      assert.ok(loadedMs < 12, `seed ${seed}: ${loadedMs} ms after the last of several`);
    }
  }
});

test("a follower that is far behind gets a few megabytes at a time", () => {
  const cluster = TestCluster.started({ size: 3 });
  const leader = cluster.leader!;
  const member = cluster.running.find((peer) => peer !== leader)!;
  const { network } = cluster.world;
  network.isolate(BigInt(cluster.numberOf(member)));
  for (let n = 0; n < 40; n++) {
    cluster.put(leader, "k", "v".repeat(1e6));
    assert.ok(cluster.awaitResponses());
  }
  const port = network.networkOf(BigInt(cluster.numberOf(leader)))!;
  const send = port.send.bind(port);
  let maxEntries = 0;
  port.send = (messages) => {
    maxEntries = Math.max(maxEntries, messages.flatMap(({ entries }) => entries).length);
    send(messages);
  };
  network.heal();
  assert.ok(cluster.awaitApplied());
  assert.ok(maxEntries > 1 && maxEntries < 20, `${maxEntries} MB in one step`);
});

/** Small limits, so that a follower needs a snapshot after being down. */
const SHORT_LOG = { snapshotCount: 50, snapshotCatchupEntries: 10, backendBatchIntervalMs: 20 };

test("a member that was partitioned for a long time gets a snapshot, and its watchers miss no event", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3, options: SHORT_LOG });
    const member = cluster.running.find((peer) => peer !== cluster.leader)!;
    const revisions = cluster.watchAll(member);
    const first = member.status.revision + 1;
    cluster.world.network.isolate(BigInt(cluster.numberOf(member)));
    cluster.putMany(cluster.leader!, 400);
    assert.ok(cluster.awaitResponses());
    const { revision } = cluster.leader!.status;
    const before = member.status.appliedIndex;
    cluster.world.network.heal();
    assert.ok(cluster.awaitApplied(), `seed ${seed}: did not catch up`);
    assert.ok(before > 0 && cluster.snapshotsOf(member).length > 0, "no snapshot was needed");
    assert.equal(cluster.read(member, "key399"), "value 399");
    assert.ok(cluster.until(() => revisions.at(-1) === revision));
    const all = Array.from({ length: revision - first + 1 }, (_, i) => first + i);
    assert.deepEqual(revisions, all);
    // The member caught up over the link from the leader. Its link to the leader can take longer to
    // recover.
    cluster.world.runFor(6000);
    cluster.putMany(member, 100, "more");
    assert.ok(cluster.awaitResponses());
    assert.ok(cluster.awaitApplied());
    const node = cluster.numberOf(member);
    cluster.crash(node);
    assert.equal(cluster.read(cluster.start(node), "key0"), "value 0");
    assert.ok(cluster.awaitApplied());
    assert.deepEqual(cluster.failures, []);
  }
});

test("a snapshot replaces the index checkpoint that a member loaded at startup", () => {
  overrideLimits({ MAX_STARTUP_READ_BYTES: 1 });
  const cluster = TestCluster.started({ seed: 3, size: 3, options: SHORT_LOG });
  const node = cluster.numberOf(cluster.running.find((peer) => peer !== cluster.leader)!);
  const { disk } = cluster.world.machine(BigInt(node));
  const checkpoints = () =>
    disk.list("/data/member").filter((name) => name.startsWith("quorate-index-"));
  cluster.putMany(cluster.leader!, 20, "early");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.stop(node);
  assert.equal(checkpoints().length, 1);
  cluster.putMany(cluster.leader!, 400);
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.until(() => cluster.leader!.backend.checkpointId !== 0));

  const member = cluster.start(node);
  assert.ok(cluster.awaitApplied());
  assert.ok(cluster.snapshotsOf(member).length > 0);
  assert.deepEqual([member.backend.checkpointId, checkpoints()], [0, []]);

  assert.ok(cluster.until(() => member.backend.checkpointId !== 0));
  const { checkpointId } = member.backend;
  cluster.world.runFor(1000);
  cluster.crash(node);
  const restarted = cluster.start(node);
  assert.equal(restarted.backend.checkpointId, checkpointId);
  assert.equal(cluster.read(restarted, "key399"), "value 399");
  assert.deepEqual(cluster.failures, []);
});

test("a checkpoint that is written during a snapshot installation is removed", () => {
  overrideLimits({ MAX_STARTUP_READ_BYTES: 1 });
  const cluster = TestCluster.started({
    seed: 3,
    size: 3,
    options: SHORT_LOG,
  });
  const member = cluster.running.find((peer) => peer !== cluster.leader)!;
  const machine = BigInt(cluster.numberOf(member));
  cluster.world.network.isolate(machine);
  cluster.putMany(cluster.leader!, 400);
  assert.ok(cluster.awaitResponses());
  const { backend } = member;
  const replaceWith = backend.replaceWith.bind(backend);
  let resumeInstallation: (() => void) | undefined;
  backend.replaceWith = (...args) => {
    resumeInstallation = () => replaceWith(...args);
  };
  cluster.world.network.heal();
  assert.ok(cluster.until(() => resumeInstallation !== undefined));
  const { checkpointId } = backend;
  assert.ok(cluster.until(() => backend.checkpointId !== checkpointId));
  resumeInstallation!();
  assert.ok(cluster.awaitApplied());
  const names = cluster.world.machine(machine).disk.list("/data/member");
  assert.equal(names.filter((name) => name.startsWith("quorate-index-")).length, 0);
});

test("an interrupted snapshot transfer starts again, and leaves no file behind", () => {
  const cluster = TestCluster.started({ seed: 4, size: 3, options: SHORT_LOG });
  const member = cluster.running.find((peer) => peer !== cluster.leader)!;
  const machine = BigInt(cluster.numberOf(member));
  cluster.world.network.isolate(machine);
  cluster.putMany(cluster.leader!, 600);
  assert.ok(cluster.awaitResponses());
  const { faults } = cluster.world.network;
  faults.snapshotCutOneIn = 1;
  faults.snapshotChunkBytes = 1000;
  let sentCount = 0;
  const handlers = cluster.world.network.networkOf(machine)!.handlers!;
  const receive = handlers.onSnapshot.bind(handlers);
  handlers.onSnapshot = (message) => {
    if (++sentCount === 3) faults.snapshotCutOneIn = Infinity;
    return receive(message);
  };
  cluster.world.network.heal();
  assert.ok(cluster.awaitApplied());
  assert.ok(sentCount >= 3, `${sentCount} transfers`);
  const names = cluster.world.machine(machine).disk.list("/data/member/snap");
  assert.deepEqual(
    names.filter((name) => name.endsWith(".snap.db")),
    [],
  );
  assert.equal(cluster.read(member, "key599"), "value 599");
  assert.deepEqual(cluster.failures, []);
});

test("a snapshot transfer is unaffected when a transfer from an earlier term ends", () => {
  const cluster = TestCluster.started({ seed: 4, size: 3, options: SHORT_LOG });
  const leader = cluster.leader!;
  const [member, other] = cluster.running.filter((peer) => peer !== leader) as [
    FullMember,
    FullMember,
  ];
  const machine = BigInt(cluster.numberOf(member));
  const { network } = cluster.world;
  network.isolate(machine);
  cluster.putMany(leader, 600);
  assert.ok(cluster.awaitResponses());
  network.faults.snapshotChunkBytes = 1000;
  const handlers = network.networkOf(machine)!.handlers!;
  const receive = handlers.onSnapshot.bind(handlers);
  let sentCount = 0;
  handlers.onSnapshot = (message) => {
    if (message.from === leader.id) sentCount++;
    const sink = receive(message);
    const { clock } = network.networkOf(machine)!;
    const write = (bytes: Uint8Array, done: Done): void =>
      sink.write(bytes, (error) => void clock.after(100, () => done(error)));
    return { write, end: sink.end.bind(sink), abort: sink.abort.bind(sink) };
  };
  network.heal();
  assert.ok(cluster.until(() => sentCount === 1));
  cluster.world.runFor(2000);
  for (const next of [other, leader]) {
    cluster.leader!.cluster.leadership.move(next.id, () => {});
    assert.ok(cluster.until(() => cluster.leader === next));
  }
  assert.ok(cluster.awaitApplied());
  assert.equal(sentCount, 2);
  assert.equal(cluster.read(member, "key599"), "value 599");
  assert.deepEqual(cluster.failures, []);
});

test("a duplicate snapshot that arrives during the install is ignored", () => {
  const cluster = TestCluster.started({ seed: 5, size: 3, options: SHORT_LOG });
  const member = cluster.running.find((peer) => peer !== cluster.leader)!;
  const node = cluster.numberOf(member);
  const { network } = cluster.world;
  network.isolate(BigInt(node));
  cluster.putMany(cluster.leader!, 400);
  assert.ok(cluster.awaitResponses());
  const handlers = network.networkOf(BigInt(node))!.handlers!;
  const receive = handlers.onSnapshot.bind(handlers);
  const chunks: Uint8Array[] = [];
  let again: (() => SnapshotSink) | undefined;
  handlers.onSnapshot = (message) => {
    const sink = receive(message);
    again = () => receive({ ...message });
    const write = (bytes: Uint8Array, done: Done): void => {
      chunks.push(bytes.slice());
      sink.write(bytes, done);
    };
    return { write, end: sink.end.bind(sink), abort: sink.abort.bind(sink) };
  };
  // A pinned revision delays the install, as indexing a million keys would.
  const pin = member.mvcc.pins.acquire(1);
  network.heal();
  assert.ok(cluster.until(() => cluster.snapshotsOf(member).length > 0));
  // Resend the snapshot, as a leader does if it missed the acknowledgment.
  const sink = again!();
  let isDone = false;
  const next = (): void => {
    const chunk = chunks.shift();
    if (chunk !== undefined) sink.write(chunk, next);
    else {
      sink.end(() => {
        isDone = true;
      });
    }
  };
  next();
  assert.ok(cluster.until(() => isDone));
  pin.release();
  assert.ok(cluster.awaitApplied());
  cluster.putMany(cluster.leader!, 400, "later");
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.awaitApplied());
  cluster.world.runFor(6000);
  cluster.crash(node);
  assert.equal(cluster.read(cluster.start(node), "later0"), "value 0");
  assert.ok(cluster.awaitApplied());
  assert.deepEqual(cluster.failures, []);
});

test("a follower that misses more than the catch-up entries gets a snapshot", () => {
  // As in etcd, each snapshot truncates the log in memory, however small --snapshot-count is.
  const options = { snapshotCount: 10, snapshotCatchupEntries: 5, backendBatchIntervalMs: 20 };
  const cluster = TestCluster.started({ size: 3, options });
  const member = cluster.running.find((peer) => peer !== cluster.leader)!;
  const machine = BigInt(cluster.numberOf(member));
  const handlers = cluster.world.network.networkOf(machine)!.handlers!;
  const receive = handlers.onSnapshot.bind(handlers);
  let receivedCount = 0;
  handlers.onSnapshot = (message) => {
    receivedCount++;
    return receive(message);
  };
  cluster.world.network.isolate(machine);
  for (let i = 0; i < 40; i++) {
    cluster.put(cluster.leader!, "k", `${i}`);
    assert.ok(cluster.awaitResponses());
  }
  cluster.world.network.heal();
  assert.ok(cluster.awaitApplied());
  assert.equal(receivedCount, 1);
});

test("a snapshot install survives a crash at any point", () => {
  for (let seed = 1; seed <= 10; seed++) {
    const cluster = TestCluster.started({ seed, size: 3, options: SHORT_LOG });
    const behind = cluster.running.findIndex((member) => member !== cluster.leader) + 1;
    cluster.crash(behind);
    cluster.putMany(cluster.leader!, 300);
    assert.ok(cluster.awaitResponses());
    for (let crash = 0; crash < 12; crash++) {
      cluster.start(behind);
      cluster.world.runFor(60 + cluster.world.random.below(80));
      cluster.crash(behind);
    }
    const member = cluster.start(behind);
    assert.ok(cluster.awaitApplied(), `seed ${seed}: did not catch up`);
    assert.equal(cluster.read(member, "key299"), "value 299");
  }
});

test("a stopping leader transfers its leadership, so no election timeout is needed", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    cluster.world.runFor(10_000);
    const leader = cluster.leader!;
    const startMs = cluster.world.nowMs;
    cluster.stop(cluster.numberOf(leader));
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    assert.ok(cluster.world.nowMs - startMs < 1000, "the cluster waited for an election timeout");
    cluster.put(cluster.running[0]!, "k", "v");
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
  }
});

test("leadership can be transferred to any voter, but not to unknown members", () => {
  const cluster = TestCluster.started({ size: 3 });
  const leader = cluster.leader!;
  const other = cluster.running.find((peer) => peer !== leader)!;
  const results: (string | null)[] = [];
  leader.cluster.leadership.move(5n, (error) => results.push(error?.message ?? null));
  leader.cluster.leadership.move(other.id, (error) => results.push(error?.message ?? null));
  assert.ok(cluster.until(() => results.length === 2));
  assert.deepEqual(results, ["etcdserver: bad leader transferee", null]);
  assert.equal(cluster.leader, other);
});

test("writes wait during a leadership transfer, whether or not it succeeds", () => {
  for (const isUp of [false, true]) {
    const cluster = TestCluster.started({ size: 3 });
    const leader = cluster.leader!;
    const other = cluster.running.find((peer) => peer !== leader)!;
    if (!isUp) cluster.crash(cluster.numberOf(other));
    leader.cluster.leadership.move(other.id, () => {});
    cluster.world.runFor(1);
    cluster.put(leader, "a", "1");
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
  }
});

test("writes wait for a new leader when the leader is removed", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    cluster.world.runFor(10_000);
    const leader = cluster.leader!;
    const rest = cluster.running.filter((peer) => peer !== leader);
    let isDone = false;
    rest[0]!.cluster.membership.remove(leader.id, () => {
      isDone = true;
    });
    assert.ok(cluster.until(() => isDone));
    for (let i = 0; i < 100; i++) {
      // The other member may not know of the removal yet.
      cluster.world.runFor(20);
      for (const member of rest) cluster.put(member, `k${i}`, "v");
    }
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
  }
});

test("a removed member stops permanently, whether or not it is the leader", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    cluster.world.runFor(10_000);
    const removed = seed % 2 === 0 ? cluster.leader! : cluster.member(1);
    let result: unknown;
    cluster.member(2).cluster.membership.remove(removed.id, (members) => {
      result = members;
    });
    assert.ok(cluster.until(() => cluster.removed.has(removed)));
    assert.equal((result as unknown[]).length, 2);
    const rest = cluster.running;
    const hasLeader = (): boolean => rest.some((peer) => peer === cluster.leader);
    assert.ok(cluster.until(hasLeader));
    cluster.put(cluster.leader!, "k", "v");
    assert.ok(cluster.awaitResponses());
    assert.deepEqual(cluster.failures, []);
  }
});

test("a lease lives as long as a client renews it, on any member", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3 });
    const follower = cluster.running.find((peer) => peer !== cluster.leader)!;
    cluster.grant(follower, 7n, 3);
    assert.ok(cluster.awaitResponses());
    for (const key of ["leased 2", "leased 1"]) cluster.put(follower, key, "", undefined, 7n);
    assert.ok(cluster.awaitResponses());
    const ttls: number[] = [];
    const renewal = {
      handleLocally: () => assert.fail("the follower handled the renewal itself"),
      renewed: (ttl: number) => ttls.push(ttl),
      fail: (error: { message: string }) => assert.fail(error.message),
    };
    for (let second = 1; second <= 10; second++) {
      cluster.world.runFor(1000);
      follower.leases.forwarding.renew(7n, "client", renewal);
      assert.ok(cluster.until(() => ttls.length === second));
      assert.equal(ttls.at(-1), 3);
    }
    const keys = [false, true].map((wantsKeys) => {
      const request = encodeLeaseTimeToLiveRequest({ id: 7n, keys: wantsKeys });
      const api = cluster.api(cluster.numberOf(follower));
      const { response } = api.complete(Paths.Lease.LeaseTimeToLive, request);
      const { id, ttl, grantedTTL, keys } = decodeLeaseTimeToLiveResponse(response!);
      assert.deepEqual([id, ttl > 0 && ttl <= 3, grantedTTL], [7n, true, 3]);
      return keys.map((key) => Buffer.from(key).toString());
    });
    assert.deepEqual(keys, [[], ["leased 1", "leased 2"]]);
    assert.ok(
      cluster.until(() => !follower.state.leases.exists(7n)),
      "the lease did not expire",
    );
    follower.leases.forwarding.renew(7n, "client", renewal);
    assert.ok(cluster.until(() => ttls.length === 11));
    assert.equal(ttls.at(-1), 0);
  }
});

test("a renewal that was forwarded to a failed leader reaches the new leader", () => {
  const cluster = TestCluster.started({ size: 3 });
  const leader = cluster.leader!;
  const follower = cluster.running.find((peer) => peer !== leader)!;
  cluster.grant(follower, 7n, 60);
  assert.ok(cluster.awaitResponses());
  cluster.world.network.isolate(BigInt(cluster.numberOf(leader)));
  const responses: (number | string)[] = [];
  follower.leases.forwarding.renew(7n, "client", {
    handleLocally: () => responses.push("here"),
    renewed: (ttl) => responses.push(ttl),
    fail: ({ message }) => responses.push(message),
  });
  assert.ok(cluster.until(() => responses.length === 1));
  const expected = follower.status.raftStatus().role === "leader" ? "here" : 60;
  assert.deepEqual(responses, [expected]);
});

test("a follower stores entries and votes while it installs a snapshot", () => {
  for (const seed of SEEDS) {
    const cluster = TestCluster.started({ seed, size: 3, options: SHORT_LOG });
    const [behind, other] = cluster.running.filter((peer) => peer !== cluster.leader);
    const node = cluster.numberOf(behind!);
    cluster.kill(node);
    cluster.putMany(cluster.leader!, 400);
    assert.ok(cluster.awaitResponses());
    const restarted = cluster.start(node);
    // A pinned revision delays the install, as indexing a million keys would.
    const pin = restarted.mvcc.pins.acquire(1);
    assert.ok(cluster.until(() => cluster.snapshotsOf(restarted).length > 0));
    cluster.kill(cluster.numberOf(other!));
    const leader = cluster.leader!;
    const { term } = leader.status;
    cluster.putMany(leader, 50, "meanwhile");
    assert.ok(cluster.awaitResponses(), `seed ${seed}: two members do not accept writes`);
    assert.deepEqual(cluster.failures, []);
    cluster.world.runFor(10_000);
    assert.equal(leader.status.term, term, "an election took place");
    assert.ok(restarted.status.appliedIndex < leader.status.appliedIndex);
    if (seed % 2 === 0) {
      cluster.crash(node);
      cluster.start(node);
    } else pin.release();
    assert.ok(cluster.awaitApplied(), `seed ${seed}: did not catch up`);
    assert.equal(cluster.read(cluster.member(node), "meanwhile49"), "value 49");
    assert.equal(
      cluster.snapshotsOf(cluster.member(node)).length,
      1,
      "more than one snapshot was needed",
    );
  }
});
