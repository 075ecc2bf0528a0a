// The sources that `etcdutl recover` finds by itself, besides the database and the WAL.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MemoryDisk } from "../../../src/io/memory-disk.ts";
import type { RecoveryPlan } from "../../../src/server/recovery/offline.ts";
import { encodeMetaPage, readValidMetas } from "../../../src/storage/bolt/meta.ts";
import { DATABASE } from "../../simulation/corruption.ts";
import { type Image, imageOf, segmentsOf, writeImage } from "../../simulation/damage/faults.ts";
import { CONTINUOUS_BACKUP } from "../../simulation/features/archive.ts";
import { runRecover } from "../../simulation/restoring.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { scaled } from "../../support/scale.ts";

const KEYS = Array.from({ length: 60 }, (_, at) => `k${at}`);
const valueFor = (key: string): string => `<${key}>`.padEnd(900, "x");
const PURGED = { walSegmentBytes: 20_000, maxWals: 1, snapshotCount: 10 };

/** Returns a stopped cluster, and member 1's files after the first ten writes. */
function written(
  config: Partial<ConstructorParameters<typeof TestCluster>[0]> = {},
  allKeys = KEYS,
) {
  const options = { walSegmentBytes: 131_072, snapshotCount: 1000, ...config.options };
  const cluster = new TestCluster({ size: 1, ...config, options });
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  const write = (keys: readonly string[]): Image => {
    for (const key of keys) {
      cluster.put(cluster.leader!, key, valueFor(key));
      assert.ok(cluster.awaitResponses());
    }
    // The WAL is purged every 30 s.
    cluster.world.runFor(config.archive ? 61_000 : 500);
    return imageOf(cluster.diskOf(1));
  };
  // The first segment is smaller than the others, and the keys should share one.
  while (segmentsOf(imageOf(cluster.diskOf(1))).length < 2) {
    cluster.put(cluster.leader!, "filler", "x".repeat(10_000));
    assert.ok(cluster.awaitResponses());
  }
  const early = write(allKeys.slice(0, 10));
  write(allKeys.slice(10));
  for (const { number } of cluster.nodes) cluster.stop(number);
  return { cluster, early };
}

function damage(cluster: TestCluster, change: (image: Image) => unknown): void {
  const image = imageOf(cluster.diskOf(1));
  change(image);
  writeImage(cluster.diskOf(1), image);
  cluster.checks.beginHistory();
}

/** Returns the verdict, and the keys that the recovered member lacks. */
function outcome(cluster: TestCluster, { report }: RecoveryPlan): [string, string[]] {
  const member = cluster.start(1);
  assert.ok(cluster.until(() => cluster.isReady(member)));
  return [report.verdict, KEYS.filter((key) => cluster.read(member, key) !== valueFor(key))];
}

const loseDatabase = (image: Image): unknown => image.delete(DATABASE);

function loseWal(image: Image): void {
  for (const path of segmentsOf(image)) image.set(path, Buffer.alloc(0));
}

function replaceWal(image: Image, source: Image): void {
  for (const path of segmentsOf(image)) image.delete(path);
  for (const path of segmentsOf(source)) image.set(path, source.get(path)!);
}

