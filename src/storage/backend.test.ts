import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../test/simulation/world.ts";
import { startTask } from "../../test/support/run-task.ts";
import { silentLogger } from "../base/log.ts";
import { type Task, TaskScope, waitFor } from "../io/task.ts";
import { Backend } from "./backend.ts";
import type { BackendOptions } from "./backend-options.ts";
import type { BackendSnapshot } from "./backend-snapshot.ts";
import { Db } from "./bolt/db.ts";
import { decodeMeta, type Meta } from "./bolt/meta.ts";
import type { BulkOptions } from "./bulk.ts";
import { recordChecksum } from "./checksum.ts";
import { ALL_BUCKETS, Bucket, MetaKey, uint64Bytes } from "./schema.ts";
import { DatabaseCorruptedError, DatabaseLockedError, MIN_RESERVE_BYTES } from "./store.ts";

const PATH = "/data/db";

class Harness {
  readonly world: SimWorld;
  options: BackendOptions;
  backend: Backend;
  fatal: Error | undefined;

  constructor(seed = 1, overrides: Partial<BackendOptions> = {}) {
    this.world = new SimWorld(seed);
    const { clock, disk } = this.world.machine(1n).start();
    disk.makeDirectory("/data");
    disk.syncDirectory("/");
    this.options = {
      disk,
      clock,
      log: silentLogger,
      path: PATH,
      batchIntervalMs: 100,
      batchLimit: 10_000,
      onFatal: (error) => {
        this.fatal = error;
      },
      ...overrides,
    };
    this.backend = Backend.open(this.options);
  }

  get disk() {
    return this.world.machine(1n).disk;
  }

  putRecord(main: number, sub: number, value: string, tombstone = false): void {
    const bytes = Buffer.from(value);
    const at = this.backend.reserveRecord(main, sub, tombstone, bytes.length);
    this.backend.recordBuffer.set(bytes, at);
  }

  getRecord(main: number, sub: number): string | undefined {
    const { backend } = this;
    if (!backend.findRecord(main, sub)) return undefined;
    return text(backend.foundBytes.subarray(backend.foundStart, backend.foundEnd));
  }

  records(fromMain = 0, fromSub = 0): string[] {
    const found: string[] = [];
    this.backend.scanRecords(fromMain, fromSub, (main, sub, tombstone, bytes, start, end) => {
      const mark = tombstone ? "t" : "";
      // The revision key precedes the value. It has 17 bytes, or 18 for a tombstone.
      const key = Buffer.from(bytes.subarray(start - (tombstone ? 18 : 17), start));
      assert.equal(key.readBigUInt64BE(0), BigInt(main));
      assert.equal(key.readBigUInt64BE(9), BigInt(sub));
      found.push(`${main}.${sub}${mark}=${text(bytes.subarray(start, end))}`);
      return true;
    });
    return found;
  }

  entries(bucket: string): string[] {
    const found: string[] = [];
    this.backend.forEach(bucket, (key, value) => {
      found.push(`${text(key)}=${text(value)}`);
    });
    return found;
  }

  until(start: (done: () => void) => void): void {
    let isDone = false;
    start(() => {
      isDone = true;
    });
    assert.equal(isDone, false, "the callback is never synchronous");
    assert.equal(
      this.world.runUntil(() => isDone || this.fatal !== undefined),
      true,
    );
    if (this.fatal !== undefined) throw this.fatal;
  }

  commit(): void {
    this.until((done) => this.backend.commit(done));
    assert.deepEqual(this.backend.checkIntegrity(), []);
  }

  reopen(): void {
    this.until((done) => this.backend.close(done));
    this.backend = Backend.open(this.options);
  }

  /** Kills the process. `change` may corrupt the file before it is reopened. */
  kill(change: () => void = () => {}): void {
    const machine = this.world.machine(1n);
    machine.kill();
    this.options = { ...this.options, ...machine.start() };
    change();
    this.backend = Backend.open(this.options);
  }

  snapshot(): BackendSnapshot {
    let snapshot: BackendSnapshot | undefined;
    this.until((done) =>
      startTask(this.backend.openSnapshot(), (ready) => {
        if (ready instanceof Error) throw ready;
        snapshot = ready;
        done();
      }),
    );
    return snapshot!;
  }

  hash(options?: BulkOptions): number {
    let hash: number | undefined;
    this.until((done) =>
      new TaskScope().serve(
        "hash",
        this.backend.hash(options),
        (result) => {
          hash = result;
          done();
        },
        undefined,
      ),
    );
    return hash!;
  }

  defragment(): void {
    this.until((done) =>
      this.backend.defragment((error) => {
        assert.equal(error, null);
        done();
      }),
    );
    assert.deepEqual(this.backend.checkIntegrity(), []);
    assert.deepEqual(this.disk.list("/data"), ["db"]);
  }
}

function text(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("latin1");
}

function bytes(value: string): Uint8Array {
  return Buffer.from(value, "latin1");
}

test("records are found in the open batch, in the batch being committed, and on disk", () => {
  const h = new Harness();
  const check = () => {
    assert.equal(h.getRecord(2, 0), "a");
    assert.equal(h.getRecord(3, 0), "b");
    assert.equal(h.getRecord(3, 1), "c");
    assert.equal(h.getRecord(4, 0), undefined, "a tombstone is not found");
    assert.equal(h.getRecord(3, 2), undefined);
    assert.equal(h.getRecord(9, 0), undefined);
    assert.deepEqual(h.records(), ["2.0=a", "3.0=b", "3.1=c", "4.0t=key"]);
    assert.deepEqual(h.records(3, 1), ["3.1=c", "4.0t=key"]);
  };
  h.putRecord(2, 0, "a");
  h.putRecord(3, 0, "b");
  h.putRecord(3, 1, "c");
  h.putRecord(4, 0, "key", /* tombstone */ true);
  check();
  h.until((done) => {
    h.backend.commit(done);
    check();
  });
  check();
  h.reopen();
  check();
});

