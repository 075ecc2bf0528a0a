// A removed member's alarms must not keep blocking the cluster's writes.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../src/server/member/member.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { TestCluster } from "./test-cluster.ts";

const ALARMS = [AlarmType.NOSPACE, AlarmType.CORRUPT];

function raiseAlarm(member: Member, memberID: bigint, type: AlarmType): void {
  const body = encodeAlarmRequest({ action: AlarmAction.ACTIVATE, memberID, alarm: type });
  const waiter = { settle: () => {}, fail: () => {} };
  member.admission.chain.writeInternal(RequestField.Alarm, body, waiter);
}

test("removing a member clears its alarms but not other alarms", () => {
  const cluster = TestCluster.started({ size: 3 });
  cluster.world.runFor(6000);
  const leader = cluster.leader!;
  const victim = cluster.running.find((member) => member !== leader)!;
  // A client may raise an alarm for a member that never existed, in order to stop all writes.
  for (const id of [victim.id, 1n]) for (const type of ALARMS) raiseAlarm(leader, id, type);
  assert.ok(cluster.until(() => cluster.running.every(({ status }) => status.alarms.length === 4)));
  leader.cluster.membership.remove(victim.id, () => {});
  assert.ok(cluster.until(() => cluster.removed.has(victim)));
  assert.ok(cluster.until(() => cluster.running.every(({ status }) => status.alarms.length === 2)));
  for (const { alarms } of cluster.running.map(({ status }) => status)) {
    assert.ok(alarms.every(({ memberID }) => memberID === 1n));
  }
  // An in-flight proposal can raise the alarm again after the removal.
  raiseAlarm(leader, victim.id, AlarmType.NOSPACE);
  assert.ok(cluster.until(() => leader.status.alarms.length === 3));
  assert.ok(cluster.until(() => cluster.running.every(({ status }) => status.alarms.length === 2)));
});
