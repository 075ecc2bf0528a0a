// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { CONTINUOUS_BACKUP, keysOf, SimBucket } from "../../../test/simulation/features/archive.ts";
import {
  backupOf,
  restoreMember,
  runForceNewCluster,
  runRecover,
} from "../../../test/simulation/restoring.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { MAX_STEPS_PER_SLICE } from "../../io/job-queue.ts";
import { attempt, TaskScope } from "../../io/task.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { Backend } from "../../storage/backend.ts";
import { encodeInternalAuthenticateRequest } from "../../wire/generated/messages/raft-internal.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import {
  describeEnd,
  listSegments,
  readCatalog,
  recoverableRanges,
  type Segment,
  selectTimeline,
} from "./archive-catalog.ts";
import { recover, verifyTimeline } from "./restore.ts";
import { decodeSegment, SegmentWriter } from "./segment.ts";
import { SegmentRecorder } from "./segment-recorder.ts";

/**
 * Overwrites one key five times and waits until the writes are archived. Uses a single key because
 * a growing key count would trigger a full backup.
 */
function writeRound(cluster: TestCluster, value = "value"): void {
  for (let count = 0; count < 5; count++) cluster.put(cluster.leader!, "key", value);
  assert.ok(cluster.awaitResponses());
  cluster.archive.awaitArchived();
}

/** Returns a cluster at revision 21, whose only full backups are at revision 1. */
function archivedCluster(size: number): TestCluster {
  const cluster = TestCluster.started({ size, archive: true });
  for (let round = 0; round < 4; round++) writeRound(cluster);
  for (const path of cluster.archive.bucket.files.keys()) {
    if (path.includes("-k1-")) cluster.archive.bucket.files.delete(path);
  }
  return cluster;
}

async function allSegments({ archive: { bucket } }: TestCluster): Promise<Segment[]> {
  const [timeline] = await readCatalog(bucket);
  return listSegments(bucket, timeline!.runs);
}

async function segmentAt(cluster: TestCluster, revision: number): Promise<Segment> {
  return (await allSegments(cluster)).find(
    (segment) => segment.revision === revision && segment.toIndex > segment.fromIndex,
  )!;
}

async function verify(cluster: TestCluster): Promise<string[]> {
  cluster.archive.badFiles.clear();
  const [timeline] = await readCatalog(cluster.archive.bucket);
  const { problems } = await verifyTimeline(cluster.archive.recoveryDeps(), timeline!);
  return [...problems, ...cluster.archive.badFiles];
}

test("a bad segment fails the restore and names the last recoverable point", async () => {
  const cluster = archivedCluster(1);
  const { files } = cluster.archive.bucket;
  const [segment, next] = [await segmentAt(cluster, 11), await segmentAt(cluster, 16)];
  const { path } = segment;
  const bytes = files.get(path)!;
  // A well-formed segment of another history, in which the entries have another effect.
  const foreign = new SegmentWriter();
  for (const entry of decodeSegment(segment, bytes)) foreign.append(entry, 1, entry.checksum + 1);
  assert.deepEqual(await verify(cluster), []);
  for (const replacement of [
    undefined,
    new Uint8Array(0),
    bytes.subarray(0, -1),
    bytes.map((byte, at) => (at === 60 ? byte ^ 1 : byte)),
    files.get(next.path),
    Buffer.concat(foreign.finish()(segment)),
  ]) {
    if (replacement === undefined) files.delete(path);
    else files.set(path, replacement);
    for (const target of [undefined, { revision: 7 }, { unixMs: next.toMs }]) {
      await assert.rejects(
        cluster.archive.restore(target),
        /last recoverable point is revision 6 \(\d{4}-/,
      );
    }
    await cluster.archive.restore({ revision: 6 });
    assert.match((await verify(cluster)).join(), /last recoverable point is revision 6 /);
  }
});

test("a restore falls back to another member's files, and verify still reports the bad files", async () => {
  const cluster = archivedCluster(3);
  const { files } = cluster.archive.bucket;
  const { backups } = (await readCatalog(cluster.archive.bucket))[0]!;
  files.set(backups.at(-1)!.name, files.get(backups.at(-1)!.name)!.subarray(0, -1));
  const [corrupted, missing] = [await segmentAt(cluster, 11), await segmentAt(cluster, 16)];
  files.set(corrupted.path, new Uint8Array(100));
  files.delete(missing.path);
  assert.equal(await cluster.archive.restore(), 21);
  assert.deepEqual([...cluster.archive.badFiles], [backups.at(-1)!.name, corrupted.path]);
  const [problem, ...badFiles] = await verify(cluster);
  assert.match(problem!, /^a segment is missing between revision 11 and archive/);
  assert.equal(badFiles.length, 2);
});

test("unreadable files are not reported as missing, and verify stops after the full backups", async (t) => {
  const cluster = archivedCluster(1);
  const { toMs } = await segmentAt(cluster, 11);
  t.mock.method(cluster.archive.bucket, "read", () => {
    throw new Error("HTTP 403");
  });
  await assert.rejects(
    cluster.archive.restore(),
    /failed to read the full backups that precede it/,
  );
  await assert.rejects(
    cluster.archive.restore({ unixMs: toMs - 1 }),
    /failed to read the segments/,
  );
  const [problem, ...badFiles] = await verify(cluster);
  assert.equal(problem, "the timeline has no readable full backup");
  assert.equal(badFiles.length, 1);
});

test("a failing destination is not mistaken for bad files", async (t) => {
  const cluster = archivedCluster(1);
  const { bucket } = cluster.archive;
  const read = bucket.read.bind(bucket);
  let failing = "";
  t.mock.method(bucket, "read", (path: string) => {
    if (!path.includes(failing)) return read(path);
    throw Object.assign(new Error("HTTP 503"), { isTransient: true });
  });
  const message = /^the destination is failing: HTTP 503; the backups may be intact[^;]*$/;
  for (failing of [".seg", ".db"]) {
    await assert.rejects(cluster.archive.restore(), { message });
    await assert.rejects(verify(cluster), { message });
  }
});

test("a timeline that lacks the target refers to the one that has it", async () => {
  const bucket = new SimBucket();
  for (const rest of ["r5-k1-taaa-i9-c1.db", "r900-k1-tbbb-i9-c1.db"]) {
    bucket.files.set(`a-b-20260101T000000Z-${rest}`, new Uint8Array(0));
  }
  const timelines = await readCatalog(bucket);
  assert.throws(
    () => selectTimeline(timelines, "bbb", { revision: 5 }),
    /--timeline to one of aaa$/,
  );
  assert.equal(selectTimeline(timelines, "bbb", { revision: 6 }).id, "bbb");
});

test("a revision that a later timeline may have reused needs an explicit timeline", async () => {
  const select = async (later: string): Promise<string> => {
    const bucket = new SimBucket();
    for (const rest of ["1T000000Z-r5-k1-taaa-i9-c1.db", `2T000000Z-${later}-c1.db`]) {
      bucket.files.set(`a-b-2026010${rest}`, new Uint8Array(0));
    }
    return selectTimeline(await readCatalog(bucket), undefined, { revision: 5 }).id;
  };
  await assert.rejects(select("r11-k1-tbbb-i17"), /may have reused .* --timeline to one of aaa$/);
  assert.equal(await select("r1000000003-k1-tbbb-i17"), "aaa");
});

test("a full backup under another backup's name is rejected", async () => {
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup: { ...CONTINUOUS_BACKUP, intervalMs: 3000 } },
  });
  for (let round = 0; round < 3; round++) writeRound(cluster);
  const { backups } = (await readCatalog(cluster.archive.bucket))[0]!;
  const { files } = cluster.archive.bucket;
  for (const { name } of backups.slice(1)) files.set(name, files.get(backups[0]!.name)!);
  assert.equal(await cluster.archive.restore(), 16);
  assert.ok(cluster.archive.badFiles.has(backups.at(-1)!.name));
});