test("reads of other buckets merge the committed state and both batches", () => {
  const h = new Harness();
  for (const layer of [0, 1, 2]) {
    h.putRecord(10 + layer, 0, `r${layer}`);
    h.backend.put("lease", bytes(`k${layer}`), bytes(`v${layer}`));
    h.backend.put("lease", bytes("same"), bytes(`v${layer}`));
    if (layer === 0) h.commit();
    if (layer === 1) h.backend.commit();
  }
  h.backend.delete("lease", bytes("k0"));
  const check = () => {
    assert.deepEqual(h.records(), ["10.0=r0", "11.0=r1", "12.0=r2"]);
    assert.deepEqual(h.entries("lease"), ["k1=v1", "k2=v2", "same=v2"]);
    assert.equal(text(h.backend.get("lease", bytes("same"))!), "v2");
    assert.equal(h.backend.get("lease", bytes("k0")), undefined);
    assert.equal(h.backend.get("lease", bytes("k")), undefined);
  };
  check();
  h.commit();
  check();
  h.reopen();
  check();
});

test("a record can be deleted from the open batch, the committing batch and the file", () => {
  const h = new Harness();
  for (const main of [1, 2, 3]) for (const sub of [0, 1]) h.putRecord(main, sub, "x");
  h.commit();
  for (const main of [4, 5]) h.putRecord(main, 0, "y");
  h.backend.commit();
  h.putRecord(6, 0, "z");
  h.putRecord(7, 0, "z", /* tombstone */ true);
  for (const [main, sub] of [
    [1, 0],
    [1, 1],
    [2, 1],
    [4, 0],
    [6, 0],
  ] as const) {
    h.backend.deleteRecord(main, sub, /* tombstone */ false);
    assert.equal(h.getRecord(main, sub), undefined);
  }
  h.backend.deleteRecord(7, 0, /* tombstone */ true);
  const expected = ["2.0=x", "3.0=x", "3.1=x", "5.0=y"];
  assert.deepEqual(h.records(), expected);
  h.commit();
  assert.deepEqual(h.records(), expected);
  h.reopen();
  assert.deepEqual(h.records(), expected);
});

test("views keep their content while other records are written and committed", () => {
  const h = new Harness();
  const views: { view: Uint8Array; expected: string }[] = [];
  const keepView = (main: number, expected: string) => {
    assert.equal(h.backend.findRecord(main, 0), true);
    const { foundBytes, foundStart, foundEnd } = h.backend;
    views.push({ view: foundBytes.subarray(foundStart, foundEnd), expected });
  };
  for (let main = 1; main <= 200; main++) {
    const value = String(main).repeat(100);
    h.putRecord(main, 0, value);
    keepView(main, value);
    if (main % 20 === 0) h.commit();
    if (main > 20) {
      keepView(main - 20, String(main - 20).repeat(100));
      h.backend.deleteRecord(main - 20, 0, /* tombstone */ false);
    }
  }
  h.commit();
  for (const { view, expected } of views) assert.equal(text(view), expected);
});

test("a new database has all buckets after its first commit", () => {
  const h = new Harness();
  h.commit();
  const file = h.disk.open(PATH, { mode: "read" });
  assert.deepEqual(new Db(file).view.bucketNames(), [...ALL_BUCKETS].sort());
});

test("the applied index is stored in the same commit as the changes", () => {
  const h = new Harness();
  h.putRecord(2, 0, "a");
  h.backend.setApplied(5, 2);
  h.until((done) => {
    h.backend.commit(done);
    h.putRecord(3, 0, "b");
    h.backend.setApplied(6, 2);
    assert.equal(h.backend.durableAppliedIndex, 0);
  });
  assert.equal(h.backend.durableAppliedIndex, 5, "entry 6 was applied after the commit began");
  assert.equal(h.backend.appliedIndex, 6);
  assert.deepEqual(h.backend.get("meta", MetaKey.consistentIndex), uint64Bytes(5));
  h.disk.kill();
  h.backend = Backend.open(h.options);
  assert.equal(h.backend.appliedIndex, 5);
  assert.equal(h.backend.term, 2);
  assert.deepEqual(h.records(), ["2.0=a"]);
});

test("an applied index without changes is committed only on request", () => {
  const h = new Harness();
  h.backend.setConfState(bytes("{}"));
  h.backend.setApplied(1, 1);
  h.commit();
  h.backend.setApplied(2, 1);
  h.world.runFor(10_000);
  assert.equal(h.backend.durableAppliedIndex, 1);
  h.commit();
  assert.equal(h.backend.durableAppliedIndex, 2);
  assert.equal(text(h.backend.get("meta", MetaKey.confState)!), "{}");
  const writes = h.disk.calls.write;
  h.commit();
  assert.equal(h.disk.calls.write, writes, "nothing new, nothing written");
});

test("a batch is committed after an interval, or when it is large or has many changes", () => {
  const h = new Harness(1, { batchLimit: 10 });
  h.putRecord(1, 0, "a");
  h.backend.setApplied(1, 1);
  h.world.runFor(99);
  assert.equal(h.backend.durableAppliedIndex, 0);
  h.world.runFor(10);
  assert.equal(h.backend.durableAppliedIndex, 1);
  for (let index = 2; index < 12; index++) {
    h.putRecord(index, 0, "a");
    h.backend.setApplied(index, 1);
  }
  h.world.runFor(10);
  assert.equal(h.backend.durableAppliedIndex, 11, "ten changes");
  for (let sub = 0; sub < 9; sub++) h.putRecord(12, sub, "x".repeat(1 << 20));
  h.world.runFor(10);
  assert.equal(h.backend.durableAppliedIndex, 11, "a commit never includes part of an entry");
  h.backend.setApplied(12, 1);
  h.world.runFor(50);
  assert.equal(h.backend.durableAppliedIndex, 12);
  assert.deepEqual(h.backend.checkIntegrity(), []);
});

