// Renewals must depend neither on the disk nor on apply, and a revoked lease must use no memory.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { Member } from "../../src/server/member/member.ts";
import { encodeLeaseInternalRequest } from "../../src/wire/generated/messages/lease.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
  encodeLeaseRevokeRequest,
  encodeLeaseTimeToLiveRequest,
} from "../../src/wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { FakeStream } from "../support/fake-call.ts";
import { heldBytes } from "../support/held-bytes.ts";
import type { SimDisk } from "./sim-disk.ts";
import { TestCluster } from "./test-cluster.ts";

const TTL_SECONDS = 10;

function clusterWithLeases(size: number): TestCluster {
  const cluster = TestCluster.started({ size });
  // Until a member has ticked for a while, it cannot tell how recent a response is.
  cluster.world.runFor(1000);
  for (const id of [1n, 2n]) cluster.grant(cluster.leader!, id, TTL_SECONDS);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  return cluster;
}

/** Starts a renewal, and runs for 40 ms. Returns a live array of the TTLs in the responses. */
function renew(cluster: TestCluster, member: Member, id: bigint): number[] {
  const ttls: number[] = [];
  const call = new FakeStream((bytes) => ttls.push(decodeLeaseKeepAliveResponse(bytes).ttl));
  const request = encodeLeaseKeepAliveRequest({ id });
  cluster.api(member).open(Paths.Lease.LeaseKeepAlive, call).onMessage(request, 0, request.length);
  cluster.world.runFor(40);
  return ttls;
}

function followerDisks(cluster: TestCluster): SimDisk[] {
  const followers = cluster.running.filter((member) => member !== cluster.leader);
  return followers.map((member) => cluster.world.machine(BigInt(cluster.numberOf(member))).disk);
}

function revoke(member: Member, id: bigint): void {
  const waiter = { settle() {}, fail: assert.ifError };
  member.admission.chain.writeInternal(
    RequestField.LeaseRevoke,
    encodeLeaseRevokeRequest({ id }),
    waiter,
  );
}

test("late renewals write nothing to the log", () => {
  const cluster = clusterWithLeases(1);
  const leader = cluster.leader!;
  cluster.world.runFor(500);
  const { commitIndex } = leader.status;
  for (let round = 0; round < 40; round++) {
    cluster.world.runFor(9000);
    for (const id of [1n, 2n]) assert.deepEqual(renew(cluster, leader, id), [TTL_SECONDS]);
  }
  assert.equal(leader.status.commitIndex, commitIndex);
});

for (const role of ["leader", "follower"] as const) {
  test(`a renewal at the ${role} waits for the leader's disk only if the lease was revoked`, () => {
    const cluster = clusterWithLeases(3);
    const leader = cluster.leader!;
    const follower = cluster.running.find((member) => member !== leader)!;
    const member = { leader, follower }[role];
    const { disk } = cluster.world.machine(BigInt(cluster.numberOf(leader)));
    disk.hang();
    revoke(follower, 2n);
    assert.ok(cluster.until(() => leader.status.commitIndex > leader.status.appliedIndex));
    assert.deepEqual(renew(cluster, member, 1n), [TTL_SECONDS]);
    const ttls = renew(cluster, member, 2n);
    assert.deepEqual(ttls, []);
    disk.resume();
    cluster.world.runFor(500);
    assert.deepEqual(ttls, [0]);
  });
}

// etcd's Go client gives a lease up if a renewal takes more than about half of the TTL.
for (const fault of ["killed", "isolated"] as const) {
  test(`after the leader is ${fault}, renewals wait only for the election`, () => {
    const cluster = clusterWithLeases(3);
    const leader = cluster.leader!;
    const followers = cluster.running.filter((member) => member !== leader);
    // Slow votes leave the followers without a leader for a while.
    const disks = followerDisks(cluster);
    for (const disk of disks) disk.hang();
    if (fault === "killed") cluster.kill(cluster.numberOf(leader));
    else cluster.world.network.isolate(BigInt(cluster.numberOf(leader)));
    const renewals: number[][] = [];
    while (!followers.some((member) => member.leases.clock.isPrimary)) {
      assert.ok(renewals.length < 200, "no leader was elected");
      if (renewals.length === 12) for (const disk of disks) disk.resume();
      for (const follower of followers) renewals.push(renew(cluster, follower, 1n));
    }
    cluster.world.runFor(200);
    for (const ttls of renewals) assert.deepEqual(ttls, [TTL_SECONDS]);
  });
}

test("a renewal at the leader does not wait for the followers' disks", () => {
  const cluster = clusterWithLeases(3);
  const leader = cluster.leader!;
  for (const disk of followerDisks(cluster)) disk.hang();
  cluster.put(leader, "key", "value");
  cluster.world.runFor(600);
  assert.deepEqual(renew(cluster, leader, 1n), [TTL_SECONDS]);
});

test("a renewal that waits for a quorum does not also wait for apply", (t) => {
  const cluster = clusterWithLeases(3);
  const leader = cluster.leader!;
  const { disk } = cluster.world.machine(BigInt(cluster.numberOf(leader)));
  // This is what a leader sees after its process has been throttled for an election timeout.
  const noQuorum = t.mock.method(leader.leases.clock, "hasRecentQuorum", () => false);
  disk.hang();
  revoke(leader, 2n);
  assert.ok(cluster.until(() => leader.status.commitIndex > leader.status.appliedIndex));
  const [kept, revoked] = [renew(cluster, leader, 1n), renew(cluster, leader, 2n)];
  cluster.world.runFor(150);
  assert.deepEqual([kept, revoked], [[], []]);
  noQuorum.mock.restore();
  cluster.world.runFor(150);
  assert.deepEqual([kept, revoked], [[TTL_SECONDS], []]);
  disk.resume();
  cluster.world.runFor(500);
  assert.deepEqual([kept, revoked], [[TTL_SECONDS], [0]]);
});

