import assert from "node:assert/strict";
import { describe, it, test } from "node:test";
import type { SimDisk } from "../../test/simulation/sim-disk.ts";
import { SimWorld } from "../../test/simulation/world.ts";
import { Job } from "../base/job.ts";
import { silentLogger } from "../base/log.ts";
import { Backend } from "./backend.ts";
import { checkWritable, DataDir } from "./data-dir.ts";
import { checkDiskSpace, DiskSpaceError } from "./disk-space.ts";
import { Wal } from "./wal/wal.ts";

const NO_WAL_DIR = { dataDir: "/data/m1.etcd", walDir: undefined };

function setUp(seed = 1): { world: SimWorld; disk: SimDisk } {
  const world = new SimWorld(seed);
  const machine = world.machine(1n);
  machine.start();
  return { world, disk: machine.disk };
}

describe("DataDir", () => {
  it("creates the layout so that it survives a crash", () => {
    for (let seed = 0; seed < 10; seed++) {
      const { disk } = setUp(seed);
      const directory = DataDir.open(disk, silentLogger, NO_WAL_DIR);
      assert.equal(directory.databasePath, "/data/m1.etcd/member/snap/db");
      assert.equal(directory.walDirectory, "/data/m1.etcd/member/wal");
      assert.equal(directory.hasWal, false);
      assert.equal(directory.hadDatabase, false);
      disk.crash();
      assert.ok(disk.isDirectory(directory.snapDirectory));
    }
  });

  it("finds existing files, even with a separate WAL directory", () => {
    const { disk, world } = setUp();
    const options = { dataDir: "/data", walDir: "/fast/wal" };
    const first = DataDir.open(disk, silentLogger, options);
    disk.makeDirectory("/fast");
    const { clock } = world.machine(1n).start();
    const walOptions = { disk, clock, log: silentLogger, directory: first.walDirectory };
    Wal.create({ ...walOptions, segmentBytes: 4096 }, new Uint8Array(1)).close();
    disk.open(first.databasePath, { mode: "create" }).close();
    const second = DataDir.open(disk, silentLogger, options);
    assert.equal(second.hasWal, true);
    assert.equal(second.hadDatabase, true);
    assert.equal(DataDir.open(disk, silentLogger, { ...options, walDir: undefined }).hasWal, false);
  });

  it("removes only the incomplete files of an interrupted run", () => {
    const { disk } = setUp();
    const { snapDirectory } = DataDir.open(disk, silentLogger, NO_WAL_DIR);
    const names = ["tmp123", "tmp-x.snap", "db.tmp.4", "db", "a.snap.broken", "x.snap"];
    for (const name of names) disk.open(`${snapDirectory}/${name}`, { mode: "create" }).close();
    DataDir.open(disk, silentLogger, NO_WAL_DIR);
    assert.deepEqual(disk.list(snapDirectory), ["a.snap.broken", "db", "x.snap"]);
  });

  it("does not touch the files of a running member", () => {
    const { disk } = setUp();
    const { databasePath, snapDirectory } = DataDir.open(disk, silentLogger, NO_WAL_DIR);
    const database = disk.open(databasePath, { mode: "create" });
    assert.ok(database.tryLock("exclusive"));
    const names = ["db", "db.tmp.17", "tmp123"];
    for (const name of names.slice(1)) {
      disk.open(`${snapDirectory}/${name}`, { mode: "create" }).close();
    }
    const open = () => DataDir.open(disk, silentLogger, NO_WAL_DIR);
    assert.throws(open, { message: `cannot lock ${databasePath}: another process has it open` });
    assert.deepEqual(disk.list(snapDirectory), names);
    database.close();
    open();
    assert.deepEqual(disk.list(snapDirectory), ["db"]);
  });

  it("renames a received database into place", () => {
    const { disk } = setUp();
    const directory = DataDir.open(disk, silentLogger, NO_WAL_DIR);
    assert.equal(directory.useReceivedDatabase(7), false);
    for (const index of [6, 7]) {
      disk.open(directory.receivedDatabasePath(index), { mode: "create" }).close();
    }
    assert.equal(directory.useReceivedDatabase(7), true);
    directory.removeReceivedDbsBefore(7);
    assert.deepEqual(disk.list(directory.snapDirectory), ["db"]);
  });

  it("tolerates another user's temporary files and .snap files, as etcd does", () => {
    const { disk } = setUp();
    const { snapDirectory } = DataDir.open(disk, silentLogger, NO_WAL_DIR);
    const snapName = "0000000000000001-0000000000000001.snap";
    for (const name of [snapName, "tmp"])
      disk.open(`${snapDirectory}/${name}`, { mode: "create" }).close();
    disk.failAt("remove", 1, "EACCES");
    const directory = DataDir.open(disk, silentLogger, NO_WAL_DIR);
    disk.failAt("open", 1, "EACCES");
    assert.equal(directory.checkSnapshots({ renames: true }), 1);
    assert.deepEqual(disk.list(snapDirectory), [`${snapName}.broken`, "tmp"]);
  });

  it("reports an unusable directory with etcd's message", () => {
    const { disk } = setUp();
    disk.failAt("makeDirectory", 1, "EROFS");
    assert.throws(
      () => DataDir.open(disk, silentLogger, NO_WAL_DIR),
      /^Error: cannot access data directory: EROFS: read-only file system/,
    );
  });
});

