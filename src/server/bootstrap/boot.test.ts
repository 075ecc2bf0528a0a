import assert from "node:assert/strict";
import { dirname } from "node:path/posix";
import { test } from "node:test";
import { DATABASE, zeroPagesWith } from "../../../test/simulation/corruption.ts";
import { memberOptions } from "../../../test/simulation/member-options.ts";
import { replace } from "../../../test/simulation/mutants/replace.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { SimWorld } from "../../../test/simulation/world.ts";
import { setLimits } from "../../../test/support/limits.ts";
import { Job } from "../../base/job.ts";
import { type Fields, type Logger, silentLogger } from "../../base/log.ts";
import { Backend } from "../../storage/backend.ts";
import { snapshotDbFileName } from "../../storage/snapshot/snapshots.ts";
import { boot } from "./boot.ts";
import { defragmentAtStart } from "./load-database.ts";

const defragmentSync = (...args: Parameters<typeof defragmentAtStart>): void =>
  Job.runSync(defragmentAtStart(...args));

const RECORDS = 2000;

/** Returns a database that mostly consists of free pages. */
function fragmentedDatabase() {
  const world = new SimWorld(3);
  const { clock, disk } = world.machine(1n).start();
  disk.makeDirectory("/data");
  const lines: [string, Fields][] = [];
  const info = (message: string, fields: Fields = {}) => {
    lines.push([message, fields]);
  };
  const log: Logger = { ...silentLogger, info };
  const limits = { batchIntervalMs: 100, batchLimit: 10_000 };
  const onFatal = (error: Error) => assert.fail(error);
  const open = () => Backend.open({ disk, clock, log, path: "/data/db", ...limits, onFatal });
  const close = (backend: Backend) => {
    let isClosed = false;
    backend.close(() => {
      isClosed = true;
    });
    assert.ok(world.runUntil(() => isClosed, 60_000));
  };
  const commit = (backend: Backend) => {
    let isDone = false;
    backend.commit(() => {
      isDone = true;
    });
    assert.ok(world.runUntil(() => isDone, 60_000));
  };
  const backend = open();
  for (let main = 1; main <= RECORDS; main++) {
    const at = backend.reserveRecord(main, 0, /* tombstone */ false, 1000);
    backend.recordBuffer.fill(main, at, at + 1000);
  }
  commit(backend);
  for (let main = 1; main < RECORDS; main++) {
    if (main % 10 !== 0) backend.deleteRecord(main, 0, /* tombstone */ false);
  }
  commit(backend);
  close(backend);
  lines.length = 0;
  return { open, close, lines, disk: world.machine(1n).disk };
}

test("with free space below the threshold, startup logs that it skips defragmentation", () => {
  const { open, lines } = fragmentedDatabase();
  const backend = open();
  const { sizeBytes, sizeInUseBytes } = backend;
  const freeBytes = sizeBytes - sizeInUseBytes;
  assert.ok(freeBytes > 1e6);
  defragmentSync(
    backend,
    { bootstrapDefragThresholdBytes: freeBytes + 1 },
    {
      ...silentLogger,
      info: (message, fields = {}) => lines.push([message, fields]),
    },
  );
  assert.equal(backend.sizeBytes, sizeBytes);
  assert.deepEqual(lines.at(-1)?.[0], "Skipping defragmentation");
  assert.deepEqual(Object.keys(lines.at(-1)![1]), [
    "current-db-size-bytes",
    "current-db-size",
    "current-db-size-in-use-bytes",
    "current-db-size-in-use",
    "bootstrap-defrag-threshold-bytes",
    "bootstrap-defrag-threshold",
  ]);
});

test("a threshold of 0 disables defragmentation at startup", () => {
  const { open, lines } = fragmentedDatabase();
  const backend = open();
  const { sizeBytes } = backend;
  defragmentSync(backend, { bootstrapDefragThresholdBytes: 0 }, silentLogger);
  assert.equal(backend.sizeBytes, sizeBytes);
  assert.deepEqual(lines, []);
});