for (const isContinuous of [true, false]) {
  const backup = { ...CONTINUOUS_BACKUP, isContinuous, intervalMs: isContinuous ? 1e7 : 20_000 };
  const kind = isContinuous ? "continuous" : "full";

  test(`a ${kind} backup replaces a lost database`, async () => {
    const { cluster } = written({ archive: true, options: { ...PURGED, backup } });
    damage(cluster, loseDatabase);
    assert.deepEqual(outcome(cluster, await runRecover(cluster, 1)), ["unverified", []]);
  });

  test(`an unreachable ${kind} backup does not hide that the WAL has lost its end`, async () => {
    const { cluster, early } = written({ archive: true, options: { backup } });
    damage(cluster, (image) => {
      image.get(DATABASE)!.fill(0);
      replaceWal(image, early);
    });
    cluster.archive.bucket.list = () => Promise.reject(new Error("no credentials"));
    const { report, revision } = await runRecover(cluster, 1);
    assert.equal(report.verdict, "inexact");
    assert.deepEqual(report.gaps, [{ from: revision + 1, to: Infinity }]);
  });

  test(`a corrupted ${kind} backup is reported, and does not prevent the recovery`, async () => {
    const { cluster } = written({ archive: true, options: { backup } });
    for (const bytes of cluster.archive.bucket.files.values()) bytes.fill(0);
    damage(cluster, (image) => {
      const bytes = image.get(DATABASE)!;
      while (bytes.includes("<k5>")) bytes[bytes.indexOf("<k5>")]! ^= 1;
    });
    const { report } = await runRecover(cluster, 1);
    assert.match(report.failures.join(), /^the backups: /);
    assert.equal(report.verdict, "exact");
  });

  test(`a WAL that ends before the ${kind} backup does not pass for exact`, async () => {
    const { cluster, early } = written({ archive: true, options: { backup } });
    damage(cluster, (image) => {
      image.get(DATABASE)!.fill(0);
      replaceWal(image, early);
    });
    assert.deepEqual(outcome(cluster, await runRecover(cluster, 1)), ["inexact", []]);
  });
}

test("archived entries after a missing segment show that the WAL has lost its end", async () => {
  const { cluster } = written({ archive: true });
  const { files } = cluster.archive.bucket;
  const member = cluster.start(1);
  assert.ok(cluster.awaitReady());
  /** Returns the new files in the bucket. */
  const archive = (key: string): string[] => {
    const before = new Set(files.keys());
    cluster.put(member, key, "");
    cluster.world.runFor(61_000);
    return [...files.keys()].filter((path) => !before.has(path));
  };
  archive("kept");
  const early = imageOf(cluster.diskOf(1));
  const missing = archive("missing");
  assert.match(archive("stranded").join(), /^[^,]*\.seg$/);
  cluster.stop(1);
  for (const path of missing) files.delete(path);
  damage(cluster, (image) => {
    image.get(DATABASE)!.fill(0);
    replaceWal(image, early);
  });
  assert.deepEqual(outcome(cluster, await runRecover(cluster, 1)), ["inexact", []]);
});

test("a base that a hole cuts short does not spoil a page scan that is complete", async () => {
  const { cluster } = written();
  damage(cluster, (image) => {
    const segment = image.get(segmentsOf(image).at(-1)!)!;
    segment[segment.indexOf("<k10>")]! ^= 1;
    image.get(DATABASE)!.fill(0, 0, 8192);
  });
  assert.deepEqual(outcome(cluster, await runRecover(cluster, 1)), ["unverified", []]);
});

test("pages that match their checksum do not vouch for a WAL of another history", async () => {
  const { cluster } = written();
  const other = written({}, [...KEYS.toReversed(), "foreign"]).cluster;
  damage(cluster, (image) => {
    image.get(DATABASE)!.fill(0, 0, 8192);
    replaceWal(image, imageOf(other.diskOf(1)));
  });
  const plan = await runRecover(cluster, 1);
  assert.match(plan.report.sources.join(), /match its checksum/);
  assert.deepEqual(outcome(cluster, plan), ["inexact", []]);
  assert.match(plan.report.reasons.join(), /WAL leads to other data/);
  assert.equal(cluster.read(cluster.member(1), "foreign"), undefined);
});

