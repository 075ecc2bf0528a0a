// Auto-maintenance must retain the revisions that clients still need. A client can read and watch
// from the revision in any response header for five minutes, even above 75% of the quota.
// Compaction comes earlier only if history is about to fill the quota.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import { RangeResult, range } from "../../../src/state/range/range.ts";
import { encodeRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { RangeView, viewRange } from "../../../src/wire/kv-requests.ts";
import { autoMaintenanceOptions } from "../../simulation/member-options.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeWatchSink } from "../../support/watch-sink.ts";

const QUOTA_BYTES = 4 << 20;
const VALUE_BYTES = 4000;
const MINUTE_MS = 60_000;
const OPTIONS = autoMaintenanceOptions(QUOTA_BYTES);

function startedCluster(seed: number, size: number): TestCluster {
  const cluster = TestCluster.started({ seed, size, options: OPTIONS });
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  return cluster;
}

/** The pages in use as a fraction of the quota, which is what etcd's alert looks at. */
const usageOf = ({ backend }: Member): number =>
  (backend.sizeInUseBytes + backend.uncommittedBytes) / QUOTA_BYTES;

/** Overwrites a few keys until the leader's database uses this fraction of the quota. */
function fillTo(cluster: TestCluster, usage: number): void {
  const leader = cluster.leader!;
  for (let i = 0; usageOf(leader) < usage; i++) {
    assert.ok(i < 10_000, `usage is stuck at ${usageOf(leader)} of the quota`);
    cluster.put(leader, `/jobs/k${i % 10}`, `${i} `.padEnd(VALUE_BYTES, "v"));
    if (i % 10 === 9) cluster.world.runFor(100);
  }
  assert.ok(cluster.awaitResponses());
}

/** Returns the error of a Range at the revision, such as a request for the next page of a list. */
function rangeErrorAt(member: Member, revision: number): string | undefined {
  const request = encodeRangeRequest({ key: Buffer.from("/jobs/k1"), revision });
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  return range(member.mvcc, request, view, new RangeResult())?.message;
}

/** Watches from the revision. The returned state shows whether the watcher was canceled. */
function watchFrom(member: Member, startRevision: number) {
  const state = { isCanceled: false, close: (): void => member.watch.closeStream(stream) };
  const sink = new FakeWatchSink();
  const stream = member.watch.openStream(sink, () => {
    state.isCanceled = true;
  });
  const all = { from: "", to: undefined };
  member.watch.create(stream, { ...all, flags: 0, startRevision, id: 0n });
  return { state, sink };
}

test("at 80% of the quota, a returned revision stays readable on every member for five minutes", () => {
  const cluster = startedCluster(41, 3);
  cluster.world.runFor(6 * MINUTE_MS);
  fillTo(cluster, 0.6);
  const returned = cluster.running.map((member) => ({ member, revision: member.status.revision }));
  fillTo(cluster, 0.8);
  for (let minute = 0; minute < 4; minute++) {
    cluster.world.runFor(MINUTE_MS);
    for (const { member, revision } of returned) {
      assert.equal(rangeErrorAt(member, revision), undefined, `page after ${minute + 1} min`);
      const { state } = watchFrom(member, revision + 1);
      cluster.world.runFor(100);
      assert.equal(state.isCanceled, false, `watch after ${minute + 1} min`);
      state.close();
    }
  }
  cluster.world.runFor(15 * MINUTE_MS);
  for (const member of cluster.running) {
    assert.equal(rangeErrorAt(member, returned[0]!.revision), undefined, "it is not the oldest");
    assert.ok(usageOf(member) < 0.77, "no history has expired");
  }
  assert.deepEqual(cluster.failures, []);
});

test("a lagging watcher can resume from its revision after reconnecting", () => {
  const cluster = startedCluster(42, 1);
  const [member] = cluster.running;
  const { state, sink } = watchFrom(member!, 0);
  const next = member!.status.revision + 1;
  // The client stops reading for a long time, then its connection breaks.
  sink.queuedBytes = 1e9;
  fillTo(cluster, 0.8);
  cluster.world.runFor(20 * MINUTE_MS);
  state.close();
  cluster.world.runFor(MINUTE_MS);
  const resumed = watchFrom(member!, next);
  cluster.world.runFor(1000);
  assert.equal(resumed.state.isCanceled, false);
  cluster.world.runFor(20 * MINUTE_MS);
  assert.ok(
    member!.mvcc.compactRevision > next,
    "history that is no longer needed was not compacted",
  );
});

test("recent history is compacted, oldest first, if writes are about to be rejected", () => {
  const cluster = startedCluster(43, 3);
  cluster.world.runFor(6 * MINUTE_MS);
  const first = cluster.leader!.status.revision;
  fillTo(cluster, 0.83);
  assert.equal(cluster.leader!.mvcc.compactRevision, -1);
  for (let i = 0; i < 5000; i++) {
    cluster.put(cluster.leader!, `/jobs/k${i % 10}`, `${i} `.padEnd(VALUE_BYTES, "v"));
    if (i % 10 !== 9) continue;
    cluster.world.runFor(100);
    const { revision } = cluster.leader!.status;
    cluster.world.runFor(1000);
    for (const member of cluster.running) assert.equal(rangeErrorAt(member, revision), undefined);
  }
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, [], "a write was rejected");
  assert.ok(cluster.leader!.mvcc.compactRevision > first);
});

test("under a write flood, every member stays within the quota and keeps recent history", () => {
  const cluster = startedCluster(44, 3);
  cluster.world.runFor(6 * MINUTE_MS);
  // The quota would be full in 100 seconds.
  const returned: number[] = [];
  for (let i = 0; i < 3000; i++) {
    cluster.put(cluster.leader!, `/jobs/k${i % 10}`, `${i} `.padEnd(VALUE_BYTES, "v"));
    cluster.world.runFor(100);
    returned.push(cluster.leader!.status.revision);
    for (const member of cluster.running) {
      assert.ok(usageOf(member) < 1, `${usageOf(member)} of the quota after ${i} puts`);
      assert.equal(
        rangeErrorAt(member, returned.at(-200) ?? 0),
        undefined,
        "the last 20 seconds were compacted",
      );
    }
  }
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
});
