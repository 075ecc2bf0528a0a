import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../test/simulation/test-cluster.ts";
import { encodeMemberUpdateRequest } from "../wire/generated/messages/rpc-cluster.ts";
import { encodePutRequest } from "../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../wire/generated/services.ts";

test("a write or membership change that waits for a leader is dropped if its client leaves", () => {
  const cluster = TestCluster.started({ size: 3 });
  const api = cluster.api(1);
  const { member } = api;
  for (const other of [2n, 3n]) cluster.world.machine(other).pause(4000);
  assert.ok(cluster.until(() => !member.status.hasLeader));
  const put = (key: string) => api.call(Paths.KV.Put, encodePutRequest({ key: Buffer.from(key) }));
  const { id, peerUrls } = member.state.members.find(member.id)!;
  const update = encodeMemberUpdateRequest({ id, peerURLs: [...peerUrls, "http://other:2380"] });
  put("abandoned").isCanceled = true;
  api.call(Paths.Cluster.MemberUpdate, update).isCanceled = true;
  const awaited = put("awaited");
  cluster.world.runFor(7000);
  assert.ok(awaited.response !== undefined, awaited.error?.message);
  assert.equal(cluster.read(member, "abandoned"), undefined);
  assert.deepEqual(member.state.members.find(id)!.peerUrls, peerUrls);
});
