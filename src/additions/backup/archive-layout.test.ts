// Merging of segments, and what an archive costs to read and to maintain as it grows.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { CONTINUOUS_BACKUP, SimBucket } from "../../../test/simulation/features/archive.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { SimWorld } from "../../../test/simulation/world.ts";
import type { LimitValues } from "../../../test/support/limits.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { runTask } from "../../../test/support/run-task.ts";
import { type ArchiveSource, readCatalog, recoverableRanges } from "./archive-catalog.ts";
import { directoriesAfter, pruneSegments } from "./archive-directory.ts";
import { directoryName, joinRun } from "./archive-layout.ts";
import { backupName } from "./backup-files.ts";
import { recover, verifyTimeline } from "./restore.ts";
import { type SegmentInfo, segmentName } from "./segment.ts";

const DAY_MS = 86_400_000;
const START_MS = Date.UTC(2026, 0, 1);
const EMPTY = new Uint8Array(0);

/** Returns a single member whose newest full backup has its only key. */
function startMember(limits: LimitValues) {
  overrideLimits(limits);
  const cluster = TestCluster.started({
    size: 1,
    archive: true,
    options: { backup: CONTINUOUS_BACKUP },
  });
  writeSegments(cluster, 4);
  return cluster;
}

/** Makes one write in each of `count` upload intervals, and returns a time after each write. */
function writeSegments(cluster: TestCluster, count: number, value = "value"): number[] {
  return Array.from({ length: count }, () => {
    cluster.put(cluster.leader!, "key", value);
    cluster.world.runFor(4000);
    return Math.floor(cluster.member(1).clock.wallMs()) - 3000;
  });
}

function segmentPaths({ archive: { bucket } }: TestCluster): string[] {
  return [...bucket.files.keys()].filter((path) => path.endsWith(".seg"));
}

async function assertVerified(
  cluster: TestCluster,
  source: ArchiveSource = cluster.archive.bucket,
) {
  const [timeline] = await readCatalog(source);
  const { problems } = await verifyTimeline(
    { ...cluster.archive.recoveryDeps(), source },
    timeline!,
  );
  assert.deepEqual([...problems, ...cluster.archive.badFiles], []);
}

test("small segments are merged, and every revision and time can still be restored", async () => {
  const cluster = startMember({ MAX_BATCH_SEGMENTS: 10, MAX_DIRECTORY_FILES: 14 });
  const times = writeSegments(cluster, 80);
  cluster.archive.awaitArchived();
  const paths = segmentPaths(cluster);
  assert.ok(paths.length < 25, `${paths.length} files`);
  assert.ok(new Set(paths.map((path) => path.split("/")[2])).size > 1);
  for (const at of [0, 13, 45, 78]) {
    assert.equal(await cluster.archive.restore({ unixMs: times[at]! }), 6 + at);
    await cluster.archive.restore({ revision: 6 + at });
  }
  await assertVerified(cluster);
  assert.equal(cluster.member(1).additions.backups!.health().lostAgoMs, 0);
});

test("an idle member's empty segments are merged too", () => {
  overrideLimits({ MAX_BATCH_SEGMENTS: 8 });
  const backup = { ...CONTINUOUS_BACKUP, checkIntervalMs: 10_000 };
  const cluster = TestCluster.started({ size: 1, archive: true, options: { backup } });
  cluster.world.runFor(160_000);
  assert.ok(cluster.archive.bucket.requestCounts.put > 20 && segmentPaths(cluster).length < 12);
});

test("a merged segment has at most 2 MiB", async () => {
  const cluster = startMember({ MAX_BATCH_SEGMENTS: 100 });
  writeSegments(cluster, 8, "v".repeat(600 << 10));
  cluster.archive.awaitArchived();
  const sizes = segmentPaths(cluster).map((path) => cluster.archive.bucket.files.get(path)!.length);
  assert.ok(Math.max(...sizes) > 1 << 20 && Math.max(...sizes) <= 2 << 20, `${sizes}`);
  assert.equal(await cluster.archive.restore(), 13);
});