test("a replayed database does not refer to the member's index checkpoint", async () => {
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 3000 };
  overrideLimits({ MAX_STARTUP_READ_BYTES: 1 });
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup },
  });
  cluster.world.runFor(15_000);
  assert.notEqual(cluster.leader!.backend.checkpointId, 0);
  for (let round = 0; round < 3; round++) writeRound(cluster);
  await cluster.archive.restore(undefined, ({ records }) => {
    assert.equal((records as Backend).checkpointId, 0);
  });
});

test("an idle cluster advances its recovery point with one file a minute", async () => {
  const cluster = archivedCluster(1);
  const member = cluster.member(1);
  cluster.world.runFor(20_000);
  const count = (await allSegments(cluster)).length;
  cluster.world.runFor(60_000);
  assert.ok((await allSegments(cluster)).length <= count + 1);
  assert.equal(await cluster.archive.restore({ unixMs: member.clock.wallMs() - 65_000 }), 21);
  const future = { unixMs: member.clock.wallMs() + 1 };
  await assert.rejects(
    cluster.archive.restore(future),
    /last recoverable point before it is \d{4}-/,
  );
  await assert.rejects(cluster.archive.restore({ revision: 22 }), /the archive ends before it/);
});

test("a restore to a time is exact, and ignores a partitioned member's late timestamps", async () => {
  const cluster = TestCluster.started({ size: 3, archive: true });
  const leader = cluster.leader!;
  const follower = cluster.running.find((member) => member !== leader)!;
  cluster.world.network.isolate(BigInt(cluster.numberOf(follower)));
  const times = Array.from({ length: 30 }, (_, at) => {
    cluster.put(leader, "key", `${at}`);
    cluster.world.runFor(1000);
    return Math.floor(leader.clock.wallMs()) - 500;
  });
  cluster.world.network.heal();
  cluster.archive.awaitArchived();
  for (const at of [0, 1, 2, 20])
    assert.equal(await cluster.archive.restore({ unixMs: times[at]! }), at + 2);
  for (const path of cluster.archive.bucket.files.keys()) {
    if (!path.includes(follower.id.toString(16))) cluster.archive.bucket.files.delete(path);
  }
  await assert.rejects(cluster.archive.restore({ unixMs: times[20]! }), /does not cover that time/);
  await cluster.archive.restore({ revision: 22 });
});

