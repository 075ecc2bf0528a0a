// Outages in which, at some moment, a member has no request that is waiting or failing.

import assert from "node:assert/strict";
import { test } from "node:test";
import { evaluateCluster } from "../../../src/additions/health/problems.ts";
import { PeerError } from "../../../src/io/peer-error.ts";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { isUnavailable, type Scrape } from "../../support/critical-alerts.ts";
import { scrapeAll } from "../cluster/outages.ts";
import { dropMessages } from "../roles.ts";
import { TestCluster } from "../test-cluster.ts";

function scrape(cluster: TestCluster): Scrape[] {
  return scrapeAll(cluster.nodes, (isDone) => cluster.world.runUntil(isDone, /* limitMs */ 600));
}

function isAlerting(cluster: TestCluster): boolean {
  return isUnavailable(scrape(cluster));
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

test("a follower with a hung disk does not vouch for a leader that is gone", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  cluster.diskOf(2).hang();
  cluster.put(cluster.member(1), "a", "2");
  cluster.world.runFor(50);
  cluster.world.machine(1n).pause(60_000);
  cluster.world.runFor(30_000);
  assert.ok(cluster.member(2).status.hasLeader, "its election timer is paused");
  assert.deepEqual([isAlerting(cluster), cluster.report(2).faultTolerance], [true, -1]);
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

test("the first scrape reports failing handshakes, although the Raft streams still work", () => {
  const cluster = TestCluster.started({ size: 3, status: true });
  for (const to of [2, 3]) cluster.failProbes(1, to, new PeerError("tls", "secret"));
  assert.deepEqual(scrape(cluster)[0]!.match(/^quorate.*/gm), [
    "quorate_caught_up 1",
    "quorate_fault_tolerance 0",
    "quorate_health_status 1",
    'quorate_problems{code="peer-tls",local="false",member="m2",runbook="certificates",severity="warning"} 1',
    'quorate_problems{code="peer-tls",local="false",member="m3",runbook="certificates",severity="warning"} 1',
  ]);
});

test("scrapes share their probes, do not wait for frozen peers, and need no quorum", (t) => {
  const cluster = TestCluster.started({ size: 3, status: true });
  const polls = t.mock.method(cluster.member(1).cluster.peerStatus, "poll");
  for (const id of [2n, 3n]) cluster.world.machine(id).pause(60_000);
  cluster.world.runFor(30_000);
  const pages = Array.from({ length: 7 }, () => scrape(cluster)[0]!);
  assert.doesNotMatch(pages[0]!, /health_status/, "the status is not known yet");
  assert.match(pages[6]!, /^quorate_health_status 2.*code="no-quorum"/ms);
  assert.equal(polls.mock.callCount(), 1);
});
