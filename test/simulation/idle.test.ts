// What an idle cluster does in a minute. Its CPU time is almost proportional to these counts,
// because every wakeup begins with cold caches.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "./test-cluster.ts";

const MINUTE_MS = 60_000;

interface Activity {
  /** The distinct times at which a timer has fired. */
  readonly wakeups: Set<number>;
  /** By the last part of their path. */
  readonly requests: Record<string, number>;
  messages: number;
}

/** Records what a member does from now on. */
function record({ world }: TestCluster, id: bigint): Activity {
  const activity: Activity = { wakeups: new Set(), requests: {}, messages: 0 };
  const { clock } = world.machine(id);
  const network = world.network.networkOf(id)!;
  const after = clock.after.bind(clock);
  const request = network.request.bind(network);
  const send = network.send.bind(network);
  clock.after = (delayMs, task) =>
    after(delayMs, () => {
      activity.wakeups.add(world.nowMs);
      task();
    });
  network.request = (url, peerRequest, done) => {
    const name = peerRequest.path.split("/").at(-1)!;
    activity.requests[name] = (activity.requests[name] ?? 0) + 1;
    request(url, peerRequest, done);
  };
  network.send = (messages) => {
    activity.messages += messages.length;
    send(messages);
  };
  return activity;
}

function settledCluster(): TestCluster {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.world.runFor(MINUTE_MS);
  return cluster;
}

test("an idle cluster does little more than send and answer heartbeats", () => {
  const cluster = settledCluster();
  const [leader, follower] = [record(cluster, 1n), record(cluster, 2n)];
  cluster.world.runFor(MINUTE_MS);
  // Raft needs 600 ticks, and one message to or from each follower per tick. Each member also
  // confirms six samples of its revision, with one exchange between the leader and each follower
  // that is involved.
  assert.deepEqual([leader.messages, follower.messages], [1200 + 24, 600 + 12]);
  // Ten of each member's probes are large, to detect a wrong MTU.
  assert.deepEqual(leader.requests, { Probe: 50, Report: 12, Checksums: 2, version: 2 });
  assert.deepEqual(follower.requests, { Probe: 90, Report: 12, Checksums: 2 });
  for (const { wakeups } of [leader, follower]) assert.ok(wakeups.size < 850, `${wakeups.size}`);
});

test("a link is probed every second again as soon as a heartbeat is late", () => {
  const cluster = settledCluster();
  const { world } = cluster;
  for (const id of [2n, 3n]) world.machine(id).pause(200);
  const leader = record(cluster, 1n);
  world.runFor(10_000);
  assert.ok(leader.requests["Probe"]! >= 18, `${leader.requests["Probe"]}`);
});

test("checksums are compared within one interval after a write", () => {
  const cluster = settledCluster();
  const leader = record(cluster, 1n);
  for (let round = 1; round <= 3; round++) {
    cluster.put(cluster.member(1), "a", `${round}`);
    cluster.world.runFor(10_000);
    assert.equal(leader.requests["Checksums"], 2 * round);
  }
});
