// How `status` tells one network fault from another, and from its symptoms.

import assert from "node:assert/strict";
import { test } from "node:test";
import { LinkHistory } from "../../../src/additions/health/link-history.ts";
import { BLOCKED_ROUTE_CODES } from "../sim-network.ts";
import { TestCluster } from "../test-cluster.ts";

function problemCodes(cluster: TestCluster): string[] {
  return cluster.report(1).problems.map(({ code }) => code);
}

test("a slow link whose delay varies around the retransmission timeout is not lossy", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const { world } = cluster;
  world.runFor(12_000);
  for (let step = 0; step < 100; step++) {
    world.network.degrade(1n, 2n, { extraMs: step % 2 === 0 ? 195 : 150 });
    world.runFor(300);
  }
  assert.deepEqual(problemCodes(cluster), ["link-slow"]);
});

test("a fault of the leader's network explains a follower's repeated snapshots", () => {
  const cluster = TestCluster.started({
    size: 3,
    status: true,
    options: { snapshotCount: 20, snapshotCatchupEntries: 5 },
  });
  const { world } = cluster;
  cluster.stop(3);
  cluster.putMany(cluster.member(1), 100);
  assert.ok(cluster.awaitResponses());
  world.machine(3n).disk.availableBytes = 0;
  cluster.start(3);
  assert.ok(cluster.until(() => cluster.member(1).metrics.repeatedSnapshots.value > 0));
  assert.deepEqual(problemCodes(cluster), ["repeated-snapshots"]);

  for (const to of [2n, 3n]) world.network.degrade(1n, to, { extraMs: 300 });
  world.runFor(20_000);
  assert.deepEqual(problemCodes(cluster), ["link-slow"]);
});

test("a lossy link that falls silent is reported as blocked only if that lasts", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const { world } = cluster;
  world.network.degrade(2n, 3n, { lossRatio: 0.2 });
  world.network.degrade(3n, 2n, { lossRatio: 0.2 });
  world.runFor(40_000);
  world.network.cut(2n, 3n);
  world.runFor(9000);
  assert.deepEqual(problemCodes(cluster), ["link-lossy"]);
  world.runFor(12_000);
  assert.deepEqual(problemCodes(cluster), ["link-one-way"]);
});

test("a peer that is back after five seconds does not make its link one-way", () => {
  const link = new LinkHistory(180);
  const at = (atMs: number) => ({ atMs, wallMs: atMs, unresponsiveMs: 0 });
  link.heardAtMs = 0;
  for (let atMs = 100; atMs < 5000; atMs += 1050) {
    link.onSent(at(atMs));
    link.onFailed();
  }
  link.heardAtMs = 5200;
  assert.equal(link.report(2n, at(5300)).oneWay, false);
  link.onSent(at(5400));
  link.onFailed();
  assert.equal(link.report(2n, at(5500)).oneWay, true);
});

for (const [cause, code] of Object.entries(BLOCKED_ROUTE_CODES)) {
  test(`the leader reports a link between followers that is blocked by: ${cause}`, () => {
    const cluster = TestCluster.started({ size: 3, status: true });
    const { world } = cluster;
    world.runFor(3000);
    world.network.blockRoute(2n, 3n, code);
    world.network.blockRoute(3n, 2n, code);
    world.runFor(10_000);
    assert.deepEqual(
      cluster.report(1).problems.map(({ summary }) => summary),
      ["the network between m2 and m3 is down"],
    );
  });
}

test("a slow peer is not reported as leaderless because of a stale report", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const { world } = cluster;
  const third = () => cluster.report(2).members.find(({ name }) => name === "m3")!;
  world.network.cut(1n, 3n);
  world.runFor(4000);
  assert.equal(third().report!.leaderId, 0n);

  world.network.heal();
  world.network.degrade(3n, 2n, { extraMs: 1200 });
  world.runFor(5000);
  assert.ok(cluster.member(3).status.hasLeader);
  assert.match(third().status, /healthy|degraded/);
});
