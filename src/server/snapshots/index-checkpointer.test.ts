import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";

function hasCheckpointAfterShutdown(limitBytes: number): boolean {
  const read = () => ({ usedBytes: 30e6, limitBytes, heapUsedBytes: 0, heapLimitBytes: 1e9 });
  const cluster = TestCluster.started({
    size: 1,
    depsFor: () => ({ memory: { read, collectGarbage() {} } }),
  });
  cluster.putMany(cluster.member(1), 500, "k".repeat(10_000));
  cluster.world.runFor(11_000);
  assert.deepEqual(cluster.failures, []);
  cluster.stop(1);
  return [...cluster.diskOf(1).contentsOf("/data").keys()].some((path) =>
    /quorate-index-/.test(path),
  );
}

test("no checkpoint is written if copying its long keys could exhaust memory", () => {
  assert.deepEqual([64e6, 128e6].map(hasCheckpointAfterShutdown), [false, true]);
});
