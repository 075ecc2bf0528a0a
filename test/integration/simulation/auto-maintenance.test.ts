// Runs three space-exhausting workloads with no maintenance other than auto-maintenance. The
// default is ten simulated days. To simulate a month and print each action with its reason, run:
//
//   export AUTO_MAINTENANCE_DAYS=30 AUTO_MAINTENANCE_VERBOSE=1
//   npm test -- test/integration/simulation/auto-maintenance.test.ts

import assert from "node:assert/strict";
import { test } from "node:test";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { countActions, GrowthWorkload } from "./growth-workload.ts";

const DAYS = Number(process.env["AUTO_MAINTENANCE_DAYS"] ?? 10);
/** Three members exchange messages every second, so simulate fewer days with more load in each. */
const CLUSTER_DAYS = Math.ceil(DAYS * 0.3);

function assertMaintained(run: GrowthWorkload): void {
  assert.deepEqual(run.errors, [], "a write was rejected");
  for (const member of run.cluster.running) {
    assert.equal(member.state.alarms.isActive(AlarmType.NOSPACE), false);
    const failed = member.maintenance.scheduler.auto.events.filter(({ result }) =>
      result.startsWith("failed"),
    );
    assert.deepEqual(failed, []);
  }
}

test("on one member, auto-maintenance keeps the file small under all three workloads", () => {
  const run = new GrowthWorkload(1, 1);
  for (let day = 0; day < DAYS; day++) run.simulateDay(/* services */ 40);
  run.printReport("one member");
  assertMaintained(run);
  assert.ok(run.maxRatio <= 2, `the file grew to ${run.maxRatio} times its data`);
  const [member] = run.cluster.running;
  assert.ok(countActions(member!, "compact") >= 3, "too few compactions");
  assert.ok(countActions(member!, "defragment") >= 1, "no defragmentation");
});

test("on three members, auto-maintenance keeps all files small", () => {
  const run = new GrowthWorkload(2, 3);
  for (let day = 0; day < CLUSTER_DAYS; day++) run.simulateDay(/* services */ 27, /* steps */ 80);
  run.printReport("three members");
  assertMaintained(run);
  assert.ok(run.maxRatio <= 2, `a file grew to ${run.maxRatio} times its data`);
  const all = run.cluster.running;
  const sum = (action: string): number =>
    all.reduce((n, member) => n + countActions(member, action), 0);
  assert.ok(sum("compact") >= 1);
  for (const member of all) assert.ok(countActions(member, "defragment") >= 1);
});

test("without auto-maintenance, the same workloads fill the quota", () => {
  const run = new GrowthWorkload(3, 1, { autoMaintenance: "off" });
  for (let day = 0; day < DAYS && run.errors.length === 0; day++)
    run.simulateDay(/* services */ 40);
  assert.match(run.errors[0] ?? "", /database space exceeded/);
  assert.deepEqual(run.cluster.running[0]!.maintenance.scheduler.auto.events, []);
});

test("observe mode reports actions without performing them", () => {
  const run = new GrowthWorkload(4, 1, { autoMaintenance: "observe" });
  for (let day = 0; day < 4; day++) run.simulateDay(/* services */ 40);
  const [member] = run.cluster.running;
  const { events } = member!.maintenance.scheduler.auto;
  assert.ok(events.some(({ action, result }) => action === "compact" && result === "observed"));
  assert.ok(events.every(({ result }) => result === "observed"));
  assert.equal(member!.mvcc.compactRevision, -1);
});
