// Regression tests for bugs that small limits found. They use the real limits, to show that the
// bugs could occur in production.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "./test-cluster.ts";
import { WatchClient } from "./watch/watch-client.ts";

test("12,000 lagging watchers on a stream that blocks and drains get each event once", () => {
  const cluster = TestCluster.started({ size: 1 });
  const { member, methods } = cluster.api(1);
  const client = new WatchClient(member, methods);
  const watches = Array.from({ length: 12_000 }, () => client.watch({ key: Buffer.from("k") }));
  cluster.world.runFor(100);
  client.call.readsImmediately = false;
  for (let count = 0; count < 2; count++) {
    cluster.put(member, "k", "v".repeat(500));
    cluster.world.runFor(100);
  }
  while (client.call.queuedBytes > 0) {
    client.call.read(Number.POSITIVE_INFINITY);
    cluster.world.runFor(100);
  }
  for (const { received } of watches) {
    const events = received.flatMap(({ response }) => response.events);
    assert.equal(events.map(({ kv }) => kv!.modRevision).join(), "2,3");
  }
});

test("a member restarts with a database that is megabytes ahead of the WAL's commit index", () => {
  const cluster = TestCluster.started({ size: 3 });
  cluster.elect(1);
  for (let at = 0; at < 300; at++) cluster.put(cluster.member(1), `large${at}`, "v".repeat(10_000));
  assert.ok(cluster.awaitResponses());
  const { backend, status } = cluster.member(1);
  const { revision, appliedIndex } = status;
  assert.ok(cluster.until(() => backend.durableAppliedIndex >= appliedIndex));
  // A new commit index is written only with the next entries, so the kill loses it.
  cluster.kill(1);
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.member(1).status.revision, revision);
});