test("the first writes to a new database are committed within the batch interval", () => {
  const h = new Harness(1, { smallBatchIntervalMs: 5000 });
  for (let index = 1; index <= 10; index++) {
    h.putRecord(index, 0, "a");
    h.backend.setApplied(index, 1);
    h.world.runFor(150);
    assert.equal(h.backend.durableAppliedIndex, index);
  }
});

test("the reserve is allocated without waiting for the batch interval", () => {
  const h = new Harness(1, { keepsReserve: true, batchIntervalMs: 5000 });
  h.backend.refillReserve();
  h.world.runFor(500);
  assert.ok(h.backend.reserveBytes >= MIN_RESERVE_BYTES);
});

test("a small batch is committed within 1 s of the last write, and then no timer runs", (t) => {
  const h = new Harness(1, { smallBatchIntervalMs: 5000 });
  h.putRecord(100, 0, "a");
  h.commit();
  let index = 0;
  for (let writeCount = 1; writeCount <= 30; writeCount++) {
    for (let count = 0; count < writeCount; count++) {
      h.world.runFor(70);
      h.putRecord(100 + ++index, 0, "a");
      h.backend.setApplied(index, 1);
    }
    h.world.runFor(1000);
    assert.equal(h.backend.durableAppliedIndex, index);
  }
  const after = t.mock.method(h.options.clock, "after");
  h.world.runFor(60_000);
  assert.equal(after.mock.callCount(), 0);
});

test("a small batch is deferred beyond the batch interval, but a large batch is not", () => {
  const h = new Harness(1, { smallBatchIntervalMs: 5000 });
  h.putRecord(100, 0, "a");
  h.commit();
  let index = 0;
  const putMany = (count: number): void => {
    for (let at = 0; at < count; at++) {
      h.putRecord(100 + ++index, 0, "a");
      h.backend.setApplied(index, 1);
    }
  };
  for (let count = 0; count < 10; count++) {
    putMany(1);
    h.world.runFor(490);
  }
  assert.equal(h.backend.durableAppliedIndex, 0);
  h.world.runFor(150);
  assert.equal(h.backend.durableAppliedIndex, 10, "a trickle is committed after five seconds");
  putMany(4992);
  h.world.runFor(110);
  assert.equal(h.backend.durableAppliedIndex, 5002);
  putMany(1);
  h.world.runFor(500);
  assert.equal(h.backend.durableAppliedIndex, 5002);
  putMany(5000);
  h.world.runFor(110);
  assert.equal(
    h.backend.durableAppliedIndex,
    10_003,
    "a deferred batch is committed once it grows",
  );
});

test("a membership change is committed within the batch interval, and ends a deferral", () => {
  for (const isDeferring of [false, true]) {
    const h = new Harness(1, { smallBatchIntervalMs: 5000 });
    h.putRecord(100, 0, "a");
    h.commit();
    if (isDeferring) {
      h.putRecord(101, 0, "a");
      h.backend.setApplied(1, 1);
      h.world.runFor(200);
      assert.equal(h.backend.durableAppliedIndex, 0);
    }
    h.backend.setConfState(bytes("{}"));
    h.backend.setApplied(2, 1);
    h.world.runFor(150);
    assert.equal(h.backend.durableAppliedIndex, 2);
  }
});

test("the file length does not oscillate as the database grows", () => {
  const h = new Harness();
  let truncations = 0;
  const { disk } = h.options;
  const open = disk.open.bind(disk);
  disk.open = (path, options) => {
    const file = open(path, options);
    const shorten = file.truncateGradually.bind(file);
    file.truncateGradually = (sizeBytes, done) => {
      truncations++;
      shorten(sizeBytes, done);
    };
    return file;
  };
  h.reopen();
  for (let main = 1; main <= 500; main++) {
    h.putRecord(main, 0, "v".repeat(3000));
    if (main % 5 === 0) h.commit();
  }
  assert.equal(truncations, 0);
});

test("during a slow commit, the next batch grows until it signals overload", () => {
  const h = new Harness(1, { batchLimit: 10 });
  h.disk.syncMs = [1000, 1001];
  let index = 0;
  const apply = () => {
    index++;
    h.putRecord(index, 0, "a");
    h.backend.setApplied(index, 1);
  };
  for (let i = 0; i < 110; i++) {
    apply();
    assert.equal(h.backend.isOverloaded, false);
  }
  h.world.runFor(500);
  apply();
  assert.equal(h.backend.isOverloaded, true);
  h.world.runFor(1600);
  assert.equal(h.backend.durableAppliedIndex, 10);
  assert.equal(h.backend.isOverloaded, false, "the backlog goes into one commit");
  h.world.runFor(2100);
  assert.equal(h.backend.durableAppliedIndex, 111);
});

test("long keys signal overload before a commit has to load most of their tree", () => {
  const h = new Harness(1, { overloadBytes: 8 << 20 });
  const count = 200;
  let largestBatch = 0;
  for (let index = 0; index < count; h.until((done) => h.backend.commit(done))) {
    const first = index;
    while (index < count && !h.backend.isOverloaded) {
      const name = Buffer.alloc(30_000, `${(index * 73) % count}.`);
      h.backend.put(Bucket.authRoles, name, name);
      h.backend.setApplied(++index, 1);
    }
    largestBatch = Math.max(largestBatch, index - first);
  }
  // One batch is being committed, and one is open.
  assert.equal(largestBatch, 10);
  assert.equal(h.entries(Bucket.authRoles).length, count);
});

