// Tests changes to users, tokens and permissions while requests are in flight.
// `fixture.put` and `fixture.callForError` return the error message, or "" on success.
// `fixture.served` is the simulated member, and `fixture.run` advances its clock by milliseconds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { QUEUED_REQUEST_OVERHEAD_BYTES } from "../../../src/api/watches/watch.ts";
import { DEFAULT_AUTH } from "../../../src/server/options.ts";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import {
  encodeAuthUserChangePasswordRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGetRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import { encodeMemberPromoteRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import { encodeRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseTimeToLiveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeWatchRequest } from "../../../src/wire/generated/messages/rpc-watch.ts";
import {
  decodeCampaignResponse,
  encodeCampaignRequest,
  encodeLeaderRequest,
  encodeProclaimRequest,
} from "../../../src/wire/generated/messages/v3election.ts";
import {
  encodeLockRequest,
  encodeUnlockRequest,
} from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { Code } from "../../../src/wire/status.ts";
import type { AuthFeature } from "../../simulation/features/auth.ts";
import { bytes } from "../../simulation/features/auth.ts";
import { startMemberWithAuth, startSingleMember } from "../../simulation/test-cluster.ts";
import { FakeStream, FakeUnary } from "../../support/fake-call.ts";

const { Auth, KV, Lease, Lock, Election, Watch } = Paths;
const INVALID = "etcdserver: invalid auth token";
const DENIED = "etcdserver: permission denied";
const NO_NAME = "etcdserver: user name is empty";
const MINUTE_MS = 60_000;

const changePassword = (name: string, password: string): Uint8Array =>
  encodeAuthUserChangePasswordRequest({ name, password });

test("a token expires five minutes after its last use", () => {
  const fixture = startMemberWithAuth();
  fixture.run(4 * MINUTE_MS);
  assert.equal(fixture.put("ann", "a"), "");
  fixture.run(4 * MINUTE_MS);
  assert.equal(fixture.put("ann", "a"), "");
  fixture.run(6 * MINUTE_MS);
  assert.equal(fixture.put("ann", "a"), INVALID);
  fixture.logIn("ann", "ann-password");
  assert.equal(fixture.put("ann", "a"), "");
});

test("a token from before a password change is no longer valid", () => {
  const fixture = startMemberWithAuth();
  fixture.mustCall("root", Auth.UserChangePassword, changePassword("ann", "other"));
  assert.equal(fixture.put("ann", "a"), INVALID);
  assert.match(fixture.logIn("ann", "ann-password"), /invalid user ID or password$/);
  assert.match(fixture.logIn("ann", "other"), /^[a-zA-Z]{16}\.\d+$/);
  assert.equal(fixture.put("ann", "a"), "");
});

test("any change to the auth store invalidates the JWTs that were issued before it", () => {
  const tokens = { method: "HS256", privateKey: bytes("secret"), ttlMs: MINUTE_MS };
  const fixture = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, tokens } });
  assert.equal(fixture.put("ann", "a"), "");
  fixture.mustCall("root", Auth.UserChangePassword, changePassword("ann", "other"));
  const old = "etcdserver: revision of auth store is old";
  assert.equal(fixture.put("ann", "a"), old);
  assert.equal(
    fixture.callForError("ann", Lease.LeaseGrant, encodeLeaseGrantRequest({ ttl: 9 })),
    old,
  );
  assert.equal(fixture.callForError("ann", KV.Range, encodeRangeRequest({ key: bytes("a") })), old);
  fixture.logIn("ann", "other");
  assert.equal(fixture.put("ann", "a"), "");
  fixture.run(MINUTE_MS);
  assert.equal(fixture.put("ann", "a"), INVALID);
});

test("as in etcd, root's renewals continue with a JWT from before another user changed", () => {
  const tokens = { method: "HS256", privateKey: bytes("secret"), ttlMs: MINUTE_MS };
  const fixture = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, tokens } });
  fixture.mustCall("root", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: 7n, ttl: 500 }));
  assert.equal(fixture.put("root", "a", { lease: 7n }), "");
  const calls = ["root", "ann"].map((user) => new FakeStream(() => {}, fixture.metadata(user)));
  fixture.mustCall("root", Auth.UserChangePassword, changePassword("ann", "other"));
  for (const call of calls) {
    fixture.served.open(Lease.LeaseKeepAlive, call).onMessage(Uint8Array.of(8, 7), 0, 2);
  }
  fixture.run(100);
  const errors = calls.map(({ error }) => error?.message);
  assert.deepEqual(errors, [undefined, "etcdserver: revision of auth store is old"]);
});

