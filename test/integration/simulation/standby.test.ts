// A learner at another site, which is distant, slow or down.

import assert from "node:assert/strict";
import { test } from "node:test";
import { FollowerLagMeter } from "../../../src/additions/health/follower-lag.ts";
import type { Raft } from "../../../src/raft/raft.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { autoMaintenanceOptions } from "../../simulation/member-options.ts";
import { addStandby } from "../../simulation/restoring.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { runTask } from "../../support/run-task.ts";

const STANDBY = 4;

function withStandby(options?: Partial<MemberOptions>, own: Partial<MemberOptions> = {}) {
  const cluster = TestCluster.started({ size: 3, status: true, options });
  cluster.configure(STANDBY, own);
  addStandby(cluster, STANDBY);
  cluster.elect(1);
  return cluster;
}

function delayStandby({ world }: TestCluster, extraMs: number): void {
  for (const voter of [1n, 2n, 3n]) {
    world.network.degrade(voter, BigInt(STANDBY), { extraMs });
    world.network.degrade(BigInt(STANDBY), voter, { extraMs });
  }
}

/** Returns the standby's value in the column BEHIND. */
async function behind(cluster: TestCluster): Promise<string> {
  const { out } = await cluster.status.run();
  return /^m4 +learner .* (\S+)$/m.exec(out)?.[1] ?? out;
}

test("a distant standby is healthy, and stays a learner", async () => {
  const cluster = withStandby();
  delayStandby(cluster, 125);
  cluster.writeFor(40_000, cluster.member(1));
  assert.match((await cluster.status.run()).out, /^HEALTHY/);
  assert.equal(await behind(cluster), "0s");
  assert.ok(cluster.member(STANDBY).status.isLearner);
});

test("the lag is the age of the oldest missing write, whatever the clocks say", async () => {
  const cluster = withStandby();
  cluster.world.runFor(1000);
  cluster.kill(STANDBY);
  cluster.world.runFor(60_000);
  assert.equal(await behind(cluster), "0s");
  cluster.put(cluster.member(1), "k", "v");
  cluster.world.machine(1n).clock.skewMs = -3_600_000;
  cluster.world.runFor(40_500);
  assert.match(await behind(cluster), /^4[012]s$/);
  cluster.elect(2);
  cluster.world.runFor(2000);
  assert.equal(await behind(cluster), "unknown");
  cluster.start(STANDBY);
  cluster.world.runFor(5000);
  assert.equal(await behind(cluster), "0s");
});

test("a long lag is exact while a member is down, and close while it catches up", () => {
  const state = { nowMs: 0, match: 0 };
  const status = () => ({ progress: new Map([[2n, { match: state.match }]]) });
  const raft = { isLeader: true, term: 1, commit: 0, lastIndex: 0, status };
  const clock = { monotonicMs: () => state.nowMs };
  const meter = new FollowerLagMeter({
    clock,
    options: { tickMs: 100 },
    raft: raft as unknown as Raft,
    memberId: 1n,
  });
  const count = 10_000;
  while (raft.commit < count) {
    state.nowMs = 100 * ++raft.commit;
    meter.tick();
  }
  for (state.match = 0; state.match < count; state.match += 37) {
    const trueMs = 100 * (count - state.match - 1);
    const { lagMs } = meter.report()[0]!;
    const limitMs = state.match === 0 ? trueMs : 1.05 * trueMs;
    assert.ok(trueMs <= lagMs && lagMs <= limitMs, `${lagMs} instead of ${trueMs}`);
  }
});

const FAULTS: Readonly<Record<string, (cluster: TestCluster) => void>> = {
  "is cut off": ({ world }) => world.network.isolate(BigInt(STANDBY)),
  "is behind a congested link": (cluster) => delayStandby(cluster, 2000),
  "has a hung disk": (cluster) => cluster.diskOf(STANDBY).hang(),
};

for (const [name, inject] of Object.entries(FAULTS)) {
  test(`the voters do not wait for a standby that ${name}`, () => {
    const cluster = withStandby(autoMaintenanceOptions(4 << 20));
    const { world } = cluster;
    const leader = cluster.member(1);
    inject(cluster);
    // Several times the quota, so that this needs compactions, and truncates the log.
    let longestMs = 0;
    for (let count = 0; count < 500; count++) {
      const startMs = world.schedule.nowMs;
      cluster.put(leader, `key${count % 10}`, "x".repeat(20_000));
      assert.ok(cluster.awaitResponses());
      longestMs = Math.max(longestMs, world.schedule.nowMs - startMs);
      world.runFor(40);
    }
    assert.deepEqual(cluster.failures, []);
    assert.ok(longestMs < 100, `a write took ${longestMs} ms`);

    assert.ok(runTask(leader.maintenance.scheduler.needs.query(1000), world).isComplete);

    const startMs = world.schedule.nowMs;
    leader.cluster.leadership.move(cluster.member(2).id, () => {});
    assert.ok(cluster.until(() => cluster.member(2).status.raftStatus().role === "leader"));
    assert.ok(world.schedule.nowMs - startMs < 500, "the transfer has waited for the standby");
  });
}

test("a standby that exceeds its own quota does not stop the voters' writes", () => {
  const cluster = withStandby({}, { quotaBackendBytes: 100_000 });
  for (let count = 0; count < 20; count++) {
    cluster.put(cluster.member(1), `key${count}`, "x".repeat(20_000));
    cluster.world.runFor(200);
  }
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  assert.deepEqual(cluster.failures, []);
  assert.equal(cluster.member(STANDBY).status.revision, cluster.member(1).status.revision);
});