for (const seconds of [1, 25]) {
  test(`a restore to a time fails if a slow clock would add writes from ${seconds} s later`, async () => {
    const cluster = TestCluster.started({ size: 3, archive: true });
    cluster.kill(3);
    cluster.world.machine(3n).wallSkewMs = -30_000;
    cluster.start(3);
    assert.ok(cluster.awaitReady());
    cluster.world.runFor(10_000);
    const unixMs = cluster.member(1).clock.wallMs();
    cluster.world.runFor(1000 * seconds);
    writeRound(cluster);
    cluster.world.runFor(100_000 - 1000 * seconds);
    await assert.rejects(cluster.archive.restore({ unixMs }), /the members' clocks disagree/);
  });
}

test("a member's timestamps are not trusted if its catch-up confirmation took too long", () => {
  const { clock, backend, mvcc } = TestCluster.started({ size: 1, archive: true }).member(1);
  const raft = { entryAt: () => undefined };
  const windowEnds: number[] = [];
  const recorder = new SegmentRecorder({ clock, raft, backend, mvcc }, ({ info }) => {
    windowEnds.push(info.toMs);
  });
  for (const ageMs of [60_000, 100]) {
    recorder.confirmCaughtUp(clock.wallMs() - ageMs);
    recorder.seal();
    assert.deepEqual(windowEnds, ageMs === 100 ? [clock.wallMs()] : []);
  }
});

test("a restore continues with the other members' segments if one member has diverged", async () => {
  const cluster = archivedCluster(3);
  const { files } = cluster.archive.bucket;
  const segments = await allSegments(cluster);
  const { memberId } = await segmentAt(cluster, 11);
  for (const segment of segments) {
    if (segment.memberId !== memberId || segment.revision < 11) continue;
    const writer = new SegmentWriter();
    for (const entry of decodeSegment(segment, files.get(segment.path)!)) {
      writer.append(entry, entry.unixMs, entry.checksum + 1);
    }
    files.set(segment.path, Buffer.concat(writer.finish()(segment)));
  }
  assert.equal(await cluster.archive.restore(), 21);
  assert.deepEqual([...cluster.archive.badFiles], [(await segmentAt(cluster, 11)).path]);
});

test("a wrong value that a member overwrote within a segment does not block later points", async () => {
  const cluster = archivedCluster(1);
  const { files } = cluster.archive.bucket;
  const segment = await segmentAt(cluster, 11);
  const writer = new SegmentWriter();
  for (const entry of decodeSegment(segment, files.get(segment.path)!)) {
    writer.append(entry, entry.unixMs, entry.checksum + Number(entry.index < segment.toIndex));
  }
  files.set(segment.path, Buffer.concat(writer.finish()(segment)));
  assert.equal(await cluster.archive.restore(), 21);
  await assert.rejects(cluster.archive.restore({ revision: 10 }), /checksum mismatch/);
});

test("a target without a checksum is restored only if the end of its segment matches", async () => {
  const cluster = archivedCluster(1);
  const { files } = cluster.archive.bucket;
  const segment = await segmentAt(cluster, 11);
  const entries = decodeSegment(segment, files.get(segment.path)!);
  /** Rewrites the segment as if the member had recovered it from its WAL. */
  const rewrite = (endChecksum: number): void => {
    const writer = new SegmentWriter();
    for (const entry of entries)
      writer.append(entry, 0, entry === entries.at(-1) ? endChecksum : 0);
    files.set(segment.path, Buffer.concat(writer.finish()(segment)));
  };
  rewrite(entries.at(-1)!.checksum);
  assert.equal(await cluster.archive.restore({ revision: 8 }), 8);
  for (const wrong of [1, 0]) {
    rewrite(wrong);
    await assert.rejects(
      cluster.archive.restore({ revision: 8 }),
      /checksum mismatch .*; the last recoverable point is revision 6 /,
    );
  }
});

test("a restore prefers a full backup that peers have confirmed, or says that it is not", async () => {
  const cluster = archivedCluster(1);
  const { bucket } = cluster.archive;
  const backups = cluster.member(1).additions.backups!;
  new TaskScope().spawn("backup request", attempt(backups.takeNow()));
  assert.ok(cluster.until(() => backups.latest?.revision === 21));
  const { name } = backups.latest!;
  bucket.files.set(name.replace(".db", "-uncompared.db"), bucket.files.get(name)!);
  bucket.files.delete(name);
  const warningsOfRestore = async (): Promise<string[]> => {
    const warnings: string[] = [];
    const deps = { ...cluster.archive.recoveryDeps(), onWarning: warnings.push.bind(warnings) };
    const replayer = await recover(deps, (await readCatalog(bucket))[0]!, undefined);
    assert.deepEqual(keysOf(replayer.state), cluster.archive.keysAt(21));
    await replayer.close();
    return warnings;
  };
  assert.deepEqual(await warningsOfRestore(), []);
  bucket.files.delete((await segmentAt(cluster, 11)).path);
  assert.match((await warningsOfRestore()).join(), /could not compare .* --to-revision 1 instead$/);
});

test("backups without a timeline give way only to a timeline that continues them", async () => {
  const select = async (revision: number): Promise<string> => {
    const bucket = new SimBucket();
    bucket.files.set("a-b-20260101T000000Z-r5-k1.db", new Uint8Array(0));
    bucket.files.set(
      `a-b-20260102T000000Z-r${revision}-k1-tccc-i9-c1-standalone.db`,
      new Uint8Array(0),
    );
    const timeline = selectTimeline(await readCatalog(bucket), undefined, undefined);
    assert.deepEqual(describeEnd(timeline).doubts, []);
    return timeline.id;
  };
  assert.equal(await select(5), "ccc");
  await assert.rejects(select(4), /several timelines match/);
});

for (const size of [1, 3]) {
  test(`a shutdown archives every acknowledged write (${size})`, async () => {
    const cluster = TestCluster.started({ size, archive: true });
    writeRound(cluster);
    const leader = cluster.leader!;
    // Only this member's archive counts.
    cluster.archive.bucket.shouldFail = (_, path) => !path.includes(`-${leader.id.toString(16)}`);
    cluster.put(leader, "key", "last");
    assert.ok(cluster.awaitResponses());
    cluster.stop(cluster.numberOf(leader));
    assert.equal(await cluster.archive.restore(), 7);
  });
}

test("a shutdown retries a failed upload, but does not wait for a broken destination", async () => {
  for (const status of ["up", "down", "hanging"] as const) {
    const cluster = TestCluster.started({ size: 1, archive: true });
    const { world, archive } = cluster;
    writeRound(cluster);
    archive.bucket.status = "down";
    cluster.put(cluster.leader!, "key", "last");
    assert.ok(
      cluster.until(() => cluster.member(1).additions.backups!.health().archive!.lastError !== ""),
    );
    archive.bucket.status = status;
    const startMs = world.nowMs;
    cluster.stop(1);
    assert.ok(world.nowMs - startMs < (status === "hanging" ? 5500 : 1500), status);
    assert.equal(await archive.restore(), status === "up" ? 7 : 6);
  }
});

test("a timeline that has forked is not restored, even without its claims", async () => {
  // With the same seed, the second cluster is like a copy of the first one's data directory.
  const [cluster, copy] = [
    TestCluster.started({ size: 1, archive: true }),
    TestCluster.started({ size: 1, archive: true }),
  ];
  for (let round = 0; round < 2; round++) writeRound(cluster, "old");
  copy.kill(1);
  copy.start(1);
  assert.ok(copy.awaitReady());
  writeRound(copy, "new");
  for (const [path, bytes] of copy.archive.bucket.files)
    if (!path.startsWith(".")) cluster.archive.bucket.files.set(path, bytes);
  await assert.rejects(cluster.archive.restore({ revision: 4 }), /contains two histories/);
  assert.match((await verify(cluster)).join(), /contains two histories/);
});

test("a restore does not select another cluster that shares the destination", async () => {
  const cluster = archivedCluster(1);
  const { files } = cluster.archive.bucket;
  files.set("abc-def-20260101T000000Z-r5-k1-t0123456789ab-i9-c1.db", new Uint8Array(0));
  await assert.rejects(cluster.archive.restore({ revision: 20 }), /backups of several clusters/);
});

test("a member that is killed just after a WAL snapshot continues its chain of segments", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true, options: { snapshotCount: 3 } });
  for (const delayMs of [20, 50, 100, 400]) {
    cluster.putMany(cluster.leader!, 10);
    assert.ok(cluster.awaitResponses());
    cluster.world.runFor(delayMs);
    cluster.kill(1);
    cluster.start(1);
    assert.ok(cluster.awaitReady());
    cluster.archive.awaitArchived();
  }
  const [timeline] = await readCatalog(cluster.archive.bucket);
  assert.equal(new Set(timeline!.runs.map(({ chainStart }) => chainStart)).size, 1);
  assert.deepEqual(await verify(cluster), []);
});

