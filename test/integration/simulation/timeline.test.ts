// The members of a new cluster must choose the same backup timeline. Otherwise a restore cannot
// combine their files, and fails unless the operator selects a timeline.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../simulation/test-cluster.ts";

const MEMBERS = [1, 2, 3];

function startCluster(seed: number, members: readonly number[]): TestCluster {
  const cluster = new TestCluster({ seed, size: MEMBERS.length, archive: true });
  for (const at of members) cluster.start(at);
  assert.ok(cluster.awaitReady());
  return cluster;
}

function assertOneTimeline(cluster: TestCluster, context: string): void {
  cluster.world.runFor(20_000);
  const ids = new Set(cluster.running.map(({ additions }) => additions.backups!.health().timeline));
  assert.match([...ids].join(), /^[0-9a-f]{12}$/, `${context}: the timelines are ${[...ids]}`);
}

test("members agree on a timeline despite a short network outage after startup", () => {
  for (let afterMs = 0; afterMs <= 1500; afterMs += 250) {
    const cluster = startCluster(1 + afterMs, MEMBERS);
    const { world } = cluster;
    world.runFor(afterMs);
    for (const at of MEMBERS) world.network.isolate(BigInt(at));
    world.runFor(3000);
    world.network.heal();
    assertOneTimeline(cluster, `outage after ${afterMs} ms`);
  }
});

test("members agree on a timeline while any one member is down, and it adopts theirs", () => {
  for (const down of MEMBERS) {
    const others = MEMBERS.filter((at) => at !== down);
    const cluster = startCluster(down, others);
    assertOneTimeline(cluster, `m${down} is down`);
    cluster.start(down);
    assertOneTimeline(cluster, `m${down} has started`);
  }
});

test("members agree on a timeline although the destination is slow or down at first", () => {
  for (const status of ["hanging", "down"] as const) {
    const cluster = new TestCluster({ size: MEMBERS.length, archive: true });
    cluster.archive.bucket.status = status;
    cluster.startAll();
    cluster.world.runFor(30_000);
    cluster.archive.bucket.status = "up";
    cluster.world.runFor(60_000);
    assertOneTimeline(cluster, `the bucket was ${status}`);
  }
});
