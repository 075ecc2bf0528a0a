// Checks that lease and watch requests are batched or pipelined between members. With a 20 ms RTT,
// one round trip per item would limit a path to 50 items per second.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import { textResponse } from "../../../src/server/peer-http.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { MemberApi } from "../../simulation/member-api.ts";
import { RTT_20_MS } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeStream } from "../../support/fake-call.ts";

const TTL_SECONDS = 10;

function highLatencyCluster() {
  const cluster = TestCluster.started({ size: 3 });
  Object.assign(cluster.world.network.faults, { delayMs: RTT_20_MS, reorders: false });
  const leader = cluster.leader!;
  const follower = cluster.running.find((member) => member !== leader)!;
  return { cluster, leader, follower };
}

function grantLeases(cluster: TestCluster, count: number, ttlSeconds = TTL_SECONDS): bigint[] {
  const ids = Array.from({ length: count }, (_, i) => BigInt(i + 1));
  for (const id of ids) {
    cluster.grant(cluster.leader!, id, ttlSeconds);
    if (id % 2000n === 0n) assert.ok(cluster.awaitResponses());
  }
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
  return ids;
}

function openStream(api: MemberApi, path: string, onResponse: (bytes: Uint8Array) => void) {
  const call = new FakeStream(onResponse);
  const handler = api.open(path, call);
  return { call, handler, send: (bytes: Uint8Array) => handler.onMessage(bytes, 0, bytes.length) };
}

function openKeepAlive(api: MemberApi) {
  const responses: string[] = [];
  const { call, handler, send } = openStream(api, Paths.Lease.LeaseKeepAlive, (bytes) => {
    const { id, ttl } = decodeLeaseKeepAliveResponse(bytes);
    responses.push(`${id}:${ttl}`);
  });
  const renew = (ids: readonly bigint[]): void => {
    for (const id of ids) send(encodeLeaseKeepAliveRequest({ id }));
  };
  return { call, handler, responses, renew };
}

/** Records the lease requests that a member receives. With `isEtcd` it has only etcd's paths. */
function interceptLeaseRequests(cluster: TestCluster, member: Member, isEtcd: boolean): string[] {
  const paths: string[] = [];
  const handlers = cluster.world.network.networkOf(BigInt(cluster.numberOf(member)))!.handlers!;
  const handle = handlers.onRequest.bind(handlers);
  handlers.onRequest = (request, respond) => {
    if (request.path.endsWith("/leases")) paths.push(request.path);
    if (isEtcd && request.path.startsWith("/quorate/"))
      respond(textResponse(404, "404 page not found"));
    else handle(request, respond);
  };
  return paths;
}

for (const [where, maxRequests] of [
  ["the leader", 0],
  ["a follower", 50],
  ["a follower of an etcd leader", 10_010],
] as const) {
  test(`one stream renews 10,000 leases at ${where} within a second, in order`, () => {
    const { cluster, leader, follower } = highLatencyCluster();
    const requests = interceptLeaseRequests(cluster, leader, where.includes("etcd"));
    const ids = grantLeases(cluster, 10_000);
    const { call, handler, responses, renew } = openKeepAlive(
      cluster.api(where === "the leader" ? leader : follower),
    );
    ids[5000] = -7n; // A lease that does not exist.
    renew(ids);
    handler.onEnd();
    cluster.world.runFor(1000);
    assert.equal(responses.length, ids.length);
    assert.deepEqual(
      responses,
      ids.map((id) => `${id}:${id > 0n ? TTL_SECONDS : 0}`),
    );
    assert.ok(requests.length <= maxRequests, `${requests.length} requests to the leader`);
    assert.deepEqual([call.hasEnded, call.heldBytes], [true, 0]);
  });
}

test("no renewed lease expires when the leader fails", () => {
  const { cluster, leader, follower } = highLatencyCluster();
  const ids = grantLeases(cluster, 1000);
  const streams = cluster.running
    .filter((member) => member !== leader)
    .map((member) => openKeepAlive(cluster.api(member)));
  const rounds = 7;
  for (let round = 0; round < rounds; round++) {
    for (const [i, { renew }] of streams.entries()) renew(ids.slice(500 * i, 500 * (i + 1)));
    if (round === 1) cluster.crash(cluster.numberOf(leader));
    cluster.world.runFor(round === 3 ? 6000 : 3333);
  }
  for (const { call, responses } of streams) {
    assert.equal(call.error, undefined);
    assert.equal(
      responses.filter((response) => response.endsWith(`:${TTL_SECONDS}`)).length,
      500 * rounds,
    );
  }
  assert.equal(follower.state.leases.count, ids.length);
});