test("a power loss just after a full backup does not end the chain", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  for (let round = 0; round < 6; round++) {
    cluster.put(cluster.leader!, "key", "value");
    assert.ok(cluster.awaitResponses());
    cluster.world.runFor(500);
    cluster.crash(1);
    cluster.start(1);
    // Without peers, each restart takes a full backup.
    cluster.archive.awaitArchived();
  }
  const [timeline] = await readCatalog(cluster.archive.bucket);
  assert.equal(new Set(timeline!.runs.map(({ chainStart }) => chainStart)).size, 1);
});

test("resuming after an outage and a restart encodes the backlog in short steps", (t) => {
  const cluster = archivedCluster(1);
  cluster.archive.bucket.status = "down";
  for (let count = 0; count < 12; count++) {
    cluster.put(cluster.leader!, "key", "v".repeat(512 << 10));
    assert.ok(cluster.awaitResponses());
  }
  cluster.world.runFor(2000);
  cluster.kill(1);
  cluster.archive.bucket.status = "up";
  const append = t.mock.method(SegmentWriter.prototype, "append");
  cluster.start(1);
  let maxPerIteration = 0;
  let total = 0;
  const isEncoded = cluster.until(() => {
    const count = append.mock.calls.filter(
      ({ arguments: [{ data }] }) => data.length > 1000,
    ).length;
    maxPerIteration = Math.max(maxPerIteration, count - total);
    total = count;
    return total >= 12;
  });
  assert.ok(isEncoded);
  assert.ok(
    maxPerIteration <= MAX_STEPS_PER_SLICE,
    `${maxPerIteration} large entries in one iteration`,
  );
  cluster.archive.awaitArchived();
});

test("the recovery point keeps aging after the wall clock steps backward", () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  cluster.archive.bucket.status = "down";
  cluster.put(cluster.leader!, "key", "value");
  cluster.world.machine(1n).clock.skewMs = -3_600_000;
  cluster.world.runFor(40_000);
  const { ageMs, failing } = cluster.member(1).additions.backups!.health().archive!;
  assert.ok(failing && ageMs >= 40_000 && ageMs < 50_000, `the age is ${ageMs} ms`);
});

test("a segment that was queued before a backward clock step reports its true age", () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  const archiver = cluster.member(1).additions.archiver!;
  cluster.archive.bucket.status = "hanging";
  cluster.put(cluster.leader!, "key", "value");
  cluster.world.runFor(40_000);
  cluster.world.machine(1n).clock.skewMs = -3_600_000;
  const uploadedBefore = archiver.uploadedBytes.value;
  cluster.archive.bucket.status = "up";
  assert.ok(cluster.until(() => archiver.uploadedBytes.value > uploadedBefore));
  assert.ok(
    cluster.member(1).additions.backups!.health().archive!.ageMs > 30_000,
    `the age is ${cluster.member(1).additions.backups!.health().archive!.ageMs} ms`,
  );
});

