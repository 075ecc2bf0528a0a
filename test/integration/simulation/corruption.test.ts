// Tests the detection, quarantine and repair of a member with a corrupted database.

import assert from "node:assert/strict";
import { test } from "node:test";
import { HealthChecks } from "../../../src/api/http/health-checks.ts";
import { CorruptionError } from "../../../src/base/corruption-error.ts";
import { type Logger, silentLogger } from "../../../src/base/log.ts";
import type { Done } from "../../../src/io/io.ts";
import { type Task, waitFor } from "../../../src/io/task.ts";
import { QUOTA_KEY_PREFIX } from "../../../src/server/admission/quota-keys.ts";
import { THROTTLE_PREFIX } from "../../../src/server/admission/throttle-keys.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import type { BackendSnapshot } from "../../../src/storage/backend-snapshot.ts";
import { FREELIST_ABSENT, readNewestMeta } from "../../../src/storage/bolt/meta.ts";
import { DataDir } from "../../../src/storage/data-dir.ts";
import { verifyJob } from "../../../src/storage/verify.ts";
import { Errors } from "../../../src/wire/errors.ts";
import type { HttpRequest } from "../../../src/wire/rpc.ts";
import { hashOf } from "../../model/hash-of.ts";
import { DATABASE, flipBitIn, readFile, zeroPagesWith } from "../../simulation/corruption.ts";
import { backupOf, restoreMember, runForceNewCluster } from "../../simulation/restoring.ts";
import { restartAsEtcd } from "../../simulation/roles.ts";
import type { SimDisk } from "../../simulation/sim-disk.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import type { LimitValues } from "../../support/limits.ts";
import { overrideLimits } from "../../support/override-limits.ts";

const KEYS = 200;
const valueFor = (n: number): string => `<value ${n}>`.padEnd(2000, "a");
const VALUE_TO_CORRUPT = "<value 100>";
/** Checkpoints the index at shutdown and skips the freelist scan, as for a large database. */
const LARGE_DB_LIMITS: LimitValues = { MAX_STARTUP_READ_BYTES: 1 };
const SHORT_LOG = { snapshotCount: 50, snapshotCatchupEntries: 5 };

function filledCluster(
  size: number,
  options: Partial<MemberOptions> = {},
  limits = LARGE_DB_LIMITS,
): TestCluster {
  overrideLimits(limits);
  const cluster = TestCluster.started({ size, options: { ...SHORT_LOG, ...options } });
  cluster.put(cluster.leader!, "old", "<superseded>");
  cluster.put(cluster.leader!, "old", "new");
  cluster.grant(cluster.leader!, 0x4c454153455f4944n, 1000); // "LEASE_ID" in ASCII
  for (let n = 0; n < KEYS; n++) cluster.put(cluster.leader!, `key${n}`, valueFor(n));
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.world.runFor(1000);
  return cluster;
}

const diskOf = (cluster: TestCluster, node: number): SimDisk =>
  cluster.world.machine(BigInt(node)).disk;
const wasQuarantined = (cluster: TestCluster, node: number): boolean =>
  ["", ".old"].some((suffix) => diskOf(cluster, node).exists(`${DATABASE}.corrupted${suffix}`));
const followerOf = (cluster: TestCluster): number =>
  cluster.numberOf(cluster.running.find((member) => member !== cluster.leader)!);

function assertRepaired(cluster: TestCluster, node: number): void {
  const isRepaired = (): boolean =>
    diskOf(cluster, node).exists(`${DATABASE}.corrupted.old`) &&
    !cluster.member(node).status.isQuarantined &&
    cluster.member(node).integrity.scrubber.lastCompletedMs > 0;
  assert.ok(cluster.until(isRepaired), "the member was not repaired");
  assert.ok(cluster.awaitReady());
  cluster.put(cluster.member(node), "after", "repair");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  assert.deepEqual(cluster.failures, []);
  assert.equal(cluster.read(cluster.member(node), "key100"), valueFor(100));
  assert.equal(new Set(cluster.running.map(({ state }) => hashOf(state, 0).hash)).size, 1);
  assert.deepEqual(cluster.leader!.status.alarms, []);
}

