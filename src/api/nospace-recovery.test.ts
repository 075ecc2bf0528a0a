// The standard NOSPACE recovery script must still work if auto-maintenance has already compacted:
//
//   rev=…; etcdctl compact $rev; etcdctl defrag; etcdctl alarm disarm

import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../test/simulation/test-cluster.ts";
import { encodeCompactionEntry } from "../wire/generated/messages/quorate.ts";
import { decodePutResponse, encodePutRequest } from "../wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../wire/generated/messages/rpc-lease.ts";
import { decodeDefragmentResponse } from "../wire/generated/messages/rpc-maintenance.ts";
import {
  decodeCompactionResponse,
  encodeCompactionRequest,
} from "../wire/generated/messages/rpc-txn.ts";
import { encodeLockRequest } from "../wire/generated/messages/v3lock.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import type { RpcError } from "../wire/status.ts";

const COMPACT = "/etcdserverpb.KV/Compact";
const DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment";
const EMPTY = new Uint8Array(0);

/** Creates a member with `count` revisions of a large key. */
function serverWithHistory(count: number) {
  const server = startSingleMember();
  const value = Buffer.alloc(4000, "v");
  for (let i = 0; i < count; i++) {
    const request = encodePutRequest({ key: Buffer.from("key"), value });
    server.invoke("/etcdserverpb.KV/Put", request, decodePutResponse);
  }
  return server;
}

function compactAsAutoMaintenance(
  { member, world }: ReturnType<typeof serverWithHistory>,
  revision: number,
): void {
  const body = encodeCompactionEntry({ revision, autoMaintenance: true });
  let isDone = false;
  const end = (error: RpcError | null): void => {
    assert.equal(error, null);
    isDone = true;
  };
  const settle = ({ error }: { error: RpcError | null }): void => end(error);
  const waiter = { settle, fail: end };
  member.admission.chain.writeInternal(RequestField.Compaction, body, waiter);
  assert.ok(world.runUntil(() => isDone, 60_000));
}

for (const physical of [false, true]) {
  test(`compact succeeds once at a revision already compacted by auto-maintenance (physical: ${physical})`, () => {
    const server = serverWithHistory(50);
    const { revision } = server.member.status;
    compactAsAutoMaintenance(server, revision);
    const request = encodeCompactionRequest({ revision, physical });
    const { header } = server.invoke(COMPACT, request, decodeCompactionResponse);
    assert.equal(header?.revision, revision);
    if (physical) assert.equal(server.member.state.compaction.current, undefined);
    assert.equal(
      server.invokeForError(COMPACT, request),
      "11 etcdserver: mvcc: required revision has been compacted",
    );
  });
}

test("defrag reclaims compacted space even when the disk is full", () => {
  const server = serverWithHistory(500);
  const { member } = server;
  server.world.machine(1n).disk.availableBytes = 1000;
  const request = encodeCompactionRequest({ revision: member.status.revision, physical: true });
  server.invoke(COMPACT, request, decodeCompactionResponse);
  const response = server.invoke(DEFRAGMENT, EMPTY, decodeDefragmentResponse);
  assert.deepEqual(response, { header: undefined });
  const { sizeBytes } = member.backend;
  assert.ok(sizeBytes < 150_000, `${sizeBytes} of 2 MB remain`);
});

test("a write over the quota is rejected only after the NOSPACE alarm is visible", () => {
  for (const [path, request] of [
    ["/etcdserverpb.KV/Put", encodePutRequest({ key: Buffer.from("key") })],
    ["/etcdserverpb.Lease/LeaseGrant", encodeLeaseGrantRequest({ ttl: 60 })],
    ["/v3lockpb.Lock/Lock", encodeLockRequest({ name: Buffer.from("name") })],
  ] as const) {
    const server = startSingleMember({ quotaBackendBytes: 1 });
    const call = server.call(path, request);
    assert.equal(call.isDone, false, `${path} ${call.error?.message}`);
    assert.ok(server.world.runUntil(() => call.isDone, 60_000));
    assert.match(call.error?.message ?? "", /database space exceeded/);
    assert.equal(server.member.status.alarms.length, 1, path);
    // Later requests fail immediately, because the alarm is already active.
    assert.equal(server.call(path, request).isDone, true, path);
  }
});
