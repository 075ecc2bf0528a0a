// Lease edge cases: invalid requests, races, dead clients, clock jumps and restarts.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  decodePutResponse,
  decodeRangeResponse,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseGrantResponse,
  decodeLeaseKeepAliveResponse,
  decodeLeaseLeasesResponse,
  decodeLeaseTimeToLiveResponse,
  encodeLeaseGrantRequest,
  encodeLeaseKeepAliveRequest,
  encodeLeaseLeasesRequest,
  encodeLeaseRevokeRequest,
  encodeLeaseTimeToLiveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeLockResponse,
  encodeLockRequest,
} from "../../../src/wire/generated/messages/v3lock.ts";
import { FakeStream } from "../../support/fake-call.ts";
import { scaled } from "../../support/scale.ts";
import type { MemberApi } from "../member-api.ts";
import { startSingleMember, TestCluster } from "../test-cluster.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const GRANT = "/etcdserverpb.Lease/LeaseGrant";
const REVOKE = "/etcdserverpb.Lease/LeaseRevoke";

function grant(member: MemberApi, id: bigint, ttl: number): number {
  return member.invoke(GRANT, encodeLeaseGrantRequest({ id, ttl }), decodeLeaseGrantResponse).ttl;
}

function ttlOf(member: MemberApi, id: bigint): number {
  const request = encodeLeaseTimeToLiveRequest({ id });
  const path = "/etcdserverpb.Lease/LeaseTimeToLive";
  return member.invoke(path, request, decodeLeaseTimeToLiveResponse).ttl;
}

function put(member: MemberApi, key: string, lease: bigint): void {
  const request = encodePutRequest({ key: bytes(key), lease });
  member.invoke("/etcdserverpb.KV/Put", request, decodePutResponse);
}

function count(member: MemberApi): number {
  const request = encodeRangeRequest({ key: bytes("\0"), rangeEnd: bytes("\0"), countOnly: true });
  return member.invoke("/etcdserverpb.KV/Range", request, decodeRangeResponse).count;
}

/** Opens a keep-alive stream and collects the TTLs of its responses. */
function openKeepAlive(member: MemberApi): { renew: (id: bigint) => void; ttls: number[] } {
  const ttls: number[] = [];
  const call = new FakeStream((message) => ttls.push(decodeLeaseKeepAliveResponse(message).ttl));
  const handler = member.open("/etcdserverpb.Lease/LeaseKeepAlive", call);
  const renew = (id: bigint): void => {
    const request = encodeLeaseKeepAliveRequest({ id });
    handler.onMessage(request, 0, request.length);
  };
  return { renew, ttls };
}

test("invalid IDs and TTLs are rejected or adjusted, as in etcd", () => {
  const member = startSingleMember();
  assert.deepEqual([grant(member, 1n, 0), grant(member, 2n, -5), grant(member, 3n, 1)], [2, 2, 2]);
  assert.equal(grant(member, 4n, 9_000_000_000), 9_000_000_000);
  const grantError = (id: bigint, ttl: number): string =>
    member.invokeForError(GRANT, encodeLeaseGrantRequest({ id, ttl }));
  assert.equal(grantError(4n, 10), "9 etcdserver: lease already exists");
  assert.equal(grantError(5n, 9_000_000_001), "11 etcdserver: too large lease TTL");
  assert.equal(ttlOf(member, 5n), -1);
  assert.ok(ttlOf(member, 4n) > 8_999_999_990);
});

test("clients that renew without reading are charged for their memory and do not block other renewals", () => {
  const member = startSingleMember();
  grant(member, 1n, 30);
  const request = encodeLeaseKeepAliveRequest({ id: 7n });
  const slowClients = Array.from({ length: 110 }, () => {
    const call = new FakeStream(() => {});
    call.queuedBytes = 1 << 20;
    const handler = member.open("/etcdserverpb.Lease/LeaseKeepAlive", call);
    for (let count = 0; count < 10_000; count++) handler.onMessage(request, 0, request.length);
    return { call, handler };
  });
  const { renew, ttls } = openKeepAlive(member);
  renew(1n);
  member.world.runFor(1000);
  assert.deepEqual(ttls, [30]);
  for (const { call, handler } of slowClients) {
    assert.ok(call.heldBytes >= 10_000 * 1000);
    handler.onCancel();
    assert.equal(call.heldBytes, 0);
  }
});