const CORRUPTIONS: Record<string, (disk: SimDisk) => void> = {
  "a flipped bit in a value": (disk) => flipBitIn(disk, VALUE_TO_CORRUPT, 1001),
  "a flipped bit in a key": (disk) => flipBitIn(disk, "key100", 4),
  "a flipped bit in history": (disk) => flipBitIn(disk, "<superseded>"),
  "a flipped bit in a lease": (disk) => flipBitIn(disk, "LEASE_ID", 7),
  "a flipped bit in the applied index": (disk) => flipBitIn(disk, "consistent_index", 23),
  "a zeroed page": (disk) => zeroPagesWith(disk, VALUE_TO_CORRUPT),
};

for (const [kind, corrupt] of Object.entries(CORRUPTIONS)) {
  for (const hasIndex of [true, false]) {
    test(`${kind} is repaired after a restart ${hasIndex ? "with" : "without"} an index checkpoint`, () => {
      const cluster = filledCluster(3);
      const node = followerOf(cluster);
      const disk = diskOf(cluster, node);
      cluster.stop(node);
      corrupt(disk);
      const indexes = disk.list("/data/member").filter((name) => name.includes("index"));
      assert.equal(indexes.length, 1);
      if (!hasIndex) disk.remove(`/data/member/${indexes[0]}`);
      cluster.start(node);
      assertRepaired(cluster, node);
    });
  }
}

for (const prefix of [THROTTLE_PREFIX, QUOTA_KEY_PREFIX]) {
  test(`a corrupted setting under ${prefix}, which startup reads, is repaired`, () => {
    const cluster = filledCluster(3);
    cluster.put(cluster.leader!, `${prefix}example`, "<setting>");
    assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
    const node = followerOf(cluster);
    cluster.stop(node);
    flipBitIn(diskOf(cluster, node), "<setting>");
    cluster.start(node);
    assertRepaired(cluster, node);
  });
}

test("a leader that finds corruption in a scrub transfers leadership, and no write fails", () => {
  const cluster = filledCluster(3, { scrubIntervalMs: 5000 });
  const leader = cluster.leader!;
  const node = cluster.numberOf(leader);
  const other = cluster.member(followerOf(cluster));
  flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT, 1001);
  assert.ok(cluster.until(() => leader.status.isQuarantined));
  const { term } = leader.status;
  const startMs = cluster.world.nowMs;
  cluster.put(other, "during", "handover");
  assert.ok(cluster.awaitResponses());
  assert.ok(cluster.world.nowMs - startMs < leader.options.electionMs);
  assert.equal(other.status.term, term + 1);
  assertRepaired(cluster, node);
});

test("a read of a corrupted value fails instead of returning it", () => {
  const cluster = filledCluster(3);
  const node = followerOf(cluster);
  flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT, 1001);
  assert.throws(() => cluster.read(cluster.member(node), "key100"), CorruptionError);
  assert.ok(cluster.member(node).status.isQuarantined);
  assertRepaired(cluster, node);
});

for (const runsEtcd of [false, true]) {
  const outcome = runsEtcd ? "sends etcd no snapshot" : "learns from the rejection of its snapshot";
  test(`a leader whose corruption no scrub has found yet ${outcome}`, () => {
    const cluster = filledCluster(3);
    const lagging = followerOf(cluster);
    const node = cluster.numberOf(cluster.leader!);
    cluster.stop(lagging);
    cluster.putMany(cluster.leader!, 300, "more");
    assert.ok(cluster.awaitResponses());
    flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT, 1001);
    let rejectionCount = 0;
    const warn: Logger["warn"] = (_, fields) => {
      if (/checksum mismatch in keys and values/.test(`${fields?.["error"]}`)) rejectionCount++;
    };
    cluster.log = { ...silentLogger, warn };
    if (runsEtcd) restartAsEtcd(cluster, lagging);
    else cluster.start(lagging);
    assertRepaired(cluster, node);
    assert.equal(rejectionCount, runsEtcd ? 0 : 1);
    assert.ok(!wasQuarantined(cluster, lagging));
  });
}

const failToOpenSnapshot = (): Task<BackendSnapshot> =>
  waitFor((resume) => resume(new Error("not now")));

