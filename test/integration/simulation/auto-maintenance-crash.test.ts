// Crashes a member at random points during an automatic compaction or defragmentation. After each
// restart, all pages must be valid, no acknowledged write may be lost, and HashKV must be
// unchanged. Set AUTO_MAINTENANCE_CRASHES=100 for more rounds.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import { hashOf } from "../../model/hash-of.ts";
import { autoMaintenanceOptions } from "../../simulation/member-options.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";

const ROUNDS = Number(process.env["AUTO_MAINTENANCE_CRASHES"] ?? 25);
const TIMEOUT_MS = 600_000;
const OPTIONS = autoMaintenanceOptions(1 << 20);

/** Writes until auto-maintenance has started. */
function fill(
  cluster: TestCluster,
  member: Member,
  values: Map<string, string>,
  round: number,
): void {
  for (let i = 0; !member.maintenance.scheduler.auto.isRunning; i++) {
    assert.ok(i < 10_000, "auto-maintenance never started");
    const key = `k${i % 40}`;
    const value = `${round}.${i} `.padEnd(600, "v");
    cluster.put(member, key, value);
    assert.ok(cluster.awaitResponses());
    values.set(key, value);
  }
}

test(`${ROUNDS} crashes during auto-maintenance leave valid pages and equal hashes`, () => {
  const cluster = new TestCluster({ seed: 7, size: 1, options: OPTIONS });
  const random = cluster.world.random.fork("crashes");
  const values = new Map<string, string>();
  const crashesByPhase = new Map<string, number>();
  let comparedCount = 0;
  let member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  for (let round = 0; round < ROUNDS; round++) {
    fill(cluster, member, values, round);
    // In odd rounds, let the compaction finish, so that the crash hits the defragmentation.
    if (round % 2 === 1) cluster.world.runUntil(() => stateOf(member).defragmenting, 500);
    cluster.world.runFor(random.below(10) / (round % 2 === 0 ? 1 : 10));
    const { defragmenting, compacting } = stateOf(member);
    const phase = `${defragmenting ? "defragment" : ""}${compacting ? "compact" : ""}`;
    crashesByPhase.set(phase, (crashesByPhase.get(phase) ?? 0) + 1);
    const { revision, appliedIndex } = member.status;
    const expected = hashOf(member.state, revision).hash;
    // The hash at the compact revision is kept only in memory, so it is lost in the crash.
    const canCompareHash = member.mvcc.compactRevision < revision;
    if (canCompareHash) comparedCount++;
    cluster.crash(1);
    member = cluster.start(1);
    const disk = cluster.world.machine(1n).disk;
    assert.deepEqual(
      disk.list("/data/member/snap").filter((name) => name.includes("tmp")),
      [],
    );
    // Wait for the whole log to replay, because compaction entries affect the hash.
    assert.ok(cluster.world.runUntil(() => member.status.appliedIndex >= appliedIndex, TIMEOUT_MS));
    const { hash } = hashOf(member.state, revision);
    assert.ok(!canCompareHash || hash === expected, `round ${round}: HashKV changed`);
    let problems: string[] | undefined;
    member.backend.commit(() => {
      problems = member.backend.checkIntegrity();
    });
    assert.ok(cluster.world.runUntil(() => problems !== undefined, TIMEOUT_MS));
    assert.deepEqual(problems, [], `round ${round}: invalid pages`);
    for (const [key, value] of values) {
      assert.equal(cluster.read(member, key)?.slice(0, 20), value.slice(0, 20));
    }
  }
  assert.ok(comparedCount > 0, "no hashes were compared");
  assert.ok((crashesByPhase.get("compact") ?? 0) > 0, "no crash hit a compaction");
  assert.ok((crashesByPhase.get("defragment") ?? 0) > 0, "no crash hit a defragmentation");
  assert.deepEqual(cluster.failures, [], "a write was rejected");
});

function stateOf(member: Member): { defragmenting: boolean; compacting: boolean } {
  return {
    defragmenting: member.backend.metrics.defragInflight.value === 1,
    compacting: member.state.compaction.current !== undefined,
  };
}
