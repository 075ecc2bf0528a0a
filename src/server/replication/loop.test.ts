import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";

test("at 250 writes per second, followers apply each write before the next one arrives", () => {
  const cluster = TestCluster.started({ size: 3 });
  const leader = cluster.leader!;
  for (let count = 0; count < 50; count++) {
    const revision = leader.status.revision + 1;
    cluster.put(leader, "key", "value");
    cluster.world.runFor(4);
    for (const member of cluster.running) assert.equal(member.status.revision, revision);
  }
});
