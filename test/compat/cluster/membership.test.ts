// Quorate members join etcd clusters and vice versa, as voters and as learners that are promoted
// later. Removed members must exit by themselves.

import { strict as assert } from "node:assert";
import { test } from "node:test";
import { variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import {
  ETCD_35,
  type Flavor,
  load,
  programOf,
  shortLogFor,
  withCluster,
} from "./mixed-cluster.ts";

const root = temporaryDirectory("changes");

const OPERATIONS = 300;

/**
 * The initial members, and the flavor of the members that join. etcd 3.6 cannot join a cluster of
 * newer members.
 */
const pairs: readonly (readonly [readonly Flavor[], Flavor])[] = [
  [["3.6"], "ours"],
  [["ours"], "3.7"],
  [["3.7"], "ours"],
  [["ours", "3.6"], "3.6"],
  [["ours"], "ours"],
  ...ETCD_35.flatMap(
    (version) =>
      [
        [[version], "ours"],
        [["ours", version], version],
      ] as const,
  ),
];

for (const [old, added] of variants(pairs, 2)) {
  test(`two members (${added}) join a cluster (${old}), then the first member leaves`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, old, shortLogFor(old), async (cluster) => {
      const [first] = cluster.members;
      await load(cluster, 1, OPERATIONS);
      await cluster.add(programOf(added));
      await load(cluster, 2, OPERATIONS);
      await cluster.assertEqual();
      const last = await cluster.add(programOf(added), { isLearner: true });
      await load(cluster, 3, OPERATIONS);
      await cluster.assertEqual();
      assert.equal((await last.status()).isLearner, true);
      await cluster.promote(last);
      await load(cluster, 4, OPERATIONS);
      await cluster.assertEqual();
      const { members } = await last.client.cluster.memberList({ linearizable: true });
      assert.ok(
        members.every(({ name }) => name !== ""),
        "a member's name was not applied",
      );
      await cluster.makeLeader(last);
      await cluster.remove(first!);
      await first!.untilExited();
      await load(cluster, 5, OPERATIONS);
      await cluster.assertEqual();
    });
  });
}

for (const version of variants(["3.7", "3.6", ...ETCD_35] as const, 1)) {
  test(`our leader is removed by ${version} members, and its process exits`, {
    timeout: 600_000,
  }, async () => {
    await withCluster(root, ["ours", version, version], [], async (cluster) => {
      const [ours] = cluster.members;
      await cluster.makeLeader(ours!);
      await load(cluster, 1, OPERATIONS);
      await cluster.remove(ours!);
      await ours!.untilExited();
      await cluster.leader();
      await load(cluster, 2, OPERATIONS);
      await cluster.assertEqual();
    });
  });
}