test("a JWT with a newer auth revision than the restored cluster's must be renewed", () => {
  const tokens = { method: "HS256", privateKey: bytes("secret"), ttlMs: MINUTE_MS };
  const options = { auth: { ...DEFAULT_AUTH, tokens } };
  const [later, restored] = [startMemberWithAuth(options), startMemberWithAuth(options)];
  later.mustCall("root", Auth.UserChangePassword, changePassword("ann", "other"));
  const token = later.logIn("ann", "other");
  const call = restored.served.call(
    KV.Range,
    encodeRangeRequest({ key: bytes("a") }),
    new FakeUnary({ token }),
  );
  restored.run(100);
  const old = "etcdserver: revision of auth store is old";
  assert.equal(call.error?.message, old);
  const { responses } = restored.watch("ann", { key: bytes("a") }, { token });
  assert.ok(responses[0]!.cancelReason.endsWith(old), responses[0]!.cancelReason);
});

test("a watcher receives no more events after its user loses permission", () => {
  const range = { key: bytes("a"), rangeEnd: bytes("b") };
  const revocations: readonly ((fixture: AuthFeature) => void)[] = [
    (fixture) =>
      fixture.mustCall("root", Auth.UserDelete, encodeAuthUserDeleteRequest({ name: "ann" })),
    (fixture) => fixture.permit("ann", PermissionType.WRITE, ["a", "b"]),
  ];
  for (const revoke of revocations) {
    const fixture = startMemberWithAuth();
    const annWatch = fixture.watch("ann", range);
    const rootWatch = fixture.watch("root", range);
    fixture.put("root", "a1");
    fixture.run(100);
    revoke(fixture);
    fixture.put("root", "a2");
    fixture.run(100);
    assert.match(annWatch.call.error!.message, /the user's permissions have changed$/);
    const eventsOf = ({ responses }: typeof annWatch): number =>
      responses.reduce((count, { events }) => count + events.length, 0);
    assert.deepEqual([eventsOf(annWatch), eventsOf(rootWatch)], [1, 2]);
    assert.equal(rootWatch.call.error, undefined);
  }
});

test("Observe and a waiting Lock call fail when their user is deleted", () => {
  const fixture = startMemberWithAuth();
  const grant = encodeLeaseGrantRequest({ id: 7n, ttl: 600 });
  fixture.mustCall("root", Lease.LeaseGrant, grant);
  const campaign = encodeCampaignRequest({ name: bytes("a"), lease: 7n, value: bytes("one") });
  const won = fixture.call("root", Election.Campaign, campaign);
  const { leader } = decodeCampaignResponse(won.response!);
  const seen: Uint8Array[] = [];
  const observer = new FakeStream((message) => seen.push(message), fixture.metadata("ann"));
  fixture.served.callServerStream(
    Election.Observe,
    encodeLeaderRequest({ name: bytes("a") }),
    observer,
  );
  const contender = new FakeUnary(fixture.metadata("ann"));
  fixture.served.call(Lock.Lock, encodeLockRequest({ name: bytes("a") }), contender);
  fixture.run(100);
  assert.equal(fixture.served.member.mvcc.index.liveCount, 2);

  fixture.mustCall("root", Auth.UserDelete, encodeAuthUserDeleteRequest({ name: "ann" }));
  fixture.mustCall(
    "root",
    Election.Proclaim,
    encodeProclaimRequest({ leader, value: bytes("two") }),
  );
  fixture.run(100);
  assert.equal(seen.length, 1);
  for (const { error } of [observer, contender]) {
    assert.match(error!.message, /the user's permissions have changed$/);
  }
  assert.equal(fixture.served.member.mvcc.index.liveCount, 1);
});

test("a watcher without a user must log in once authentication is enabled", () => {
  const fixture = startMemberWithAuth();
  fixture.mustCall("root", Auth.AuthDisable);
  const { call } = fixture.watch("", { key: bytes("a") });
  assert.equal(call.error, undefined);
  fixture.mustCall("", Auth.AuthEnable);
  assert.match(call.error!.message, /the user's permissions have changed$/);
});

test("the common name of a certificate is a user for gRPC, but not for the JSON gateway", () => {
  const fixture = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, clientCertAuth: true } });
  const range = encodeRangeRequest({ key: bytes("a") });
  const errorOf = (call: FakeUnary): string => {
    fixture.served.call(KV.Range, range, call);
    fixture.run(100);
    return call.error?.message ?? "";
  };
  assert.equal(errorOf(new FakeUnary({}, "ann")), "");
  assert.equal(errorOf(new FakeUnary({}, "bo")), DENIED);
  assert.equal(errorOf(new FakeUnary(fixture.metadata("ann"), "bo")), "");
  assert.equal(errorOf(new FakeUnary({ token: "x" }, "ann")), INVALID);
  const gateway = Object.defineProperty(new FakeUnary({}, "ann"), "transport", {
    value: "gateway",
  });
  assert.equal(errorOf(gateway), NO_NAME);
  // A separate gateway that forwards its clients' requests under its own certificate.
  const forwarded = new FakeUnary({ "grpcgateway-accept": "*/*" }, "ann");
  assert.equal(errorOf(forwarded), NO_NAME);
  const withoutFlag = startMemberWithAuth();
  const call = withoutFlag.served.call(KV.Range, range, new FakeUnary({}, "ann"));
  withoutFlag.run(100);
  assert.equal(call.error?.message, NO_NAME);
});

