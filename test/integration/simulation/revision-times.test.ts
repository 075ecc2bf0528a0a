// Tests that a member dates revisions by the cluster's history, and not by its own progress.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  decodeRevisionAtResponse,
  encodeRevisionAtRequest,
} from "../../../src/wire/generated/messages/quorate.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { SimCall } from "../../simulation/cluster/sim-call.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

test("the samples of a member that was lagging still enclose the cluster's revision", () => {
  const cluster = TestCluster.started({ size: 3 });
  const { world } = cluster;
  const leader = cluster.leader!;
  const follower = cluster.running.find((member) => member !== leader)!;
  world.runFor(30_000);
  // The follower stops applying entries, but still counts its leader as active.
  cluster.diskOf(follower).hang();
  cluster.putMany(leader, 5);
  assert.ok(cluster.awaitResponses());
  world.runFor(1000);
  const [atMs, expected] = [world.nowMs, leader.mvcc.currentRevision];
  world.runFor(15_000);
  assert.ok(follower.status.hasActiveLeader && follower.mvcc.currentRevision < expected);
  cluster.diskOf(follower).resume();
  world.runFor(30_000);

  const call = new SimCall(() => {});
  const request = encodeRevisionAtRequest({ ageMs: Math.round(world.nowMs - atMs) });
  cluster.api(follower).call(Paths.Admin.RevisionAt, request, call);
  assert.ok(cluster.until(() => call.isDone));
  const { revision, nextRevision } = decodeRevisionAtResponse(call.response!);
  assert.deepEqual([revision, nextRevision], [expected - 5, expected]);
});
