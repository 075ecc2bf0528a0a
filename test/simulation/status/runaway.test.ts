// What an operator is told while auto-maintenance absorbs a runaway client, on whichever member
// etcdctl points at.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import {
  decodeHealthReport,
  decodeMaintenanceLogResponse,
  encodeMaintenanceLogRequest,
} from "../../../src/wire/generated/messages/quorate.ts";
import {
  decodePutResponse,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { TestCluster } from "../test-cluster.ts";

const KEY = "/registry/configmaps/shop/state";
const VALUE = new Uint8Array(100_000);
const EMPTY = new Uint8Array(0);

function startCluster(): { cluster: TestCluster; follower: Member } {
  const options = { autoMaintenance: "on", quotaBackendBytes: 8e6 } as const;
  const cluster = TestCluster.started({ size: 3, options });
  return { cluster, follower: cluster.running.find((member) => member !== cluster.leader)! };
}

/** Writes 1 MB/s through a follower for 25 seconds. */
function runAway(keyOf: (count: number) => string) {
  const { cluster, follower } = startCluster();
  for (let count = 0; count < 250; count++) {
    const endMs = cluster.world.nowMs + 100;
    const request = encodePutRequest({ key: Buffer.from(keyOf(count)), value: VALUE });
    cluster.api(follower).invoke(Paths.KV.Put, request, decodePutResponse);
    cluster.world.runFor(Math.max(0, endMs - cluster.world.nowMs));
  }
  return cluster;
}

function problemText(cluster: TestCluster, member: Member, code: string): string {
  const { problems } = cluster.api(member).invoke(Paths.Admin.Status, EMPTY, decodeHealthReport);
  return problems.find((problem) => problem.code === code)!.details.join("\n");
}

test("every member names the key and the writer that shorten the history", () => {
  const cluster = runAway(() => KEY);
  for (const member of cluster.running) {
    const text = problemText(cluster, member, "retention-cut-short");
    assert.match(text, new RegExp(`The key ${KEY} has .* MB in \\d+ old values`));
    assert.match(text, /The heaviest writer, at (1\.0 MB|9\d\d kB)\/s, is address=/);
    assert.match(text, /slow down the controller/);
  }
});

test("the prefix is named if no single key fills the history", () => {
  const cluster = runAway((count) => `/jobs/${count % 20}`);
  const text = problemText(cluster, cluster.leader!, "retention-cut-short");
  assert.match(text, /The prefixes with the most history are \/jobs\/ /);
  assert.doesNotMatch(text, /controller/);
});

test("every member relays the log of the member that has compacted", () => {
  const cluster = runAway(() => KEY);
  for (const member of cluster.running) {
    const logOf = (memberId: bigint) => {
      const request = encodeMaintenanceLogRequest({ memberId });
      return cluster
        .api(member)
        .invoke(Paths.Admin.MaintenanceLog, request, decodeMaintenanceLogResponse);
    };
    const own = logOf(0n);
    const actions = [own, ...own.memberIds.map(logOf)].flatMap((log) => log.actions);
    assert.ok(actions.some(({ action, member }) => action === "compact" && /^m\d$/.test(member)));
  }
});

test("during NOSPACE, the advice for Kubernetes is not a throttle", () => {
  const { cluster, follower } = startCluster();
  for (let count = 0; count < 90; count++) {
    cluster.put(follower, `/registry/events/shop/${count}`, "x".repeat(100_000));
    assert.ok(cluster.awaitResponses());
  }
  assert.ok(cluster.until(() => follower.state.alarms.isActive(AlarmType.NOSPACE)));
  const text = problemText(cluster, follower, "no-space");
  assert.match(text, /etcdctl quota set.*kubectl delete namespace/);
  assert.doesNotMatch(text, /throttle/);
});