test("MemberPromote on a follower returns 'not leader' to an admin authenticated by certificate", (t) => {
  const fixture = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, clientCertAuth: true } });
  const { member } = fixture.served;
  const promote = (): string => {
    const request = encodeMemberPromoteRequest({ id: 1n });
    const call = fixture.served.call(
      Paths.Cluster.MemberPromote,
      request,
      new FakeUnary({}, "root"),
    );
    fixture.run(100);
    return call.error!.message;
  };
  assert.equal(promote(), "etcdserver: member not found");
  const status = member.status.raftStatus();
  t.mock.method(member.status, "raftStatus", () => ({ ...status, lead: 1n }));
  assert.equal(promote(), "etcdserver: not leader");
});

test("expired leases are revoked, no matter which user owns their keys", () => {
  const fixture = startMemberWithAuth();
  fixture.mustCall("ann", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: 7n, ttl: 5 }));
  assert.equal(fixture.put("ann", "a", { lease: 7n }), "");
  fixture.run(10_000);
  assert.equal(fixture.served.member.state.leases.find(7n), undefined);
});

test("a lease is visible to users who may read all its keys", () => {
  const fixture = startMemberWithAuth();
  const keys = (id: bigint): Uint8Array => encodeLeaseTimeToLiveRequest({ id, keys: true });
  for (const id of [7n, 8n]) {
    fixture.mustCall("root", Lease.LeaseGrant, encodeLeaseGrantRequest({ id, ttl: 500 }));
  }
  fixture.put("root", "a", { lease: 7n });
  assert.equal(fixture.callForError("ann", Lease.LeaseTimeToLive, keys(7n)), "");
  assert.equal(fixture.callForError("ann", Lease.LeaseLeases), "");
  fixture.put("root", "secret", { lease: 8n });
  assert.equal(fixture.callForError("ann", Lease.LeaseTimeToLive, keys(7n)), "");
  assert.equal(fixture.callForError("ann", Lease.LeaseTimeToLive, keys(8n)), DENIED);
  assert.equal(fixture.callForError("ann", Lease.LeaseLeases), DENIED);
  assert.equal(fixture.callForError("root", Lease.LeaseLeases), "");
  const renewals = [7, 8].map((id) => {
    const call = new FakeStream(() => {}, fixture.metadata("ann"));
    // The message is an encoded LeaseKeepAliveRequest: the tag of field 1, then the lease ID.
    fixture.served.open(Lease.LeaseKeepAlive, call).onMessage(Uint8Array.of(8, id), 0, 2);
    fixture.run(100);
    return call.error?.message;
  });
  assert.deepEqual(renewals, [undefined, DENIED]);
});

