// @slow

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import {
  backupOf,
  restoreMember,
  runForceNewCluster,
  summarizeBackup,
} from "../../../test/simulation/restoring.ts";
import { interceptPeerMethod } from "../../../test/simulation/roles.ts";
import type { SimDisk } from "../../../test/simulation/sim-disk.ts";
import { urlOf } from "../../../test/simulation/sim-network.ts";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { silentLogger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { fileSizeBytes } from "../../io/io.ts";
import { Condition, TaskScope, waitFor } from "../../io/task.ts";
import { textResponse } from "../../server/peer-http.ts";
import type { MemberRecord } from "../../state/members.ts";
import { type ContentSummary, summarize } from "../../state/mvcc/content-summary.ts";
import { KeyIndex } from "../../state/mvcc/key-index.ts";
import { LocalRecords } from "../../storage/local-records.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RpcError } from "../../wire/status.ts";
import type { FullMember } from "../member.ts";
import { ownerName } from "./backup-files.ts";
import { BackupSource } from "./backup-source.ts";
import { directoryStore, type ListDirectory } from "./backup-store.ts";
import { Backups } from "./backups.ts";
import { DiskReserve } from "./disk-reserve.ts";
import { PlaintextGuard } from "./encryption.ts";
import { listSynchronously } from "./subsystem.ts";
import { MemberTimeline } from "./timeline.ts";

const MINUTE_MS = 60_000;
/** Short, because simulating an idle member for hours takes seconds. */
const INTERVAL_MS = 10 * MINUTE_MS;
const YEAR_MS = 365 * 24 * 60 * MINUTE_MS;
const backup = { directory: "/backups", intervalMs: INTERVAL_MS, keepCount: 3 };

/** A single member with one key, and backups whose dependencies a test can manipulate. */
class Harness {
  readonly cluster: TestCluster = TestCluster.started({ size: 1 });
  readonly member: FullMember = this.cluster.member(1);
  readonly disk: SimDisk = this.cluster.world.machine(1n).disk;
  readonly errorLogs: unknown[] = [];
  tasks = new TaskScope();
  /** While set, the backup directory does not respond, and callers queue here. */
  blockedCallers: (() => void)[] | undefined;
  clockAheadMs = 0;
  readonly #random = new SimRandom(1);

  constructor() {
    this.write();
  }

  write(keyCount = 1): void {
    this.cluster.putMany(this.member, keyCount);
    assert.ok(this.cluster.awaitResponses());
  }

  start({ clusterId = 0xcn, keepCount = 3 } = {}): Backups {
    const { member, disk } = this;
    const clock: Clock = {
      monotonicMs: () => member.clock.monotonicMs(),
      wallMs: () => member.clock.wallMs() + this.clockAheadMs,
      after: (delayMs, task) => member.clock.after(delayMs, task),
      setImmediate: (task) => member.clock.setImmediate(task),
      jobs: member.clock.jobs,
    };
    const dataDir = { snapDirectory: "/data/member/snap", walDirectory: "/data/member/wal" };
    const { backend, mvcc, state } = member;
    const records = new LocalRecords(disk, "/data/member");
    const ids = { clusterId: member.clusterId, memberId: member.id };
    records.attach({ ...ids, lastIndex: 0, durableIndex: () => 0 });
    const list = listSynchronously(disk);
    this.tasks = new TaskScope();
    const source = new BackupSource({
      clock,
      memberId: member.id,
      state,
      backend,
      raft: { lead: member.id, lastIndex: backend.appliedIndex },
      readyOrWait: (waiter) => member.replication.reads.readyOrWait(waiter),
      consistency: member.integrity.consistency,
    });
    const listDirectory: ListDirectory = (path, done) => {
      if (this.blockedCallers === undefined) list(path, done);
      else this.blockedCallers.push(() => list(path, done));
    };
    const common = {
      tasks: this.tasks,
      dataDir: { records },
      mvcc,
      members: state.members,
      reserve: new DiskReserve({ disk, dataDir, backend, maxWals: 5, quota: state.quota }),
      clock,
      disk,
      clusterId,
      memberId: member.id,
      owner: ownerName(clusterId, 0xan),
      random: this.#random,
      peerStatus: member.cluster.peerStatus,
      options: { ...backup, keepCount },
      source,
      store: directoryStore(disk, listDirectory, "/backups"),
    };
    const backups = new Backups({
      ...common,
      log: { ...silentLogger, error: (_, fields) => void this.errorLogs.push(fields?.["error"]) },
      timeline: new MemberTimeline({ ...common, log: silentLogger }),
      plaintext: new PlaintextGuard(common),
      changed: new Condition(),
      archiver: undefined,
      workDirectory: "/backups",
      measureBackups: (names, done) =>
        done(
          names
            .map((name) => `/backups/${name}`)
            .map((path) => (disk.exists(path) ? fileSizeBytes(disk, path) : -1)),
        ),
    });
    backups.start();
    return backups;
  }

  stop(): void {
    this.tasks.cancel();
  }

  /** Waits until there have been more than `count` attempts. Returns the last error, or null. */
  attempt(backups: Backups, count = attemptsOf(backups)): string | null {
    assert.ok(this.cluster.world.runUntil(() => attemptsOf(backups) > count, 2 * INTERVAL_MS));
    return backups.health().lastError || null;
  }

  runFor(durationMs: number): void {
    this.cluster.world.runFor(durationMs);
  }

  names(): string[] {
    return backupNames(this.disk);
  }
}

/** Leaves out the claims. */
function backupNames(disk: SimDisk): string[] {
  return disk
    .list("/backups")
    .filter((name) => !name.startsWith("."))
    .sort();
}

function ageSeconds(backups: Backups): number {
  const { ageMs } = backups.health();
  assert.ok(ageMs >= 0, "there is no backup");
  return ageMs / 1000;
}

function attemptsOf({ results }: Backups): number {
  return results.with("good").value + results.with("failed").value;
}

/** Loads the newest backup of member number `at`. */
function restoreLatest(cluster: TestCluster, at: number): ContentSummary {
  const { name } = cluster.member(at).additions.backups!.latest!;
  return summarizeBackup(cluster.world.machine(BigInt(at)).disk, `/backups/${name}`);
}

test("the first backup is taken at startup, then one per interval, and old ones are deleted", () => {
  const harness = new Harness();
  const backups = harness.start();
  assert.equal(backups.health().ageMs, -1);
  for (let round = 0; round < 5; round++) {
    harness.runFor(INTERVAL_MS / 2);
    harness.write();
    assert.ok(ageSeconds(backups) <= 301, `${ageSeconds(backups)}`);
    harness.runFor(INTERVAL_MS / 2);
  }
  harness.runFor(MINUTE_MS);
  assert.equal(backups.results.with("good").value, 6);
  assert.deepEqual(
    harness.names().map((name) => /^c-a-\d{8}T\d{6}Z-(.+)-t.+-standalone\.db\.gz$/.exec(name)?.[1]),
    ["r5-k1", "r6-k1", "r7-k1"],
  );
  const restored = summarizeBackup(harness.disk, `/backups/${backups.latest!.name}`);
  assert.deepEqual(restored, summarize(harness.member.mvcc));
});

for (const isLearner of [false, true]) {
  test(`a new ${isLearner ? "learner" : "voter"} takes no backup until it has caught up`, () => {
    const cluster = TestCluster.started({
      size: 3,
      options: { snapshotCount: 10, snapshotCatchupEntries: 5 },
    });
    const leader = cluster.leader!;
    cluster.putMany(leader, 20);
    // The leader accepts a new member only after its peers have been connected for five seconds.
    cluster.world.runFor(6000);
    let members: readonly MemberRecord[] | undefined;
    leader.cluster.membership.add([urlOf(4n)], isLearner, (result) => {
      members = result instanceof RpcError ? assert.fail(result.message) : result;
    });
    assert.ok(cluster.until(() => members !== undefined));
    const memberId = members!.find(({ peerUrls }) => peerUrls[0] === urlOf(4n))!.id;
    const joined = { memberId, clusterId: leader.clusterId, members: members! };
    const backups = cluster.start(4, { joined, backup }).additions.backups!;
    assert.ok(cluster.until(() => attemptsOf(backups) > 0));
    assert.equal(backups.latest?.keyCount, 20, backups.health().lastError);
    assert.deepEqual(restoreLatest(cluster, 4), summarize(leader.mvcc));
  });
}

test("a member without a quorum reports that, and takes the backup when the quorum returns", () => {
  const cluster = new TestCluster({ size: 3 });
  const backups = cluster.start(1, { backup }).additions.backups!;
  cluster.world.runFor(6 * MINUTE_MS);
  assert.match(backups.health().lastError, /has not caught up with a leader within 5/);
  assert.equal(backups.latest, undefined);
  cluster.start(2);
  assert.ok(cluster.until(() => backups.latest !== undefined));
  assert.equal(backups.health().lastError, "");
});

test("a member that has diverged from its peers takes no backup, but its peers do", () => {
  // Without the periodic check, no alarm is raised: the backup must notice by itself.
  const options = { backup: { ...backup, intervalMs: 5000 }, consistencyCheckMs: 0 };
  const cluster = TestCluster.started({ size: 3, options });
  cluster.putMany(cluster.leader!, 5);
  cluster.world.runFor(7000);
  const [diverged, healthy] = [1, 2].map((at) => cluster.member(at).additions.backups!);
  const { latest } = diverged!;
  cluster.member(1).mvcc.checksums.set(0, 0);
  cluster.world.runFor(20_000);
  assert.match(diverged!.health().lastError, /does not match a majority of its peers/);
  assert.equal(diverged!.latest, latest);
  assert.equal(healthy!.health().lastError, "");
});

test("backups under constant write load match the member exactly", () => {
  const options = { backup: { ...backup, intervalMs: 20 }, backendBatchIntervalMs: 5 };
  const cluster = TestCluster.started({ size: 3, options });
  let count = 0;
  const write = (): void => cluster.put(cluster.leader!, `key${count++ % 50}`, `${count}`, write);
  for (let writer = 0; writer < 4; writer++) write();
  const all = cluster.running.map(({ additions }) => additions.backups!);
  assert.ok(cluster.until(() => all.every((backups) => attemptsOf(backups) >= 5)));
  for (const { results, latest } of all) {
    assert.equal(results.with("failed").value, 0);
    assert.equal(latest!.keyCount, 50);
  }
});

test("backups succeed under light, steady writes while a host does not respond", () => {
  const cluster = TestCluster.started({
    size: 3,
    options: { backup: { ...backup, intervalMs: 5000 } },
  });
  const leader = cluster.leader!;
  const [lost, follower] = cluster.running.filter((member) => member !== leader);
  cluster.world.network.isolate(BigInt(cluster.numberOf(lost!)));
  for (let count = 0; count < 100; count++) {
    cluster.put(leader, "key", `${count}`);
    cluster.world.runFor(900);
  }
  for (const { backups } of [leader.additions, follower!.additions]) {
    assert.equal(backups!.results.with("failed").value, 0);
    assert.ok(ageSeconds(backups!) < 15, `${ageSeconds(backups!)}`);
  }
});

test("a new cluster is backed up again whenever its key count doubles, but only at first", () => {
  const cluster = TestCluster.started({
    size: 1,
    options: { backup: { ...backup, keepCount: 7 } },
  });
  const member = cluster.member(1);
  const keysInBackupAfter = (keyCount: number): number => {
    cluster.putMany(member, keyCount);
    cluster.world.runFor(15_000);
    return member.additions.backups!.latest!.keyCount;
  };
  assert.deepEqual([0, 20, 39, 40].map(keysInBackupAfter), [0, 20, 20, 40]);
  cluster.world.runFor(INTERVAL_MS);
  assert.equal(keysInBackupAfter(200), 40);
});

test("a member that was restored with a bumped revision takes valid backups", () => {
  const cluster = new TestCluster({ size: 1, options: { backup } });
  const machine = cluster.world.machine(1n);
  restoreMember(cluster.world, machine, backupOf(20), cluster.optionsOf(1), { bumpRevision: 1e9 });
  const backups = cluster.start(1).additions.backups!;
  assert.ok(cluster.until(() => attemptsOf(backups) > 0));
  assert.match(backups.latest?.name ?? backups.health().lastError, /-r1000000021-k9-/);
});

test("after a restart, the last backup is known and the next is taken when it is due", () => {
  const harness = new Harness();
  const first = harness.start();
  assert.equal(harness.attempt(first), null);
  harness.stop();
  harness.runFor(INTERVAL_MS / 4);
  const second = harness.start();
  assert.ok(ageSeconds(second) >= 150 && ageSeconds(second) < 155, `${ageSeconds(second)}`);
  assert.deepEqual([second.latest?.revision, second.latest?.keyCount], [2, 1]);
  harness.runFor(INTERVAL_MS / 2);
  assert.equal(harness.names().length, 1);
  harness.runFor(INTERVAL_MS / 2);
  assert.equal(harness.names().length, 2);
});

test("the newest backup is replaced if it is truncated, even while the member is down", () => {
  const harness = new Harness();
  const first = harness.start();
  harness.runFor(MINUTE_MS);
  const { name } = first.latest!;
  harness.stop();
  const file = harness.disk.open(`/backups/${name}`, { mode: "write" });
  file.truncate(100);
  file.close();
  const backups = harness.start();
  harness.runFor(2 * MINUTE_MS);
  assert.deepEqual(harness.errorLogs, [`the backup ${name} has been truncated or overwritten`]);
  assert.notEqual(backups.latest!.name, name);
  assert.equal(backups.health().lastError, "");
});

test("a health report makes the member notice a truncated backup before the next check", () => {
  const harness = new Harness();
  const backups = harness.start();
  harness.runFor(MINUTE_MS + 5000);
  const { name } = backups.latest!;
  const file = harness.disk.open(`/backups/${name}`, { mode: "write" });
  file.truncate(100);
  file.close();
  backups.health();
  harness.runFor(1000);
  assert.notEqual(backups.latest?.name, name);
});

test("after the clock was ahead, the wrongly dated backups are deleted first", () => {
  const harness = new Harness();
  harness.clockAheadMs = YEAR_MS;
  const backups = harness.start({ keepCount: 2 });
  harness.runFor(1.5 * INTERVAL_MS);
  const ahead = harness.names();
  assert.equal(ahead.length, 2);
  harness.clockAheadMs = 0;
  const next = (): string => {
    harness.write();
    harness.runFor(INTERVAL_MS);
    assert.ok(ageSeconds(backups) > 200 && ageSeconds(backups) < 600, `${ageSeconds(backups)}`);
    return backups.latest!.name;
  };
  const first = next();
  assert.deepEqual(harness.names(), [first, ahead[1]]);
  const second = next();
  assert.deepEqual(harness.names(), [first, second]);
});

test("after a restart, a backup that is dated in the future does not delay the next one", () => {
  const harness = new Harness();
  harness.clockAheadMs = YEAR_MS;
  const first = harness.start();
  assert.equal(harness.attempt(first), null);
  harness.stop();
  harness.clockAheadMs = 0;
  const second = harness.start();
  assert.equal(second.health().ageMs, -1);
  harness.runFor(MINUTE_MS);
  assert.equal(harness.names().length, 2);
});

test("a cluster with a new ID, as after a restore, keeps the backups of the old one", () => {
  const harness = new Harness();
  const old = harness.start();
  assert.equal(harness.attempt(old), null);
  harness.stop();
  const restored = harness.start({ clusterId: 0xdn, keepCount: 1 });
  assert.deepEqual([harness.attempt(restored), harness.attempt(restored)], [null, null]);
  assert.deepEqual(harness.names(), [old.latest!.name, restored.latest!.name]);
});

test("after a restart, nothing is deleted until a running original would have objected", () => {
  const harness = new Harness();
  const first = harness.start();
  assert.equal(harness.attempt(first), null);
  harness.stop();
  harness.runFor(INTERVAL_MS);
  const withoutTimeline = "c-a-19990101T000000Z-r1-k1.db";
  harness.disk.open(`/backups/${withoutTimeline}`, { mode: "create" }).close();
  const second = harness.start({ keepCount: 1 });
  harness.runFor(2.9 * MINUTE_MS);
  assert.deepEqual(harness.names(), [withoutTimeline, first.latest!.name, second.latest!.name]);
  harness.runFor(1.5 * MINUTE_MS);
  assert.deepEqual(harness.names(), [withoutTimeline, second.latest!.name]);
  assert.equal(harness.disk.list("/backups").length, 3, "only the latest claim remains");
});

test("a backup that fails verification is reported and deleted, and the good ones are kept", () => {
  const harness = new Harness();
  const backups = harness.start({ keepCount: 1 });
  assert.equal(harness.attempt(backups), null);
  const good = harness.names();
  // The destination stores something other than what the member wrote.
  const open = harness.disk.open.bind(harness.disk);
  harness.disk.open = (path, options) => {
    const file = open(path, options);
    const write = file.write.bind(file);
    if (path.endsWith(".part"))
      file.write = (bytes, at, done) =>
        write(at === 0 ? bytes.with(9000, ~bytes[9000]!) : bytes, at, done);
    return file;
  };
  const failure = "verification failed: the file does not match its SHA-256";
  assert.equal(harness.attempt(backups), failure);
  assert.deepEqual(harness.errorLogs, [failure]);
  assert.deepEqual(harness.names(), good);
});

test("a backup is rejected if its database lacks a key that the member serves", () => {
  const harness = new Harness();
  harness.write(5000);
  // A bug like this one keeps the database's own checksums valid.
  harness.member.backend.deleteRecord(harness.member.mvcc.currentRevision - 1, 0, false);
  const backups = harness.start();
  assert.match(harness.attempt(backups) ?? "", /the record at revision 5001 is missing/);
  assert.deepEqual(harness.names(), []);
});

test("verification builds no key index, and needs no second uncompressed copy", (t) => {
  const harness = new Harness();
  const restore = t.mock.method(KeyIndex.prototype, "restoreKey");
  const open = t.mock.method(harness.disk, "open");
  assert.equal(harness.attempt(harness.start()), null);
  assert.equal(restore.mock.callCount(), 0);
  const paths = open.mock.calls.map(({ arguments: [path] }) => path);
  assert.equal(new Set(paths.filter((path) => /^\/backups\/.*\.db\.part$/.test(path))).size, 1);
});

/** Returns deterministic text that compresses to three quarters of its size. */
function randomText(seed: number, sizeBytes: number): string {
  const hash = createHash("shake128", { outputLength: (3 * sizeBytes) / 4 });
  return hash.update(`${seed}`).digest("base64");
}

for (const isCompressible of [true, false]) {
  test(`a backup is compressed only if that halves its size (${isCompressible})`, () => {
    const harness = new Harness();
    // The compressed file takes more than one chunk, and the sample skips a part of the database.
    for (let at = 0; at < 5; at++) {
      const text = randomText(at, isCompressible ? 400_000 : 1_000_000);
      harness.cluster.put(harness.member, `large${at}`, text.padEnd(1_000_000));
    }
    harness.write();
    const backups = harness.start();
    assert.equal(harness.attempt(backups), null);
    const { name } = backups.latest!;
    assert.deepEqual(harness.names(), [name]);
    assert.match(name, isCompressible ? /\.db\.gz$/ : /\.db$/);
    assert.equal(backups.latest!.sizeBytes! < 2_000_000, isCompressible);
    const restored = summarizeBackup(harness.disk, `/backups/${name}`);
    assert.deepEqual(restored, summarize(harness.member.mvcc));
  });
}

test("if the compressed copy is corrupted, the verified backup is stored uncompressed", () => {
  const harness = new Harness();
  const open = harness.disk.open.bind(harness.disk);
  harness.disk.open = (path, options) => {
    const file = open(path, options);
    const write = file.write.bind(file);
    if (path.endsWith(".gz.part")) {
      file.write = (bytes, at, done) => write(bytes.with(50, ~bytes[50]!), at, done);
    }
    return file;
  };
  const backups = harness.start();
  assert.equal(harness.attempt(backups), null);
  assert.match(harness.names().join(), /^[^,]*\.db$/);
});

test("a backup that has disappeared is no longer reported, and is replaced", () => {
  const harness = new Harness();
  harness.runFor(INTERVAL_MS);
  const backups = harness.start();
  assert.equal(harness.attempt(backups), null);
  harness.runFor(MINUTE_MS);
  harness.disk.remove("/backups");
  harness.disk.availableBytes = 0;
  assert.ok(harness.cluster.world.runUntil(() => backups.latest === undefined, MINUTE_MS + 1000));
  harness.runFor(1000);
  assert.match(`${harness.errorLogs[0]}`, /has disappeared from the destination/);
  assert.deepEqual([backups.latest, backups.health().ageMs], [undefined, -1]);
  harness.disk.availableBytes = Number.POSITIVE_INFINITY;
  assert.equal(harness.attempt(backups), null);
  assert.equal(harness.names().length, 1);
});

test("deleted backups are reported for an hour, although they were replaced immediately", () => {
  const cluster = TestCluster.started({
    size: 1,
    options: { backup: { ...backup, intervalMs: YEAR_MS } },
  });
  const { disk } = cluster.world.machine(1n);
  const problems = (): string[] => {
    let summaries: string[] | undefined;
    cluster.member(1).additions.health.report("admin", (report) => {
      assert.ok(!(report instanceof RpcError));
      summaries = report.problems.map(({ summary }) => summary);
    });
    assert.ok(cluster.until(() => summaries !== undefined));
    return summaries!;
  };
  cluster.world.runFor(1000);
  disk.remove("/backups");
  cluster.world.runFor(MINUTE_MS + 1000);
  assert.equal(backupNames(disk).length, 1);
  cluster.world.runFor(58 * MINUTE_MS);
  assert.deepEqual(problems(), ["m1's backups have disappeared from the destination"]);
  cluster.world.runFor(3 * MINUTE_MS);
  assert.deepEqual(problems(), []);
});

test("a loss is reported even if the next backup precedes the next check", () => {
  const cluster = TestCluster.started({
    size: 1,
    options: { backup: { ...backup, intervalMs: 10_000 } },
  });
  const backups = cluster.member(1).additions.backups!;
  cluster.world.runFor(15_000);
  assert.equal(backups.health().lostAgoMs, 0);
  cluster.world.machine(1n).disk.remove("/backups");
  cluster.world.runFor(2 * MINUTE_MS);
  assert.ok(backups.health().lostAgoMs > 0);
  assert.equal(backups.health().lastError, "");
});

test("a loss is noticed while an attempt waits for a quorum", () => {
  const cluster = TestCluster.started({
    size: 3,
    options: { backup: { ...backup, intervalMs: 10_000 } },
  });
  const backups = cluster.member(1).additions.backups!;
  assert.ok(cluster.until(() => backups.latest !== undefined));
  for (const at of [2, 3]) cluster.kill(at);
  cluster.world.runFor(20_000);
  cluster.world.machine(1n).disk.remove("/backups");
  assert.ok(cluster.until(() => backups.health().lostAgoMs > 0));
  assert.equal(backups.latest, undefined);
});

for (const directory of ["/backups", "/elsewhere"]) {
  test(`at startup, an empty destination is a loss only if it has not changed (${directory})`, () => {
    const cluster = TestCluster.started({ size: 1, options: { backup } });
    cluster.world.runFor(1000);
    cluster.stop(1);
    cluster.world.machine(1n).disk.remove("/backups");
    const backups = cluster.start(1, { backup: { ...backup, directory } }).additions.backups!;
    assert.ok(cluster.until(() => backups.latest !== undefined));
    assert.equal(backups.health().lostAgoMs > 0, directory === "/backups");
  });
}

test("a destination that stops responding between two backups is reported until it recovers", () => {
  const harness = new Harness();
  const backups = harness.start();
  assert.equal(harness.attempt(backups), null);
  harness.runFor(1000);
  const queue: (() => void)[] = [];
  harness.blockedCallers = queue;
  harness.runFor(2 * MINUTE_MS + 1000);
  assert.match(backups.health().lastError, /failed to check that the newest backup exists/);
  assert.ok(backups.health().uncheckedMs > 2 * MINUTE_MS);
  harness.blockedCallers = undefined;
  for (const done of queue) done();
  assert.deepEqual(
    [backups.health().lastError, backups.health().uncheckedMs, attemptsOf(backups)],
    ["", 0, 1],
  );
});

for (const isRestored of [true, false]) {
  test(`after ${isRestored ? "a restore" : "--force-new-cluster"}, older backups do not count`, async () => {
    const cluster = TestCluster.started({ size: 1, options: { backup } });
    cluster.putMany(cluster.member(1), 2);
    cluster.world.runFor(15_000);
    const { timeline } = cluster.member(1).additions.backups!.health();
    cluster.kill(1);
    const machine = cluster.world.machine(1n);
    if (isRestored) {
      machine.disk.remove("/data");
      restoreMember(cluster.world, machine, backupOf(3), cluster.optionsOf(1));
      cluster.checks.beginHistory();
    } else await runForceNewCluster(cluster, 1);
    const { additions, mvcc } = cluster.start(1);
    const { backups } = additions;
    assert.ok(cluster.until(() => backups!.latest !== undefined));
    assert.notEqual(backups!.latest!.base!.timeline, timeline);
    assert.deepEqual(restoreLatest(cluster, 1), summarize(mvcc));
  });
}

test("a backup that no peer can confirm does not displace the previous one", () => {
  const options = { backup: { ...backup, intervalMs: 5000, keepCount: 1 }, consistencyCheckMs: 0 };
  const cluster = TestCluster.started({ size: 3, options });
  const namesOf = (at: number): string[] => backupNames(cluster.diskOf(at));
  cluster.world.runFor(7000);
  assert.equal(namesOf(1).length, 1);
  // Like members that run etcd, the peers report no checksums.
  for (const at of [2, 3])
    interceptPeerMethod(cluster.member(at), "Checksums", (_, respond) =>
      respond(textResponse(404, "")),
    );
  cluster.world.runFor(15_000);
  assert.deepEqual(
    [cluster.member(1).additions.backups!.health().lastError, namesOf(1).length],
    ["", 2],
  );
  assert.match(cluster.member(1).additions.backups!.latest!.name, /-uncompared\.db/);
});

test("a member takes no backup while it cannot compare its data with a majority", (t) => {
  const cluster = TestCluster.started({
    size: 3,
    options: { backup: { ...backup, intervalMs: 5000 } },
  });
  const { backups } = cluster.member(1).additions;
  const { consistency } = cluster.member(1).integrity;
  cluster.world.runFor(2000);
  t.mock.method(consistency, "compareWithEachPeer", () =>
    waitFor<unknown>((resume) => resume(new Map())),
  );
  assert.ok(cluster.until(() => backups!.health().lastError !== ""));
  assert.match(backups!.health().lastError, /could not be compared with a majority/);
});

for (const operation of ["write", "close"] as const) {
  test(`a failed ${operation} is reported, the partial file is deleted, and a retry works`, () => {
    const harness = new Harness();
    const open = harness.disk.open.bind(harness.disk);
    const full = new Error("no space left on device");
    harness.disk.open = (path, options) => {
      const file = open(path, options);
      if (!path.endsWith(".part")) return file;
      const close = file.close.bind(file);
      if (operation === "write") file.write = (_bytes, _position, done) => done(full);
      else {
        file.close = () => {
          close();
          throw full;
        };
      }
      return file;
    };
    const backups = harness.start();
    assert.equal(harness.attempt(backups), full.message);
    assert.deepEqual(harness.names(), []);
    assert.equal(backups.health().ageMs, -1);
    harness.disk.open = open;
    harness.runFor(MINUTE_MS);
    assert.deepEqual([backups.health().lastError, harness.names().length], ["", 1]);
  });
}

test("no backup uses the space that the WAL and the database may need", () => {
  const harness = new Harness();
  harness.disk.availableBytes = 400 << 20;
  const backups = harness.start();
  assert.match(harness.attempt(backups, 0) ?? "", /reserved for the WAL and the database/);
  assert.deepEqual(harness.names(), []);
  // On another disk, the backup needs only its own size.
  harness.disk.freeBytes = (path?: string) => (path === "/backups" ? 1 << 20 : 1 << 30);
  assert.equal(harness.attempt(backups), null);
});

test("a backup may go to a disk that has less free space than the member's", () => {
  const harness = new Harness();
  // This is more than the reserve, but not enough for the reserve and a backup.
  const dataDir = { snapDirectory: "/data/member/snap", walDirectory: "/data/member/wal" };
  const { disk, member } = harness;
  const { backend, state } = member;
  const reserve = new DiskReserve({ disk, dataDir, backend, maxWals: 5, quota: state.quota });
  disk.freeBytes = (path?: string) => (path === "/backups" ? 1 << 20 : reserve.sizeBytes + 1);
  assert.equal(harness.attempt(harness.start(), 0), null);
});

test("no blocking call asks the destination for its free space during the copy", (t) => {
  const harness = new Harness();
  const { disk } = harness;
  // A network file system buffers writes after its server has gone, but this call would hang.
  t.mock.method(disk, "freeBytes", (path?: string) => {
    assert.ok(path !== "/backups" || harness.names().length === 0, "the event loop is blocked");
    return Number.POSITIVE_INFINITY;
  });
  assert.equal(harness.attempt(harness.start(), 0), null);
});

test("a backup is abandoned if the disk fills up while it is being written", () => {
  const harness = new Harness();
  harness.cluster.put(harness.member, "large", "v".repeat(1 << 20));
  harness.write();
  const backups = harness.start();
  assert.ok(harness.cluster.until(() => harness.names().length > 0));
  harness.disk.availableBytes = 100 << 20;
  assert.match(harness.attempt(backups) ?? "", /not enough disk space for the rest of a backup/);
  assert.deepEqual(harness.names(), []);
});

test("partial files from a crash are deleted, but not another timeline's or the operator's", () => {
  const harness = new Harness();
  const backups = harness.start();
  assert.equal(harness.attempt(backups), null);
  harness.stop();
  const { name } = backups.latest!;
  const kept = [name, `${name}.keep`, `${name.replace(backups.health().timeline, "abc")}.part`];
  for (const added of [...kept.slice(1), `${name}.part`, name.replace(".gz", ".part")]) {
    harness.disk.open(`/backups/${added}`, { mode: "create" }).close();
  }
  harness.start();
  assert.deepEqual(harness.names(), kept.sort());
});

test("a directory that hangs is reported and not touched, and backups resume when it responds", () => {
  const harness = new Harness();
  const queue: (() => void)[] = [];
  harness.blockedCallers = queue;
  const backups = harness.start();
  assert.match(harness.attempt(backups) ?? "", /^\/backups has not responded within/);
  assert.ok(!harness.disk.exists("/backups"));
  harness.blockedCallers = undefined;
  for (const done of queue) done();
  assert.equal(harness.attempt(backups), null);
});

test("a member that was paused does not blame the directory", () => {
  const harness = new Harness();
  harness.blockedCallers = [];
  const backups = harness.start();
  harness.cluster.world.machine(1n).pause(2 * MINUTE_MS);
  harness.runFor(2 * MINUTE_MS + 1000);
  assert.equal(backups.health().lastError, "");
});

test("a write that hangs is reported, and does not prevent a defragmentation", () => {
  const harness = new Harness();
  const { cluster, disk, member } = harness;
  cluster.put(member, "large", "v".repeat(1 << 20));
  harness.write();
  const open = disk.open.bind(disk);
  let resume: (() => void) | undefined;
  disk.open = (path, options) => {
    const file = open(path, options);
    if (!path.endsWith(".part")) return file;
    const write = file.write.bind(file);
    file.write = (...request) => {
      file.write = write;
      resume = () => write(...request);
    };
    return file;
  };
  const backups = harness.start();
  assert.ok(cluster.until(() => resume !== undefined));
  disk.open = open;
  harness.runFor(2 * MINUTE_MS);
  cluster.delete(member, "large", "largf");
  assert.ok(cluster.awaitResponses());
  const body = encodeCompactionRequest({ revision: member.mvcc.currentRevision });
  member.admission.chain.writeInternal(RequestField.Compaction, body, { settle() {}, fail() {} });
  harness.runFor(1000);
  member.maintenance.defragmenter.request(() => {});
  harness.runFor(MINUTE_MS);
  assert.ok(member.backend.sizeBytes < 100 << 10, `${member.backend.sizeBytes} bytes are left`);
  assert.match(backups.health().lastError, /^\/backups has not responded within/);
  resume!();
  assert.ok(cluster.until(() => backups.health().lastError === ""));
  assert.deepEqual(harness.names(), [backups.latest!.name]);
});

test("an inaccessible directory fails the backup, not the member", () => {
  const harness = new Harness();
  const { disk } = harness;
  const list = disk.list.bind(disk);
  disk.makeDirectory("/backups");
  disk.list = () => {
    throw new Error("open /backups: permission denied");
  };
  const backups = harness.start();
  assert.equal(harness.attempt(backups, 0), "open /backups: permission denied");
  disk.list = list;
  assert.equal(harness.attempt(backups), null);
});

test("an unreadable page fails the backup, not the member", () => {
  const harness = new Harness();
  harness.runFor(10_000);
  harness.disk.failAt("read", 1, "EIO");
  const backups = harness.start();
  assert.match(harness.attempt(backups, 0) ?? "", /EIO.*snap\/db/);
  assert.deepEqual(harness.names(), []);
  harness.write();
  assert.equal(harness.attempt(backups), null);
});

test("a member that stops at any point of a backup releases its database and its files", () => {
  const cluster = TestCluster.started({ size: 3 });
  cluster.putMany(cluster.leader!, 5);
  assert.ok(cluster.awaitResponses());
  const at = cluster.numberOf(cluster.running.find((member) => member !== cluster.leader)!);
  const { disk } = cluster.world.machine(BigInt(at));
  disk.makeDirectory("/backups");
  cluster.stop(at);
  for (let eventCount = 0; backupNames(disk).length === 0; eventCount += 3) {
    // Starting fails if the previous member has left the database locked.
    const { backend } = cluster.start(at, { backup, scrubIntervalMs: 0 });
    assert.ok(cluster.until(() => backend.readTxCount > 1));
    let leftCount = eventCount;
    cluster.until(() => leftCount-- === 0);
    cluster.stop(at);
    assert.equal(backend.readTxCount, 1, `a snapshot is open after ${eventCount} events`);
    assert.ok(!disk.list("/backups").some((name) => name.endsWith(".part")));
  }
});
