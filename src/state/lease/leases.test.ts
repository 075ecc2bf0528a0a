import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { Bucket, MetaKey, uint64Bytes } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeClusterVersionSetRequest } from "../../wire/generated/messages/membership.ts";
import {
  encodeLeaseCheckpointRequest,
  type LeaseCheckpointRequestInit,
} from "../../wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";

/** Returns the attached keys of each lease, by lease ID. */
function attached(s: AppliedState): Record<string, string[]> {
  return Object.fromEntries(
    [...s.state.leases.all()].map((lease) => [String(lease.id), s.state.keysOf(lease)]),
  );
}

function checkpoint(s: AppliedState, id: bigint, remainingTTL: number): void {
  const request = encodeLeaseCheckpointRequest({ checkpoints: [{ id, remainingTTL }] });
  s.apply(RequestField.LeaseCheckpoint, request);
}

test("a grant needs a valid TTL and an unused ID, and short TTLs are raised to the minimum", () => {
  const s = new AppliedState({ minLeaseTtl: 5 });
  const ttlOf = (id: bigint, ttl: number): number => s.grant(id, ttl).leaseTtl;
  assert.deepEqual([ttlOf(1n, 10), ttlOf(2n, 1), ttlOf(3n, 0), ttlOf(4n, -7)], [10, 5, 5, 5]);
  assert.equal(s.grant(5n, 9_000_000_000).error, null);
  assert.equal(s.grant(6n, 9_000_000_001).error, Errors.LeaseTTLTooLarge);
  assert.equal(s.grant(1n, 10).error, Errors.LeaseExist);
  assert.equal(s.grant(0n, 10).error, Errors.LeaseNotFound);
  assert.equal(s.grant(-1n, 10).leaseId, -1n);
  assert.equal(s.state.mvcc.currentRevision, 1);
});

test("a key belongs to the lease of its last put", () => {
  const s = new AppliedState();
  for (const id of [1n, 2n]) s.grant(id);
  for (const key of ["b", "a", "c", "d"]) s.put(key, "", { lease: 1n });
  s.put("a", "");
  s.put("b", "", { lease: 2n });
  s.put("c", "other", { lease: 1n });
  s.put("c", "kept", { ignoreLease: true });
  s.delete("d");
  assert.deepEqual(attached(s), { 1: ["c"], 2: ["b"] });
  s.put("d", "");
  assert.deepEqual(attached(s), { 1: ["c"], 2: ["b"] });
  assert.deepEqual(attached(s.restarted()), { 1: ["c"], 2: ["b"] });
});

test("a key whose lease is missing continues without a lease", () => {
  const s = new AppliedState();
  s.grant(9n);
  s.put("a", "1", { lease: 9n });
  // A database restored from a backup of an old version may be in this state.
  s.store.delete(Bucket.lease, uint64Bytes(9n));
  const later = s.restarted();
  assert.equal(later.put("a", "2", { ignoreLease: true }).error, null);
  assert.equal(later.txn({ success: [{ requestPut: { key: bytes("a") } }] }).error, null);
  assert.deepEqual(attached(later), {});
});

test("revoking a lease deletes its keys in order under one revision", () => {
  const deleted: string[][] = [];
  const s: AppliedState = new AppliedState({
    onChanges: ({ count, slots, tombstones }) => {
      if (tombstones[0] !== true) return;
      deleted.push(slots.slice(0, count).map((slot) => s.state.mvcc.index.keyOf(slot)));
    },
  });
  s.grant(1n);
  s.grant(2n);
  for (const key of ["\xff", "b", "a\0", "a"]) s.put(key, "", { lease: 1n });
  const outcome = s.revoke(1n);
  assert.equal(outcome.revision, 6);
  assert.deepEqual(deleted, [["a", "a\0", "b", "\xff"]]);
  assert.deepEqual(s.keys(), []);
  assert.equal(s.revoke(1n).error, Errors.LeaseNotFound);
  assert.equal(s.revoke(2n).revision, 6);
  assert.equal(s.store.get(Bucket.lease, uint64Bytes(1n)), undefined);
  assert.deepEqual(attached(s.restarted()), {});
});

test("checkpoints are persisted only once the cluster version is 3.6", () => {
  const s = new AppliedState();
  s.grant(1n, 100);
  checkpoint(s, 1n, 30);
  checkpoint(s, 7n, 30);
  assert.equal(s.state.leases.find(1n)?.remainingTtl, 30);
  assert.equal(s.restarted().state.leases.find(1n)?.remainingTtl, 0);
  s.apply(RequestField.ClusterVersionSet, encodeClusterVersionSetRequest({ ver: "3.6.0" }));
  checkpoint(s, 1n, 20);
  assert.equal(s.restarted().state.leases.find(1n)?.remainingTtl, 20);
});