test("a leader renews nothing once it has not heard from a quorum for an election timeout", () => {
  const cluster = clusterWithLeases(3);
  const leader = cluster.leader!;
  const machineId = BigInt(cluster.numberOf(leader));
  cluster.world.network.isolate(machineId);
  // A leader does not step down while its disk hangs.
  cluster.world.machine(machineId).disk.hang();
  cluster.put(leader, "key", "value");
  cluster.world.runFor(1300);
  assert.ok(leader.leases.clock.isPrimary);
  assert.deepEqual(renew(cluster, leader, 1n), []);
});

test("a leader without a quorum serves no forwarded renewal, batch or TTL request", () => {
  const cluster = clusterWithLeases(5);
  cluster.elect(1);
  cluster.world.runFor(500);
  for (const at of [1, 2]) cluster.diskOf(at).hang();
  cluster.put(cluster.member(1), "key", "value");
  cluster.world.runFor(50);
  cluster.world.network.partition([1n, 2n], [3n, 4n, 5n]);
  cluster.world.runFor(1300);
  const follower = cluster.member(2);
  assert.ok(cluster.member(1).leases.clock.isPrimary && follower.status.hasLeader);
  const ttls = renew(cluster, follower, 1n);
  const caller = { renewed: (ttl: number) => ttls.push(ttl), fail() {}, handleLocally() {} };
  for (const id of [1n, 2n]) follower.leases.forwarding.renew(id, "client", caller);
  const request = encodeLeaseTimeToLiveRequest({ id: 1n });
  const { response } = cluster.api(2).complete(Paths.Lease.LeaseTimeToLive, request);
  assert.deepEqual([ttls, response], [[], undefined]);
});

for (const [path, body] of [
  ["/leases", encodeLeaseKeepAliveRequest({ id: 1n })],
  ["/leases/internal", encodeLeaseInternalRequest({ leaseTimeToLiveRequest: { id: 1n } })],
] as const) {
  // An etcd follower does not try the next leader until the old one has responded.
  test(`a leader whose disk hangs responds to ${path} within a second, as etcd does`, () => {
    const cluster = clusterWithLeases(3);
    const leader = cluster.leader!;
    const disk = cluster.diskOf(cluster.numberOf(leader));
    disk.hang();
    cluster.put(leader, "key", "value");
    const requestCount = 100;
    let responseCount = 0;
    for (let sent = 0; sent < requestCount; sent++) {
      leader.peerRequests.handle({ method: "POST", path, body }, () => responseCount++);
      cluster.world.runFor(20);
    }
    cluster.world.runFor(1000);
    assert.equal(responseCount, requestCount);
    disk.resume();
    cluster.world.runFor(10_000);
    assert.equal(responseCount, requestCount);
  });
}

test("a lease whose renewals wait during a hang of all disks does not expire", () => {
  const cluster = clusterWithLeases(3);
  const [follower] = cluster.followers;
  for (const at of [1, 2, 3]) cluster.diskOf(at).hang();
  cluster.put(cluster.leader!, "key", "value");
  for (let round = 0; round < 5; round++) {
    cluster.world.runFor(3000);
    renew(cluster, follower!, 1n);
  }
  for (const at of [1, 2, 3]) cluster.diskOf(at).resume();
  cluster.world.runFor(1000);
  assert.deepEqual(renew(cluster, follower!, 1n), [TTL_SECONDS]);
});

test("late ticks do not prolong the time for which an isolated leader renews", () => {
  const cluster = clusterWithLeases(3);
  const leader = cluster.leader!;
  const machineId = BigInt(cluster.numberOf(leader));
  cluster.world.network.isolate(machineId);
  for (let count = 0; count < 8; count++) {
    cluster.world.machine(machineId).pause(280);
    cluster.world.runFor(290);
  }
  assert.ok(leader.leases.clock.isPrimary);
  assert.deepEqual(renew(cluster, leader, 1n), []);
});

for (const pauseMs of [400, 950]) {
  test(`a renewal does not wait for the leader's disk after a pause of ${pauseMs} ms`, () => {
    const cluster = clusterWithLeases(3);
    const leader = cluster.leader!;
    const machine = cluster.world.machine(BigInt(cluster.numberOf(leader)));
    machine.pause(pauseMs);
    cluster.world.runFor(pauseMs + 250);
    machine.disk.hang();
    cluster.put(leader, "key", "value");
    cluster.world.runFor(50);
    assert.deepEqual(renew(cluster, leader, 1n), [TTL_SECONDS]);
  });
}

test("the leader does not keep revoked leases in memory", async () => {
  const cluster = TestCluster.started({ size: 1 });
  const leader = cluster.leader!;
  const ids = Array.from({ length: 4000 }, (_, at) => BigInt(at + 1));
  for (const id of ids) cluster.grant(leader, id, 86_400);
  assert.ok(cluster.awaitResponses());
  const references = Array.from(leader.state.leases.all(), (lease) => new WeakRef(lease));
  for (const id of ids) revoke(leader, id);
  assert.ok(cluster.until(() => leader.state.leases.count === 0));
  // A WeakRef keeps its target until the end of the event-loop iteration that created it.
  await setImmediate();
  heldBytes();
  const keptCount = references.filter((reference) => reference.deref() !== undefined).length;
  // Timers are purged in batches of 1,000.
  assert.ok(keptCount <= 1000, `${keptCount} revoked leases are still in memory`);
  assert.ok(leader.leases.clock.isPrimary);
});
