import assert from "node:assert/strict";
import { test } from "node:test";
import { flipBitIn, PAGE_BYTES, readFile } from "../../test/simulation/corruption.ts";
import { SimWorld } from "../../test/simulation/world.ts";
import { openStore } from "../../test/support/run-storage.ts";
import { startTask } from "../../test/support/run-task.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { Job } from "../base/job.ts";
import { latin1, latin1Bytes } from "../base/latin1.ts";
import { silentLogger } from "../base/log.ts";
import { attempt, TaskScope } from "../io/task.ts";
import { Backend } from "./backend.ts";
import { BackendMetrics } from "./backend-options.ts";
import { Db, type View } from "./bolt/db.ts";
import type { PageSource } from "./bolt/page.ts";
import { scanBucket } from "./bolt/scan.ts";
import type { Tx } from "./bolt/tx.ts";
import { hasChecksums } from "./checksum.ts";
import { CommitJob } from "./commit-job.ts";
import { Bucket, MetaKey, revisionBytes, uint64Bytes } from "./schema.ts";
import { verifySteps } from "./verify.ts";

const PATH = "/db";
/** A KeyValue that has only a key. */
const record = (key: string): Uint8Array => Uint8Array.of(10, key.length, ...latin1Bytes(key));

class Database {
  readonly world = new SimWorld(1);
  readonly machine = this.world.machine(1n);
  readonly io = this.machine.start();
  backend = this.open();
  #revision = 1;

  open(): Backend {
    const limits = { batchIntervalMs: 100, batchLimit: 10_000 };
    const options = { ...this.io, ...limits, log: silentLogger, path: PATH };
    return Backend.open({ ...options, onFatal: assert.ifError });
  }

  wait(start: (done: () => void) => void): void {
    let isDone = false;
    start(() => {
      isDone = true;
    });
    assert.ok(this.world.runUntil(() => isDone, 10_000));
  }