const OPTIONS = { dataDir: "/data/m1.etcd", walDir: undefined };

test("an unwritable directory is rejected with etcd's message", () => {
  const machine = new SimWorld(1).machine(1n);
  machine.start();
  const { disk } = machine;
  const { walDirectory } = DataDir.open(disk, silentLogger, OPTIONS);
  disk.makeDirectory(walDirectory);
  checkWritable(disk, OPTIONS);
  const errorPrefixes = [
    "cannot access data directory",
    "cannot access member directory",
    "failed to create snapshot directory",
    "cannot write to WAL directory",
  ];
  errorPrefixes.forEach((prefix, at) => {
    disk.failAt("open", at + 1, "EROFS");
    assert.throws(() => checkWritable(disk, OPTIONS), new RegExp(`^Error: ${prefix}: EROFS`));
  });
});

const MB = 1 << 20;

test("a copy that does not fit is rejected with the required and the free space", () => {
  const disk = new SimWorld(1).machine(1n).disk;
  disk.availableBytes = 100 * MB;
  checkDiskSpace(disk, "/data", "a copy", 36 * MB, 64 * MB);
  assert.throws(
    () => checkDiskSpace(disk, "/data", "a copy", 37 * MB, 64 * MB),
    new DiskSpaceError(
      "not enough disk space for a copy: it needs 39 MB plus 67 MB reserved for the WAL, " +
        "but only 105 MB is free in /data",
    ),
  );
  assert.throws(
    () => checkDiskSpace(disk, "/data", "a copy", 101 * MB, 0),
    /: it needs 106 MB, but only 105 MB is free in \/data$/,
  );
});

test("only offline defragmentation needs free disk space", () => {
  const world = new SimWorld(2);
  const { clock, disk } = world.machine(1n).start();
  disk.makeDirectory("/data");
  const limits = { batchIntervalMs: 100, batchLimit: 10_000 };
  const backend = Backend.open({
    disk,
    clock,
    log: silentLogger,
    path: "/data/db",
    ...limits,
    onFatal: (error) => assert.fail(error),
  });
  world.machine(1n).disk.availableBytes = 100;
  assert.throws(() => Job.runSync(backend.defragmentOffline()), DiskSpaceError);
  assert.deepEqual(disk.list("/data"), ["db"]);
  let result: Error | null | undefined;
  backend.defragment((error) => {
    result = error;
  });
  assert.ok(world.runUntil(() => result !== undefined, 60_000));
  assert.equal(result, null);
});
