// Runs three space-exhausting workloads with no maintenance other than auto-maintenance. The
// default is ten simulated days. This simulates a month and prints each action with its reason:
//
//   export AUTO_MAINTENANCE_DAYS=30 AUTO_MAINTENANCE_VERBOSE=1
//   npm test -- test/integration/simulation/auto-maintenance.test.ts

import assert from "node:assert/strict";
import { test } from "node:test";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { actionsOf, Story } from "./three-stories.ts";

const DAYS = Number(process.env["AUTO_MAINTENANCE_DAYS"] ?? 10);
/** Three members exchange messages every second, so simulate fewer days with more load in each. */
const DAYS_OF_THREE = Math.ceil(DAYS * 0.3);
function assertCared(story: Story): void {
  assert.deepEqual(story.errors, [], "a write was rejected");
  for (const member of story.cluster.running) {
    assert.equal(member.state.alarms.isActive(AlarmType.NOSPACE), false);
    const failed = member.maintenance.auto.events.filter(({ result }) =>
      result.startsWith("failed"),
    );
    assert.deepEqual(failed, []);
  }
}

test("on one member, auto-maintenance keeps the file small under all three workloads", () => {
  const story = new Story(1, 1);
  for (let day = 0; day < DAYS; day++) story.day(40);
  story.tell("one member");
  assertCared(story);
  assert.ok(story.ratioMax <= 2, `the file grew to ${story.ratioMax} times its data`);
  const [member] = story.cluster.running;
  assert.ok(actionsOf(member!, "compact") >= 3, "too few compactions");
  assert.ok(actionsOf(member!, "defragment") >= 1, "no defragmentation");
});

test("on three members, auto-maintenance keeps all files small", () => {
  const story = new Story(2, 3);
  for (let day = 0; day < DAYS_OF_THREE; day++) story.day(27, 80);
  story.tell("three members");
  assertCared(story);
  assert.ok(story.ratioMax <= 2, `a file grew to ${story.ratioMax} times its data`);
  const all = story.cluster.running;
  const sum = (action: string): number => all.reduce((n, one) => n + actionsOf(one, action), 0);
  assert.ok(sum("compact") >= 1);
  for (const member of all) assert.ok(actionsOf(member, "defragment") >= 1);
});

test("without auto-maintenance, the same workloads fill the quota", () => {
  const story = new Story(3, 1, { autoMaintenance: "off" });
  for (let day = 0; day < DAYS && story.errors.length === 0; day++) story.day(40);
  assert.match(story.errors[0] ?? "", /database space exceeded/);
  assert.deepEqual(story.cluster.running[0]!.maintenance.auto.events, []);
});

test("observe mode reports actions without performing them", () => {
  const story = new Story(4, 1, { autoMaintenance: "observe" });
  for (let day = 0; day < 4; day++) story.day(40);
  const [member] = story.cluster.running;
  const { events } = member!.maintenance.auto;
  assert.ok(events.some(({ action, result }) => action === "compact" && result === "observed"));
  assert.ok(events.every(({ result }) => result === "observed" || result === "logged"));
  assert.equal(member!.mvcc.compactRevision, -1);
});