for (const request of ["put", "remove"] as const) {
  for (const fault of ["crash", "down", "lossy"] as const) {
    test(`no revision is lost if a merge's ${request} meets the fault "${fault}"`, async () => {
      const cluster = startMember({ MAX_BATCH_SEGMENTS: 8 });
      const { bucket } = cluster.archive;
      const uploads = cluster.member(1).additions.archiver!.uploadedBytes;
      let [lastPuts, lastBytes, lastUploadMs] = [bucket.requestCounts.put, uploads.value, 0];
      const hasBegun = (): boolean => {
        if (request === "remove") return bucket.requestCounts.remove > 0;
        if (uploads.value > lastBytes) lastUploadMs = cluster.world.nowMs;
        // Only a merge starts directly after an upload.
        const isPut = bucket.requestCounts.put > lastPuts;
        [lastPuts, lastBytes] = [bucket.requestCounts.put, uploads.value];
        return isPut && cluster.world.nowMs - lastUploadMs < 100;
      };
      do cluster.put(cluster.leader!, "key", "value");
      while (!cluster.world.runUntil(hasBegun, 4000) && cluster.world.nowMs < 100_000);
      assert.ok(cluster.world.nowMs < 100_000, "no merge has begun");
      if (fault === "crash") {
        cluster.crash(1);
        cluster.start(1);
      } else bucket.status = fault;
      cluster.world.runFor(2000);
      bucket.status = "up";
      cluster.archive.awaitArchived();
      writeSegments(cluster, 10);
      cluster.archive.awaitArchived();
      assert.equal(recoverableRanges((await readCatalog(bucket))[0]!).length, 1);
      await assertVerified(cluster);
    });
  }
}

test("a restore and a verification survive a merge of the files that they have listed", async () => {
  for (const operation of ["restore", "verify"]) {
    const cluster = startMember({ MAX_BATCH_SEGMENTS: 20 });
    writeSegments(cluster, 12);
    cluster.archive.awaitArchived();
    const { bucket } = cluster.archive;
    const listed = segmentPaths(cluster);
    let readCount = 0;
    const source: ArchiveSource = {
      list: (directory) => bucket.list(directory),
      read(path) {
        if (path.endsWith(".seg") && readCount++ === 0) writeSegments(cluster, 10);
        return bucket.read(path);
      },
    };
    if (operation === "verify") await assertVerified(cluster, source);
    else {
      const [timeline] = await readCatalog(source);
      const replayer = await recover(
        { ...cluster.archive.recoveryDeps(), source },
        timeline!,
        undefined,
      );
      await replayer.close();
      assert.deepEqual([replayer.revision, ...cluster.archive.badFiles], [17]);
    }
    assert.ok(listed.filter((path) => !bucket.files.has(path)).length > 10);
  }
});

test("a fork is found although both histories have been merged, and claims are lost", async () => {
  // With the same seed, the second cluster is like a copy of the first one's data directory.
  const [cluster, copy] = [1, 2].map(() => startMember({ MAX_BATCH_SEGMENTS: 8 }));
  writeSegments(cluster!, 5, "old");
  copy!.kill(1);
  copy!.start(1);
  assert.ok(copy!.awaitReady());
  writeSegments(copy!, 20, "new");
  for (const [path, bytes] of copy!.archive.bucket.files)
    if (!path.startsWith(".")) cluster!.archive.bucket.files.set(path, bytes);
  await assert.rejects(cluster!.archive.restore({ revision: 8 }), /contains two histories/);
});

const TIMELINE = "0123456789ab";

/**
 * Returns the names that three members have after `days`, with a directory of 20 segments and a
 * full backup every day. The files are empty.
 */
function syntheticArchive(days: number, entriesPerSegment = 5): SimBucket {
  const bucket = new SimBucket();
  const segmentMs = DAY_MS / 20;
  const segmentAt = (at: number): SegmentInfo => {
    const [fromIndex, toIndex] = [at * entriesPerSegment, (at + 1) * entriesPerSegment];
    const [fromMs, toMs] = [START_MS + at * segmentMs, START_MS + (at + 1) * segmentMs];
    const rest = { timeline: TIMELINE, chainStart: 0, term: 2, revision: toIndex };
    return { fromIndex, toIndex, fromMs, toMs, ...rest };
  };
  for (const owner of ["c-1", "c-2", "c-3"]) {
    for (let day = 0; day < days; day++) {
      const first = 20 * day;
      const previous = day > 0 ? joinRun(segmentAt(first - 20), segmentAt(first - 1)) : undefined;
      const directory = directoryName({ timeline: TIMELINE, number: day + 1, previous });
      for (let at = first; at < first + 20; at++) {
        bucket.files.set(`archive/${owner}/${directory}/${segmentName(segmentAt(at))}`, EMPTY);
      }
      const { fromIndex: index, fromMs: unixMs } = segmentAt(first);
      const base = { timeline: TIMELINE, index, checksum: 0 };
      const backup = { unixMs, revision: index, keyCount: 1, base };
      bucket.files.set(backupName(`${owner}-`, backup), EMPTY);
    }
  }
  return bucket;
}

