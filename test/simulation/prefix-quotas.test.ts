// Prefix quotas in a cluster. Every member enforces them before proposing, even after installing a
// snapshot. They never affect how committed entries are applied.

import assert from "node:assert/strict";
import { test } from "node:test";
import { QUOTA_KEY_PREFIX } from "../../src/server/admission/quota-keys.ts";
import type { Member } from "../../src/server/member/member.ts";
import { encodePutRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { TestCluster } from "./test-cluster.ts";

const SHORT_LOG = { snapshotCount: 50, snapshotCatchupEntries: 10, backendBatchIntervalMs: 20 };

function rejection(member: Member, key: string): string | undefined {
  const body = encodePutRequest({ key: Buffer.from(key), value: Buffer.from("1") });
  const waiter = { settle: () => {}, fail: () => {} };
  const admission = member.admission.prefixQuotas.reserveFor(
    RequestField.Put,
    body,
    0,
    body.length,
    waiter,
  );
  admission.cancel();
  return admission.rejection?.message;
}

function started(seed: number): TestCluster {
  const cluster = TestCluster.started({ seed, size: 3, options: SHORT_LOG });
  return cluster;
}

function settle(cluster: TestCluster): void {
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.awaitApplied());
}

test("all members enforce a quota until it is removed or raised", () => {
  for (const seed of [1, 2, 3]) {
    const cluster = started(seed);
    const [first, second] = [cluster.member(1), cluster.member(2)];
    cluster.put(first, `${QUOTA_KEY_PREFIX}/jobs/`, ":1");
    cluster.put(second, "/jobs/a", "1");
    settle(cluster);
    for (const member of cluster.running) {
      assert.equal(
        rejection(member, "/jobs/b"),
        'etcdserver: quota of prefix "/jobs/" exceeded: 1 of 1 keys',
      );
      assert.equal(rejection(member, "/other"), undefined);
    }
    cluster.put(second, `${QUOTA_KEY_PREFIX}/jobs/`, ":2");
    settle(cluster);
    for (const member of cluster.running) assert.equal(rejection(member, "/jobs/b"), undefined);
  }
});

test("a partitioned member learns of a quota from the raft log or from a snapshot", () => {
  for (const puts of [1, 400]) {
    const cluster = started(puts);
    const isolated = cluster.running.find((member) => member !== cluster.leader)!;
    cluster.world.network.isolate(BigInt(cluster.numberOf(isolated)));
    cluster.put(cluster.leader!, `${QUOTA_KEY_PREFIX}key3/`, ":0");
    cluster.putMany(cluster.leader!, puts);
    assert.ok(cluster.awaitResponses());
    assert.equal(rejection(isolated, "key3/a"), undefined);
    cluster.world.network.heal();
    settle(cluster);
    assert.notEqual(rejection(isolated, "key3/a"), undefined);
    const node = cluster.numberOf(isolated);
    cluster.crash(node);
    const again = cluster.start(node);
    settle(cluster);
    assert.notEqual(rejection(again, "key3/a"), undefined, "the quota must survive a crash");
  }
});

test("all members apply writes from a member that does not enforce quotas", () => {
  const cluster = started(4);
  cluster.put(cluster.member(1), `${QUOTA_KEY_PREFIX}/jobs/`, ":0");
  settle(cluster);
  // The harness proposes without checking quotas, as an etcd member would.
  for (const member of cluster.running) cluster.put(member, `/jobs/${member.id}`, "1");
  settle(cluster);
  assert.deepEqual(cluster.failures, []);
  for (const member of cluster.running) {
    assert.equal(cluster.read(member, `/jobs/${cluster.member(1).id}`), "1");
    assert.match(rejection(member, "/jobs/more") ?? "", /exceeded: 3 of 0 keys/);
  }
});