test("free space at the threshold: the file shrinks and keeps its content", () => {
  const { open, close, lines, disk } = fragmentedDatabase();
  let backend = open();
  const { sizeBytes, sizeInUseBytes } = backend;
  const options = { bootstrapDefragThresholdBytes: sizeBytes - sizeInUseBytes };
  defragmentSync(backend, options, silentLogger);
  for (let start = 0; start < 2; start++) {
    assert.ok(backend.sizeBytes < sizeBytes / 4, `${backend.sizeBytes}`);
    assert.ok(backend.sizeInUseBytes <= backend.sizeBytes);
    assert.deepEqual(backend.checkIntegrity(), []);
    const found: number[] = [];
    backend.scanRecords(0, 0, (main, _sub, _tombstone, bytes, from, to) => {
      assert.equal(to - from, 1000);
      assert.equal(bytes[from], main % 256);
      found.push(main);
      return true;
    });
    assert.deepEqual(
      found,
      Array.from({ length: RECORDS / 10 }, (_, at) => (at + 1) * 10),
    );
    close(backend);
    assert.deepEqual(disk.list("/data"), ["db"]);
    backend = open();
  }
  assert.deepEqual(
    lines.map(([message]) => message),
    ["defragmenting", "finished defragmenting directory"],
  );
});

test("without disk space for a copy, startup logs a warning and continues", () => {
  const { open, disk } = fragmentedDatabase();
  const backend = open();
  const { sizeBytes } = backend;
  disk.availableBytes = 1000;
  const warnings: Fields[] = [];
  const warn = (_message: string, fields: Fields = {}) => {
    warnings.push(fields);
  };
  defragmentSync(backend, { bootstrapDefragThresholdBytes: 1 }, { ...silentLogger, warn });
  assert.equal(backend.sizeBytes, sizeBytes);
  assert.match(String(warnings[0]?.["error"]), /not enough disk space for a copy/);
});

test("a full disk: the error is logged and the database is unchanged", () => {
  const { open, close, disk } = fragmentedDatabase();
  for (const operation of ["open", "truncate", "sync", "rename"] as const) {
    const backend = open();
    const { sizeBytes } = backend;
    disk.failAt(operation, 1, "ENOSPC");
    assert.throws(
      () => defragmentSync(backend, { bootstrapDefragThresholdBytes: 1 }, silentLogger),
      /no space left/,
    );
    assert.equal(backend.sizeBytes, sizeBytes);
    assert.deepEqual(backend.checkIntegrity(), []);
    assert.deepEqual(disk.list("/data"), ["db"]);
    close(backend);
  }
});

test("bootstrap commits the schema before any entry is applied", () => {
  const world = new SimWorld(3);
  const { backend } = Job.runSync(
    boot({
      io: world.machine(1n).start(),
      log: silentLogger,
      options: memberOptions({ backendSmallBatchIntervalMs: 5000 }),
      onFatal: (error) => assert.fail(error),
    }),
  );
  world.runFor(50);
  assert.equal(backend.metrics.commitSeconds.count, 1);
});

test("a bug while loading an intact database is not reported as corruption", (t) => {
  const cluster = TestCluster.started({ seed: 3, size: 3 });
  cluster.stop(1);
  const bug = new TypeError("undefined is not a function");
  t.mock.method(Backend.prototype, "setSizeInUseEstimate", () => {
    throw bug;
  });
  assert.throws(
    () => cluster.start(1),
    (error) => error === bug,
  );
  assert.ok(!cluster.world.machine(1n).disk.exists(`${DATABASE}.corrupted`));
});

test("a leftover received database does not keep a corrupted one from being quarantined", () => {
  const cluster = TestCluster.started({ seed: 3, size: 3, options: { snapshotCount: 5 } });
  cluster.putMany(cluster.leader!, 20);
  assert.ok(cluster.awaitApplied());
  cluster.stop(1);
  const { disk } = cluster.world.machine(1n);
  for (let index = 1; index < 50; index++) {
    disk.open(`${dirname(DATABASE)}/${snapshotDbFileName(index)}`, { mode: "create" }).close();
  }
  zeroPagesWith(disk, "members_removed");
  assert.ok(cluster.start(1).status.isQuarantined);
});

test("startup does not loop if a corrupted tree leads back to earlier records", (t) => {
  setLimits({ values: { "restore.ts:STEP_RECORDS": 5 } });
  t.after(() => void setLimits());
  const cluster = TestCluster.started({ size: 1 });
  cluster.putMany(cluster.leader!, 20);
  assert.ok(cluster.awaitResponses());
  cluster.stop(1);
  const restore = replace(Backend.prototype, "scanRecords", (scan) => {
    return function (this: Backend, fromMain, fromSub, visit) {
      // The first step ends at revision 7.
      scan.call(this, fromMain, fromSub, (main, ...rest) => visit(main === 7 ? 1 : main, ...rest));
    };
  });
  t.after(restore);
  assert.throws(() => cluster.start(1), /is out of order/);
});
