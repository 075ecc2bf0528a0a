// When a raft leader rejects a configuration change, it appends an empty entry instead. That looks
// like a new leader's first entry, but unlike a leader change it must not extend leases.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../src/server/member/member.ts";
import { Errors } from "../../src/wire/errors.ts";
import { RpcError } from "../../src/wire/status.ts";
import { TestCluster } from "./test-cluster.ts";

const LEASE = 7n;
const TTL_SECONDS = 60;

/** Proposes two no-op changes at once. Raft rejects the second because the first is pending. */
function changeTwice(cluster: TestCluster, leader: Member): string[] {
  const { peerUrls } = leader.state.members.find(leader.id)!;
  const responses: string[] = [];
  for (let i = 0; i < 2; i++) {
    leader.cluster.membership.update(leader.id, peerUrls, (result) => {
      responses.push(result instanceof RpcError ? result.message : "ok");
    });
  }
  assert.ok(cluster.until(() => responses.length === 2));
  return responses;
}

function clusterWithLease(size: number): {
  cluster: TestCluster;
  leader: Member;
  remaining: () => number;
} {
  const cluster = TestCluster.started({ size });
  const leader = cluster.leader!;
  cluster.grant(leader, LEASE, TTL_SECONDS);
  assert.ok(cluster.awaitResponses());
  const lease = [...leader.state.leases.all()].find(({ id }) => id === LEASE)!;
  return { cluster, leader, remaining: () => leader.leases.clock.remainingSeconds(lease) };
}

for (const size of [1, 3]) {
  test(`a rejected membership change does not extend leases in a ${size}-member cluster`, () => {
    const { cluster, leader, remaining: left } = clusterWithLease(size);
    cluster.world.runFor(20_000);
    const startMs = leader.clock.monotonicMs();
    const before = {
      term: leader.status.term,
      index: leader.status.appliedIndex,
      remaining: left(),
    };
    assert.deepEqual(changeTwice(cluster, leader), ["ok", Errors.Timeout.message]);
    assert.equal(cluster.leader, leader);
    assert.equal(leader.status.term, before.term, "there must be no election");
    assert.ok(
      leader.status.appliedIndex >= before.index + 2,
      "the rejected change must have an entry",
    );
    const passed = (leader.clock.monotonicMs() - startMs) / 1000;
    const expected = before.remaining - passed;
    assert.ok(Math.abs(left() - expected) < 0.1, `${left()} s are left instead of ${expected}`);
  });
}

test("a new leader resets every lease to its full TTL", () => {
  const { cluster, leader } = clusterWithLease(3);
  cluster.world.runFor(20_000);
  const next = cluster.running.find((member) => member !== leader)!;
  let isMoved = false;
  leader.cluster.leadership.move(next.id, () => {
    isMoved = true;
  });
  assert.ok(cluster.until(() => isMoved && next.leases.clock.isPrimary));
  const [lease] = next.state.leases.all();
  const remaining = next.leases.clock.remainingSeconds(lease!);
  assert.ok(remaining > TTL_SECONDS - 1, `${remaining} s are left`);
});
