// Revocation must take effect immediately. Most of these tests grant access and then revoke it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import type { AuthFeature } from "../../../test/simulation/features/auth.ts";
import { bytes } from "../../../test/simulation/features/auth.ts";
import { startMemberWithAuth } from "../../../test/simulation/test-cluster.ts";
import { FakeStream, FakeUnary } from "../../../test/support/fake-call.ts";
import { DEFAULT_AUTH } from "../../server/options.ts";
import { Errors } from "../../wire/errors.ts";
import { PermissionType } from "../../wire/generated/messages/auth.ts";
import {
  encodeAuthenticateRequest,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleRevokePermissionRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserRevokeRoleRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { encodePutRequest, encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { encodeAlarmRequest } from "../../wire/generated/messages/rpc-maintenance.ts";
import { encodeTxnRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { encodeLockRequest } from "../../wire/generated/messages/v3lock.ts";
import { Paths } from "../../wire/generated/services.ts";
import { ClientInfo } from "../../wire/rpc.ts";

const { Auth, KV, Lease } = Paths;
const DENIED = Errors.PermissionDenied.message;
const LEASE = 7n;

const revokePermission = (key: string, rangeEnd: string): Uint8Array =>
  encodeAuthRoleRevokePermissionRequest({
    role: "ann",
    key: bytes(key),
    rangeEnd: bytes(rangeEnd),
  });

test("a watch is canceled by every kind of permission revocation", () => {
  for (const [path, request] of [
    [Auth.UserRevokeRole, encodeAuthUserRevokeRoleRequest({ name: "ann", role: "ann" })],
    [Auth.RoleDelete, encodeAuthRoleDeleteRequest({ role: "ann" })],
    [Auth.RoleRevokePermission, revokePermission("a", "b")],
  ] as const) {
    const authMember = startMemberWithAuth();
    const { call, responses } = authMember.watch("ann", { key: bytes("a") });
    assert.equal(responses[0]?.canceled, false);
    authMember.mustCall("root", path, request);
    assert.match(String(call.error?.message), /the user's permissions have changed/, path);
  }
});

/** Sends a request once per second, and returns the users that are then locked out. */
function lockedOutAfter(authMember: AuthFeature, count: number, send: () => void): string[] {
  for (let n = 0; n < count; n++) {
    send();
    authMember.run(1000);
  }
  return authMember.served.member.auth.lockouts.list().map(({ client }) => client!.user);
}

test("a user who has lost all access is locked out, despite logins and lease grants", () => {
  const key = bytes("a");
  for (const [path, request] of [
    [KV.Range, encodeRangeRequest({ key })],
    [KV.Put, encodePutRequest({ key })],
  ] as const) {
    const authMember = startMemberWithAuth();
    authMember.mustCall("ann", path, request);
    authMember.mustCall("root", Auth.RoleRevokePermission, revokePermission("a", "b"));
    const retry = (): void => {
      authMember.logIn("ann", "ann-password");
      authMember.mustCall("ann", Lease.LeaseGrant, encodeLeaseGrantRequest({ ttl: 60 }));
      assert.equal(authMember.callForError("ann", path, request), DENIED);
    };
    assert.deepEqual(lockedOutAfter(authMember, 9, retry), []);
    assert.deepEqual(lockedOutAfter(authMember, 1, retry), ["ann"]);
    authMember.permit("ann", PermissionType.READWRITE, ["a", "b"]);
    const succeed = (): void => authMember.mustCall("ann", path, request);
    assert.deepEqual(lockedOutAfter(authMember, 1, succeed), []);
  }
});

test("a reader whose writes are denied is not locked out, and the writes count as rejected", () => {
  const authMember = startMemberWithAuth();
  authMember.permit("ann", PermissionType.READ, ["a", "b"]);
  authMember.addUser("bob", "bob-password", undefined, "root");
  const retry = (): void => {
    authMember.mustCall("ann", KV.Range, encodeRangeRequest({ key: bytes("a") }));
    assert.equal(authMember.put("ann", "a"), DENIED);
  };
  const { clients } = authMember.served.member.additions.usage;
  const { totalWrites } = clients;
  retry();
  authMember.mustCall("root", Auth.UserDelete, encodeAuthUserDeleteRequest({ name: "bob" }));
  assert.deepEqual(lockedOutAfter(authMember, 20, retry), []);
  assert.deepEqual([clients.totalWrites, clients.rejectedWrites], [totalWrites, 21]);
});

test("a deleted user who still has a valid certificate is locked out", () => {
  const authMember = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, clientCertAuth: true } });
  const read = (): string | undefined => {
    const call = Object.assign(new FakeUnary(), { clientInfo: new ClientInfo("h:1", "ann") });
    const request = encodeRangeRequest({ key: bytes("a") });
    return authMember.served.complete(KV.Range, request, call).error?.message;
  };
  assert.equal(read(), undefined);
  authMember.mustCall("root", Auth.UserDelete, encodeAuthUserDeleteRequest({ name: "ann" }));
  assert.deepEqual(lockedOutAfter(authMember, 10, read), ["ann"]);
});

test("a browser's certificate does not authenticate a web page", () => {
  const authMember = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, clientCertAuth: true } });
  const call = Object.assign(new FakeUnary({ origin: "https://app.example" }), {
    clientInfo: new ClientInfo("h:1", "ann"),
  });
  authMember.served.complete(KV.Range, encodeRangeRequest({ key: bytes("a") }), call);
  assert.equal(call.error, Errors.UserEmpty);
});

