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
import { forEachListedRecord, type RecordList } from "../../storage/record-list.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { listRangeJob, listRecordsJob } from "../../storage/verify.ts";
import { encodeKeyValue } from "../../wire/generated/messages/kv.ts";
import { BulkThreads } from "./threads.ts";

const RECORDS = 6000;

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
  for (let main = 2; main < 2 + RECORDS; main++) {
    const value = Buffer.from(`<value ${main}>`.padEnd(main % 1000 === 0 ? 300_000 : 300, "."));
    const bytes = encodeKeyValue({
      key: Buffer.from(`key ${main % 100}`),
      value,
      modRevision: main,
    });
    const start = backend.reserveRecord(main, 0, /* tombstone */ false, bytes.length);
    backend.recordBuffer.set(bytes, start);
  }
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