test("a commit request also waits for all earlier changes", () => {
  const h = new Harness();
  const order: string[] = [];
  h.putRecord(1, 0, "a");
  h.backend.setApplied(1, 1);
  h.backend.commit(() => order.push(`first ${h.backend.durableAppliedIndex}`));
  h.putRecord(2, 0, "b");
  h.backend.setApplied(2, 1);
  h.backend.commit(() => {
    order.push(`second ${h.backend.durableAppliedIndex}`);
    h.backend.commit(() => order.push("third"));
  });
  h.backend.commit(() => order.push("with the second"));
  // This is shorter than the commit interval, so the commit cannot be timer-driven.
  h.world.runFor(50);
  assert.deepEqual(order, ["first 1", "second 2", "with the second", "third"]);
});

test("a failed write or sync is fatal", () => {
  for (const kind of ["write", "sync", "truncate"] as const) {
    for (let n = 1; n <= (kind === "truncate" ? 1 : 2); n++) {
      const h = new Harness();
      h.disk.failAt(kind, n, n % 2 === 0 ? "EIO" : "ENOSPC");
      h.putRecord(1, 0, "a");
      h.backend.setApplied(1, 1);
      let isDone = false;
      h.backend.commit(() => {
        isDone = true;
      });
      h.world.runFor(1000);
      assert.notEqual(h.fatal, undefined, `${kind} ${n}`);
      assert.equal(isDone, false);
      assert.equal(h.backend.durableAppliedIndex, 0);
      h.backend.close(() => {
        isDone = true;
      });
      h.world.runFor(1000);
      assert.equal(isDone, true, "close completes, so that the process can exit");
    }
  }
});

test("data read at startup survives a later power failure", () => {
  const h = new Harness();
  h.disk.syncMs = [100, 101];
  h.putRecord(1, 0, "a");
  h.backend.setApplied(1, 1);
  h.backend.commit();
  // The meta page is written and its sync has begun when the process is killed.
  h.world.runFor(150);
  assert.equal(h.backend.durableAppliedIndex, 0);
  h.disk.kill();
  h.backend = Backend.open(h.options);
  assert.equal(h.backend.durableAppliedIndex, 1);
  for (let i = 0; i < 50; i++) {
    const disk = h.disk.crashedCopy(h.options.clock, h.world.random.fork(`copy ${i}`));
    assert.equal(Backend.open({ ...h.options, disk }).appliedIndex, 1);
  }
});

test("interrupted database creation completes at the next startup", () => {
  for (let seed = 1; seed <= 40; seed++) {
    for (let call = 1; call <= 12; call++) {
      const world = new SimWorld(seed);
      const machine = world.machine(1n);
      const { disk, clock } = machine.start();
      disk.makeDirectory("/data");
      disk.syncDirectory("/");
      const options = { ...new Harness().options, disk, clock };
      machine.disk.losePowerAt(call);
      try {
        Backend.open(options);
      } catch {}
      machine.crash();
      const again = machine.start();
      const backend = Backend.open({ ...options, disk: again.disk, clock: again.clock });
      assert.deepEqual(backend.checkIntegrity(), [], `seed ${seed}, call ${call}`);
    }
  }
});

test("a second process gets an error that the database is locked", () => {
  const h = new Harness();
  assert.throws(() => Backend.open(h.options), {
    name: "DatabaseLockedError",
    message: "cannot lock /data/db: another process has it open",
  });
  assert.throws(() => Backend.open(h.options), DatabaseLockedError);
  h.reopen();
});

test("a corrupted or truncated database is rejected with the offset and a remedy", () => {
  const h = new Harness();
  h.putRecord(1, 0, "x".repeat(10_000));
  h.commit();
  const size = h.backend.sizeBytes;
  h.until((done) => h.backend.close(done));
  const file = h.disk.open(PATH, { mode: "write" });
  file.truncate(size - 4096);
  file.close();
  assert.throws(() => Backend.open(h.options), {
    name: "DatabaseCorruptedError",
    problem:
      `the database /data/db is corrupted: the file is truncated at offset ${size - 4096}: its ` +
      `last commit has ${size} bytes`,
  });
  assert.throws(() => Backend.open(h.options), DatabaseCorruptedError);
});

test("a database that fails to open is closed, whichever page is corrupted", () => {
  let rejectedCount = 0;
  for (let page = 2; page < 8; page++) {
    const h = new Harness();
    h.putRecord(1, 0, "x".repeat(10_000));
    h.commit();
    h.until((done) => h.backend.close(done));
    const file = h.disk.open(PATH, { mode: "write" });
    file.writeBlocking(new Uint8Array(4096), page * 4096);
    file.close();
    try {
      Backend.open(h.options);
    } catch {
      rejectedCount++;
      // A leaked file would still be locked.
      assert.throws(() => Backend.open(h.options), /corrupted|header has page ID/);
    }
  }
  assert.ok(rejectedCount > 0);
});

test("startup removes the temporary files of a defragmentation", () => {
  const h = new Harness();
  h.until((done) => h.backend.close(done));
  h.disk.open("/data/db.tmp.17", { mode: "create" }).close();
  h.disk.open("/data/db.tmp", { mode: "create" }).close();
  h.backend = Backend.open(h.options);
  assert.deepEqual(h.disk.list("/data"), ["db"]);
});