test("a renewal after a revoke reports that the lease does not exist", () => {
  for (const isRenewedFirst of [true, false]) {
    const member = startSingleMember();
    grant(member, 1n, 30);
    put(member, "k", 1n);
    const { renew, ttls } = openKeepAlive(member);
    if (isRenewedFirst) renew(1n);
    const revoke = member.call(REVOKE, encodeLeaseRevokeRequest({ id: 1n }));
    if (!isRenewedFirst) renew(1n);
    renew(1n);
    member.world.runFor(1000);
    assert.ok(revoke.response !== undefined);
    renew(1n);
    member.world.runFor(1000);
    assert.equal(ttls.at(-1), 0);
    assert.equal(ttls.length, 3);
    assert.deepEqual([count(member), ttlOf(member, 1n)], [0, -1]);
    const again = member.invokeForError(REVOKE, encodeLeaseRevokeRequest({ id: 1n }));
    assert.equal(again, "5 etcdserver: requested lease not found");
  }
});

test("a renewal between expiry and its revoke does not bring the lease back", () => {
  const member = startSingleMember();
  grant(member, 1n, 5);
  const { renew, ttls } = openKeepAlive(member);
  member.world.runUntil(() => member.member.leases.clock.remainingSeconds(lease(member)) === 0);
  renew(1n);
  member.world.runFor(2000);
  assert.deepEqual(ttls, [0]);
  assert.equal(ttlOf(member, 1n), -1);
});

function lease(
  member: MemberApi,
): Parameters<MemberApi["member"]["leases"]["clock"]["remainingSeconds"]>[0] {
  return member.member.state.leases.find(1n) ?? assert.fail("the lease expired early");
}

test("the lock of a dead client is released after the TTL, not before", () => {
  const member = startSingleMember();
  for (const id of [1n, 2n]) grant(member, id, id === 1n ? 10 : 1000);
  const lock = (id: bigint): Uint8Array => encodeLockRequest({ name: bytes("l"), lease: id });
  const path = "/v3lockpb.Lock/Lock";
  const grantedAtMs = member.world.nowMs;
  member.invoke(path, lock(1n), decodeLockResponse);
  const waiting = member.call(path, lock(2n));
  // The client renews the lease one last time and then goes silent.
  const { renew } = openKeepAlive(member);
  member.world.runFor(4000);
  renew(1n);
  const renewedAtMs = member.world.nowMs;
  member.world.runUntil(() => waiting.isDone, 60_000);
  const afterMs = member.world.nowMs - renewedAtMs;
  assert.ok(waiting.response !== undefined);
  assert.ok(afterMs >= 10_000 && afterMs <= 11_000, `free after ${afterMs} ms`);
  assert.ok(renewedAtMs >= grantedAtMs + 4000);
  assert.equal(Buffer.from(decodeLockResponse(waiting.response).key).toString(), "l/2");
});

test("a wall clock jump neither expires nor extends a lease", () => {
  const member = startSingleMember();
  grant(member, 1n, 10);
  const before = ttlOf(member, 1n);
  for (const jumpMs of [86_400_000, -2 * 86_400_000]) {
    member.world.machine(1n).clock.skewMs += jumpMs;
    member.world.runFor(1);
    // The TTL is reported in whole seconds, so it may have dropped by one.
    assert.ok(before - ttlOf(member, 1n) <= 1);
  }
  member.world.runFor(11_000);
  assert.equal(ttlOf(member, 1n), -1);
});

test("after a restart, many leases have their keys and expire in time", () => {
  const cluster = TestCluster.started({ size: 1 });
  const { world } = cluster;
  const first = cluster.api(1);
  const LEASES = scaled(10_000, 100_000);
  const calls = Array.from({ length: LEASES }, (_, i) =>
    first.call(GRANT, encodeLeaseGrantRequest({ id: BigInt(i + 1), ttl: 600 })),
  );
  world.runUntil(() => calls.at(-1)!.isDone);
  assert.ok(calls.every((call) => call.response !== undefined));
  for (let i = 1; i <= 10; i++) put(first, `k${i}`, BigInt(i * 1000));
  world.runFor(1000);
  cluster.restart(1);
  const second = cluster.api(1);
  const all = second.invoke(
    "/etcdserverpb.Lease/LeaseLeases",
    encodeLeaseLeasesRequest({}),
    decodeLeaseLeasesResponse,
  );
  assert.equal(all.leases.length, LEASES);
  assert.equal(count(second), 10);
  world.runFor(599_000);
  assert.equal(count(second), 10);
  // Lease expiry is rate-limited, so that other requests are served in between.
  world.runFor(300_000);
  assert.equal(count(second), 0);
  assert.equal([...second.member.state.leases.all()].length, 0);
});
