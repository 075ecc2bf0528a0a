// @isolate because it measures the heap, which garbage from other test files would distort.

import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes } from "../../../test/simulation/features/auth.ts";
import { startMemberWithAuth, startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { heldBytes } from "../../../test/support/held-bytes.ts";
import {
  EMPTY_LEASE_ALLOWANCE,
  tooManyEmptyLeases,
} from "../../server/admission/empty-lease-limit.ts";
import { EMPTY_LEASE_BYTES } from "../../server/admission/memory-admission.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseRevokeRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { encodeLockRequest } from "../../wire/generated/messages/v3lock.ts";
import { Paths } from "../../wire/generated/services.ts";

const { LeaseGrant, LeaseRevoke } = Paths.Lease;
const grantOf = (id: number): Uint8Array => encodeLeaseGrantRequest({ id: BigInt(id), ttl: 9e9 });

test("a user who hoards empty leases is rejected, and other users are not", () => {
  const authMember = startMemberWithAuth();
  const { member, world } = authMember.served;
  authMember.addUser("mallory", "password", undefined, "root");
  authMember.logIn("mallory", "password");
  member.memory.maxEmptyLeases = 10;
  for (let id = 1; id <= 10; id++) authMember.mustCall("mallory", LeaseGrant, grantOf(id));

  // Grants that are still in flight count too.
  const calls = Array.from({ length: 1000 }, (_, at) =>
    authMember.served.call(
      LeaseGrant,
      grantOf(100 + at),
      new FakeUnary(authMember.metadata("mallory")),
    ),
  );
  assert.ok(world.runUntil(() => calls.every(({ isDone }) => isDone), 60_000));
  assert.equal(member.state.leases.count, 10 + EMPTY_LEASE_ALLOWANCE);
  assert.equal(
    authMember.callForError("mallory", LeaseGrant, grantOf(0)),
    tooManyEmptyLeases.message,
  );

  for (let id = 2000; id < 2010 + EMPTY_LEASE_ALLOWANCE; id++) {
    authMember.mustCall("ann", LeaseGrant, grantOf(id));
    assert.equal(authMember.put("ann", `a${id}`, { lease: BigInt(id) }), "");
  }

  authMember.mustCall("mallory", LeaseRevoke, encodeLeaseRevokeRequest({ id: 100n }));
  authMember.mustCall("mallory", LeaseGrant, grantOf(0));
  assert.equal(
    authMember.callForError("mallory", LeaseGrant, grantOf(0)),
    tooManyEmptyLeases.message,
  );
});

test("the estimated size of an empty lease matches the measured heap", () => {
  const { member } = startSingleMember();
  const count = 10_000;
  const beforeBytes = heldBytes();
  for (let id = 1; id <= count; id++) member.state.leases.grant(BigInt(id), 9e9);
  const leaseBytes = (heldBytes() - beforeBytes) / count;
  assert.equal(member.state.leases.emptyCount, count);
  const isClose = leaseBytes <= EMPTY_LEASE_BYTES && leaseBytes >= EMPTY_LEASE_BYTES / 4;
  assert.ok(isClose, `measured ${leaseBytes} bytes`);
});

test("the leases that Lock and Campaign grant count like any others", () => {
  const authMember = startMemberWithAuth();
  const { member } = authMember.served;
  member.memory.maxEmptyLeases = 0;
  const before = member.usage.clients.totalWrites;
  authMember.mustCall("ann", Paths.Lock.Lock, encodeLockRequest({ name: bytes("a") }));
  assert.equal(member.usage.clients.totalWrites - before, 2, "one grant and one transaction");
  for (let id = 1; id <= EMPTY_LEASE_ALLOWANCE; id++)
    authMember.mustCall("ann", LeaseGrant, grantOf(id));
  for (const path of [Paths.Lock.Lock, Paths.Election.Campaign]) {
    // The name is the first field of both requests.
    const request = encodeLockRequest({ name: bytes("another") });
    assert.equal(authMember.callForError("ann", path, request), tooManyEmptyLeases.message);
  }
});
