// What a member does once another program has deleted or moved its files.

import assert from "node:assert/strict";
import { test } from "node:test";
import { FILES_DELETED_ERROR } from "../../src/server/replication/internal-error.ts";
import { Errors } from "../../src/wire/errors.ts";
import { encodePutRequest, encodeRangeRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { decodeSnapshotResponse } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import type { HttpRequest } from "../../src/wire/rpc.ts";
import { NO_CONNECTION_ERROR } from "../../src/wire/status.ts";
import { FakeStream } from "../support/fake-call.ts";
import type { MemberApi } from "./member-api.ts";
import { TestCluster } from "./test-cluster.ts";

const NOTICED_WITHIN_MS = 5000;
const key = Buffer.from("a-key");
const PUT = encodePutRequest({ key });

async function probe(api: MemberApi, path: string): Promise<number> {
  const request = { method: "GET", path, query: new URLSearchParams() } as HttpRequest;
  return (await api.health.handle(request))!.status;
}

for (const path of ["/data", "/data/member/wal", "/data/member/snap/db"]) {
  test(`the only member rejects writes and is not ready once ${path} is deleted`, async () => {
    const cluster = TestCluster.started({ size: 1, status: true });
    const api = cluster.api(1);
    cluster.diskOf(1).remove(path);
    cluster.world.runFor(NOTICED_WITHIN_MS);
    assert.equal(api.call(Paths.KV.Put, PUT).error, FILES_DELETED_ERROR);
    assert.equal(api.call(Paths.KV.Range, encodeRangeRequest({ key })).error, FILES_DELETED_ERROR);
    assert.ok(api.call(Paths.KV.Range, encodeRangeRequest({ key, serializable: true })).response);
    assert.equal(await probe(api, "/readyz"), 503);
    assert.equal(await probe(api, "/livez"), 200, "a restart would destroy the data");
    cluster.world.runFor(600_000);
    assert.ok(!api.member.status.isLeader);
    assert.match(
      (await cluster.status.run()).out,
      /^CRITICAL: m1's database or WAL has been deleted/,
    );
  });
}

for (const role of ["follower", "leader"]) {
  test(`a ${role} whose files are deleted counts toward no quorum`, () => {
    const cluster = TestCluster.started({ size: 3 });
    const member = role === "leader" ? cluster.leader! : cluster.followers[0]!;
    cluster.diskOf(member).remove("/data");
    cluster.world.runFor(NOTICED_WITHIN_MS);
    assert.equal(cluster.api(member).call(Paths.KV.Put, PUT).error, NO_CONNECTION_ERROR);
    const leader = cluster.leader!;
    assert.notEqual(leader, member);
    assert.ok(cluster.api(leader).complete(Paths.KV.Put, PUT).response);

    cluster.kill(cluster.numberOf(cluster.followers.find((one) => one !== member)!));
    const put = cluster.api(leader).call(Paths.KV.Put, PUT);
    cluster.world.runFor(30_000);
    assert.equal(put.response, undefined, "it has acknowledged an entry");
    assert.equal(cluster.leader, undefined, "it has voted");
  });
}

test("a member whose directory was moved keeps serving", () => {
  const cluster = TestCluster.started({ size: 1 });
  cluster.diskOf(1).rename("/data", "/elsewhere");
  cluster.world.runFor(2 * NOTICED_WITHIN_MS);
  assert.ok(cluster.api(1).complete(Paths.KV.Put, PUT).response);
  assert.ok(cluster.member(1).additions.local.report().filesDeleted);
});

test("after all files are deleted, watches end, and root can log in and save a snapshot", () => {
  const cluster = TestCluster.started({ size: 3, auth: true });
  const { auth } = cluster;
  const watch = auth.watch("ann", { key });
  for (const at of [1, 2, 3]) cluster.diskOf(at).remove("/data");
  assert.equal(auth.put("ann", "a-key", { value: Buffer.from("the last write") }), "");
  cluster.world.runFor(NOTICED_WITHIN_MS);
  assert.equal(watch.call.error, FILES_DELETED_ERROR);
  assert.equal(auth.logIn("ann", "ann-password"), FILES_DELETED_ERROR.message);
  assert.equal(auth.logIn("root", "wrong"), Errors.AuthFailed.message);

  const token = auth.logIn("root", "root-password");
  const blobs: Buffer[] = [];
  const download = new FakeStream(
    (message) => blobs.push(Buffer.from(decodeSnapshotResponse(message).blob)),
    { token },
  );
  auth.served.callServerStream(Paths.Maintenance.Snapshot, new Uint8Array(0), download);
  cluster.world.runFor(1000);
  assert.equal(download.error, undefined);
  assert.ok(Buffer.concat(blobs).includes("the last write"));
});