test("a hanging destination degrades the status, bounds the queue, and delays no write", async () => {
  overrideLimits({ MAX_ARCHIVE_QUEUE_BYTES: 2000 });
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { snapshotCount: 10 },
  });
  const member = cluster.member(1);
  cluster.archive.bucket.status = "hanging";
  for (let round = 0; round < 40; round++) {
    const startMs = cluster.world.nowMs;
    // The large values fill a segment, which overflows the queue.
    const value = round === 5 ? "v".repeat(900 << 10) : "value";
    for (let count = 0; count < 5; count++) cluster.put(member, "key", value);
    assert.ok(cluster.awaitResponses() && cluster.world.nowMs - startMs < 500);
    cluster.world.runFor(1000);
    assert.ok(member.additions.archiver!.queuedBytes <= 4000);
  }
  assert.ok(cluster.snapshotsOf(member).at(-1)! > 150, "the WAL is still truncated");
  const reports: string[] = [];
  member.additions.health.report("user", (report) => {
    assert.ok("status" in report);
    reports.push(report.problems.map(({ code }) => code).join());
    assert.equal(report.members[0]!.report!.backup!.archive!.location, "");
  });
  assert.ok(cluster.until(() => reports.length > 0));
  assert.match(reports[0]!, /continuous-backup-failing/);
  cluster.archive.bucket.status = "up";
  cluster.archive.awaitArchived();
  assert.equal(member.additions.backups!.health().archive!.failing, false);
  assert.equal(recoverableRanges((await readCatalog(cluster.archive.bucket))[0]!).length, 2);
  assert.equal(await cluster.archive.restore(), 201);
  await assert.rejects(
    cluster.archive.restore({ revision: 100 }),
    /last recoverable point is revision \d\d? /,
  );
});

test("a healthy destination is not blamed for the wait for a full backup", () => {
  overrideLimits({ MAX_ARCHIVE_QUEUE_BYTES: 200 });
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
  });
  const archiver = cluster.member(1).additions.archiver!;
  cluster.archive.bucket.status = "down";
  for (let count = 0; count < 10; count++) cluster.put(cluster.leader!, "key", "value");
  cluster.world.runFor(40_000);
  cluster.put(cluster.leader!, "key", "value");
  assert.ok(cluster.awaitResponses());
  // This seals a second segment, which overflows the queue.
  archiver.onSnapshotInstalled();
  cluster.archive.bucket.status = "up";
  const health = () => cluster.member(1).additions.backups!.health().archive!;
  assert.ok(cluster.until(() => health().lastError === "waiting for a full backup"));
  assert.ok(cluster.until(() => health().lastError !== "waiting for a full backup"));
  assert.equal(health().lastError, "");
  cluster.archive.awaitArchived();
  cluster.archive.bucket.status = "hanging";
  cluster.put(cluster.leader!, "key", "value");
  cluster.world.runFor(35_000);
  assert.match(
    cluster.member(1).additions.backups!.health().archive!.lastError,
    /^the destination is slow/,
  );
});

test("retention deletes only segments that precede the oldest full backup", async () => {
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 10_000, keepCount: 2 };
  const cluster = TestCluster.started({ size: 1, archive: true, options: { backup } });
  for (let round = 0; round < 12; round++) writeRound(cluster);
  const latest = cluster.member(1).additions.backups!.latest;
  assert.ok(cluster.until(() => cluster.member(1).additions.backups!.latest !== latest));
  cluster.world.runFor(5000);
  const [timeline] = await readCatalog(cluster.archive.bucket);
  const [oldest, ...newer] = timeline!.backups;
  assert.equal(newer.length, 1);
  assert.ok((await allSegments(cluster)).every(({ toIndex }) => toIndex >= oldest!.index));
  assert.deepEqual(await verify(cluster), []);
  await cluster.archive.restore({ revision: oldest!.revision + 1 });
  await assert.rejects(
    cluster.archive.restore({ revision: 2 }),
    /the first recoverable point is revision/,
  );
});

test("a listing that omits a retained full backup does not cost its segments", async () => {
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 10_000, keepCount: 20 };
  const cluster = TestCluster.started({ size: 1, archive: true, options: { backup } });
  for (let round = 0; round < 3; round++) writeRound(cluster);
  const { files } = cluster.archive.bucket;
  const hidden = [...files].filter(([path]) => !path.startsWith("archive/"));
  for (const [path] of hidden) files.delete(path);
  cluster.world.runFor(30_000);
  for (const [path, bytes] of hidden) files.set(path, bytes);
  await cluster.archive.restore({ revision: 3 });
});

test("files that look like backups but have an unknown name format are reported", async () => {
  const cluster = archivedCluster(1);
  const { files } = cluster.archive.bucket;
  const reported = async (): Promise<string> => {
    const lines: string[] = [];
    await readCatalog(cluster.archive.bucket, (path, { message }) =>
      lines.push(`${path}: ${message}`),
    );
    return lines.join("\n");
  };
  const { path } = await segmentAt(cluster, 21);
  const { name } = (await readCatalog(cluster.archive.bucket))[0]!.backups[0]!;
  const add = (path: string) => files.set(path, new Uint8Array(0));
  for (const unrelated of ["2026-01-31.db", "README", `${name}.part`, `${path}.part`])
    add(unrelated);
  assert.equal(await reported(), "");
  add(`${path}.v2`);
  assert.match(
    await reported(),
    /^archive.*\.v2: unknown name format: .*newer version of Quorate$/,
  );
  add(`${name}.v2`);
  assert.match(await reported(), /\(1 more such file\)$/);
});

