import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { hashOf } from "../../../test/model/hash-of.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { silentLogger } from "../../base/log.ts";
import { Restore } from "../../state/mvcc/restore.ts";
import { IncomingIndex } from "./incoming-index.ts";

const LEASE = -0x4c454153455f4944n;

/** Returns a cluster whose stopped follower needs a snapshot with history and a leased key. */
function withLaggard(): { cluster: TestCluster; laggard: number } {
  overrideLimits({ MAX_LISTED_ROWS: 7 });
  const options = { snapshotCount: 20, snapshotCatchupEntries: 5, keysPerStep: 3 };
  const cluster = TestCluster.started({ size: 3, options });
  const leader = cluster.leader!;
  const laggard = cluster.numberOf(cluster.followers[0]!);
  cluster.stop(laggard);
  cluster.grant(leader, LEASE, 1000);
  cluster.put(leader, "leased", "value", undefined, LEASE);
  for (let n = 0; n < 100; n++) cluster.put(leader, `key${n % 30}`, `${n}`);
  cluster.delete(leader, "key7", "key70");
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(1000);
  return { cluster, laggard };
}

/** Starts the laggard, and returns how many records its installation read from the file. */
function catchUp(t: TestContext, { cluster, laggard }: ReturnType<typeof withLaggard>): number {
  const member = cluster.start(laggard);
  const { load } = Restore.prototype;
  const readCounts: number[] = [];
  t.mock.method(Restore.prototype, "load", function* (this: Restore, recordsPerStep?: number) {
    const { recordCount } = this;
    yield* load.call(this, recordsPerStep);
    readCounts.push(this.recordCount - recordCount);
  });
  assert.ok(cluster.awaitApplied());
  const leader = cluster.leader!;
  assert.equal(hashOf(member.state, 0).hash, hashOf(leader.state, 0).hash);
  assert.equal(member.mvcc.checksums.sum, leader.mvcc.checksums.sum);
  assert.equal(member.mvcc.spaceUsage.recordBytes, leader.mvcc.spaceUsage.recordBytes);
  assert.equal(member.state.leases.leaseOf(member.mvcc.index.findLatin1("leased"))?.id, LEASE);
  assert.equal(readCounts.length, 1);
  return readCounts[0]!;
}

test("a snapshot's records are read in one pass, by its recipient", (t) => {
  const fixture = withLaggard();
  const verify = t.mock.method(fixture.cluster.leader!.backend, "verify");
  assert.equal(catchUp(t, fixture), 0);
  assert.equal(verify.mock.callCount(), 0);
});

test("the index is built again if another transfer has replaced the file", (t) => {
  const { onSaved } = IncomingIndex.prototype;
  const saveTwice: typeof onSaved = function (this: IncomingIndex, index, partial) {
    onSaved.call(this, index, partial);
    onSaved.call(this, index, undefined);
  };
  t.mock.method(IncomingIndex.prototype, "onSaved", saveTwice);
  assert.equal(catchUp(t, withLaggard()), 102);
});

test("a record that has a valid checksum but cannot be decoded only fails the transfer", () => {
  const { cluster, laggard } = withLaggard();
  const { backend, mvcc } = cluster.leader!;
  const at = backend.reserveRecord(mvcc.currentRevision, /* sub */ 1, /* tombstone */ false, 3);
  backend.recordBuffer.fill(0xff, at, at + 3);
  cluster.put(cluster.leader!, "commits", "the record");
  assert.ok(cluster.awaitResponses());
  const errors: string[] = [];
  cluster.log = { ...silentLogger, warn: (_, fields) => errors.push(`${fields?.["error"]}`) };
  const member = cluster.start(laggard);
  assert.ok(cluster.until(() => errors.some((error) => /malformed record at/.test(error))));
  assert.equal(member.mvcc.index.keyCount, 0);
  assert.deepEqual(cluster.failures, []);
});