test("a client that retries pending keepalives does not overload a slow etcd leader", () => {
  const { cluster, leader, follower } = highLatencyCluster();
  const ids = grantLeases(cluster, 5000);
  const requests = interceptLeaseRequests(cluster, leader, /* isEtcd */ true);
  // 512 connections with an RTT of 400 ms carry 1,280 renewals per second.
  cluster.world.network.clog(
    BigInt(cluster.numberOf(follower)),
    BigInt(cluster.numberOf(leader)),
    /* extraMs */ 380,
    /* durationMs */ 60_000,
  );
  const { call, responses, renew } = openKeepAlive(cluster.api(follower));
  // Like etcd's Go client, retry every pending keepalive twice a second.
  let sentCount = 0;
  for (let pending = ids; pending.length > 0 && call.error === undefined; ) {
    renew(pending);
    sentCount += pending.length;
    cluster.world.runFor(500);
    const renewed = new Set(responses.map((response) => BigInt(response.split(":")[0]!)));
    pending = pending.filter((id) => !renewed.has(id));
  }
  assert.ok(
    cluster.until(() => responses.length === sentCount),
    call.error?.message,
  );
  assert.deepEqual(
    responses.filter((response) => response.endsWith(":0")),
    [],
  );
  assert.ok(
    requests.length < 2.1 * ids.length,
    `${requests.length} requests for ${sentCount} renewals`,
  );
});

test("a slow renewal neither delays other clients nor overstates the TTL of later ones", () => {
  const { cluster, leader, follower } = highLatencyCluster();
  const ids = grantLeases(cluster, 3);
  cluster.grant(leader, 4n, 2);
  assert.ok(cluster.awaitResponses());
  // The first lease behaves like one that has expired and waits for its revocation.
  const { clock: leaseClock } = leader.leases;
  const { clock } = leader;
  const revokedMs = clock.monotonicMs() + 3000;
  const renewNow = leaseClock.renew.bind(leaseClock);
  leaseClock.renew = (id, renewal) => {
    if (id !== 1n) renewNow(id, renewal);
    else clock.after(Math.max(0, revokedMs - clock.monotonicMs()), () => renewal.renewed(0));
  };
  const [blocked, other] = [
    openKeepAlive(cluster.api(follower)),
    openKeepAlive(cluster.api(follower)),
  ];
  blocked.renew([...ids.slice(0, 2), 4n]);
  other.renew([3n]);
  cluster.world.runFor(500);
  assert.deepEqual([blocked.responses, other.responses], [[], ["3:10"]]);
  assert.ok(cluster.until(() => blocked.responses.length === 3));
  // Leases 2 and 4 were renewed almost 3 s ago, and lease 4 has expired since.
  assert.deepEqual(blocked.responses, ["1:0", "2:8", "4:0"]);
});

test("a backlog of expired leases is revoked much faster than etcd's 1,000 per second", () => {
  const { cluster, leader } = highLatencyCluster();
  grantLeases(cluster, 2000, 2);
  cluster.world.runFor(2000 + 600);
  assert.equal(leader.state.leases.count, 0);
});

test("rejected watch requests on one stream share one wait to catch up with the leader", () => {
  const { cluster, leader, follower } = highLatencyCluster();
  for (const [field, body] of [
    [
      RequestField.AuthUserAdd,
      encodeAuthUserAddRequest({ name: "root", options: { noPassword: true } }),
    ],
    [RequestField.AuthRoleAdd, encodeAuthRoleAddRequest({ name: "root" })],
    [
      RequestField.AuthUserGrantRole,
      encodeAuthUserGrantRoleRequest({ user: "root", role: "root" }),
    ],
    [RequestField.AuthEnable, new Uint8Array(0)],
  ] as const) {
    leader.admission.chain.writeInternal(field, body, { settle() {}, fail: assert.ifError });
  }
  assert.ok(cluster.until(() => follower.auth.isEnabled));
  let rejectedCount = 0;
  const { send } = openStream(cluster.api(follower), Paths.Watch.Watch, (bytes) => {
    if (decodeWatchResponse(bytes).canceled) rejectedCount++;
  });
  for (let i = 0; i < 100; i++)
    send(encodeWatchRequest({ createRequest: { key: Buffer.from("k") } }));
  cluster.world.runFor(200);
  assert.equal(rejectedCount, 100);
});