test("the end of a timeline is in doubt if its segments are missing", async () => {
  const cluster = archivedCluster(1);
  const end = async () => describeEnd((await readCatalog(cluster.archive.bucket))[0]!);
  const { endMs, doubts } = await end();
  assert.deepEqual(doubts, []);
  assert.ok(endMs >= cluster.archive.history.get(21)!.unixMs - 1);
  const { files } = cluster.archive.bucket;
  for (const path of files.keys()) if (path.startsWith("archive/")) files.delete(path);
  assert.equal(await cluster.archive.restore(), 1);
  assert.match((await end()).doubts.join(), /this location may be incomplete/);
});

test("the end of a timeline is in doubt if an earlier backup has a higher revision", async () => {
  const names = ["a-b-20260101T000000Z-r9-k1.db", "a-b-20260102T000000Z-r5-k1.db"];
  const bucket = new SimBucket();
  for (const name of names) bucket.files.set(name, new Uint8Array(0));
  const { endMs, doubts } = describeEnd((await readCatalog(bucket))[0]!);
  assert.equal(endMs, Date.UTC(2026, 0, 2));
  assert.match(doubts.join(), /set --to-revision 9$/);
});

test("full backups after gaps do not displace the scheduled ones", async () => {
  const backup = { ...CONTINUOUS_BACKUP, keepCount: 2 };
  overrideLimits({ MAX_ARCHIVE_QUEUE_BYTES: 200 });
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup },
  });
  writeRound(cluster);
  for (let gap = 0; gap < 3; gap++) {
    cluster.archive.bucket.status = "down";
    for (let count = 0; count < 10; count++) cluster.put(cluster.leader!, "key", "value");
    cluster.world.runFor(5000);
    cluster.put(cluster.leader!, "key", "value");
    assert.ok(cluster.awaitResponses());
    // This seals a second segment, which overflows the queue.
    cluster.member(1).additions.archiver!.onSnapshotInstalled();
    cluster.archive.bucket.status = "up";
    cluster.archive.awaitArchived();
  }
  cluster.world.runFor(5000);
  assert.equal(cluster.member(1).additions.archiver!.overflows.value, 3);
  assert.equal((await readCatalog(cluster.archive.bucket))[0]!.backups.length, 3);
  await cluster.archive.restore({ revision: 4 });
});

/** Restores the recovery point that a member reports, from only that member's files. */
async function restoreReportedPoint(cluster: TestCluster, at: number): Promise<number> {
  const { id } = cluster.member(at);
  const { backups } = cluster.member(at).additions;
  const { files } = cluster.archive.bucket;
  for (const path of files.keys()) if (!path.includes(id.toString(16))) files.delete(path);
  return cluster.archive.restore({ revision: backups!.health().archive!.revision });
}

test("a diverged member archives nothing, and starts a new chain after its repair", async () => {
  const cluster = archivedCluster(3);
  // The helper has deleted the newest full backups, so wait for their replacements.
  cluster.world.runFor(15_000);
  cluster.archive.awaitArchived();
  const diverged = cluster.running.find((member) => member !== cluster.leader)!;
  const at = cluster.numberOf(diverged);
  // Slot 1 belongs to no key, so the writes below do not undo the divergence.
  diverged.mvcc.checksums.set(1, 12345);
  cluster.checks.expectWrongData(at);
  cluster.put(cluster.leader!, "key", "during");
  assert.ok(cluster.until(() => diverged.additions.backups!.health().archive!.failing));
  assert.equal(diverged.additions.backups!.health().archive!.ageMs, -1);
  assert.ok(
    cluster.until(
      () => cluster.member(at) !== diverged && !cluster.member(at).status.isQuarantined,
    ),
  );
  writeRound(cluster, "after");
  assert.ok(cluster.member(at).additions.backups!.results.with("good").value > 0);
  assert.equal(await restoreReportedPoint(cluster, at), 27);
  assert.deepEqual(await verify(cluster), []);
});

test("a member that was right in a dispute archives the writes that were made during it", async () => {
  const cluster = TestCluster.started({ size: 3, archive: true });
  writeRound(cluster);
  const correct = cluster.leader!;
  const [diverged, absent] = cluster.running.filter((member) => member !== correct);
  cluster.world.network.isolate(BigInt(cluster.numberOf(absent!)));
  cluster.put(correct, "key", "before");
  assert.ok(cluster.awaitResponses());
  diverged!.mvcc.checksums.set(1, 12345);
  cluster.checks.expectWrongData(cluster.numberOf(diverged!));
  assert.ok(cluster.until(() => correct.integrity.consistency.mayHaveDiverged));
  cluster.world.runFor(1000);
  const uploadedBytes = correct.additions.archiver!.uploadedBytes.value;
  for (let count = 0; count < 3; count++) {
    cluster.put(correct, "key", "during");
    cluster.world.runFor(5000);
  }
  assert.equal(correct.additions.archiver!.uploadedBytes.value, uploadedBytes);
  cluster.world.network.heal();
  cluster.world.runFor(30_000);
  writeRound(cluster, "after");
  assert.equal(await restoreReportedPoint(cluster, cluster.numberOf(correct)), 15);
  for (const revision of [7, 8, 9]) await cluster.archive.restore({ revision });
});