/** Returns a cluster with a member that stays quarantined, because no peer sends a snapshot. */
function withQuarantined(): { cluster: TestCluster; node: number; allowRepair: () => void } {
  const cluster = filledCluster(3);
  const node = followerOf(cluster);
  const backends = cluster.running.map(({ backend }) => backend);
  for (const backend of backends) backend.openSnapshot = failToOpenSnapshot;
  cluster.stop(node);
  flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT, 1001);
  cluster.start(node);
  assert.ok(cluster.until(() => cluster.member(node).integrity.quarantine.phase === "repairing"));
  const allowRepair = (): void => {
    for (const backend of backends) Reflect.deleteProperty(backend, "openSnapshot");
  };
  return { cluster, node, allowRepair };
}

test("a quarantined member votes and stores entries, but never leads", () => {
  const { cluster, node, allowRepair } = withQuarantined();
  cluster.world.runFor(1000);
  cluster.crash(cluster.numberOf(cluster.leader!));
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  assert.notEqual(cluster.leader, cluster.member(node));
  for (let round = 0; round < 10; round++) {
    cluster.putMany(cluster.leader!, 30, "more");
    assert.ok(cluster.awaitResponses());
  }
  assert.deepEqual(cluster.failures, []);
  assert.ok(cluster.member(node).status.isQuarantined);
  allowRepair();
  assertRepaired(cluster, node);
});

test("a stopping leader does not transfer leadership to a quarantined member", () => {
  const { cluster, node } = withQuarantined();
  const leader = cluster.leader!;
  const healthy = [1, 2, 3].find(
    (candidate) => candidate !== node && cluster.member(candidate) !== leader,
  )!;
  // Make the quarantined member the one that has been connected longest.
  cluster.world.runFor(1000);
  cluster.stop(healthy);
  cluster.world.runFor(10_000);
  cluster.start(healthy).backend.openSnapshot = failToOpenSnapshot;
  cluster.world.runFor(15_000);
  assert.ok(cluster.member(node).status.isQuarantined);
  const startMs = cluster.world.nowMs;
  cluster.stop(cluster.numberOf(leader));
  assert.ok(cluster.world.nowMs - startMs < leader.options.electionMs);
  assert.equal(cluster.leader, cluster.member(healthy));
});

/** Runs an administrative operation, and returns what it passes to its callback. */
function resultOf(cluster: TestCluster, start: (done: (result: unknown) => void) => void): unknown {
  const results: unknown[] = [];
  start((result) => void results.push(result));
  assert.ok(cluster.until(() => results.length > 0));
  return results[0];
}

test("while a member is quarantined, changes that rely on its copy are rejected", () => {
  const { cluster, node, allowRepair } = withQuarantined();
  // Connections count only after 5 s.
  cluster.world.runFor(6000);
  const { membership, leadership } = cluster.leader!.cluster;
  const { id } = cluster.member(node);
  const healthy = cluster.running.find((member) => member !== cluster.leader && member.id !== id)!;
  const remove = () => resultOf(cluster, (done) => membership.remove(healthy.id, done));
  assert.equal(remove(), Errors.Unhealthy);
  assert.equal(
    resultOf(cluster, (done) => membership.add(["http://m4:2380"], false, done)),
    Errors.Unhealthy,
  );
  assert.equal(
    resultOf(cluster, (done) => leadership.move(id, done)),
    Errors.BadLeaderTransferee,
  );
  allowRepair();
  assertRepaired(cluster, node);
  cluster.world.runFor(6000);
  assert.ok(Array.isArray(remove()));
});

test("a removal is rejected even if the quarantine began a moment ago", () => {
  const cluster = filledCluster(3);
  cluster.world.runFor(20_000);
  const [corrupted, healthy] = cluster.running.filter((member) => member !== cluster.leader);
  flipBitIn(diskOf(cluster, cluster.numberOf(corrupted!)), VALUE_TO_CORRUPT, 1001);
  assert.throws(() => cluster.read(corrupted!, "key100"), CorruptionError);
  const { membership } = cluster.leader!.cluster;
  assert.equal(
    resultOf(cluster, (done) => membership.remove(healthy!.id, done)),
    Errors.Unhealthy,
  );
});

