// There can be a million leases, so no request may visit all of them in one event-loop iteration.

import assert from "node:assert/strict";
import { test } from "node:test";
import { decodeWritersResponse } from "../../../src/wire/generated/messages/quorate.ts";
import {
  decodeLeaseLeasesResponse,
  encodeLeaseRevokeRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeUnary } from "../../support/fake-call.ts";
import { startMemberWithAuth } from "../test-cluster.ts";

const LEASES = 40_000;
/** A slice has up to eight steps, and a step visits up to 4,000 leases. */
const MAX_LEASES_PER_ITERATION = 33_000;
const LIMIT_MS = 60_000;

test("requests that scan all leases do so in slices", () => {
  const authMember = startMemberWithAuth();
  const { leases } = authMember.served.member.state;
  for (let at = 1; at <= LEASES; at++) leases.grant(BigInt(at), 1000 + ((at * 7919) % LEASES));
  let visited = 0;
  const all = leases.all.bind(leases);
  leases.all = function* () {
    for (const lease of all()) {
      visited++;
      yield lease;
    }
  };
  const invoke = (user: string, path: string): Uint8Array => {
    visited = 0;
    const call = authMember.served.call(
      path,
      new Uint8Array(0),
      new FakeUnary(authMember.metadata(user)),
    );
    const poll = (): boolean => {
      assert.ok(visited <= MAX_LEASES_PER_ITERATION, `${path}: ${visited} leases in one iteration`);
      visited = 0;
      return call.isDone;
    };
    assert.ok(poll() || authMember.served.world.runUntil(poll, LIMIT_MS));
    return call.response!;
  };
  for (const user of ["root", "ann"]) {
    const listed = decodeLeaseLeasesResponse(invoke(user, Paths.Lease.LeaseLeases)).leases;
    assert.equal(listed.length, LEASES);
    const ttls = listed.map(({ id }) => leases.find(id)!.ttl);
    assert.deepEqual(
      ttls,
      ttls.toSorted((a, b) => a - b),
    );
  }
  authMember.put("root", "a", { lease: 7n });
  authMember.put("root", "b", { lease: 9n });
  authMember.mustCall("root", Paths.Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: 8n }));
  const writers = decodeWritersResponse(invoke("root", Paths.Admin.Writers));
  assert.deepEqual([writers.leaseCount, writers.emptyLeaseCount], [LEASES - 1, LEASES - 3]);
  invoke("root", Paths.Admin.Usage);
});