test("a member that was wrong in a dispute reports only what can be restored afterward", async () => {
  const cluster = TestCluster.started({ size: 3, archive: true });
  writeRound(cluster);
  cluster.world.runFor(15_000);
  const [wrong, absent] = cluster.running.filter((member) => member !== cluster.leader);
  const at = cluster.numberOf(wrong!);
  cluster.kill(cluster.numberOf(absent!));
  wrong!.mvcc.checksums.set(0, 12345);
  cluster.checks.expectWrongData(at);
  cluster.put(cluster.leader!, "other", "value");
  cluster.world.runFor(15_000);
  // Overwriting the wrong value ends the dispute without a repair.
  cluster.put(cluster.leader!, "key", "value");
  const uploadedBytes = wrong!.additions.archiver!.uploadedBytes.value;
  assert.ok(cluster.until(() => wrong!.additions.archiver!.uploadedBytes.value > uploadedBytes));
  cluster.crash(at);
  const { backups } = cluster.start(at).additions;
  assert.ok(cluster.until(() => backups!.health().archive!.ageMs >= 0));
  assert.equal(await restoreReportedPoint(cluster, at), 8);
});

for (const size of [1, 3]) {
  test(`a restart needs a new full backup only without peers to confirm the data (${size})`, () => {
    const cluster = TestCluster.started({ size, archive: true });
    cluster.kill(1);
    const { backups } = cluster.start(1).additions;
    cluster.archive.awaitArchived();
    assert.equal(backups!.results.with("good").value > 0, size === 1);
  });
}

for (const [what, pattern] of [
  ["everything", /./],
  ["the full backups", /\.db\.gz$/],
  ["the segments", /\.seg$/],
  ["one segment", /-r11-[^/]*\.seg$/],
] as const) {
  test(`after ${what} disappeared, the reported recovery point can be restored`, async () => {
    const cluster = TestCluster.started({ size: 1, archive: true });
    writeRound(cluster);
    cluster.world.runFor(20_000);
    for (let round = 0; round < 2; round++) writeRound(cluster);
    const { files } = cluster.archive.bucket;
    const backups = cluster.member(1).additions.backups!;
    assert.equal(backups.health().lostAgoMs, 0);
    for (const path of files.keys()) if (pattern.test(path)) files.delete(path);
    assert.ok(cluster.until(() => backups.health().lostAgoMs > 0));
    writeRound(cluster);
    assert.equal(await restoreReportedPoint(cluster, 1), 21);
  });
}

test("the search for missing segments continues across directories, and starts over", () => {
  overrideLimits({ MAX_DIRECTORY_FILES: 1 });
  const backup = CONTINUOUS_BACKUP;
  const cluster = TestCluster.started({ size: 1, archive: true, options: { backup } });
  const { files } = cluster.archive.bucket;
  writeRound(cluster);
  cluster.world.runFor(20_000);
  for (let round = 0; round < 3; round++) writeRound(cluster);
  const backups = cluster.member(1).additions.backups!;
  cluster.world.runFor(300_000);
  assert.equal(backups.health().lostAgoMs, 0);
  for (const path of files.keys()) if (/-r16-[^/]*\.seg$/.test(path)) files.delete(path);
  assert.ok(cluster.world.runUntil(() => backups.health().lostAgoMs > 0, 900_000));
});

test("the archive pauses before it uses the disk space of the WAL, and then resumes", () => {
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup: { ...CONTINUOUS_BACKUP, directory: "/b" } },
  });
  const { disk } = cluster.world.machine(1n);
  cluster.world.runFor(1000);
  disk.availableBytes = 300 << 20;
  const archiver = cluster.member(1).additions.archiver!;
  const uploadedBytes = archiver.uploadedBytes.value;
  cluster.put(cluster.leader!, "key", "value");
  assert.ok(cluster.until(() => cluster.member(1).additions.backups!.health().archive!.failing));
  assert.match(
    cluster.member(1).additions.backups!.health().archive!.lastError,
    /not enough disk space for continuous backup/,
  );
  assert.equal(archiver.uploadedBytes.value, uploadedBytes);
  disk.availableBytes = Number.POSITIVE_INFINITY;
  cluster.archive.awaitArchived();
});

test("the archive pauses before it uses the last inodes of the data disk, and then resumes", () => {
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup: { ...CONTINUOUS_BACKUP, directory: "/b" } },
  });
  const { disk } = cluster.world.machine(1n);
  disk.availableInodes = 50;
  cluster.put(cluster.leader!, "key", "value");
  assert.ok(cluster.until(() => cluster.member(1).additions.backups!.health().archive!.failing));
  assert.match(
    cluster.member(1).additions.backups!.health().archive!.lastError,
    /not enough inodes for continuous backup/,
  );
  disk.availableInodes = Number.POSITIVE_INFINITY;
  cluster.archive.awaitArchived();
});

test("a hanging destination delays only the first truncation of the WAL", () => {
  const cluster = TestCluster.started({ size: 1, archive: true, options: { snapshotCount: 10 } });
  const member = cluster.member(1);
  cluster.archive.bucket.status = "hanging";
  for (const waitMs of [6000, 500, 500]) {
    const previous = cluster.snapshotsOf(member).at(-1) ?? 0;
    cluster.putMany(member, 12);
    cluster.world.runFor(waitMs);
    assert.ok(cluster.snapshotsOf(member).at(-1)! > previous);
  }
});

test("login tokens are not archived", () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  const body = encodeInternalAuthenticateRequest({ name: "root", simpleToken: "secret-token" });
  const ignore = { settle() {}, fail() {} };
  cluster.member(1).admission.chain.writeInternal(RequestField.Authenticate, body, ignore);
  writeRound(cluster, "stored-value");
  const content = Buffer.concat([...cluster.archive.bucket.files.values()]);
  assert.ok(content.includes("stored-value") && !content.includes("secret-token"));
});

