// Only root can change the keys under "quorate.io/", and root can always delete them.
// `fixture.put` and `fixture.callForError` return the error message, or "" on success.

import assert from "node:assert/strict";
import { test } from "node:test";
import { controlKeyWithLease } from "../../../src/server/admission/control-keys.ts";
import { encodeAuthUserRevokeRoleRequest } from "../../../src/wire/generated/messages/rpc-auth.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  type PutRequestInit,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import {
  encodeCampaignRequest,
  encodeProclaimRequest,
  encodeResignRequest,
} from "../../../src/wire/generated/messages/v3election.ts";
import {
  encodeLockRequest,
  encodeUnlockRequest,
} from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { AuthFeature } from "../../simulation/features/auth.ts";
import { bytes } from "../../simulation/features/auth.ts";
import { startMemberWithAuth } from "../../simulation/test-cluster.ts";

const { Auth, Election, KV, Lease, Lock, Maintenance } = Paths;
const DENIED = "etcdserver: permission denied";
const TOO_MANY = "etcdserver: too many requests";
const QUOTA = "quorate.io/quotas//jobs/";
const LEASE = 7n;

const rangeOf = (key: string, rangeEnd = "") => ({ key: bytes(key), rangeEnd: bytes(rangeEnd) });
const deletionOf = (key: string, rangeEnd = "") => encodeDeleteRangeRequest(rangeOf(key, rangeEnd));

/** Adds the user app, who may read and write every key but is not root, and grants `LEASE`. */
function memberWithApp(): AuthFeature {
  const fixture = startMemberWithAuth();
  fixture.addUser("app", "app-password", ["\0", "\0"], /* by */ "root");
  fixture.logIn("app", "app-password");
  fixture.mustCall("app", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: LEASE, ttl: 1e6 }));
  return fixture;
}

/** Puts a key as an etcd member does, without checking for control keys. */
function putThroughEtcd(fixture: AuthFeature, request: PutRequestInit): void {
  const { admission, auth } = fixture.served.member;
  const waiter = { settle() {}, fail: assert.ifError };
  admission.chain.writeInternal(
    RequestField.Put,
    encodePutRequest(request),
    waiter,
    auth.systemUser,
  );
  fixture.run(100);
}

test("a user who may write every key cannot change a control key in any way", () => {
  const fixture = memberWithApp();
  const { mvcc } = fixture.served.member;
  putThroughEtcd(fixture, { key: bytes(QUOTA), value: bytes(":5"), lease: LEASE });
  const revision = mvcc.currentRevision;
  const leader = { key: bytes(QUOTA), rev: revision, lease: LEASE };
  const name = bytes("quorate.io");
  const requests: [string, Uint8Array][] = [
    [Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: LEASE })],
    [Lock.Lock, encodeLockRequest({ name, lease: LEASE })],
    [Lock.Unlock, encodeUnlockRequest({ key: bytes(QUOTA) })],
    [Election.Campaign, encodeCampaignRequest({ name, lease: LEASE })],
    [Election.Proclaim, encodeProclaimRequest({ leader, value: bytes(":0") })],
    [Election.Resign, encodeResignRequest({ leader })],
  ];
  const puts = [
    { key: bytes("quorate.io/throttles/user=root"), value: bytes("rate=0") },
    { key: bytes("quorate.io/future-setting") },
    { key: bytes(QUOTA), ignoreValue: true },
  ];
  const ranges = [
    rangeOf(QUOTA),
    rangeOf("\0", "\0"),
    rangeOf("q", "r"),
    rangeOf("a", `${QUOTA}\0`),
    rangeOf(QUOTA, "z"),
  ];
  for (const put of puts) requests.push([KV.Put, encodePutRequest(put)]);
  for (const range of ranges) requests.push([KV.DeleteRange, encodeDeleteRangeRequest(range)]);
  const harmless = { requestPut: { key: bytes("\0") } };
  for (const op of [
    ...puts.map((requestPut) => ({ requestPut })),
    ...ranges.map((requestDeleteRange) => ({ requestDeleteRange })),
  ]) {
    requests.push([KV.Txn, encodeTxnRequest({ success: [op], failure: [harmless] })]);
    requests.push([KV.Txn, encodeTxnRequest({ failure: [{ requestTxn: { success: [op] } }] })]);
  }
  for (const [at, [path, request]] of requests.entries()) {
    assert.equal(fixture.callForError("app", path, request), DENIED, `request ${at}: ${path}`);
  }
  assert.equal(mvcc.currentRevision, revision);
  fixture.mustCall("root", Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: LEASE }));
});