test("a snapshot is a complete database and is unaffected by later writes", () => {
  const h = new Harness();
  for (let main = 1; main <= 300; main++) h.putRecord(main, 0, `value ${main} `.repeat(20));
  h.backend.setApplied(300, 3);
  const snapshot = h.snapshot();
  const expected = h.records();
  assert.equal(h.backend.readTxCount, 2);
  for (let main = 1; main <= 300; main++) h.backend.deleteRecord(main, 0, /* tombstone */ false);
  h.commit();
  for (let main = 301; main <= 900; main++) h.putRecord(main, 0, "other ".repeat(40));
  h.backend.setApplied(900, 3);
  h.commit();
  const copy = h.disk.open("/data/copy", { mode: "create" });
  for (let at = 0; at < snapshot.sizeBytes; at += 1000) {
    const part = new Uint8Array(1000);
    copy.writeBlocking(part.subarray(0, snapshot.read(at, part)), at);
  }
  const metaPages = new Uint8Array(2 * 4096);
  snapshot.read(0, metaPages);
  const [first, second] = [decodeMeta(metaPages) as Meta, decodeMeta(metaPages, 4096) as Meta];
  assert.deepEqual(second, { ...first, txid: first.txid - 1, sequence: first.sequence - 1 });
  copy.close();
  snapshot.close();
  snapshot.close();
  assert.equal(h.backend.readTxCount, 1);
  h.until((done) => h.backend.close(done));
  for (const corruptedAt of [undefined, 16, 4096 + 16]) {
    if (corruptedAt !== undefined) h.disk.flipBit("/data/copy", corruptedAt * 8);
    h.backend = Backend.open({ ...h.options, path: "/data/copy" });
    assert.deepEqual(h.records(), expected);
    assert.equal(h.backend.appliedIndex, 300);
    assert.deepEqual(h.backend.checkIntegrity(), []);
    h.until((done) => h.backend.close(done));
    if (corruptedAt !== undefined) h.disk.flipBit("/data/copy", corruptedAt * 8);
  }
});

test("the hash covers the committed content, except keys that may differ between members", () => {
  const fill = (h: Harness, index: number, sizes: number[]) => {
    for (const [i, size] of sizes.entries()) h.putRecord(i + 1, 0, "v".repeat(size));
    h.backend.put("lease", bytes("l"), bytes("1"));
    h.backend.put("meta", MetaKey.storageVersion, bytes(`3.${index}.0`));
    h.backend.setApplied(index, index);
  };
  const sizes = Array.from({ length: 5000 }, (_, i) => (i % 100 === 0 ? 50_000 : 10));
  const [a, b, c] = [new Harness(1), new Harness(2), new Harness(3)];
  fill(a, 7, sizes);
  fill(b, 8, sizes);
  b.commit();
  fill(c, 7, [...sizes.slice(1), 10]);
  assert.equal(a.hash(), b.hash());
  assert.notEqual(a.hash(), c.hash());
  b.backend.put("lease", bytes("l"), bytes("2"));
  assert.notEqual(a.hash(), b.hash());
  b.backend.put("lease", bytes("l"), bytes("1"));
  assert.equal(a.hash(), b.hash());
  b.backend.put("lease", MetaKey.term, bytes("2"));
  assert.notEqual(a.hash(), b.hash(), "only keys in the meta bucket are skipped");
  assert.equal(a.backend.readTxCount, 1);
});

test("the hash covers the state at its start and ignores later changes", () => {
  const h = new Harness();
  for (let i = 0; i < 300; i++) h.putRecord(2 + i, 0, `value ${i} `.repeat(600));
  h.commit();
  const hash = h.hash();
  let round = 0;
  function* pace(): Task {
    for (let i = 0; i < 300 && round < 10; i += 10) h.backend.deleteRecord(2 + i + round, 0, false);
    h.putRecord(1000 + round++, 0, "later ".repeat(500));
    yield* waitFor((resume) => h.backend.commit(resume));
  }
  assert.equal(h.hash({ pace }), hash);
  assert.ok(round > 1);
});

test("defragmentation reclaims free pages and preserves the contents", () => {
  const h = new Harness();
  for (let main = 1; main <= 5000; main++) h.putRecord(main, 0, `value ${main} `.repeat(30));
  for (let i = 0; i < 1000; i++) h.backend.put("lease", bytes(`lease ${i}`), bytes("x".repeat(50)));
  h.backend.setApplied(5000, 3);
  h.commit();
  for (let main = 1; main <= 4500; main++) h.backend.deleteRecord(main, 0, /* tombstone */ false);
  for (let i = 0; i < 900; i++) h.backend.delete("lease", bytes(`lease ${i}`));
  h.commit();
  const [records, leases, hash] = [h.records(), h.entries("lease"), h.hash()];
  const before = h.backend.sizeBytes;
  h.defragment();
  assert.ok(h.backend.sizeBytes < before / 4, `${before} -> ${h.backend.sizeBytes}`);
  assert.ok(h.backend.sizeInUseBytes <= h.backend.sizeBytes);
  for (const round of [1, 2]) {
    assert.deepEqual(h.records(), records, `round ${round}`);
    assert.deepEqual(h.entries("lease"), leases);
    assert.equal(h.hash(), hash);
    h.reopen();
  }
  h.putRecord(6000, 0, "later");
  h.commit();
  assert.equal(h.records().length, 501);
});