test("private checkpoints stay valid only while every leader is a Quorate member", () => {
  const s = new AppliedState();
  const remaining = (from: AppliedState): number =>
    from.state.leases.remainingSeconds(from.state.leases.find(1n)!);
  // Without a request, this applies the empty entry that starts a term.
  const apply = (to: AppliedState, term: number, request?: LeaseCheckpointRequestInit): void => {
    if (request === undefined) to.applyEntry(to.state.appliedIndex + 1, term, new Uint8Array(0));
    else to.apply(RequestField.LeaseCheckpoint, encodeLeaseCheckpointRequest(request), term);
  };
  const checkpoints = [{ id: 1n, remainingTTL: 30 }];
  s.grant(1n, 100);
  apply(s, 2);
  apply(s, 2, { quorateTerm: 2, quorateCheckpoints: checkpoints });
  assert.equal(remaining(s), 30);
  apply(s, 3);
  apply(s, 3, { quorateTerm: 3 });
  assert.deepEqual([remaining(s), remaining(s.restarted())], [30, 30]);
  apply(s, 4);
  assert.equal(remaining(s), 30, "the leader of term 3 was Quorate");
  apply(s, 5);
  assert.deepEqual(
    [remaining(s), remaining(s.restarted())],
    [100, 100],
    "the leader of term 4 was etcd",
  );
  apply(s, 5, { quorateTerm: 4, quorateCheckpoints: checkpoints });
  assert.equal(remaining(s), 100, "a deposed leader's checkpoint must be ignored");
  apply(s, 5, { quorateTerm: 5, quorateCheckpoints: checkpoints });
  assert.equal(remaining(s), 30);
  apply(s, 5, { quorateTerm: 4, quorateCheckpoints: [{ id: 1n, remainingTTL: 0 }] });
  assert.equal(remaining(s), 100, "a deposed leader's reset still applies");
  apply(s, 5, { quorateTerm: 5, quorateCheckpoints: checkpoints });
  // Simulate etcd running on this database, where it would ignore our private lease resets.
  const store = s.store.copy();
  store.put(Bucket.meta, MetaKey.consistentIndex, uint64Bytes(99));
  const later = new AppliedState({}, store);
  apply(later, 5, {});
  assert.deepEqual([remaining(later), remaining(later.restarted())], [100, 100]);
});

test("at startup, short TTLs are raised and keys whose lease is missing are kept", () => {
  const s = new AppliedState({ minLeaseTtl: 2 });
  s.grant(1n, 3);
  s.grant(2n, 3);
  s.put("a", "1", { lease: 2n });
  s.store.delete(Bucket.lease, uint64Bytes(2n));
  const warnings: string[] = [];
  const log = {
    debug() {},
    info() {},
    warn: (message: string) => void warnings.push(message),
    error() {},
    named: () => log,
  };
  const restarted = s.restarted({ minLeaseTtl: 9, log });
  assert.equal(restarted.state.leases.find(1n)?.ttl, 9);
  assert.equal(restarted.value("a"), "1");
  assert.equal(warnings.length, 1);
});

test("the listener is called for every change", () => {
  const s = new AppliedState();
  const events: string[] = [];
  s.state.leases.listener = {
    granted: ({ id }) => void events.push(`granted ${id}`),
    revoked: ({ id }) => void events.push(`revoked ${id}`),
    checkpointed: ({ id, remainingTtl }) => void events.push(`checkpointed ${id} ${remainingTtl}`),
  };
  s.grant(1n);
  s.grant(1n);
  checkpoint(s, 1n, 4);
  s.revoke(1n);
  s.revoke(1n);
  assert.deepEqual(events, ["granted 1", "checkpointed 1 4", "revoked 1"]);
});

test("a put in a transaction with an unknown lease fails the whole transaction", () => {
  const s = new AppliedState();
  s.grant(1n);
  const outcome = s.txn({
    success: [
      { requestPut: { key: bytes("a"), lease: 1n } },
      { requestTxn: { success: [{ requestPut: { key: bytes("b"), lease: 2n } }] } },
    ],
  });
  assert.equal(outcome.error, Errors.LeaseNotFound);
  assert.deepEqual(s.keys(), []);
  assert.deepEqual(attached(s), { 1: [] });
});