test("the checksum of the records does not vouch for the rest of etcd's snapshot", async () => {
  const { cluster, early } = written();
  const snapshot = new MemoryDisk().open("/snapshot", { mode: "create" });
  snapshot.writeBlocking(early.get(DATABASE)!, 0);
  // This marks the stored checksums as outdated, as a commit by etcd does.
  for (const meta of readValidMetas(snapshot))
    snapshot.writeBlocking(
      encodeMetaPage({ ...meta, sequence: 0 }),
      (meta.txid % 2) * meta.pageSize,
    );
  damage(cluster, (image) => {
    for (const bytes of image.values()) {
      while (bytes.includes("<k5>")) bytes[bytes.indexOf("<k5>")]! ^= 1;
    }
  });
  const plan = await runRecover(cluster, 1, { snapshot });
  assert.match(plan.report.sources.join(), /the snapshot.*reproduce the database's checksum/);
  assert.deepEqual(outcome(cluster, plan), ["unverified", []]);
});

test("entries after the database's last commit are not said to reproduce its checksum", async () => {
  const { cluster, early } = written();
  damage(cluster, (image) => image.set(DATABASE, early.get(DATABASE)!));
  const { report } = await runRecover(cluster, 1);
  assert.match(report.sources.at(-1)!, /^WAL entries \d+ to \d+$/);
});

test("an interrupted recovery finds the backups again", async () => {
  const { cluster } = written({ archive: true, options: PURGED });
  damage(cluster, loseDatabase);
  const disk = cluster.diskOf(1);
  const damaged = disk.image();
  for (let call = 1, isDone = false; !isDone; call += scaled(5, 1)) {
    disk.mount(damaged.afterCrash(disk.random, ["kept"]));
    await runRecover(cluster, 1, { onPlanned: () => disk.losePowerAt(call) }).catch((error) => {
      if (!disk.hasLostPower) throw error;
    });
    isDone = !disk.hasLostPower;
    cluster.world.machine(1n).crash();
    assert.notEqual((await runRecover(cluster, 1)).report.verdict, "inexact", `call ${call}`);
  }
});

test("a full disk changes nothing, except that it frees the files of a killed run", async () => {
  const { cluster } = written();
  damage(cluster, (image) => image.get(DATABASE)!.fill(0, 0, 8192));
  const disk = cluster.diskOf(1);
  const before = imageOf(disk);
  const leftovers = [
    "/data/member.before-recovery.tmp",
    "/data/member/snap/db.tmp.recover-backup.1",
  ];
  for (const path of leftovers) disk.makeDirectory(path);
  disk.availableBytes = 1000;
  await assert.rejects(runRecover(cluster, 1), /not enough disk space/);
  assert.deepEqual([imageOf(disk), leftovers.filter((path) => disk.exists(path))], [before, []]);
});

/** Does what etcd does if it takes a hole for a torn write. */
function truncateAndKeepCopy(image: Image, early: Image): void {
  const path = segmentsOf(image).at(-1)!;
  const bytes = image.get(path)!;
  image.set(`${path}.broken`, bytes.fill(0, bytes.indexOf("<k10>"), bytes.indexOf("<k10>") + 512));
  image.set(path, early.get(path)!);
}

test("the copy of a truncated segment shows that the WAL has lost its end", async () => {
  const { cluster, early } = written();
  damage(cluster, (image) => {
    truncateAndKeepCopy(image, early);
    image.get(DATABASE)!.fill(0);
  });
  const plan = await runRecover(cluster, 1);
  assert.match(plan.report.reasons.join(), /\.wal\.broken/);
  assert.deepEqual(outcome(cluster, plan), ["inexact", KEYS.slice(10)]);
});

test("entries that the member has overwritten since are reported, and not replayed", async () => {
  const { cluster, early } = written();
  damage(cluster, (image) => {
    truncateAndKeepCopy(image, early);
    image.set(DATABASE, early.get(DATABASE)!);
  });
  cluster.start(1);
  assert.ok(cluster.awaitReady());
  cluster.stop(1);
  damage(cluster, (image) => image.get(DATABASE)!.fill(0));
  const plan = await runRecover(cluster, 1);
  assert.ok(plan.report.gaps.some(({ from, to }) => from <= plan.revision + 1 && to === Infinity));
  assert.deepEqual(outcome(cluster, plan), ["inexact", KEYS.slice(10)]);
});

test("--name identifies one of several members whose WAL is lost", async () => {
  const { cluster } = written({ size: 3 });
  damage(cluster, loseWal);
  for (const name of [undefined, "m4"])
    await assert.rejects(runRecover(cluster, 1, { name }), /pass --name with m., m. or m./);
  const plan = await runRecover(cluster, 1, { name: "m1" });
  assert.deepEqual(plan.others.map(({ name }) => name).sort(), ["m2", "m3"]);
  assert.deepEqual(outcome(cluster, plan), ["inexact", []]);
});
