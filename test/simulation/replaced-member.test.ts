// A replacement member joins under heavy write load. The leader keeps compacting the entries that
// the new member needs, so the new member receives several snapshots, and its proposals can be
// dropped.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberRecord as ClusterMember } from "../../src/state/members.ts";
import { RpcError } from "../../src/wire/status.ts";
import { NO_FAULTS, urlOf } from "./sim-network.ts";
import { TestCluster } from "./test-cluster.ts";

const OPTIONS = { snapshotCount: 50, snapshotCatchupEntries: 100, backendBatchIntervalMs: 100 };
/** Members 1 to 3 form the cluster; member 4 replaces the removed one. */
const NEWCOMER = 4;
const WRITERS = 8;
/** Well below the 7 s proposal timeout, so that the test fails if joining has to wait for one. */
const READY_WITHIN_MS = 3000;

function awaitConfChange(
  cluster: TestCluster,
  change: (done: (result: readonly ClusterMember[] | RpcError) => void) => void,
): readonly ClusterMember[] {
  let result: readonly ClusterMember[] | RpcError | undefined;
  change((outcome) => {
    result = outcome;
  });
  assert.ok(cluster.until(() => result !== undefined));
  assert.ok(!(result instanceof RpcError), String(result));
  return result!;
}

/** Starts closed-loop writers that run until the test ends. */
function startWriters(cluster: TestCluster, member: Member): void {
  const next = (): void => cluster.put(member, "k", "v", next);
  for (let writer = 0; writer < WRITERS; writer++) next();
}

test("a replacement member becomes ready quickly under write load", () => {
  for (let seed = 1; seed <= 4; seed++) {
    const cluster = new TestCluster({ seed, size: 3, options: OPTIONS });
    cluster.world.network.faults = { ...NO_FAULTS, delayMs: [1, 3] };
    cluster.startAll();
    assert.ok(cluster.awaitReady());
    // The strict reconfiguration check requires members to have been connected for 5 s.
    cluster.world.runFor(6000);
    const leader = cluster.leader!;
    startWriters(cluster, leader);
    const victim = cluster.running.find((member) => member !== leader)!;
    const { membership } = leader.cluster;
    awaitConfChange(cluster, (done) => membership.remove(victim.id, done));
    cluster.crash(cluster.numberOf(victim));
    const urls = [urlOf(BigInt(NEWCOMER))];
    const members = awaitConfChange(cluster, (done) =>
      membership.add(urls, /* isLearner */ false, done),
    );
    const { id } = members.find(({ peerUrls }) => peerUrls[0] === urls[0])!;
    const joined = { memberId: id, clusterId: leader.clusterId, members };
    const startMs = cluster.world.nowMs;
    cluster.start(NEWCOMER, { joined });
    assert.ok(cluster.awaitReady());
    const tookMs = cluster.world.nowMs - startMs;
    assert.ok(tookMs < READY_WITHIN_MS, `seed ${seed}: ready after ${tookMs} ms`);
  }
});