/** Operations on a stopped member that make its history diverge from the archived one. */
const BRANCHES: Record<string, (cluster: TestCluster) => unknown> = {
  "--force-new-cluster": (cluster) => runForceNewCluster(cluster, 1),
  "etcdutl recover": (cluster) => runRecover(cluster, 1, { bumpRevision: 0 }),
  "a restore": (cluster) => {
    const machine = cluster.world.machine(1n);
    machine.disk.remove("/data");
    restoreMember(cluster.world, machine, backupOf(3), cluster.optionsOf(1));
  },
  "a rollback of the disk": (cluster) => {
    const { disk } = cluster.world.machine(1n);
    disk.remove("/data/member/wal");
    disk.remove("/data/member/snap");
  },
};

for (const [name, branch] of Object.entries(BRANCHES)) {
  test(`${name} starts a new timeline under the same cluster ID`, async () => {
    const cluster = TestCluster.started({ size: 1, archive: true });
    writeRound(cluster, "old");
    const oldKeys = cluster.archive.keysAt(6);
    cluster.kill(1);
    await branch(cluster);
    cluster.checks.beginHistory();
    const member = cluster.start(1);
    assert.ok(cluster.awaitReady());
    cluster.archive.awaitArchived();
    writeRound(cluster, "new");
    const timelines = await readCatalog(cluster.archive.bucket);
    assert.equal(new Set(timelines.map(({ clusterId }) => clusterId)).size, 1);
    await assert.rejects(cluster.archive.restore({ revision: 6 }), /several timelines match/);
    const restored = [];
    for (const timeline of timelines) {
      const replayer = await recover(cluster.archive.recoveryDeps(), timeline, undefined);
      restored.push(keysOf(replayer.state));
      await replayer.close();
    }
    assert.deepEqual(restored, [oldKeys, keysOf(member.state)]);
  });
}

test("a disk that was rolled back starts a new timeline, although indexes and terms repeat", async () => {
  const cluster = TestCluster.started({ size: 1, archive: true });
  const disk = cluster.diskOf(1);
  cluster.put(cluster.leader!, "key", "first");
  cluster.world.runFor(15_000);
  cluster.stop(1);
  const image = disk.image();
  const { timeline } = (await allSegments(cluster))[0]!;
  const runWith = (options: Partial<MemberOptions>, value: string): void => {
    cluster.start(1, options);
    assert.ok(cluster.awaitReady());
    cluster.world.runFor(15_000);
    cluster.putMany(cluster.member(1), 1, value);
    assert.ok(cluster.awaitResponses());
    cluster.stop(1);
  };
  runWith({}, "discarded");
  disk.mount(image);
  cluster.checks.beginHistory();
  runWith({ backup: undefined }, "kept");
  runWith({}, "later");
  const timelines = await readCatalog(cluster.archive.bucket);
  assert.equal(timelines[0]!.id, timeline);
  const keys = [];
  for (const one of timelines) {
    const replayer = await recover(cluster.archive.recoveryDeps(), one, undefined);
    keys.push([...keysOf(replayer.state).keys()].sort().join());
    await replayer.close();
  }
  assert.deepEqual(keys, ["discarded0,key", "kept0,key,later0"]);
});

for (const isContinuous of [true, false]) {
  const rehearsals: typeof BRANCHES = { ...BRANCHES, "a clone of an older disk": () => {} };
  for (const [name, branch] of Object.entries(rehearsals)) {
    test(`after ${name}, retention spares the old files (continuous: ${isContinuous})`, async () => {
      const backup = { ...CONTINUOUS_BACKUP, intervalMs: 10_000, keepCount: 2, isContinuous };
      const cluster = new TestCluster({ size: 1, archive: true, options: { backup } });
      const { files } = cluster.archive.bucket;
      const writeFor = (durationMs: number): void => {
        for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += 2000) {
          cluster.put(cluster.member(1), "key", "value");
          cluster.world.runFor(2000);
        }
      };
      cluster.start(1);
      writeFor(10_000);
      const image = cluster.diskOf(1).image();
      writeFor(20_000);
      cluster.kill(1);
      const oldPaths = [...files.keys()];
      if (!(name in BRANCHES)) cluster.diskOf(1).mount(image);
      await branch(cluster);
      cluster.checks.beginHistory();
      cluster.start(1);
      writeFor(80_000);
      assert.deepEqual(
        oldPaths.filter((path) => !files.has(path)),
        [],
      );
      const [, own] = await readCatalog(cluster.archive.bucket);
      assert.ok(own!.backups.length <= 4, `${own!.backups.length} backups are left`);
    });
  }
}

test("--force-new-cluster does not delete the backups of the members that it removes", async () => {
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 10_000, keepCount: 1 };
  const cluster = TestCluster.started({ size: 3, archive: true, options: { backup } });
  const { files } = cluster.archive.bucket;
  writeRound(cluster);
  for (const at of [1, 2, 3]) cluster.kill(at);
  const oldPaths = [...files.keys()];
  await runForceNewCluster(cluster, 1);
  cluster.start(1);
  cluster.world.runFor(60_000);
  assert.equal((await readCatalog(cluster.archive.bucket)).length, 2);
  assert.deepEqual(
    oldPaths.filter((path) => !files.has(path)),
    [],
  );
});

test("members without continuous backup agree on a timeline too", () => {
  const backup = { directory: "/backups", intervalMs: 3_600_000, keepCount: 1 };
  const cluster = TestCluster.started({ size: 3, options: { backup } });
  assert.ok(
    cluster.until(() => cluster.running.every(({ additions }) => additions.backups!.latest)),
  );
  const ids = cluster.running.map(({ additions }) => additions.backups!.latest!.base!.timeline);
  assert.equal(new Set(ids).size, 1);
});