/** Counts the list requests, and the names of segments, which dominate the memory use. */
function counting(bucket: SimBucket) {
  const counts = { requests: 0, segments: 0 };
  const source: ArchiveSource = {
    read: (path) => bucket.read(path),
    async list(directory) {
      const names = await bucket.list(directory);
      counts.requests += Math.max(1, Math.ceil(names.length / 1000));
      counts.segments += names.filter((name) => name.endsWith(".seg")).length;
      return names;
    },
  };
  return { counts, source };
}

test("the catalog of a year takes at most twice the requests and segment names of one day", async () => {
  const costOf = async (days: number) => {
    const { counts, source } = counting(syntheticArchive(days));
    const [range, ...others] = recoverableRanges((await readCatalog(source))[0]!);
    assert.deepEqual([range!.toRevision, ...others], [100 * days]);
    assert.deepEqual(range!.periods, [{ fromMs: START_MS, toMs: START_MS + days * DAY_MS }]);
    return counts;
  };
  const [day, year] = [await costOf(1), await costOf(365)];
  const detail = JSON.stringify({ day, year });
  assert.ok(year.requests <= 2 * day.requests && year.segments <= 2 * day.segments, detail);
});

test("a restore lists only the directories between its full backup and its target", async () => {
  overrideLimits({ MAX_DIRECTORY_FILES: 2 });
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 20_000 };
  const cluster = TestCluster.started({ size: 1, archive: true, options: { backup } });
  const times = writeSegments(cluster, 80);
  for (const target of [undefined, { revision: 40 }, { unixMs: times[40]! }]) {
    const { counts, source } = counting(cluster.archive.bucket);
    const [timeline] = await readCatalog(source);
    assert.ok(timeline!.runs.length >= 40);
    const replayer = await recover(
      { ...cluster.archive.recoveryDeps(), source },
      timeline!,
      target,
    );
    await replayer.close();
    assert.ok(counts.requests <= 12, `${counts.requests} requests`);
  }
});

test("a summary is not trusted for a directory that is pruned, missing or ambiguous", async () => {
  const bucket = syntheticArchive(6);
  const { files } = bucket;
  for (const path of files.keys()) if (/c-[23]/.test(path)) files.delete(path);
  const inDirectory = (number: number): string[] =>
    [...files.keys()].filter((path) => path.includes(`c-1/${TIMELINE}-00000000${number}`));
  for (const path of [...inDirectory(1).slice(0, 10), ...inDirectory(3)]) files.delete(path);
  const moved = inDirectory(5).at(-1)!;
  files.delete(moved);
  files.set(moved.replace(/-after-[^/]*/, ""), EMPTY);
  const { runs } = (await readCatalog(bucket))[0]!;
  assert.deepEqual(
    runs.map(({ fromIndex, toIndex }) => `${fromIndex}-${toIndex}`),
    ["50-100", "100-200", "300-400", "400-495", "495-500", "500-600"],
  );
});

for (const [state, entriesPerSegment] of [
  ["busy", 5],
  ["idle", 0],
] as const) {
  test(`pruning one day from a year (${state}) takes two listings`, async () => {
    const bucket = syntheticArchive(365, entriesPerSegment);
    const world = new SimWorld(1);
    const store = bucket.storeFor(world.machine(1n).start());
    const { backups } = (await readCatalog(bucket))[0]!;
    const retained = backups.filter(({ memberId }) => memberId === "1").slice(1);
    runTask(pruneSegments(store, "archive/c-1", { timeline: TIMELINE, retained }), world);
    // The last segment of the day ends at the oldest retained backup.
    assert.deepEqual(bucket.requestCounts, { list: 2, put: 0, remove: 19 });
  });
}

test("the search for missing segments skips the directories before the newest full backup", () => {
  const bucket = syntheticArchive(30);
  const world = new SimWorld(1);
  const store = bucket.storeFor(world.machine(1n).start());
  const search = directoriesAfter(store, "archive/c-1", { timeline: TIMELINE, index: 2850 });
  assert.deepEqual([runTask(search, world).length, bucket.requestCounts.list], [2, 1]);
});
