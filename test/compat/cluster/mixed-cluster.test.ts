// Runs Quorate and etcd members in one cluster under a mixed workload, with leadership transfers,
// snapshots in both directions and restarts. All members must end up with the same data.

import { strict as assert } from "node:assert";
import { test } from "node:test";
import { scaled, variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import {
  type Flavor,
  type MixedCluster,
  type MixedMember,
  SHORT_LOG,
  withCluster,
} from "./mixed-cluster.ts";

const OPERATIONS = scaled(400, 1000);
const root = temporaryDirectory("mixed");

const compositions: readonly (readonly Flavor[])[] = [
  ["ours", "3.7", "3.6"],
  ["ours", "ours", "3.7"],
  ["ours", "3.7", "3.7"],
  ["ours", "3.6", "3.6"],
  ["ours", "ours", "3.6"],
  ["ours", "ours", "ours"],
];

for (const flavors of variants(compositions, 1)) {
  test(`${flavors.join(", ")}: each member leads once, and all have the same data`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, flavors, [], async (cluster) => {
      let seed = 1;
      for (const member of cluster.members) {
        await cluster.makeLeader(member);
        await cluster.load(seed++, OPERATIONS);
        await cluster.assertEqual();
      }
    });
  });
}

/**
 * Stops `absent` until the others have truncated the entries that it lacks, and checks that it then
 * catches up from a snapshot.
 */
async function assertCatchesUpBySnapshot(
  cluster: MixedCluster,
  leader: MixedMember,
  absent: MixedMember,
): Promise<void> {
  await cluster.makeLeader(leader);
  await absent.stop();
  await cluster.load(7, 500);
  await cluster.restart(absent);
  await cluster.assertEqual();
  assert.ok(await absent.metric("etcd_network_snapshot_receive_success"), "no snapshot");
  await cluster.load(8, 100);
  await cluster.assertEqual();
}

for (const version of variants(["3.7", "3.6"] as const, 1)) {
  test(`our leader sends a snapshot to etcd ${version}, and receives one from it`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, ["ours", version, "ours"], SHORT_LOG, async (cluster) => {
      const [first, second, third] = cluster.members as [MixedMember, MixedMember, MixedMember];
      await cluster.load(6, 500);
      await assertCatchesUpBySnapshot(cluster, first, second);
      await assertCatchesUpBySnapshot(cluster, second, first);
      await assertCatchesUpBySnapshot(cluster, first, third);
    });
  });
}

test("each member survives kill -9 under load", { timeout: 600_000 }, async () => {
  await withCluster(root, ["ours", "3.7", "ours"], SHORT_LOG, async (cluster) => {
    for (const [index, member] of cluster.members.entries()) {
      await member.stop("SIGKILL");
      await cluster.leader();
      await cluster.load(index, 200);
      await cluster.restart(member);
      await cluster.assertEqual();
    }
  });
});