  /** Commits new records, deletes one of them, and changes the other buckets. */
  write(count: number): void {
    const { backend } = this;
    for (let n = 0; n < count; n++) {
      const bytes = record(`<record ${++this.#revision}>`.padEnd(120, "."));
      const start = backend.reserveRecord(this.#revision, n % 2, n % 7 === 6, bytes.length);
      backend.recordBuffer.set(bytes, start);
    }
    backend.put(Bucket.cluster, latin1Bytes("changed"), latin1Bytes(`${this.#revision}`));
    backend.put(Bucket.cluster, latin1Bytes("deleted"), latin1Bytes("soon"));
    this.wait((done) => backend.commit(done));
    backend.deleteRecord(this.#revision - count + 1, 0, /* tombstone */ false);
    backend.delete(Bucket.cluster, latin1Bytes("deleted"));
    this.wait((done) => backend.commit(done));
  }

  /** Reopens the file after a commit that ignores the checksums, as etcd's commits do. */
  writeAsEtcd(edit: (tx: Tx) => void = () => {}): void {
    this.wait((done) => this.backend.close(done));
    const store = openStore({ disk: this.io.disk, path: PATH });
    const entry = Buffer.concat([revisionBytes(++this.#revision, 0), record("by etcd")]);
    this.wait((done) => {
      const options = { store, clock: this.io.clock, metrics: new BackendMetrics(), done };
      new CommitJob(options, function* (tx) {
        tx.bucket(Bucket.key).put(entry, 0, 17, entry.length - 17);
        edit(tx);
        yield 0;
      }).start();
    });
    store.closeWhenUnused();
    this.backend = this.open();
  }

  verify(meanwhile: () => void = () => {}): Error | null {
    let result: unknown;
    const verification = attempt(this.backend.verify());
    new TaskScope().serve("verify", verification, (value) => (result = value), null);
    meanwhile();
    assert.ok(this.world.runUntil(() => result !== undefined, 60_000));
    return result instanceof Error ? result : null;
  }

  get bytes(): Buffer {
    return readFile(this.machine.disk, PATH);
  }
}

function sourceOf(bytes: Buffer): PageSource {
  return {
    sizeBytes: () => bytes.length,
    read: (target, position) => (position < bytes.length ? bytes.copy(target, 0, position) : 0),
  };
}

function entriesOf(view: View): string {
  const entries: string[] = [];
  for (const name of view.bucketNames()) {
    scanBucket(view.bucket(name)!, null, (bytes, start, keySize, valueSize) => {
      entries.push(`${name} ${keySize} ${latin1(bytes, start, start + keySize + valueSize)}`);
      return true;
    });
  }
  return entries.join("\n");
}

test("every flipped bit that changes the content is detected", () => {
  const database = new Database();
  database.write(40);
  const { bytes } = database;
  const source = sourceOf(bytes);
  const { view } = new Db(source);
  const content = entriesOf(view);
  let detected = 0;
  for (let at = 2 * PAGE_BYTES; at < view.meta.pageCount * PAGE_BYTES; at++) {
    // Skip the inside of unused space and of the padding in values.
    if (bytes.subarray(at - 4, at + 8).every((byte) => byte === bytes[at])) continue;
    const mask = 1 << ((at * 5) % 8);
    bytes[at]! ^= mask;
    const corrupted = new Db(source, /* loadsFreelist */ false).view;
    if (Job.runSync(verifySteps(source, corrupted)).problems.length > 0) detected++;
    else assert.ok(entriesOf(corrupted) === content, `byte ${at} changed the content unnoticed`);
    bytes[at]! ^= mask;
  }
  assert.ok(detected > 40 * 40, `${detected} flips detected`);
});

test("a commit by etcd invalidates the checksums, and the next verification restores them", () => {
  const database = new Database();
  database.write(20);
  database.writeAsEtcd();
  database.write(20);
  assert.equal(hasChecksums(new Db(sourceOf(database.bytes)).view), false);
  assert.equal(
    database.verify(() => database.write(20)),
    null,
  );
  database.write(20);
  assert.equal(hasChecksums(new Db(sourceOf(database.bytes)).view), true);
  assert.equal(database.verify(), null);
  flipBitIn(database.machine.disk, "by etcd", 0, PATH);
  assert.ok(database.verify() instanceof CorruptionError);
});

test("an index checkpoint is not used after etcd has run, even if the txid is the same", () => {
  const database = new Database();
  database.backend.setApplied(/* index */ 5, /* term */ 1);
  database.backend.setCheckpointId(7);
  database.wait((done) => database.backend.close(done));
  database.backend = database.open();
  assert.equal(database.backend.checkpointId, 7);
  const hint = Uint8Array.from(database.backend.get(Bucket.meta, MetaKey.commitHint)!);
  database.writeAsEtcd((tx) => {
    const put = (key: Uint8Array, value: Uint8Array) =>
      tx.bucket(Bucket.meta).put(Buffer.concat([key, value]), 0, key.length, value.length);
    put(MetaKey.consistentIndex, uint64Bytes(6));
    // This has the effect of a defragmentation, followed by just the right number of commits.
    hint.set(uint64Bytes(tx.txid), 8);
    put(MetaKey.commitHint, hint);
  });
  assert.equal(database.backend.checkpointId, 0);
});

test("copying the database for a defragmentation does not hide corruption", () => {
  const database = new Database();
  database.write(100);
  database.wait((done) => database.backend.close(done));
  flipBitIn(database.machine.disk, "<record 50>", 20, PATH);
  database.backend = database.open();
  Job.runSync(database.backend.defragmentOffline());
  assert.match(database.backend.checkIntegrity().join(), /checksum mismatch in keys and values/);
});

test("a snapshot's second meta page has valid checksums if and only if the first does", () => {
  const database = new Database();
  const fallbackOfSnapshot = (): View => {
    let bytes = Buffer.alloc(0);
    database.wait((done) =>
      startTask(database.backend.openSnapshot(), (snapshot) => {
        if (snapshot instanceof Error) throw snapshot;
        bytes = Buffer.alloc(snapshot.sizeBytes);
        snapshot.read(0, bytes);
        snapshot.close();
        done();
      }),
    );
    return new Db(sourceOf(bytes.fill(0, 0, PAGE_BYTES))).view;
  };
  database.write(20);
  const ours = hasChecksums(fallbackOfSnapshot());
  database.writeAsEtcd();
  assert.deepEqual([ours, hasChecksums(fallbackOfSnapshot())], [true, false]);
});

test("without checksums, a value that cannot be decoded is detected", () => {
  const database = new Database();
  database.write(1);
  database.writeAsEtcd();
  database.backend.put(Bucket.members, latin1Bytes("1"), latin1Bytes("{"));
  database.write(1);
  assert.match(`${database.verify()}`, /malformed value in bucket members/);
});