test("locks and elections need permission for their keys", () => {
  const fixture = startMemberWithAuth();
  const lock = (name: string): string =>
    fixture.callForError("ann", Lock.Lock, encodeLockRequest({ name: bytes(name) }));
  assert.equal(lock("a"), "");
  assert.equal(lock("b"), DENIED);
  assert.equal(
    fixture.callForError("ann", Lock.Unlock, encodeUnlockRequest({ key: bytes("b/1") })),
    DENIED,
  );
  const leader = (name: string): string =>
    fixture.callForError("ann", Election.Leader, encodeLeaderRequest({ name: bytes(name) }));
  assert.equal(leader("b"), DENIED);
  assert.equal(leader("a"), "");
  const call = new FakeStream(() => {}, fixture.metadata("ann"));
  const request = encodeLeaderRequest({ name: bytes("b") });
  fixture.served.callServerStream(Election.Observe, request, call);
  fixture.run(100);
  assert.equal(call.error?.message, DENIED);
});

test("Lock and Election report authentication errors with code Unknown", () => {
  const fixture = startMemberWithAuth();
  const name = bytes("a");
  for (const [token, message] of Object.entries({ x: INVALID, "": NO_NAME })) {
    const metadata = token === "" ? {} : { token };
    for (const [path, request] of [
      [Lock.Lock, encodeLockRequest({ name })],
      [Election.Leader, encodeLeaderRequest({ name })],
    ] as const) {
      const call = fixture.served.call(path, request, new FakeUnary(metadata));
      fixture.run(100);
      assert.deepEqual([call.error?.code, call.error?.message], [Code.Unknown, message], path);
    }
  }
});

test("users can see themselves and their roles", () => {
  const fixture = startMemberWithAuth();
  const get = (name: string): string =>
    fixture.callForError("ann", Auth.UserGet, encodeAuthUserGetRequest({ name }));
  assert.deepEqual([get("ann"), get("root"), get("bo")], ["", DENIED, DENIED]);
});

test("while authentication is disabled, tokens are ignored", () => {
  const member = startSingleMember();
  const call = new FakeStream(() => {}, { token: "x" });
  member.open(Watch.Watch, call);
  const read = new FakeUnary({ token: "x" });
  const range = encodeRangeRequest({ key: bytes("a") });
  assert.equal(member.call(KV.Range, range, read).error, undefined);
});

test("messages that arrive while a stream is being authorized are charged to the stream", () => {
  const fixture = startMemberWithAuth();
  const { served } = fixture;
  const waiters: { ready(): void }[] = [];
  Object.defineProperty(served.member.replication.reads, "isReady", { get: () => false });
  served.member.replication.reads.wait = (waiter) => void waiters.push(waiter);
  const call = new FakeStream(() => {}, fixture.metadata("ann"));
  const stream = served.open(Watch.Watch, call);
  const request = encodeWatchRequest({ createRequest: { key: bytes("s".repeat(1000)) } });
  for (let count = 0; count < 10; count++) stream.onMessage(request, 0, request.length);
  const sizeBytes = request.length + QUEUED_REQUEST_OVERHEAD_BYTES;
  assert.equal(call.heldBytes, 9 * sizeBytes + 1000, "the waiting request holds its key");
  waiters[0]!.ready();
  assert.equal(call.heldBytes, 8 * sizeBytes + 1000, "the second message is now being authorized");
  stream.onCancel();
  assert.equal(call.heldBytes, 0);
});

test("a burst of watch requests is queued while the stream is being authorized", () => {
  const fixture = startMemberWithAuth();
  const { served } = fixture;
  const waiters: { ready(): void }[] = [];
  Object.defineProperty(served.member.replication.reads, "isReady", { get: () => false });
  served.member.replication.reads.wait = (waiter) => void waiters.push(waiter);
  let responses = 0;
  const call = new FakeStream(() => void responses++, fixture.metadata("ann"));
  const stream = served.open(Watch.Watch, call);
  const create = encodeWatchRequest({ createRequest: { key: bytes("s") } });
  const cancel = encodeWatchRequest({ cancelRequest: { watchId: 1n } });
  for (const request of [create, ...Array(3000).fill(cancel), create]) {
    stream.onMessage(request, 0, request.length);
  }
  waiters[0]!.ready();
  assert.ok(served.world.runUntil(() => waiters.length === 2, 10_000));
  waiters[1]!.ready();
  assert.deepEqual([call.error, responses, call.heldBytes], [undefined, 2, 0]);
});