test("with --auto-repair=false, a corrupted member exits and leaves its database in place", () => {
  const cluster = filledCluster(3, { autoRepair: false });
  const node = followerOf(cluster);
  const errors: Error[] = [];
  cluster.onFatal = (_, error) => void errors.push(error);
  flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT, 1001);
  assert.throws(() => cluster.read(cluster.member(node), "key100"), CorruptionError);
  assert.ok(errors[0] instanceof CorruptionError);
  cluster.kill(node);
  flipBitIn(diskOf(cluster, node), "LEASE_ID", 7);
  assert.throws(() => cluster.start(node), /corrupted/);
  assert.ok(!wasQuarantined(cluster, node));
});

function removeSnapFiles(disk: SimDisk): void {
  const names = disk.list("/data/member/snap").filter((name) => name.endsWith(".snap"));
  assert.ok(names.length > 0);
  for (const name of names) disk.remove(`/data/member/snap/${name}`);
}

test("without a .snap file, a member is repaired from the peers that its database lists", () => {
  const cluster = filledCluster(3);
  const node = followerOf(cluster);
  cluster.stop(node);
  removeSnapFiles(diskOf(cluster, node));
  flipBitIn(diskOf(cluster, node), VALUE_TO_CORRUPT);
  cluster.start(node, { initialCluster: new Map() });
  assertRepaired(cluster, node);
});

test("without a .snap file or a readable membership, --initial-cluster locates the peers", () => {
  const cluster = filledCluster(3);
  const node = followerOf(cluster);
  cluster.stop(node);
  removeSnapFiles(diskOf(cluster, node));
  zeroPagesWith(diskOf(cluster, node), "members_removed");
  assert.throws(() => cluster.start(node, { initialCluster: new Map() }), /member replace/);
  cluster.kill(node);
  cluster.start(node);
  assertRepaired(cluster, node);
});

test("a member that is corrupted before its first snapshot is repaired", () => {
  const cluster = filledCluster(3, { snapshotCount: 100_000 }, /* limits */ {});
  const node = followerOf(cluster);
  cluster.crash(node);
  assert.ok(
    !diskOf(cluster, node)
      .list("/data/member/snap")
      .some((name) => name.endsWith(".snap")),
  );
  zeroPagesWith(diskOf(cluster, node), "members_removed");
  cluster.start(node);
  assertRepaired(cluster, node);
});

test("the quarantine survives a power failure", () => {
  const { cluster, node, allowRepair } = withQuarantined();
  cluster.crash(node);
  assert.ok(cluster.start(node).status.isQuarantined);
  allowRepair();
  assertRepaired(cluster, node);
});

test("--force-new-cluster is rejected on a quarantined member, which stays repairable", async () => {
  const { cluster, node, allowRepair } = withQuarantined();
  cluster.stop(node);
  await assert.rejects(runForceNewCluster(cluster, node), /quarantined/);
  assert.ok(cluster.start(node).status.isQuarantined);
  allowRepair();
  assertRepaired(cluster, node);
});

test("a quarantined member with the longest log is repaired without a leader", () => {
  const { cluster, node, allowRepair } = withQuarantined();
  const leader = cluster.numberOf(cluster.leader!);
  const lagging = [1, 2, 3].find((candidate) => candidate !== node && candidate !== leader)!;
  cluster.stop(lagging);
  cluster.put(cluster.leader!, "acknowledged", "by two");
  assert.ok(cluster.awaitResponses());
  cluster.crash(leader);
  cluster.start(lagging);
  allowRepair();
  assertRepaired(cluster, node);
  assert.equal(cluster.read(cluster.member(lagging), "acknowledged"), "by two");
});

test("shutdown waits for a .snap write, and ignores its failure", (t) => {
  const cluster = filledCluster(1);
  const { clock } = cluster.member(1);
  const save = t.mock.method(
    DataDir.prototype,
    "saveSnapshot",
    (_: unknown, __: unknown, done: Done) => {
      clock.after(1000, () => done(new Error("EIO")));
    },
  );
  cluster.putMany(cluster.leader!, 60, "more");
  assert.ok(cluster.until(() => save.mock.callCount() > 0));
  const beganMs = cluster.world.nowMs;
  cluster.stop(1);
  assert.ok(cluster.world.nowMs - beganMs >= 1000);
});

