// A peer can be faulty, run another version, or not be a member at all. Whatever it sends over the
// peer HTTP endpoints must not stop a member. The simulator fails on any uncaught exception.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PEER_RPC_PREFIX } from "../../../src/server/peer-rpc.ts";
import { idText } from "../../../src/state/members.ts";
import { encodeEventsRequest } from "../../../src/wire/generated/messages/quorate.ts";
import { PEER_METHODS } from "../../../src/wire/generated/peer-methods.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeUnary } from "../../support/fake-call.ts";

const FIELDS = ["revision", "watched", "etcdserver", "etcdcluster", "hash", "header", "id", "name"];
const VALUES = ["null", "-1", "2.5", "1e999", '"x"', "[null]", '{"toString":1,"valueOf":1}'];
/** The varints of 2^63 - 1, of -2^63 and of -1. */
const EXTREME_VARINTS = ["ffffffffffffffff7f", "80808080808080808001", "ffffffffffffffffff01"];
/** The tags of the integer fields 1 to 4. */
const TAGS = ["08", "10", "18", "20"];
const BODIES = [
  ...EXTREME_VARINTS.map((varint) => Buffer.from(TAGS.map((tag) => tag + varint).join(""), "hex")),
  Buffer.alloc(0),
  Buffer.of(0x0a, 0xff),
  Buffer.alloc(16, 0xff),
  ...VALUES.map((value) => Buffer.from(value)),
  ...VALUES.map((value) => Buffer.from(`{${FIELDS.map((name) => `"${name}":${value}`)}}`)),
];
const PATHS = [
  ...[
    "/version",
    "/members",
    "/members/hashkv",
    "/members/promote/",
    "/leases",
    "/leases/internal",
  ],
  "/quorate/leases",
  ...[...Object.keys(PEER_METHODS), "constructor"].map((name) => PEER_RPC_PREFIX + name),
];

test("a member responds to every malformed peer request", () => {
  const cluster = TestCluster.started({ size: 1 });
  const { id, clusterId } = cluster.member(1);
  const headers = { "x-etcd-cluster-id": idText(clusterId), "x-raft-to": idText(id) };
  let pendingCount = 0;
  for (const path of PATHS) {
    for (const query of ["", "?member=%&index=-1", "?member=1e3&index=0.5", "9".repeat(30)]) {
      for (const method of ["GET", "POST"] as const) {
        for (const body of BODIES) {
          pendingCount++;
          cluster
            .member(1)
            .peerRequests.handle({ method, path: path + query, headers, body }, ({ status }) => {
              assert.notEqual(status, 500, `${method} ${path}${query}: ${body}`);
              pendingCount--;
            });
        }
      }
    }
  }
  assert.ok(cluster.until(() => pendingCount === 0));
});

test("a member keeps serving while a peer sends malformed responses", () => {
  const cluster = TestCluster.started({ size: 3 });
  const member = cluster.leader!;
  const peerNumber = (cluster.numberOf(member) % 3) + 1;
  const request = encodeEventsRequest({ memberId: cluster.member(peerNumber).id });
  const { methods } = cluster.api(member);
  const headers = {
    "x-etcd-cluster-id": idText(member.clusterId),
    "x-server-from": idText(cluster.member(peerNumber).id),
  };
  for (const body of BODIES) {
    const network = cluster.world.network.networkOf(BigInt(peerNumber))!;
    network.serveRequests((_, respond) => respond({ status: 200, headers, body }));
    cluster.putMany(member, 3);
    cluster.world.runFor(11_000);
    for (const path of [Paths.Admin.Status, Paths.Admin.Events]) {
      const [method, call] = [methods.get(path), new FakeUnary()];
      assert.ok(method?.kind === "unary");
      method.handle(call, request, 0, path === Paths.Admin.Events ? request.length : 0);
      assert.ok(cluster.until(() => call.isDone));
    }
  }
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
});