test("keys, ranges and leases beside the control keys are not affected", () => {
  const fixture = memberWithApp();
  fixture.mustCall("app", KV.DeleteRange, deletionOf("\0", "\0"));
  assert.equal(fixture.put("root", QUOTA, { value: bytes(":5") }), "");
  for (const key of ["quorate.io", "quorate.io0", "/quorate.io/"]) {
    assert.equal(fixture.put("app", key, { lease: LEASE }), "");
  }
  fixture.mustCall("app", Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: LEASE }));
  fixture.mustCall("app", KV.DeleteRange, deletionOf("\0", "quorate.io/"));
  fixture.mustCall("app", KV.DeleteRange, deletionOf("quorate.io0", "\0"));
  assert.equal(fixture.served.member.admission.prefixQuotas.states.length, 1);
});

test("a delete of all keys does not overtake a control key that the member has not applied yet", () => {
  const fixture = memberWithApp();
  const { member } = fixture.served;
  const put = encodePutRequest({ key: bytes(QUOTA), value: bytes(":5") });
  // Behave like a follower, whose read barrier ends after the put below has been applied.
  Object.defineProperty(member.replication.reads, "mayBeStale", { value: true });
  member.replication.reads.wait = (waiter) => {
    member.admission.chain.writeInternal(
      RequestField.Put,
      put,
      { settle: waiter.ready, fail: waiter.fail },
      member.auth.systemUser,
    );
  };
  assert.equal(fixture.callForError("app", KV.DeleteRange, deletionOf("\0", "\0")), DENIED);
});

test("a control key cannot be tied to a lease, which another user could let expire", () => {
  const fixture = memberWithApp();
  assert.equal(
    fixture.put("root", QUOTA, { value: bytes(":5"), lease: LEASE }),
    controlKeyWithLease.message,
  );
});

for (const isAuthEnabled of [true, false]) {
  test(`root can delete settings under every limit, with auth ${isAuthEnabled ? "on" : "off"}`, () => {
    const fixture = memberWithApp();
    const { member } = fixture.served;
    if (!isAuthEnabled) fixture.mustCall("root", Auth.AuthDisable);
    const throttle = `quorate.io/throttles/${isAuthEnabled ? "user=root" : "address=127.0.0.1"}`;
    putThroughEtcd(fixture, { key: bytes(throttle), value: bytes("rate=0") });
    putThroughEtcd(fixture, { key: bytes("quorate.io/quotas/quorate.io/"), value: bytes("0:0") });
    putThroughEtcd(fixture, { key: bytes(QUOTA), value: bytes(":0") });
    const alarm = { action: AlarmAction.ACTIVATE, memberID: member.id, alarm: AlarmType.NOSPACE };
    fixture.mustCall("root", Maintenance.Alarm, encodeAlarmRequest(alarm));
    member.admission.memory.isExhausted = true;

    // The throttle still applies to everything that could change another key.
    assert.equal(fixture.put("root", "a"), TOO_MANY);
    for (const request of [deletionOf("a"), deletionOf(QUOTA, "z"), deletionOf(QUOTA, "\0")]) {
      assert.equal(fixture.callForError("root", KV.DeleteRange, request), TOO_MANY);
    }
    const deleteQuota = { requestDeleteRange: rangeOf(QUOTA) };
    const mixed = encodeTxnRequest({
      success: [deleteQuota, { requestDeleteRange: rangeOf("a") }],
    });
    assert.equal(fixture.callForError("root", KV.Txn, mixed), TOO_MANY);

    fixture.mustCall(
      "root",
      Auth.UserRevokeRole,
      encodeAuthUserRevokeRoleRequest({ name: "app", role: "app" }),
    );
    fixture.mustCall("root", KV.Txn, encodeTxnRequest({ success: [deleteQuota] }));
    fixture.mustCall("root", KV.DeleteRange, deletionOf("quorate.io/quotas/quorate.io/"));
    fixture.mustCall("root", KV.DeleteRange, deletionOf("quorate.io/", "quorate.io0"));
    assert.deepEqual(
      [member.admission.throttles.active, member.admission.prefixQuotas.isEmpty],
      [[], true],
    );
  });
}
