import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { memberOptions } from "../../../test/simulation/member-options.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { MemoryConsole } from "../../../test/support/fake-etcdctl.ts";
import { unpackFolder } from "../../../test/support/packed-folder.ts";
import { findRoot } from "../../../test/support/repository.ts";
import { Job } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { runEtcdutl } from "../../cmd/etcdutl/root.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import { NodeRandom } from "../../io/node-random.ts";
import { encodeMember, type MemberRecord } from "../../state/members.ts";
import { Backend } from "../../storage/backend.ts";
import { Batch } from "../../storage/batch.ts";
import { Bucket, MetaKey } from "../../storage/schema.ts";
import { boot } from "../bootstrap/boot.ts";

const DATABASE = "/data/member/snap/db";

/** Writes `members` to the database of stopped member number `at`, as etcd would. */
function tamper(cluster: TestCluster, at: number, members: readonly MemberRecord[]): void {
  const { disk } = cluster.world.machine(BigInt(at));
  const { clock } = cluster.world.machine(BigInt(at)).start();
  const backend = Backend.open({
    disk,
    clock,
    log: silentLogger,
    path: DATABASE,
    batchIntervalMs: 1000,
    batchLimit: 1000,
    onFatal: assert.fail,
  });
  for (const member of members) {
    backend.put(Bucket.members, Buffer.from(member.id.toString(16)), encodeMember(member));
  }
  backend.delete(Bucket.meta, MetaKey.quorateIndex);
  let isClosed = false;
  backend.close(() => {
    isClosed = true;
  });
  assert.ok(cluster.until(() => isClosed));
}

/** Returns a stopped cluster of two, and its members. */
function stoppedCluster(snapshotCount: number): [TestCluster, readonly MemberRecord[]] {
  const cluster = TestCluster.started({ size: 2, options: { snapshotCount } });
  cluster.putMany(cluster.leader!, 30);
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.awaitApplied());
  const members = cluster.member(1).state.members.all();
  for (const at of [1, 2]) cluster.kill(at);
  return [cluster, members];
}

for (const [what, snapshotCount] of [
  ["the log alone", 10_000],
  ["a snapshot and the log", 7],
] as const) {
  test(`a learner that was promoted stays a voter: ${what}`, () => {
    const [cluster, members] = stoppedCluster(snapshotCount);
    for (const at of [1, 2]) {
      tamper(
        cluster,
        at,
        members.slice(1).map((member) => ({ ...member, isLearner: true })),
      );
    }
    const voter = members[0]!.name === "m1" ? 1 : 2;
    const member = cluster.start(voter);
    cluster.world.runFor(10_000);
    assert.notEqual(member.status.raftStatus().role, "leader", "one of two voters became leader");
    cluster.start(3 - voter);
    assert.ok(cluster.until(() => cluster.leader !== undefined));
  });

  test(`members that were removed long ago do not vote: ${what}`, () => {
    const [cluster, members] = stoppedCluster(snapshotCount);
    const gone = [7n, 8n].map((id) => ({ ...members[0]!, id, peerUrls: [`http://gone:${id}`] }));
    for (const at of [1, 2]) tamper(cluster, at, gone);
    cluster.startAll();
    assert.ok(cluster.until(() => cluster.leader !== undefined));
    for (const member of cluster.running) {
      assert.deepEqual(member.state.members.all(), members);
      assert.ok(member.state.members.isRemoved(7n));
    }
  });
}

test("a follower corrects the membership in a snapshot that Quorate did not write", () => {
  const { seal } = Batch.prototype;
  // Make the databases look as if etcd had written them, by omitting Quorate's index marker.
  Batch.prototype.seal = function (this: Batch): void {
    this.hasApplied = false;
    seal.call(this);
  };
  try {
    const options = { snapshotCount: 50, snapshotCatchupEntries: 10, backendBatchIntervalMs: 20 };
    const cluster = TestCluster.started({ size: 3, options });
    const leader = cluster.leader!;
    const follower = cluster.running.find((other) => other !== leader)!;
    cluster.world.network.isolate(BigInt(cluster.numberOf(follower)));
    const members = leader.state.members.all();
    for (const member of members) {
      const key = Buffer.from(member.id.toString(16));
      leader.backend.put(Bucket.members, key, encodeMember({ ...member, isLearner: true }));
    }
    leader.backend.put(Bucket.members, Buffer.from("7"), encodeMember({ ...members[0]!, id: 7n }));
    cluster.putMany(leader, 400);
    assert.ok(cluster.awaitResponses());
    cluster.world.network.heal();
    assert.ok(cluster.awaitApplied());
    assert.ok(cluster.snapshotsOf(follower).length > 0);
    assert.deepEqual(follower.state.members.all(), members);
    assert.ok(follower.state.members.isRemoved(7n), "the database was not the leader's");
  } finally {
    Batch.prototype.seal = seal;
  }
});

test("doctor reports the stale membership of etcd 3.5.17, and startup corrects it", async () => {
  const root = mkdtempSync(join(tmpdir(), "quorate-members-"));
  try {
    const dataDir = join(root, "m1");
    unpackFolder(join(findRoot(), "test/integration/old-data/members-3.5.json.gz"), dataDir);
    const world = { disk: new NodeDisk(), clock: new NodeClock(), random: new NodeRandom() };
    const doctor = async () => {
      const console = new MemoryConsole();
      const code = await runEtcdutl(["doctor", dataDir], { ...world, console });
      return { code, text: console.output.toString() };
    };
    const { code, text } = await doctor();
    assert.equal(code, 0);
    assert.match(
      text,
      /member dead is out of date in the database: according to the WAL, it was removed/,
    );
    assert.match(
      text,
      /member [0-9a-f]+ is out of date in the database: according to the WAL, it is a voter/,
    );
    const options = memberOptions({ dataDir });
    const booted = Job.runSync(
      boot({ io: world, log: silentLogger, options, onFatal: assert.fail }),
    );
    const members = booted.state.members.all();
    assert.deepEqual(members.map(({ name }) => name).sort(), ["m1", "m2"]);
    assert.ok(members.every(({ isLearner }) => !isLearner));
    assert.equal(members.find(({ name }) => name === "m2")!.peerUrls.length, 2);
    await new Promise<void>((resolve) => booted.backend.close(resolve));
    booted.wal.close();
    const corrected = await doctor();
    assert.equal(corrected.code, 0, corrected.text);
  } finally {
    rmSync(root, { recursive: true });
  }
});