test("writes continue during a defragmentation", () => {
  for (const seed of [1, 2]) {
    const h = new Harness(seed, { batchIntervalMs: 0.2, batchLimit: 50 });
    const random = h.world.random.fork("test");
    const records = new Map<number, string>();
    const users = new Map<string, string>();
    let main = 0;
    const apply = () => {
      main++;
      records.set(main, `value ${main} `.repeat(1 + random.below(60)));
      h.putRecord(main, 0, records.get(main)!);
      const [user, gone] = [`user ${random.below(3000)}`, `user ${random.below(3000)}`];
      users.set(user, `of ${main}`);
      h.backend.put("auth", bytes(user), bytes(`of ${main}`));
      if (main % 7 === 0) {
        users.delete(gone);
        h.backend.delete("auth", bytes(gone));
      }
      const old = main - 1000;
      if (records.has(old) && old % 3 === 0) {
        records.delete(old);
        h.backend.deleteRecord(old, 0, /* tombstone */ false);
      }
      h.backend.setApplied(main, 1);
    };
    const check = () => {
      assert.deepEqual(
        h.records(),
        [...records].map(([at, value]) => `${at}.0=${value}`),
      );
      const inOrder = [...users].sort(([a], [b]) => (a < b ? -1 : 1));
      assert.deepEqual(
        h.entries("auth"),
        inOrder.map(([key, value]) => `${key}=${value}`),
      );
    };
    for (let i = 0; i < 1500; i++) apply();
    const snapshot = h.snapshot();
    h.disk.writeMs = [1, 20];
    let isDone = false;
    h.backend.defragment((error) => {
      assert.equal(error, null);
      isDone = true;
    });
    while (!isDone) {
      h.world.runFor(1);
      if (!isDone) for (let i = 0; i < 50 * seed; i++) apply();
      assert.ok(main < 400_000, "the defragmentation terminates");
    }
    assert.ok(main > 2000, `${main}`);
    check();
    h.commit();
    check();
    snapshot.close();
    h.reopen();
    check();
    assert.equal(h.backend.appliedIndex, main);
    assert.deepEqual(h.disk.list("/data"), ["db"]);
  }
});

test("a snapshot stays complete when the file is truncated below its size", () => {
  const h = new Harness();
  const put = (from: number, to: number) => {
    for (let main = from; main <= to; main++) h.putRecord(main, 0, `value ${main} `.repeat(50));
    h.commit();
  };
  put(1, 200);
  // Free pages at the beginning of the file, so that the last commit writes nothing at the end.
  for (let main = 1; main <= 100; main++) h.backend.deleteRecord(main, 0, /* tombstone */ false);
  h.commit();
  put(201, 3000);
  for (let main = 201; main <= 3000; main++) h.backend.deleteRecord(main, 0, /* tombstone */ false);
  const snapshot = h.snapshot();
  const expected = h.records();
  h.defragment();
  const sizeBytes = h.disk.open(PATH, { mode: "read" }).sizeBytes();
  assert.ok(sizeBytes < snapshot.sizeBytes, `${sizeBytes}, ${snapshot.sizeBytes}`);
  const bytes = new Uint8Array(snapshot.sizeBytes).fill(1);
  assert.equal(snapshot.read(0, bytes), bytes.length);
  snapshot.close();
  h.until((done) => h.backend.close(done));
  h.disk.open("/data/copy", { mode: "create" }).writeBlocking(bytes, 0);
  h.backend = Backend.open({ ...h.options, path: "/data/copy" });
  assert.deepEqual(h.records(), expected);
  assert.equal(expected.length, 100);
});

test("a second defragmentation also reclaims pages freed during the first", () => {
  const h = new Harness();
  for (let main = 1; main <= 3000; main++) h.putRecord(main, 0, "value ".repeat(100));
  h.commit();
  for (let main = 1; main <= 1000; main++) h.backend.deleteRecord(main, 0, /* tombstone */ false);
  const called: string[] = [];
  h.backend.defragment((error) => called.push(`first ${error}`));
  h.world.runFor(1);
  assert.equal(called.length, 0);
  for (let main = 1001; main <= 2900; main++)
    h.backend.deleteRecord(main, 0, /* tombstone */ false);
  h.until((done) =>
    h.backend.defragment((error) => {
      called.push(`second ${error}`);
      done();
    }),
  );
  assert.deepEqual(called, ["first null", "second null"]);
  assert.ok(h.backend.sizeBytes < 250_000, `${h.backend.sizeBytes}`);
  assert.ok(h.disk.open(PATH, { mode: "read" }).sizeBytes() < 600_000);
});

test("closing during a defragmentation loses no data", () => {
  for (let delay = 0; delay < 4; delay += 0.5) {
    const h = new Harness(7);
    for (let main = 1; main <= 3000; main++) h.putRecord(main, 0, "value ".repeat(60));
    h.commit();
    let result: Error | null | undefined;
    h.backend.defragment((error) => {
      result = error;
    });
    h.world.runFor(delay);
    h.putRecord(3001, 0, "last");
    h.until((done) => h.backend.close(done));
    h.world.runFor(1000);
    assert.notEqual(result, undefined);
    h.backend = Backend.open(h.options);
    assert.equal(h.records().length, 3001);
    assert.deepEqual(h.disk.list("/data"), ["db"]);
    assert.deepEqual(h.backend.checkIntegrity(), []);
  }
});

test("an interrupted defragmentation is not fatal and calls back once", () => {
  const errors: string[] = [];
  const log = { ...silentLogger, error: (message: string) => errors.push(message) };
  const h = new Harness(7, { log });
  for (let main = 1; main <= 3000; main++) h.putRecord(main, 0, "value ".repeat(60));
  h.commit();
  h.backend.defragment((error) => {
    throw error ?? new Error("it was not interrupted");
  });
  h.world.runFor(0.5);
  h.backend.close(() => {});
  assert.throws(() => h.world.runFor(1000), /interrupted: the database is being closed/);
  assert.deepEqual(errors, []);
});