test("canceling a snapshot stops its verification", (t) => {
  const cluster = filledCluster(1);
  const { backend, tasks } = cluster.member(1);
  let stepCount = 0;
  t.mock.method(verifyJob, "run", function* () {
    for (; ; stepCount++) yield 1 << 30;
  });
  const task = tasks.spawn("snapshot", backend.openSnapshot());
  assert.ok(cluster.until(() => stepCount > 0));
  const countAtCancel = stepCount;
  task.cancel();
  cluster.world.runFor(1000);
  assert.ok(stepCount <= countAtCancel + 1, "only the batch in flight may finish");
  assert.equal(backend.readTxCount, 1);
});

test("a restore with a revision bump causes no quarantine after a shutdown or a crash", () => {
  overrideLimits(LARGE_DB_LIMITS);
  const cluster = new TestCluster({ size: 3, options: SHORT_LOG });
  for (const node of [1, 2, 3]) {
    const machine = cluster.world.machine(BigInt(node));
    restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(node), {
      bumpRevision: 1000,
    });
  }
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  cluster.put(cluster.leader!, "a", "b");
  cluster.world.runFor(5000);
  cluster.stop(1);
  cluster.start(1);
  cluster.crash(2);
  cluster.start(2);
  cluster.world.runFor(30_000);
  assert.equal(new Set(cluster.running.map(({ mvcc }) => mvcc.checksums.sum)).size, 1);
  for (const node of [1, 2, 3]) assert.ok(!wasQuarantined(cluster, node));
});

async function probe(member: Member, path: string): Promise<number> {
  const request = { method: "GET", path, query: new URLSearchParams() } as HttpRequest;
  const source = { ...member, reads: member.replication.reads };
  return (await new HealthChecks(source, silentLogger).handle(request))!.status;
}

test("a quarantined member is live, but neither ready nor healthy", async () => {
  const { cluster, node } = withQuarantined();
  const statuses = ["/livez", "/readyz", "/health"].map((path) =>
    probe(cluster.member(node), path),
  );
  assert.deepEqual(await Promise.all(statuses), [200, 503, 503]);
});

test("a single member exits with the remedy, and does so again at startup", () => {
  const cluster = filledCluster(1);
  flipBitIn(diskOf(cluster, 1), VALUE_TO_CORRUPT, 1001);
  assert.throws(() => {
    cluster.member(1).integrity.scrubber.start();
    cluster.world.runFor(60_000);
  }, /db.corrupted is corrupted.*etcdutl recover/);
  cluster.kill(1);
  assert.throws(() => cluster.start(1), /db.corrupted is corrupted.*etcdutl recover/);
});

test("a single member with a corrupted database does not start, and leaves the file alone", () => {
  const cluster = filledCluster(1);
  const disk = diskOf(cluster, 1);
  cluster.stop(1);
  flipBitIn(disk, "LEASE_ID", 7);
  const before = readFile(disk);
  assert.throws(() => cluster.start(1), /checksum mismatch in leases.*etcdutl recover/);
  assert.deepEqual(readFile(disk), before);
});

test("shutdown writes no freelist, in which a flipped bit would go undetected", () => {
  const cluster = filledCluster(1);
  cluster.stop(1);
  const meta = readNewestMeta(diskOf(cluster, 1).open(DATABASE, { mode: "read" }));
  assert.ok(meta.pageCount > 100);
  assert.equal(meta.freelist, FREELIST_ABSENT);
});

test("the scrub is rate-limited, reports its progress, and does not block a defragmentation", () => {
  const cluster = filledCluster(1);
  const member = cluster.member(1);
  const { scrubber } = member.integrity;
  const { backend } = member;
  cluster.delete(member, "key", "kez");
  assert.ok(cluster.awaitResponses());
  scrubber.start();
  assert.ok(cluster.until(() => scrubber.progress < 1 && scrubber.progress > 0));
  const completedMs = scrubber.lastCompletedMs;
  member.maintenance.defragmenter.request(() => {});
  assert.equal(backend.readTxCount, 1);
  assert.ok(cluster.until(() => scrubber.lastCompletedMs > completedMs));
  assert.equal(scrubber.progress, 1);
});
