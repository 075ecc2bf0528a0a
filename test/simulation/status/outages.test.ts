// Outages in which, at some moment, a member has no request that is waiting or failing.

import assert from "node:assert/strict";
import { test } from "node:test";
import { renderMetrics } from "../../../src/api/http/exposition.ts";
import { memberMetrics } from "../../../src/api/metrics/metrics.ts";
import { evaluateCluster } from "../../../src/server/health/problems.ts";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { CRITICAL_ALERTS } from "../../support/critical-alerts.ts";
import { dropMessages } from "../roles.ts";
import { TestCluster } from "../test-cluster.ts";

/** Evaluates the condition of EtcdWritesNotCommitting. */
function isAlerting(cluster: TestCluster): boolean {
  const pages = cluster.running.map((member) => {
    const { health, guard } = cluster.node(cluster.numberOf(member)).api!;
    const serverInfo = { runtimeVersion: "", featureGates: [] };
    const metrics = memberMetrics({ member, health, guard, serverInfo });
    const needed = metrics.filter(({ name }) => /wait_seconds|caught_up|_leader$/.test(name));
    return [...renderMetrics(needed, /* includeNames */ false)].join("");
  });
  return CRITICAL_ALERTS["EtcdWritesNotCommitting"]!.isMet(pages, cluster.size);
}

/** Returns m1's summary as it would be without any cause check. */
function symptomSummary(cluster: TestCluster): string {
  const observation = { uptimeMs: 0, alarms: [], leaderChanges: 0, heartbeatMs: 100 };
  return evaluateCluster({ ...cluster.report(1), ...observation }, /* causeChecks */ []).summary;
}

test("a crash loop without a commit never interrupts the alert, even if it elects leaders", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (let round = 0; round < 2; round++) {
    for (const at of [1, 2, 3]) cluster.kill(at);
    assert.ok(isAlerting(cluster));
    cluster.startAll();
    for (const at of [1, 2, 3]) dropMessages(cluster, at, MessageType.MsgApp);
    assert.ok(isAlerting(cluster));
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    cluster.world.runFor(500);
    assert.ok(isAlerting(cluster));
  }
});

test("a restart of one member after the other leaves no symptom", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (const at of [1, 2, 3]) {
    cluster.stop(at);
    cluster.world.runFor(1000);
    cluster.start(at);
    assert.ok(!isAlerting(cluster));
    assert.ok(cluster.awaitReady() && cluster.awaitApplied());
    assert.match(symptomSummary(cluster), /can tolerate 1/);
  }
});

test("a leader that resumes after a long pause does not end the alert", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.world.machine(1n).pause(30_000);
  cluster.kill(2);
  cluster.kill(3);
  cluster.world.runFor(30_200);
  assert.ok(cluster.member(1).status.isLeader);
  assert.ok(isAlerting(cluster));
});

for (const fault of ["pause", "partition"]) {
  test(`after a ${fault}, a member is not serving until it has caught up`, () => {
    const cluster = TestCluster.started({ size: 3, status: true });
    if (fault === "pause") cluster.world.machine(3n).pause(20_000);
    else cluster.world.network.isolate(3n);
    const resume = dropMessages(cluster, 3, MessageType.MsgApp);
    cluster.put(cluster.member(1), "a", "2");
    cluster.world.runFor(20_000);
    cluster.world.network.heal();
    cluster.world.runFor(2000);
    assert.match(symptomSummary(cluster), /^m3 cannot serve linearizable reads/);
    resume();
    cluster.world.runFor(2000);
    assert.match(symptomSummary(cluster), /can tolerate 1/);
  });
}

test("repeated pauses are a symptom, but a single one is not", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const pause = (): void => {
    cluster.world.machine(3n).pause(1700);
    cluster.world.runFor(2000);
  };
  pause();
  cluster.world.runFor(6000);
  assert.match(symptomSummary(cluster), /can tolerate 1/);
  pause();
  assert.match(symptomSummary(cluster), /^m3 is pausing repeatedly/);
  cluster.world.runFor(11_000);
  assert.match(symptomSummary(cluster), /can tolerate 1/);
});