test("a backend that is being closed starts no defragmentation", () => {
  for (const order of ["defragment first", "close first"]) {
    const errors: string[] = [];
    const log = { ...silentLogger, error: (message: string) => errors.push(message) };
    const h = new Harness(7, { log });
    h.putRecord(1, 0, "value");
    const called: string[] = [];
    const calls = [
      () => h.backend.defragment((error) => called.push(String(error))),
      () => h.backend.close(() => called.push("closed")),
    ];
    if (order === "close first") calls.reverse();
    for (const call of calls) call();
    h.world.runFor(1000);
    assert.match(
      called.sort().join(),
      /interrupted: the database is being closed.*,closed$/,
      order,
    );
    assert.deepEqual(errors, [], order);
  }
});

test("one batch can hold many changes to a bucket other than the key bucket", () => {
  const h = new Harness();
  const id = (i: number) => Buffer.from(uint64Bytes(BigInt(i) * 0x9e3779b97f4a7c15n));
  for (let i = 0; i < 20_000; i++) h.backend.put(Bucket.lease, id(i), uint64Bytes(i));
  h.commit();
  for (let i = 0; i < 20_000; i += 2) h.backend.delete(Bucket.lease, id(i));
  h.commit();
  h.reopen();
  let count = 0;
  h.backend.forEach(Bucket.lease, () => {
    count++;
  });
  assert.equal(count, 10_000);
  assert.equal(h.backend.get(Bucket.lease, id(4)), undefined);
  assert.deepEqual(h.backend.get(Bucket.lease, id(5)), uint64Bytes(5));
});

test("closing an unchanged database writes nothing, so it works on a full disk", () => {
  const harness = new Harness();
  harness.putRecord(2, 0, "a");
  harness.commit();
  harness.disk.freeBytes = () => 0;
  harness.disk.failAt("write", 1, "ENOSPC");
  harness.reopen();
  assert.deepEqual(harness.records(), ["2.0=a"]);
});

/** Writes 4 MB of records, and deletes all but the last hundred. */
function makeMostlyFree(harness: Harness): void {
  for (let main = 2; main < 4000; main++) harness.putRecord(main, 0, "v".repeat(1000));
  harness.commit();
  for (let main = 2; main < 3900; main++)
    harness.backend.deleteRecord(main, 0, /* tombstone */ false);
  harness.commit();
}

test("after a crash, the database is usable during the freelist scan", () => {
  const harness = new Harness(1, { backgroundScanMinBytes: 0 });
  makeMostlyFree(harness);
  harness.putRecord(3999, 1, "w");
  harness.commit();
  const { sizeBytes, sizeInUseBytes } = harness.backend;
  const { calls } = harness.disk;
  const reads = calls.read;
  harness.kill();
  assert.ok(calls.read - reads < 30, "it reads only a few pages");
  const differenceBytes = Math.abs(harness.backend.sizeInUseBytes - sizeInUseBytes);
  assert.ok(differenceBytes < sizeBytes / 20, `the size in use is off by ${differenceBytes} bytes`);
  harness.putRecord(4000, 0, "w".repeat(1000));
  // A defragmentation waits until the scan has found the free pages.
  harness.defragment();
  assert.ok(harness.backend.sizeBytes < sizeBytes / 10);
  harness.commit();
  assert.equal(harness.records().length, 102);
  harness.reopen();
  harness.commit();
  assert.equal(harness.records().length, 102);
});

test("a database written by etcd can be opened before its freelist scan completes", () => {
  const harness = new Harness(1, { freelistScanWaitMs: 0 });
  makeMostlyFree(harness);
  const { sizeBytes } = harness.backend;
  // Without `backgroundScanMinBytes: 0`, the backend ignores its commit hint in a file this small,
  // so it treats the file like one that etcd wrote.
  harness.kill();
  assert.equal(harness.backend.sizeInUseBytes, sizeBytes);
  harness.backend.setSizeInUseEstimate(sizeBytes / 4);
  assert.ok(Math.abs(harness.backend.sizeInUseBytes - sizeBytes / 4) < 4096);
  harness.putRecord(4000, 0, "w");
  harness.commit();
  harness.world.runFor(1000);
  assert.ok(harness.backend.sizeInUseBytes < sizeBytes / 10);
  harness.putRecord(4001, 0, "w");
  harness.commit();
  assert.equal(harness.records().length, 102);
});

test("closing during the freelist scan does not store a partial freelist", () => {
  const harness = new Harness(1, { backgroundScanMinBytes: 0 });
  for (let main = 2; main < 4000; main++) harness.putRecord(main, 0, "v".repeat(1000));
  harness.commit();
  harness.kill();
  harness.putRecord(4000, 0, "w");
  harness.reopen();
  harness.world.runFor(1000);
  harness.commit();
  assert.equal(harness.records().length, 3999);
});

test("corruption found by the background scan is fatal without a corruption handler", () => {
  const harness = new Harness(1, { backgroundScanMinBytes: 0 });
  for (let main = 2; main < 4000; main++) harness.putRecord(main, 0, "v".repeat(1000));
  harness.commit();
  harness.kill(() => {
    const db = new Db(harness.disk.open(PATH, { mode: "read" }), /* loadsFreelist */ false);
    const page = db.cache.page(db.view.bucket(Bucket.key)!.header.root).child(1);
    harness.disk.flipBit(PATH, 8 * 4096 * page);
  });
  assert.ok(harness.world.runUntil(() => harness.fatal !== undefined));
  assert.match(harness.fatal!.message, /^page \d+ .*header has page ID/);
});

