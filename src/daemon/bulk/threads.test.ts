import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import {
  closeSync,
  mkdtempSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { CorruptionError } from "../../base/corruption-error.ts";
import { silentLogger } from "../../base/log.ts";
import { delay } from "../../io/io.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import { Condition, type Task, TaskScope, toPromise, waitFor } from "../../io/task.ts";
import { keyValueHashJob } from "../../state/mvcc/hash.ts";
import { Backend } from "../../storage/backend.ts";
import { recordChecksum } from "../../storage/checksum.ts";
import { forEachListedRecord, type RecordList } from "../../storage/record-list.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { listRangeJob, listRecordsJob } from "../../storage/verify.ts";
import { encodeKeyValue } from "../../wire/generated/messages/kv.ts";
import { BulkThreads } from "./threads.ts";

const RECORDS = 6000;

function recordOf(main: number): Uint8Array {
  const value = Buffer.from(`<value ${main}>`.padEnd(main % 1000 === 0 ? 300_000 : 300, "."));
  return encodeKeyValue({ key: Buffer.from(`key ${main % 100}`), value, modRevision: main });
}

function addRecord(backend: Backend, main: number): void {
  const bytes = recordOf(main);
  const start = backend.reserveRecord(main, 0, /* tombstone */ false, bytes.length);
  backend.recordBuffer.set(bytes, start);
}

/** Copies and verifies records in the background, and compares them with what was written. */
async function copyInBackground({ copier }: Backend, revisions: number[]): Promise<void> {
  const copies = copier.acquire()!;
  copies.bytes.fill(0);
  const records = revisions.map(recordOf);
  let used = 0;
  for (const [at, record] of records.entries()) {
    const main = revisions[at]!;
    const checksum = recordChecksum(main, 0, /* tombstone */ false, record, 0, record.length);
    copies.add(main, 0, record.length, used, checksum);
    used += record.length;
  }
  const error = await new Promise((resolve) => copier.copy(copies, resolve));
  if (error !== undefined) throw error;
  assert.ok(Buffer.concat(records).equals(copies.bytes.subarray(0, used)));
  copier.release(copies);
}

/** A database of about 4 MB on the real disk. `usesWorker` switches between worker and inline. */
async function openDatabase(t: TestContext, options: { source?: string; idleMs?: number } = {}) {
  const directory = mkdtempSync(join(tmpdir(), "quorate-bulk-"));
  const path = join(directory, "db");
  const clock = new NodeClock();
  const failures: Error[] = [];
  const corruptions: Error[] = [];
  const onFailure = (error: Error): void => void failures.push(error);
  const threads = new BulkThreads({ minFileBytes: 0, onFailure, ...options });
  const mode = { usesWorker: true };
  const disk = new NodeDisk({
    isTemporary: true,
    workers: {
      openSession: (...file) => (mode.usesWorker ? threads.openSession(...file) : undefined),
    },
  });
  const backend = Backend.open({
    disk,
    clock,
    path,
    log: silentLogger,
    batchIntervalMs: 100,
    batchLimit: 100_000,
    onFatal: assert.ifError,
    onCorruption: (error) => corruptions.push(error),
  });
  t.after(async () => {
    await new Promise<void>((resolve) => backend.close(resolve));
    rmSync(directory, { recursive: true });
  });
  for (let main = 2; main < 2 + RECORDS; main++) addRecord(backend, main);
  await new Promise<void>((resolve) => backend.commit(resolve));
  return { backend, clock, disk, path, threads, mode, failures, corruptions };
}

/** Runs every job, and returns the results and digests of the messages. */
function* runAllJobs(backend: Backend): Task<unknown[]> {
  const listed = createHash("sha256");
  const reply = ({ fields, keys }: RecordList): void => void listed.update(fields).update(keys);
  const keepEven = (list: RecordList): Uint8Array => {
    const kept: number[] = [];
    forEachListedRecord(list, (main) => kept.push(1 - (main % 2)));
    return Uint8Array.from(kept);
  };
  const scope = { compactRevision: 5000, revision: 5500, isKeepSetEmpty: false };
  const bounds = { from: "key 1", to: "key 5", revision: 5500 };
  const results: unknown[] = [
    yield* backend.verify(),
    yield* backend.hash(),
    yield* backend.runBulk(keyValueHashJob, scope, { reply: keepEven }),
    yield* backend.runBulk(listRecordsJob, {}, { reply }),
    yield* backend.runBulk(listRangeJob, bounds, { reply }),
  ];
  const snapshot = yield* backend.openSnapshot();
  const expected = new Uint8Array(snapshot.sizeBytes);
  snapshot.read(0, expected);
  const copy = new Uint8Array(snapshot.sizeBytes);
  const hash = yield* snapshot.readAll((chunk, at) =>
    waitFor((resume) => resume(copy.set(chunk, at))),
  );
  snapshot.close();
  assert.ok(Buffer.from(copy).equals(expected));
  assert.ok(createHash("sha256").update(expected).digest().equals(hash));
  return [...results, listed.digest("hex")];
}

test("bulk jobs on a worker thread", async (t) => {
  const database = await openDatabase(t, { idleMs: 1 });
  const { backend, clock, disk, path, threads, mode, failures, corruptions } = database;
  // A job that never gets its next batch keeps the worker running for all the steps below.
  const tasks = new TaskScope();
  const pace = (): Task => new Condition().until(() => false);
  const stalled = tasks.spawn("stalled", backend.verify({ pace }));

  await t.test("have the same results as inline, and do not wait for another job", async () => {
    const results = await toPromise(runAllJobs(backend));
    mode.usesWorker = false;
    assert.deepEqual(await toPromise(runAllJobs(backend)), results);
    mode.usesWorker = true;
    assert.equal(threads.threadCount, 1);
  });

  await t.test("keep their pin after cancellation until the worker has replied", async () => {
    const before = backend.readTxCount;
    const scope = new TaskScope();
    scope.spawn("canceled", backend.verify()).cancel();
    assert.equal(backend.readTxCount, before + 1);
    await toPromise(scope.join());
    assert.equal(backend.readTxCount, before);
  });

  await t.test(
    "read the open file even if its path names another one, and keep its lock",
    async () => {
      renameSync(path, `${path}.old`);
      writeFileSync(path, "another file");
      await toPromise(backend.verify());
      renameSync(`${path}.old`, path);
      assert.throws(() => checkUnlocked(disk, path), DatabaseLockedError);
    },
  );

  await t.test("report corruption", async () => {
    const descriptor = openSync(path, "r+");
    writeSync(descriptor, "!", readFileSync(path).indexOf("<value 77>"));
    closeSync(descriptor);
    await assert.rejects(toPromise(backend.verify()), CorruptionError);
    assert.equal(corruptions.length, 1);
  });

  await t.test("let the worker exit once it is idle", async () => {
    stalled.cancel();
    await toPromise(tasks.join());
    while (threads.threadCount > 0) await delay(clock, 1);
    assert.deepEqual(failures, []);
  });
});

test("records are copied on a worker of their own", async (t) => {
  const { backend, path, threads, failures, corruptions } = await openDatabase(t);
  await toPromise(backend.verify());
  const uncommitted = 2 + RECORDS;
  addRecord(backend, uncommitted);
  await copyInBackground(backend, [5000, 3, uncommitted, 77, 4999]);
  assert.deepEqual([threads.threadCount, backend.readTxCount], [2, 1]);

  // The batch is unaffected by a compaction and a defragmentation that begin after it.
  const revisions = Array.from({ length: 1000 }, (_, at) => 5900 - 3 * at);
  const copied = copyInBackground(backend, revisions);
  for (const main of revisions) backend.deleteRecord(main, 0, /* tombstone */ false);
  await Promise.all([copied, new Promise((resolve) => backend.defragment(resolve))]);

  const content = readFileSync(path, "latin1");
  writeFileSync(path, content.replaceAll("<value 77>", "<value 78>"), {
    encoding: "latin1",
    flag: "r+",
  });
  await assert.rejects(copyInBackground(backend, [77]), CorruptionError);
  assert.deepEqual([failures.length, corruptions.length, backend.readTxCount], [0, 1, 1]);
});

test("records are copied inline if the worker crashes", async (t) => {
  const source = `process.getBuiltinModule("node:worker_threads").parentPort
    .on("message", () => process.exit(1));`;
  const { backend, failures, corruptions } = await openDatabase(t, { source });
  await Promise.all([copyInBackground(backend, [9, 3000]), copyInBackground(backend, [4])]);
  assert.deepEqual([failures.length, corruptions.length, backend.readTxCount], [1, 0, 1]);
});

test("a job runs inline if the worker cannot start", async (t) => {
  const { backend, failures, corruptions } = await openDatabase(t, { source: "throw Error('x')" });
  await toPromise(backend.verify());
  assert.deepEqual([failures.length, corruptions.length, backend.readTxCount], [1, 0, 1]);
});

test("a worker that crashes fails its job without reporting corruption, and a retry succeeds", async (t) => {
  const source = `
    const { parentPort } = process.getBuiltinModule("node:worker_threads");
    parentPort.on("message", ({ id, body }) => {
      if (body.batch.start === undefined) process.exit(1);
      parentPort.postMessage({ id, body: { bytes: 1, end: { kind: "full" } } });
    });`;
  const { backend, failures, corruptions } = await openDatabase(t, { source });
  await assert.rejects(toPromise(backend.verify()), {
    name: "Error",
    message: "the bulk worker exited",
  });
  await toPromise(backend.verify());
  assert.deepEqual([failures.length, corruptions.length, backend.readTxCount], [1, 0, 1]);
});
