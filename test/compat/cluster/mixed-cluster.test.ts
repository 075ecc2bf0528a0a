// Runs Quorate and etcd members in one cluster under a mixed workload, with leadership transfers,
// snapshots in both directions and restarts. All members must end up with the same data.

import { strict as assert } from "node:assert";
import { test } from "node:test";
import type { ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { scaled, variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { ETCD_35, type Flavor, load, shortLogFor, withCluster } from "./mixed-cluster.ts";

const OPERATIONS = scaled(400, 1000);
const root = temporaryDirectory("mixed");

const compositions: readonly (readonly Flavor[])[] = [
  ["ours", "3.7", "3.6"],
  ["ours", "ours", "3.7"],
  ["ours", "3.7", "3.7"],
  ["ours", "3.6", "3.6"],
  ["ours", "ours", "3.6"],
  ["ours", "ours", "ours"],
  ...ETCD_35.map((version) => ["ours", version, version] as const),
];

for (const flavors of variants(compositions, 1)) {
  test(`${flavors.join(", ")}: each member leads once, and all have the same data`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, flavors, [], async (cluster) => {
      let seed = 1;
      for (const member of cluster.members) {
        await cluster.makeLeader(member);
        await load(cluster, seed++, OPERATIONS);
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
  cluster: ProcessCluster,
  leader: ClusterMember,
  absent: ClusterMember,
  keptEntries: number,
): Promise<void> {
  await cluster.makeLeader(leader);
  await absent.stop("SIGTERM");
  await load(cluster, 7, 500);
  for (let count = 0; count < keptEntries; count += 100) {
    await Promise.all(
      Array.from({ length: 100 }, () => leader.client.kv.put({ key: Buffer.from("k") })),
    );
  }
  absent.start();
  await absent.untilHealthy();
  await cluster.assertEqual();
  const { body } = await absent.probe("/metrics");
  assert.match(body, /^etcd_network_snapshot_receive_success\S* [1-9]/m, "no snapshot");
  await load(cluster, 8, 100);
  await cluster.assertEqual();
}

for (const version of variants(["3.7", "3.6", ...ETCD_35] as const, 1)) {
  test(`our leader sends a snapshot to etcd ${version}, and receives one from it`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, ["ours", version, "ours"], shortLogFor([version]), async (cluster) => {
      const [first, second, third] = cluster.members as [
        ClusterMember,
        ClusterMember,
        ClusterMember,
      ];
      const keptEntries = ETCD_35.includes(version) ? 5000 : 0;
      await load(cluster, 6, 500);
      await assertCatchesUpBySnapshot(cluster, first, second, keptEntries);
      await assertCatchesUpBySnapshot(cluster, second, first, keptEntries);
      await assertCatchesUpBySnapshot(cluster, first, third, keptEntries);
    });
  });
}

for (const version of variants(["3.7", ...ETCD_35] as const, 1)) {
  test(`with etcd ${version}, each member survives kill -9 under load`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, ["ours", version, "ours"], shortLogFor([version]), async (cluster) => {
      for (const [index, member] of cluster.members.entries()) {
        await member.stop("SIGKILL");
        await cluster.leader();
        await load(cluster, index, 200);
        member.start();
        await member.untilHealthy();
        await cluster.assertEqual();
      }
    });
  });
}
