// How a member reacts to a hung disk: when it calls that a hang, and when it sheds its clients.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FullMember } from "../../src/additions/member.ts";
import { PeerError } from "../../src/io/peer-error.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { Errors } from "../../src/wire/errors.ts";
import {
  decodeHealthCheckResponse,
  ServingStatus,
} from "../../src/wire/generated/messages/health.ts";
import {
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../src/wire/generated/messages/rpc-auth.ts";
import { encodePutRequest, encodeRangeRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import type { HttpRequest } from "../../src/wire/rpc.ts";
import { NO_CONNECTION_ERROR } from "../../src/wire/status.ts";
import { FakeStream, type FakeUnary } from "../support/fake-call.ts";
import { flipBitIn } from "./corruption.ts";
import type { MemberApi } from "./member-api.ts";
import { TestCluster } from "./test-cluster.ts";

/** Leaves time to close the connections within 5 s of the hang. */
const SHED_WITHIN_MS = 4500;

function settledCluster(size: number, options: Partial<MemberOptions> = {}): TestCluster {
  const cluster = TestCluster.started({ size, options });
  cluster.world.runFor(1000);
  return cluster;
}

function shedCount({ running }: TestCluster): number {
  return running.reduce((sum, { diskHealth }) => sum + diskHealth.shedding.sheds.value, 0);
}

/** Hangs the member's disk, and makes a single write so that it can notice. */
function hang(cluster: TestCluster, member: FullMember): void {
  cluster.diskOf(member).hang();
  cluster.put(cluster.leader!, "key", "value");
}

function slowDownDatabase(cluster: TestCluster, member: FullMember, databaseSyncMs: number): void {
  const disk = cluster.diskOf(member);
  const { syncMs } = disk;
  const countAndGetError = disk.countAndGetError.bind(disk);
  disk.countAndGetError = (operation, path) => {
    disk.syncMs = path.endsWith("/db") ? [databaseSyncMs, databaseSyncMs] : syncMs;
    return countAndGetError(operation, path);
  };
}

async function probe(api: MemberApi, url: string): Promise<number> {
  const { pathname: path, searchParams: query } = new URL(url, "http://member");
  return (await api.health.handle({ method: "GET", path, query } as HttpRequest))!.status;
}

for (const role of ["follower", "leader"]) {
  test(`a ${role} with a hung disk sheds its clients, even in an idle cluster, and returns`, () => {
    const cluster = settledCluster(3);
    const member = role === "leader" ? cluster.leader! : cluster.followers[0]!;
    hang(cluster, member);
    cluster.world.runFor(SHED_WITHIN_MS);
    assert.ok(member.status.isSheddingClients);

    const other = cluster.running.find((one) => one !== member)!;
    cluster.writeFor(40_000, other);
    assert.ok(member.status.isSheddingClients);
    assert.equal(cluster.running.filter(({ status }) => status.isLeader).length, 1);
    assert.ok(!member.status.isLeader);
    assert.deepEqual(cluster.diskOf(member).callsWhileHung, [], "these calls would have blocked");

    cluster.diskOf(member).resume();
    cluster.world.runFor(1500);
    assert.ok(!member.diskHealth.failsHealthChecks);
    assert.equal(shedCount(cluster), 1);
    assert.equal(member.additions.events.timesOf("disk-hang").length, 2);
  });
}

test("a hung member fails its health checks, stays live, and still reports its status", async () => {
  const cluster = settledCluster(3);
  const member = cluster.followers[0]!;
  const api = cluster.api(member);
  const statuses: ServingStatus[] = [];
  const stream = new FakeStream((bytes) => statuses.push(decodeHealthCheckResponse(bytes).status));
  api.callServerStream(Paths.Health.Watch, new Uint8Array(0), stream);

  hang(cluster, member);
  cluster.world.runFor(500);
  const earlyProbe = probe(api, "/readyz/linearizable_read");
  cluster.world.runFor(SHED_WITHIN_MS);
  assert.equal(await earlyProbe, 503);
  for (const url of ["/readyz", "/health"]) assert.equal(await probe(api, url), 503, url);
  for (const url of ["/livez", "/health?serializable=true"])
    assert.equal(await probe(api, url), 200, url);
  const { status } = decodeHealthCheckResponse(api.call(Paths.Health.Check).response!);
  assert.equal(status, ServingStatus.NOT_SERVING);
  const put = encodePutRequest({ key: Buffer.from("key") });
  assert.equal(api.call(Paths.KV.Put, put).error, NO_CONNECTION_ERROR);
  const report = api.call(Paths.Admin.Status);
  cluster.world.runFor(100);
  assert.ok(report.response !== undefined);

  cluster.diskOf(member).resume();
  cluster.world.runFor(10_000);
  assert.deepEqual(statuses, [
    ServingStatus.SERVING,
    ServingStatus.NOT_SERVING,
    ServingStatus.SERVING,
  ]);
});

test("a leader with a hung disk is replaced within two election timeouts, even after a shared hang", () => {
  const cluster = settledCluster(3);
  const { leader, followers } = cluster;
  const { term } = leader!.status;
  for (const member of cluster.running) hang(cluster, member);
  cluster.world.runFor(5000);
  for (const member of cluster.running) cluster.diskOf(member).resume();
  cluster.world.runFor(3000);
  assert.equal(leader!.status.term, term, "the shared hang caused an election");
  hang(cluster, leader!);
  cluster.writeFor(2250, followers[0]!);
  assert.ok(followers.some(({ status }) => status.isLeader));
  assert.ok(!leader!.leases.clock.isPrimary);
});

for (const role of ["follower", "leader"]) {
  test(`there is no leader if one member is down and the ${role}'s disk hangs`, () => {
    const cluster = settledCluster(3);
    const { leader, followers } = cluster;
    const [hung, healthy] = role === "leader" ? [leader, followers[0]] : [followers[0], leader];
    cluster.kill(cluster.numberOf(followers[1]!));
    hang(cluster, hung!);
    cluster.world.runFor(2300);
    assert.ok(!cluster.world.runUntil(() => healthy!.status.hasLeader, 10_000));
    cluster.diskOf(hung!).resume();
    assert.ok(cluster.world.runUntil(() => healthy!.status.hasLeader, 3000));
  });
}

test("uniformly slow disks cause no election, and no failed request", () => {
  for (const syncMs of [300, 900, 1500]) {
    const cluster = settledCluster(3);
    const leader = cluster.leader!;
    const { term } = leader.status;
    const api = cluster.api(leader);
    for (const member of cluster.running) cluster.diskOf(member).syncMs = [syncMs, 1.2 * syncMs];
    for (const member of cluster.running) {
      const read = api.call(Paths.KV.Range, encodeRangeRequest({ key: Buffer.from("key") }));
      cluster.writeFor(8000, member);
      assert.ok(read.response !== undefined, `${syncMs} ms`);
    }
    assert.deepEqual([leader.status.term, cluster.failures], [term, []], `${syncMs} ms`);
  }
});

test("a leader whose database hangs gives way, although its WAL works", () => {
  const cluster = settledCluster(3);
  const leader = cluster.leader!;
  slowDownDatabase(cluster, leader, 600_000);
  cluster.writeFor(28_000, cluster.followers[0]!);
  assert.ok(leader.status.isSheddingClients && !leader.status.isLeader);
});

test("a member keeps its clients if the others are no quorum", () => {
  for (const size of [1, 2, 3]) {
    const cluster = settledCluster(size);
    const member = cluster.leader!;
    if (size === 3) cluster.kill(cluster.numberOf(cluster.followers[0]!));
    hang(cluster, member);
    cluster.writeFor(25_000, member);
    assert.ok(member.diskHealth.hang.isHung, `${size} members`);
    assert.equal(shedCount(cluster), 0, `${size} members`);
  }
});

test("a member takes its clients back if the others lose their quorum", () => {
  const cluster = settledCluster(3);
  const [member, other] = cluster.followers;
  hang(cluster, member!);
  assert.ok(cluster.until(() => member!.status.isSheddingClients));
  cluster.kill(cluster.numberOf(other!));
  cluster.world.runFor(10_000);
  assert.ok(member!.diskHealth.hang.isHung && !member!.status.isSheddingClients);
});

test("no member sheds its clients if a shared disk hangs, although not at the same instant", () => {
  for (const offsetMs of [0, 500, 1000, 2500]) {
    const cluster = settledCluster(3);
    const leader = cluster.leader!;
    const [first, ...others] = cluster.running.map((member) => cluster.diskOf(member));
    first!.hang();
    cluster.writeFor(offsetMs, leader);
    for (const disk of others) disk.hang();
    cluster.writeFor(9000, leader);
    for (const disk of others) disk.resume();
    cluster.writeFor(offsetMs, leader);
    first!.resume();
    cluster.writeFor(3000, leader);
    assert.equal(shedCount(cluster), 0, `${offsetMs} ms apart`);
  }
});

test("a member waits longer if all the others have recently hung too", () => {
  const cluster = settledCluster(3);
  const leader = cluster.leader!;
  const [member] = cluster.followers;
  for (const one of cluster.running) hang(cluster, one);
  cluster.world.runFor(3000);
  for (const one of cluster.running) cluster.diskOf(one).resume();
  cluster.world.runFor(10_000);
  hang(cluster, member!);
  cluster.writeFor(8000, leader);
  assert.equal(shedCount(cluster), 0);
  cluster.writeFor(2000, leader);
  assert.equal(shedCount(cluster), 1);
});

test("a hung leader gives way even if its backlog has stopped all writes", () => {
  // This much memory limits the unapplied entries to 32 MiB.
  const cluster = settledCluster(3, { memoryBytes: 256 << 20 });
  const leader = cluster.leader!;
  const [follower] = cluster.followers;
  hang(cluster, leader);
  for (let sizeBytes = 1 << 20; sizeBytes >= 1; sizeBytes /= 4) {
    const value = "x".repeat(sizeBytes);
    const count = sizeBytes === 1 << 20 ? 32 : 4;
    for (let at = 0; at < count; at++) {
      cluster.put(follower!, "key", value);
      cluster.world.runFor(10);
    }
  }
  cluster.world.runFor(SHED_WITHIN_MS);
  assert.ok(leader.status.isSheddingClients && !leader.status.isLeader);
});

test("a hung leader gives way even if the other disks are slow", () => {
  const cluster = settledCluster(3);
  const leader = cluster.leader!;
  const { followers } = cluster;
  for (const follower of followers) cluster.diskOf(follower).syncMs = [800, 900];
  hang(cluster, leader);
  cluster.writeFor(10_000, followers[0]!);
  assert.ok(leader.status.isSheddingClients);
  assert.ok(cluster.until(() => followers.some(({ status }) => status.isLeader)));
});

test("a hung leader gives way if a quarantined member completes the quorum", () => {
  const cluster = settledCluster(3);
  const leader = cluster.leader!;
  const [healthy, corrupted] = cluster.followers;
  const node = cluster.numberOf(corrupted!);
  cluster.put(leader, "corrupted", "<value>");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  const disk = cluster.diskOf(corrupted!);
  cluster.stop(node);
  flipBitIn(disk, "<value>");
  cluster.start(node);
  // The member cannot fetch a snapshot, so it stays quarantined.
  const network = cluster.world.network.networkOf(BigInt(node))!;
  network.request = (_url, _request, done) =>
    network.later(() => done(new PeerError("refused", "refused")));
  cluster.world.runFor(3000);
  assert.ok(cluster.member(node).status.isQuarantined);

  hang(cluster, leader);
  cluster.world.runFor(SHED_WITHIN_MS + 1000);
  assert.ok(leader.status.isSheddingClients && healthy!.status.isLeader);
  cluster.world.runFor(10_000);
  assert.ok(leader.status.isSheddingClients);
});

test("long database commits do not keep a recovered member out of service", () => {
  const cluster = settledCluster(3);
  const [member] = cluster.followers;
  const disk = cluster.diskOf(member!);
  hang(cluster, member!);
  assert.ok(cluster.until(() => member!.status.isSheddingClients));
  slowDownDatabase(cluster, member!, 2800);
  disk.resume();
  cluster.writeFor(15_000, cluster.leader!);
  assert.ok(!member!.status.isSheddingClients);
});

test("reads time out on a hung member that keeps its clients", () => {
  const cluster = settledCluster(3);
  const [member, other] = cluster.followers;
  const api = cluster.api(member!);
  hang(cluster, member!);
  cluster.world.runFor(100);
  cluster.kill(cluster.numberOf(other!));
  const read = api.call(Paths.KV.Range, encodeRangeRequest({ key: Buffer.from("key") }));
  cluster.world.runFor(11_000);
  assert.ok(!member!.status.isSheddingClients);
  assert.equal(read.error, Errors.Timeout);
});

test("a hung member that keeps its clients reports its status without a login", () => {
  const cluster = settledCluster(1);
  const member = cluster.leader!;
  const api = cluster.api(member);
  const finish = (path: string, request?: Uint8Array): FakeUnary => {
    const unary = api.call(path, request);
    assert.ok(cluster.until(() => unary.isDone));
    return unary;
  };
  const root = { name: "root", options: { noPassword: true } };
  finish(Paths.Auth.UserAdd, encodeAuthUserAddRequest(root));
  finish(Paths.Auth.UserGrantRole, encodeAuthUserGrantRoleRequest({ user: "root", role: "root" }));
  finish(Paths.Auth.AuthEnable);
  assert.ok(finish(Paths.Admin.Status).error !== undefined);
  hang(cluster, member);
  assert.ok(cluster.until(() => member.diskHealth.hang.isHung));
  assert.equal(finish(Paths.Admin.Status).error, undefined);
});

test("a slow disk that keeps completing operations is not hung", () => {
  const cluster = settledCluster(3);
  const [member] = cluster.followers;
  cluster.diskOf(member!).syncMs = [2500, 3000];
  member!.diskHealth.subscribe(() => assert.fail("the disk counts as hung"));
  cluster.writeFor(30_000, cluster.leader!);
});

test("a pause of the process is not a disk hang", () => {
  const cluster = settledCluster(1);
  const member = cluster.leader!;
  hang(cluster, member);
  cluster.world.runFor(300);
  cluster.world.machine(1n).clock.pause(10_000);
  // The timers run before the completions are delivered.
  cluster.world.runFor(10_200);
  assert.ok(!member.diskHealth.hang.isSuspected, `waited ${member.diskHealth.hang.waitMs} ms`);
});