test("installing a snapshot invalidates all tokens and cancels unauthorized watches", () => {
  const authMember = startMemberWithAuth();
  const { call } = authMember.watch("ann", { key: bytes("a") });
  const { authStore } = authMember.served.member.state;
  const installed = new AppliedState().state.authStore;
  installed.isEnabled = true;
  installed.revision = authStore.revision + 1;
  authStore.adopt(installed);
  authStore.finishRestore();
  assert.notEqual(call.error, undefined);
  assert.equal(authMember.put("ann", "a"), Errors.InvalidAuthToken.message);
});

test("an administrator's token with an outdated auth revision is rejected", () => {
  const { auth } = startMemberWithAuth().served.member;
  assert.equal(auth.checkAdmin(auth.systemUser), null);
  const outdated = { ...auth.systemUser, authRevision: auth.systemUser.authRevision - 1 };
  assert.equal(auth.checkAdmin(outdated), Errors.AuthOldRevision);
});

test("a login fails if the password changes before its log entry is applied", () => {
  const { served } = startMemberWithAuth();
  const { authStore } = served.member.state;
  const { logIn } = authStore;
  authStore.logIn = (name, token) => {
    authStore.changePassword({ name, password: "", hashedPassword: btoa("$2a$04$changed") });
    return logIn.call(authStore, name, token);
  };
  const request = encodeAuthenticateRequest({ name: "ann", password: "ann-password" });
  const call = served.call(Auth.Authenticate, request, new FakeUnary());
  assert.ok(served.world.runUntil(() => call.isDone, 60_000));
  assert.equal(call.error?.message, Errors.AuthFailed.message);
});

test("a lagging or leaderless member still rejects calls without the required role", (t) => {
  const authMember = startMemberWithAuth();
  const { member } = authMember.served;
  t.mock.getter(member.replication.reads, "isReady", () => false);
  t.mock.method(member.replication.reads, "wait", (waiter: { ready(): void }) => waiter.ready());
  assert.equal(authMember.callForError("ann", Paths.Admin.Writers), DENIED);
  t.mock.getter(member.status, "hasLeader", () => false);
  t.mock.getter(member.replication.reads, "mayBeStale", () => false);
  assert.equal(authMember.callForError("ann", Paths.Admin.Writers), DENIED);
  assert.equal(authMember.callForError("", Paths.Admin.Writers), Errors.UserEmpty.message);
});

test("forbidden reads, locks and alarm changes are rejected before they reach the log", () => {
  const authMember = startMemberWithAuth();
  authMember.mustCall("root", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: LEASE, ttl: 1e6 }));
  authMember.permit("ann", PermissionType.WRITE, ["w", "x"]);
  const key = bytes("z");
  const entryCount = authMember.entries.length;
  for (const [path, request] of [
    [KV.Txn, encodeTxnRequest({ success: [{ requestRange: { key } }] })],
    [KV.Put, encodePutRequest({ key })],
    [Paths.Lock.Lock, encodeLockRequest({ name: bytes("w"), lease: LEASE })],
    // Activates the NOSPACE alarm.
    [Paths.Maintenance.Alarm, encodeAlarmRequest({ action: 1, alarm: 1 })],
  ] as const) {
    assert.equal(authMember.callForError("ann", path, request), DENIED, path);
  }
  assert.equal(authMember.entries.length, entryCount);

  const stream = new FakeStream(() => assert.fail("keys were sent"), authMember.metadata("ann"));
  authMember.served.callServerStream(KV.RangeStream, encodeRangeRequest({ key }), stream);
  authMember.run(100);
  assert.equal(stream.error?.message, DENIED);
});

/** Returns a member whose lease has `count` keys that ann may write, and then the key "z". */
function memberWithLease(count: number): AuthFeature {
  const authMember = startMemberWithAuth();
  authMember.mustCall("root", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: LEASE, ttl: 1e6 }));
  for (let from = 0; from < count; from += 100) {
    const success = Array.from({ length: Math.min(100, count - from) }, (_, at) => ({
      requestPut: { key: bytes(`a/${from + at}`), lease: LEASE },
    }));
    authMember.mustCall("root", KV.Txn, encodeTxnRequest({ success }));
  }
  assert.equal(authMember.put("root", "z", { lease: LEASE }), "");
  return authMember;
}

test("a lease cannot be revoked without permission on its last key, regardless of key count", () => {
  for (const count of [2, 1500]) {
    const request = encodeLeaseRevokeRequest({ id: LEASE });
    assert.equal(
      memberWithLease(count).callForError("ann", Lease.LeaseRevoke, request),
      DENIED,
      `${count}`,
    );
  }
});

test("revoking a permission invalidates the cached check of a lease's keys", () => {
  const authMember = memberWithLease(100);
  authMember.permit("ann", PermissionType.READWRITE, ["z", "zz"]);
  assert.equal(authMember.put("ann", "a", { lease: LEASE }), "");
  authMember.mustCall("root", Auth.RoleRevokePermission, revokePermission("z", "zz"));
  assert.equal(authMember.put("ann", "a", { lease: LEASE }), DENIED);
});
