// Tests leases in a cluster that restarts more often than their TTL (etcd #20273).

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../simulation/test-cluster.ts";

const TTL_SECONDS = 900;
const RESTART_EVERY_MS = 330_000;
const RESTARTS = 4;

for (const size of [1, 3]) {
  test(`an unrenewed lease expires despite frequent restarts of a ${size}-member cluster`, () => {
    for (const seed of [1, 2]) {
      const cluster = TestCluster.started({ seed, size });
      cluster.grant(cluster.running[0]!, 1n, TTL_SECONDS);
      cluster.grant(cluster.running[0]!, 2n, TTL_SECONDS);
      assert.ok(cluster.awaitResponses());
      let renewedMs = cluster.world.nowMs;
      const has = (id: bigint): boolean =>
        cluster.running.some(({ state }) => state.leases.find(id) !== undefined);
      for (let restart = 0; restart < RESTARTS; restart++) {
        cluster.world.runFor(RESTART_EVERY_MS);
        const { leader } = cluster;
        const requestedMs = cluster.world.nowMs;
        leader?.leases.clock.renew(2n, {
          renewed: (ttl) => {
            if (ttl > 0) renewedMs = requestedMs;
          },
          fail: () => {},
          notPrimary: () => {},
        });
        cluster.world.runFor(100);
        assert.ok(has(2n) || cluster.world.nowMs - renewedMs > TTL_SECONDS * 1000);
        for (let node = 1; node <= size; node++) {
          if (restart % 2 === 0) cluster.kill(node);
          else cluster.crash(node);
        }
        cluster.startAll();
        assert.ok(cluster.awaitReady());
      }
      assert.ok(has(2n), `seed ${seed}: the renewed lease expired`);
      assert.ok(!has(1n), `seed ${seed}: the unrenewed lease did not expire`);
    }
  });
}
