// To renew, revoke or attach to a lease, a user needs permission for all of its keys. A lease can
// have a million keys, so the check must be spread over several event-loop iterations.

import assert from "node:assert/strict";
import { test } from "node:test";
import { encodeAuthRoleAddRequest } from "../../../src/wire/generated/messages/rpc-auth.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseGrantRequest,
  encodeLeaseKeepAliveRequest,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeStream, FakeUnary } from "../../support/fake-call.ts";
import { bytes } from "../features/auth.ts";
import { startMemberWithAuth } from "../test-cluster.ts";

const { Auth, KV, Lease } = Paths;
const LEASE = 7n;
const KEYS = 20_000;
const KEYS_PER_TXN = 100;
/** A slice has up to eight steps of 1,000 keys, plus the inline check of the next request. */
const MAX_KEYS_PER_ITERATION = 9000;
const LIMIT_MS = 60_000;

/** A member with one large lease that users ann and bo can write. Counts the keys it examines. */
class CountingMember {
  readonly auth = startMemberWithAuth();
  #examined = 0;

  constructor() {
    this.auth.addUser("bo", "bo-password", ["a", "b"], "root");
    this.auth.logIn("bo", "bo-password");
    this.auth.mustCall("ann", Lease.LeaseGrant, encodeLeaseGrantRequest({ id: LEASE, ttl: 1e6 }));
    const { index } = this.auth.served.member.mvcc;
    const keyOf = index.keyOf.bind(index);
    index.keyOf = (slot) => {
      this.#examined++;
      return keyOf(slot);
    };
  }

  /** Attaches more keys to the lease. */
  attach(from: number, count: number): void {
    const success = Array.from({ length: count }, (_, at) => ({
      requestPut: { key: bytes(`a/${from + at}`), lease: LEASE },
    }));
    this.auth.mustCall("ann", KV.Txn, encodeTxnRequest({ success }));
  }

  /** Runs until `isDone`. Returns the most keys examined in one event-loop iteration. */
  maxPerIteration(isDone: () => boolean): number {
    let maxPerIteration = 0;
    const poll = (): boolean => {
      maxPerIteration = Math.max(maxPerIteration, this.#examined);
      this.#examined = 0;
      return isDone();
    };
    assert.ok(this.auth.served.world.runUntil(poll, LIMIT_MS));
    return maxPerIteration;
  }

  /**
   * Calls a method as `user`, asserts the per-iteration limit, and returns the error text or "".
   */
  callAs(user: string, path: string, request: Uint8Array): string {
    this.#examined = 0;
    const call = this.auth.served.call(path, request, new FakeUnary(this.auth.metadata(user)));
    const maxPerIteration = this.maxPerIteration(() => call.isDone);
    assert.ok(
      maxPerIteration <= MAX_KEYS_PER_ITERATION,
      `${path} as ${user}: ${maxPerIteration} keys in one iteration`,
    );
    return call.error?.message ?? "";
  }
}

test("permissions on a lease's keys are checked in slices, and cached for existing keys", () => {
  const member = new CountingMember();
  for (let from = 0; from < KEYS; from += KEYS_PER_TXN) {
    member.attach(from, KEYS_PER_TXN);
    // Only the newly attached keys may be checked, not those already on the lease.
    const maxPerIteration = member.maxPerIteration(() => true);
    assert.ok(maxPerIteration <= 10 * KEYS_PER_TXN, `${maxPerIteration} keys after ${from}`);
  }
  const put = encodePutRequest({ key: bytes("a"), lease: LEASE });
  const txn = encodeTxnRequest({ success: [{ requestPut: { key: bytes("a"), lease: LEASE } }] });
  assert.equal(member.callAs("bo", KV.Put, put), "");
  // Adding a role changes the auth revision, which invalidates the cached checks.
  const addRole = (name: string): void =>
    member.auth.mustCall("root", Auth.RoleAdd, encodeAuthRoleAddRequest({ name }));
  addRole("one");
  assert.equal(member.callAs("ann", KV.Txn, txn), "");
  addRole("two");
  const ttls: number[] = [];
  const keepAlive = new FakeStream(
    (message) => ttls.push(decodeLeaseKeepAliveResponse(message.slice()).ttl),
    member.auth.metadata("bo"),
  );
  const renewal = encodeLeaseKeepAliveRequest({ id: LEASE });
  member.auth.served.open(Lease.LeaseKeepAlive, keepAlive).onMessage(renewal, 0, renewal.length);
  assert.ok(member.maxPerIteration(() => ttls.length > 0) <= MAX_KEYS_PER_ITERATION);
  assert.deepEqual(ttls, [1e6]);
  addRole("three");
  const revoke = encodeLeaseRevokeRequest({ id: LEASE });
  member.auth.put("root", "secret", { lease: LEASE });
  for (const request of [put, put]) {
    assert.equal(member.callAs("bo", KV.Put, request), "etcdserver: permission denied");
  }
  assert.equal(member.callAs("ann", Lease.LeaseRevoke, revoke), "etcdserver: permission denied");
  member.auth.put("root", "secret");
  member.auth.mustCall("ann", Lease.LeaseRevoke, revoke);
  assert.equal(member.auth.served.member.mvcc.index.liveCount, 1);
});