test("the reported size in use does not dip during a commit", () => {
  const harness = new Harness(5);
  const { backend, world } = harness;
  const used = (): number => backend.sizeInUseBytes + backend.uncommittedBytes;
  const value = "v".repeat(500_000);
  for (let revision = 1; revision <= 5; revision++) {
    harness.putRecord(revision, 0, value);
    const before = used();
    let isCommitted = false;
    backend.commit(() => {
      isCommitted = true;
    });
    while (!isCommitted) {
      assert.ok(used() >= before - 100_000, `revision ${revision}: ${before} -> ${used()}`);
      world.runFor(0.05);
    }
  }
});

/**
 * Commits records of `sizeOf` bytes, reopens the database, and returns a function to delete one.
 */
function writeRecords(h: Harness, count: number, sizeOf: (main: number) => number) {
  const valueAt = (main: number): string => `${main},`.padEnd(sizeOf(main), "v");
  for (let main = 1; main <= count; main++) h.putRecord(main, 0, valueAt(main));
  h.commit();
  h.reopen();
  return (main: number): void => {
    const value = Buffer.from(valueAt(main));
    const checksum = recordChecksum(main, 0, /* tombstone */ false, value, 0, value.length);
    h.backend.deleteRecord(main, 0, /* tombstone */ false, checksum);
  };
}

test("deleting all records of a leaf reads only its first page", () => {
  const h = new Harness();
  // Two of these values share a leaf.
  const remove = writeRecords(h, 200, () => 50_000);
  const reads = h.disk.calls.read;
  for (let main = 1; main <= 180; main++) remove(main);
  h.until((done) => h.backend.commit(done));
  assert.ok(h.disk.calls.read - reads < 120, `${h.disk.calls.read - reads} reads for 90 leaves`);
  assert.equal(h.records().length, 20);
  assert.deepEqual(h.backend.checkIntegrity(), []);
});

test("deletions with a cold page cache never block, and fetch pages concurrently", () => {
  const h = new Harness();
  const remove = writeRecords(h, 900, (main) =>
    main % 4 === 0 ? 300 : 5000 + ((main * 7919) % 10_000),
  );
  h.disk.hasColdCache = true;
  h.disk.writeMs = [10, 11];
  const isDeleted = (main: number): boolean => main < 890 && (main * main) % 11 < 5;
  const all = Array.from({ length: 900 }, (_, n) => n + 1);
  for (const main of all.filter(isDeleted)) remove(main);
  const beganMs = h.options.clock.monotonicMs();
  h.until((done) => h.backend.commit(done));
  const tookMs = h.options.clock.monotonicMs() - beganMs;
  // The meta bucket and the root bucket are read with blocking I/O, but are cached in practice.
  assert.ok(h.disk.blockedReadCount <= 3, `${h.disk.blockedReadCount} blocking reads`);
  assert.ok(tookMs < 2500, `${tookMs} ms`);
  assert.deepEqual(
    h.records().map((text) => Number.parseInt(text, 10)),
    all.filter((main) => !isDeleted(main)),
  );
  assert.deepEqual(h.backend.checkIntegrity(), []);
});

test("many stalled readers of a large snapshot do not each hold a large buffer", () => {
  const harness = new Harness();
  const count = 8;
  const chunkSizes: number[] = [];
  for (let started = 1; started <= count; started++) {
    const snapshot = Object.assign(harness.snapshot(), { sizeBytes: 1 << 30 });
    const stall = (chunk: Uint8Array): Task => waitFor(() => void chunkSizes.push(chunk.length));
    startTask(snapshot.readAll(stall), assert.ifError);
    assert.ok(harness.world.runUntil(() => chunkSizes.length === started, 60_000));
  }
  assert.deepEqual([chunkSizes[0], chunkSizes.at(-1)], [8 << 20, 1 << 20]);
});

test("closing releases the lock at any point of the background freelist scan", () => {
  const h = new Harness(1, { backgroundScanMinBytes: 0 });
  for (let main = 1; main <= 3000; main++) h.putRecord(main, 0, "value ".repeat(60));
  h.commit();
  h.reopen();
  for (let delayMs = 0; delayMs < 2; delayMs += 0.1) {
    assert.equal(h.backend.readTxCount, 2, "the scan should be running");
    if (delayMs > 0) h.world.runFor(delayMs);
    h.reopen();
  }
});

/** Commits records that fill a chunk each, after `use` has seen the first in the open batch. */
function commitChunks(use: (backend: Backend) => Uint8Array): string {
  const harness = new Harness();
  const { backend, world } = harness;
  const value = (main: number): string => `${main}`.repeat(200_000);
  harness.putRecord(1, 0, value(1));
  const bytes = use(backend);
  for (let main = 2; main <= 5; main++) {
    harness.putRecord(main, 0, value(main));
    backend.commit();
    world.runFor(1000);
  }
  for (let main = 1; main <= 5; main++) assert.ok(harness.getRecord(main, 0) === value(main));
  return text(bytes.subarray(100, 104));
}

test("a committed record's memory is reused, unless a reader has retained the record", () => {
  const find = (use: "borrow" | "retain") => (backend: Backend) => {
    assert.ok(backend.findRecord(1, 0, use));
    return backend.foundBytes;
  };
  const scan = (backend: Backend): Uint8Array => {
    backend.scanRecords(1, 0, () => true);
    return backend.recordBuffer;
  };
  assert.notEqual(commitChunks(find("borrow")), "1111");
  assert.equal(commitChunks(find("retain")), "1111");
  assert.equal(commitChunks(scan), "1111");
});

test("a lent record stays valid after its commit, but earlier ones do not", () => {
  const lendFrom = (revision: number) => (backend: Backend) => {
    backend.lendRecords(() => revision);
    return backend.recordBuffer;
  };
  assert.equal(commitChunks(lendFrom(1)), "1111");
  assert.notEqual(commitChunks(lendFrom(2)), "1111");
});
