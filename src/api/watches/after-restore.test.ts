// A restore can move the revision backward, so a watch that resumes in the future must be canceled.

import assert from "node:assert/strict";
import { test } from "node:test";
import { readFile } from "../../../test/simulation/corruption.ts";
import { addStandby, backupOf, restoreMember } from "../../../test/simulation/restoring.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream } from "../../../test/support/fake-call.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
  type WatchResponse,
} from "../../wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../wire/generated/services.ts";

function restored(size: number, bumpRevision = 0, bytes = backupOf(20).bytes): TestCluster {
  const cluster = new TestCluster({ size });
  for (let at = 1; at <= size; at++) {
    const { machine } = cluster.node(at);
    restoreMember(cluster.world, machine, { bytes }, cluster.optionsOf(at), { bumpRevision });
  }
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  return cluster;
}

/** Starts a watch `lead` revisions after the member's own, and returns what has become of it. */
function watch(cluster: TestCluster, at: number, lead: number, meanwhile = () => {}): string {
  const responses: WatchResponse[] = [];
  const call = new FakeStream((bytes) => responses.push(decodeWatchResponse(bytes)));
  const startRevision = cluster.member(at).status.revision + lead;
  const bytes = encodeWatchRequest({ createRequest: { key: Buffer.from("k"), startRevision } });
  cluster.api(at).open(Paths.Watch.Watch, call).onMessage(bytes, 0, bytes.length);
  meanwhile();
  assert.ok(cluster.until(() => responses.length > 0 || call.error !== undefined));
  if (call.error !== undefined) return call.error.message;
  assert.ok(responses[0]!.created && !responses[0]!.canceled);
  const canceled = responses.find((response) => response.canceled);
  if (canceled === undefined) return "open";
  assert.equal(canceled.compactRevision, cluster.member(at).status.revision);
  return "compacted";
}

test("without a restore, a watch may start at any future revision", () => {
  assert.equal(watch(TestCluster.started({ size: 1 }), 1, 1e12), "open");
});

test("after a restore without a bump, a watch may start at the next revision at most", () => {
  const cluster = restored(1);
  assert.equal(cluster.member(1).status.revision, 21);
  assert.deepEqual([watch(cluster, 1, 1), watch(cluster, 1, 2)], ["open", "compacted"]);
  cluster.restart(1);
  addStandby(cluster, 2);
  assert.equal(watch(cluster, 1, 2), "compacted", "after a restart");
  cluster.world.runFor(6000);
  const { leader } = cluster;
  leader!.cluster.promotion.promote(cluster.member(2).id, () => {});
  assert.ok(cluster.until(() => !cluster.member(2).status.isLearner));
  assert.equal(watch(cluster, 2, 2), "compacted", "on a member that was added later");
});

test("after a restore with a bump, only a watch from a far higher bump is canceled", () => {
  const cluster = restored(1, 1e9);
  assert.deepEqual([watch(cluster, 1, 100_000), watch(cluster, 1, 1e13)], ["open", "compacted"]);
  cluster.world.runFor(5000);
  cluster.stop(1);
  const again = restored(1, 0, new Uint8Array(readFile(cluster.diskOf(1))));
  assert.equal(watch(again, 1, 2), "compacted", "the bump belongs to an earlier restore");
});

test("a lagging member judges a watch by the revision that a quorum confirms", () => {
  const cluster = restored(3);
  cluster.elect(1);
  const { network } = cluster.world;
  network.isolate(3n);
  cluster.putMany(cluster.member(1), 5);
  assert.ok(cluster.awaitResponses());
  assert.equal(cluster.member(3).status.revision, 21);
  assert.equal(
    watch(cluster, 3, 6, () => network.heal()),
    "open",
  );
  network.isolate(3n);
  assert.equal(watch(cluster, 3, 6), "etcdserver: request timed out");
});
