// The index checkpoint is only a cache. Whatever happens to it, startup must produce the same store
// as it does without one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Job } from "../../../src/base/job.ts";
import { type Fields, silentLogger } from "../../../src/base/log.ts";
import { boot } from "../../../src/server/bootstrap/boot.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { TombstoneJournal } from "../../../src/state/mvcc/tombstone-journal.ts";
import { Backend } from "../../../src/storage/backend.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeCompactionRequest,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { hashOf } from "../../model/hash-of.ts";
import { contentOf, replaceFile } from "../../simulation/content-of.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";

const TIMEOUT_MS = 60_000;
const FOLDER = "/data/member";
const DATABASE = `${FOLDER}/snap/db`;

const OPTIONS = { backendBatchLimit: 25 };

class Fixture {
  readonly cluster = new TestCluster({ seed: 17, size: 1, options: OPTIONS });
  readonly world = this.cluster.world;
  readonly machine = this.cluster.node(1).machine;
  /** The fields of the log line that reports how the last startup built its index. */
  indexLoadFields: Fields = {};
  hasVerifiedAllRecords = false;
  readonly warnings: string[] = [];
  member!: Member;
  #writeCount = 0;

  constructor() {
    overrideLimits({ MAX_STARTUP_READ_BYTES: 1 });
    this.cluster.onFatal = (_, error) => assert.ok(this.machine.disk.hasLostPower, error);
    this.start();
  }

  start(): void {
    const info = (message: string, fields: Fields = {}): void => {
      if (message === "loaded the key index") this.indexLoadFields = fields;
      this.hasVerifiedAllRecords ||= message === "verifying all records";
    };
    const warn = (message: string): number => this.warnings.push(message);
    this.cluster.log = { ...silentLogger, info, warn };
    this.member = this.cluster.start(1);
    assert.ok(this.world.runUntil(() => this.member.replication.reads.isReady, TIMEOUT_MS));
  }

  propose(field: number, body: Uint8Array): void {
    let isDone = false;
    this.member.admission.chain.writeInternal(field, body, {
      settle: () => {
        isDone = true;
      },
      fail: (error) => assert.fail(error.message),
    });
    assert.ok(this.world.runUntil(() => isDone, TIMEOUT_MS));
  }

  write(count: number): void {
    for (let n = 0; n < count; n++) {
      const at = this.#writeCount++;
      const key = Buffer.from(`key ${at % 17}`);
      const value = Buffer.alloc((at * 37) % 700, at);
      if (at % 23 === 0) this.propose(RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
      else this.propose(RequestField.Put, encodePutRequest({ key, value }));
    }
  }

  compact(): void {
    const revision = this.member.status.revision - 5;
    this.propose(RequestField.Compaction, encodeCompactionRequest({ revision }));
    const { compaction } = this.member.state;
    assert.ok(this.world.runUntil(() => compaction.current === undefined, TIMEOUT_MS));
  }

  stop(): boolean {
    let isStopped = false;
    this.cluster.node(1).stop(() => {
      isStopped = true;
    });
    const { disk } = this.machine;
    assert.ok(this.world.runUntil(() => isStopped || disk.hasLostPower, TIMEOUT_MS));
    return isStopped;
  }

  checkpointFiles(): string[] {
    return this.machine.disk.list(FOLDER).filter((name) => name.startsWith("quorate-index-"));
  }

  journalEntryCount(): number {
    return [...new TombstoneJournal().read(this.member.backend)].length;
  }

  content(): string {
    const { state } = this.member;
    // After a restart, the index repeats the compactions that its checkpoint lacks.
    assert.ok(this.world.runUntil(() => state.compaction.current === undefined, TIMEOUT_MS));
    const { revision } = this.member.status;
    const { hash, compactRevision } = hashOf(state, revision);
    const { checksums, index, spaceUsage } = state.mvcc;
    const sizes = [0, 1, 2, 3, 4].map((column) => spaceUsage.total(column));
    return [revision, compactRevision, hash, checksums.sum, index.liveCount, sizes].join(" ");
  }
}

/** Kills a member at the n-th disk call of a checkpoint, and returns its state after a restart. */
function interruptCheckpoint(atShutdown: boolean, n: number, how: "crash" | "kill") {
  const fixture = new Fixture();
  fixture.write(60);
  fixture.world.runFor(30_000);
  fixture.compact();
  fixture.write(40);
  const { disk } = fixture.machine;
  const before = disk.calls.any;
  disk.losePowerAt(n);
  try {
    if (atShutdown) fixture.stop();
    else fixture.world.runFor(30_000);
  } catch (error) {
    if (!disk.hasLostPower) throw error;
  }
  const calls = disk.calls.any - before;
  fixture.cluster[how](1);
  fixture.start();
  return {
    calls,
    content: fixture.content(),
    usedCheckpoint: fixture.indexLoadFields["checkpoint"] === true,
  };
}

for (const atShutdown of [true, false]) {
  const when = atShutdown ? "at shutdown" : "in the background";
  test(`an index checkpoint ${when} can be interrupted at any disk call`, () => {
    const baseline = interruptCheckpoint(atShutdown, Infinity, "kill");
    assert.equal(baseline.usedCheckpoint, true);
    const maxCalls = Math.min(baseline.calls, 80);
    assert.ok(maxCalls > 5, `${maxCalls} calls`);
    for (let n = 1; n <= maxCalls; n++) {
      const { content, usedCheckpoint } = interruptCheckpoint(
        atShutdown,
        n,
        n % 2 === 0 ? "crash" : "kill",
      );
      assert.equal(content, baseline.content, `interrupted at call ${n}`);
      assert.equal(usedCheckpoint, true, "neither this checkpoint nor the previous one was used");
    }
  });
}

test("a compaction that is interrupted at any disk call leaves a usable checkpoint", () => {
  const createFixture = (): Fixture => {
    const created = new Fixture();
    created.write(100);
    created.world.runFor(30_000);
    assert.equal(created.checkpointFiles().length, 1);
    return created;
  };
  const revision = 50;
  const compact = (fixture: Fixture): void => {
    const { state } = fixture.member;
    const request = encodeCompactionRequest({ revision });
    if (state.mvcc.compactRevision < revision) fixture.propose(RequestField.Compaction, request);
    assert.ok(fixture.world.runUntil(() => state.compaction.current === undefined, TIMEOUT_MS));
  };
  const baseline = createFixture();
  const before = baseline.machine.disk.calls.any;
  compact(baseline);
  baseline.world.runFor(1000);
  const calls = baseline.machine.disk.calls.any - before;
  assert.ok(calls > 10, `${calls} calls`);
  for (let n = 1; n <= Math.min(calls, 80); n++) {
    const fixture = createFixture();
    const { disk } = fixture.machine;
    disk.losePowerAt(n);
    try {
      compact(fixture);
      fixture.world.runFor(1000);
    } catch (error) {
      if (!disk.hasLostPower) throw error;
    }
    fixture.cluster[n % 2 === 0 ? "crash" : "kill"](1);
    fixture.start();
    assert.equal(fixture.indexLoadFields["checkpoint"], true, `interrupted at call ${n}`);
    compact(fixture);
    assert.equal(fixture.content(), baseline.content(), `interrupted at call ${n}`);
  }
});

test("a bit flip anywhere in the checkpoint causes a full scan", () => {
  const fixture = new Fixture();
  fixture.write(100);
  const content = fixture.content();
  fixture.stop();
  const [name] = fixture.checkpointFiles();
  const { disk } = fixture.machine;
  const path = `${FOLDER}/${name}`;
  const saved = contentOf(disk, path);
  const database = contentOf(disk, DATABASE);
  for (let at = 0; at < saved.length; at += 1 + Math.floor(saved.length / 150)) {
    const corrupted = saved.slice();
    corrupted[at]! ^= 1 << (at % 8);
    fixture.cluster.kill(1);
    replaceFile(disk, path, corrupted);
    replaceFile(disk, DATABASE, database);
    fixture.start();
    assert.equal(fixture.indexLoadFields["checkpoint"], false, `byte ${at}`);
    assert.equal(fixture.content(), content, `byte ${at}`);
  }
});

test("an older copy of the database ignores a newer checkpoint, but uses its own", () => {
  const fixture = new Fixture();
  const { disk } = fixture.machine;
  fixture.write(50);
  fixture.stop();
  const older = contentOf(disk, DATABASE);
  const [olderIndex] = fixture.checkpointFiles();
  const olderSaved = contentOf(disk, `${FOLDER}/${olderIndex}`);
  fixture.start();
  assert.deepEqual(fixture.indexLoadFields, { records: 0, checkpoint: true });
  fixture.write(50);
  const content = fixture.content();
  fixture.stop();
  replaceFile(disk, DATABASE, older);
  disk.remove(`${FOLDER}/${olderIndex}`);
  fixture.start();
  assert.equal(fixture.indexLoadFields["checkpoint"], false);
  assert.equal(fixture.content(), content, "the WAL did not supply the rest");
  // With its own checkpoint, the older database loads it and then replays the WAL.
  fixture.stop();
  replaceFile(disk, DATABASE, older);
  replaceFile(disk, `${FOLDER}/${olderIndex}`, olderSaved);
  fixture.start();
  assert.equal(fixture.indexLoadFields["checkpoint"], true);
  assert.equal(fixture.content(), content);
});

test("a killed member reads only the records after its checkpoint", () => {
  const fixture = new Fixture();
  fixture.write(200);
  fixture.world.runFor(30_000);
  fixture.write(30);
  const content = fixture.content();
  fixture.world.runFor(1000);
  fixture.cluster.kill(1);
  fixture.start();
  const { records } = fixture.indexLoadFields;
  assert.ok(Number(records) <= 30, `${String(records)} records`);
  assert.equal(fixture.content(), content);
  assert.equal(fixture.checkpointFiles().length, 1);
});

test("an old revision after the checkpoint is verified at startup, without a full scan", () => {
  const fixture = new Fixture();
  const key = Buffer.from("k");
  const value = Buffer.from("a value that is replaced");
  fixture.write(200);
  fixture.world.runFor(30_000);
  fixture.write(30);
  fixture.compact();
  fixture.propose(RequestField.Put, encodePutRequest({ key, value }));
  fixture.propose(RequestField.Put, encodePutRequest({ key }));
  fixture.member.backend.commit();
  fixture.world.runFor(100);
  fixture.cluster.kill(1);
  const { disk } = fixture.machine;
  const file = Buffer.from(contentOf(disk, DATABASE));
  fixture.start();
  assert.ok(Number(fixture.indexLoadFields["records"]) > 0);
  assert.deepEqual(
    [fixture.indexLoadFields["checkpoint"], fixture.hasVerifiedAllRecords],
    [true, false],
  );

  fixture.cluster.kill(1);
  for (let at = file.indexOf(value); at >= 0; at = file.indexOf(value, at + 1)) file[at]! ^= 1;
  replaceFile(disk, DATABASE, file);
  assert.throws(() => fixture.start(), /checksum/);
  assert.ok(fixture.hasVerifiedAllRecords);
});

test("a disk that is too full for the checkpoint does not prevent shutdown or startup", () => {
  for (const isFailing of [false, true]) {
    const fixture = new Fixture();
    const { disk } = fixture.machine;
    fixture.write(100);
    const content = fixture.content();
    if (!isFailing) disk.availableBytes = 0;
    const { open } = disk;
    disk.open = (path, options) => {
      const file = open.call(disk, path, options);
      if (isFailing && path.includes("quorate-index-")) {
        file.write = (_bytes, _position, done) => {
          fixture.world.machine(1n).clock.setImmediate(() => done(new Error("ENOSPC")));
        };
      }
      return file;
    };
    assert.ok(fixture.stop());
    disk.open = open;
    assert.deepEqual(fixture.checkpointFiles(), []);
    fixture.start();
    assert.equal(fixture.content(), content);
  }
});

test("a checkpoint survives the compaction of later records, and the next one ends the journal", () => {
  const fixture = new Fixture();
  fixture.write(100);
  fixture.world.runFor(30_000);
  const files = fixture.checkpointFiles();
  const key = Buffer.from("key 5");
  fixture.propose(RequestField.Put, encodePutRequest({ key: Buffer.from("key 6") }));
  fixture.propose(RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
  for (let n = 0; n < 9; n++)
    fixture.propose(RequestField.Put, encodePutRequest({ key: Buffer.from("key 6") }));
  fixture.compact();
  const content = fixture.content();
  fixture.world.runFor(200);
  fixture.cluster.kill(1);
  fixture.start();
  assert.deepEqual(fixture.checkpointFiles(), files);
  assert.equal(fixture.indexLoadFields["checkpoint"], true);
  assert.equal(fixture.content(), content);
  assert.equal(fixture.journalEntryCount(), 1);
  fixture.world.runFor(30_000);
  assert.equal(fixture.journalEntryCount(), 0);
});

test("a shutdown during a compaction writes a checkpoint", () => {
  const fixture = new Fixture();
  const write = (from: number): void => {
    const success = Array.from({ length: 100 }, (_, i) => {
      return { requestPut: { key: Buffer.from(`${from + i}`) } };
    });
    fixture.propose(RequestField.Txn, encodeTxnRequest({ success }));
  };
  for (let n = 0; n < 200; n++) write((100 * n) % 15_000);
  fixture.world.runFor(30_000);
  for (let n = 0; n < 10; n++) write(100 * n);
  const { compaction } = fixture.member.state;
  const { revision } = fixture.member.status;
  const body = encodeCompactionRequest({ revision });
  fixture.member.admission.chain.writeInternal(RequestField.Compaction, body, {
    settle() {},
    fail() {},
  });
  assert.ok(fixture.world.runUntil(() => compaction.current?.phase === "delete", TIMEOUT_MS));
  const job = compaction.current!;
  fixture.stop();
  assert.ok(!job.isDone, "the compaction finished too early");
  fixture.start();
  assert.deepEqual(fixture.indexLoadFields, { records: 0, checkpoint: true });
  assert.ok(fixture.world.runUntil(() => !fixture.member.state.compaction.current, TIMEOUT_MS));
  const content = fixture.content();
  fixture.stop();
  for (const name of fixture.checkpointFiles()) fixture.machine.disk.remove(`${FOLDER}/${name}`);
  fixture.start();
  assert.equal(fixture.content(), content);
});

test("a compaction on a full disk does not wait for a checkpoint", () => {
  const fixture = new Fixture();
  const { disk } = fixture.machine;
  fixture.write(100);
  fixture.world.runFor(30_000);
  assert.equal(fixture.checkpointFiles().length, 1);
  disk.availableBytes = 0;
  fixture.compact();
  const content = fixture.content();
  fixture.world.runFor(1000);
  fixture.cluster.kill(1);
  fixture.start();
  assert.equal(fixture.indexLoadFields["checkpoint"], true);
  assert.equal(fixture.content(), content);
});

test("an offline defragmentation does not break the checkpoint", () => {
  const fixture = new Fixture();
  fixture.write(200);
  fixture.compact();
  const content = fixture.content();
  fixture.stop();
  const { clock, disk } = fixture.machine.start();
  const backend = Backend.open({
    clock,
    disk,
    path: DATABASE,
    log: silentLogger,
    onFatal: assert.fail,
    batchIntervalMs: 100,
    batchLimit: 1000,
  });
  Job.runSync(backend.defragmentOffline());
  let isClosed = false;
  backend.close(() => {
    isClosed = true;
  });
  assert.ok(fixture.world.runUntil(() => isClosed, TIMEOUT_MS));
  fixture.start();
  assert.equal(fixture.content(), content);
});

test("a startup that is killed repeatedly still makes progress", () => {
  const fixture = new Fixture();
  const STEP_RECORDS = 5000;
  // Chosen so that no step happens to end on a transaction boundary.
  const KEYS = 299;
  const TXNS = 200;
  for (let n = 0; n < TXNS; n++) {
    const success = Array.from({ length: KEYS }, (_, i) => {
      return {
        requestPut: { key: Buffer.from(`${i % 7}/${(n * 7919) % 50}/${i}`) },
      };
    });
    fixture.propose(RequestField.Txn, encodeTxnRequest({ success }));
  }
  const content = fixture.content();
  const { options } = fixture.member;
  fixture.stop();
  for (const name of fixture.checkpointFiles()) fixture.machine.disk.remove(`${FOLDER}/${name}`);
  const loggedRecordCounts: number[] = [];
  for (let start = 0; start < 12; start++) {
    const io = fixture.machine.start();
    let steps = 0;
    // Every clock reading advances the time by ten seconds, so that each step counts as slow.
    const { clock } = io;
    const slow = {
      ...io,
      clock: Object.create(clock, {
        monotonicMs: { value: () => 10_000 * steps++ },
        after: { value: clock.after.bind(clock) },
        setImmediate: { value: clock.setImmediate.bind(clock) },
      }) as typeof clock,
    };
    const info = (message: string, fields: Fields = {}): void => {
      if (message === "restoring kvstore") loggedRecordCounts.push(Number(fields["records"]));
    };
    const booting = boot({
      io: slow,
      log: { ...silentLogger, info },
      options,
      onFatal: () => {},
    });
    const before = fixture.checkpointFiles().join();
    // Run until a new checkpoint file appears, and then until the next progress line, which is
    // logged after that file is complete.
    let linesAtCheckpoint = Infinity;
    while (loggedRecordCounts.length <= linesAtCheckpoint && booting.next().done !== true) {
      if (linesAtCheckpoint === Infinity && fixture.checkpointFiles().join() !== before)
        linesAtCheckpoint = loggedRecordCounts.length;
    }
    fixture.world.runFor(100);
    fixture.cluster.kill(1);
  }
  fixture.start();
  assert.equal(fixture.indexLoadFields["checkpoint"], true);
  const left = Number(fixture.indexLoadFields["records"]);
  assert.ok(
    left > 0 && left <= STEP_RECORDS + KEYS,
    `${left} records left after ${loggedRecordCounts.join()}`,
  );
  assert.equal(fixture.content(), content);
});

test("a checkpoint that cannot be replaced is discarded before its journal grows large", () => {
  const fixture = new Fixture();
  const { disk } = fixture.machine;
  fixture.write(30);
  fixture.world.runFor(30_000);
  const { open } = disk;
  disk.open = (path, options) => {
    if (path.includes("quorate-index-")) throw new Error("ENOSPC");
    return open.call(disk, path, options);
  };
  const key = Buffer.alloc(2000, "k");
  fixture.propose(RequestField.Put, encodePutRequest({ key }));
  fixture.propose(RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
  fixture.write(10);
  fixture.compact();
  assert.equal(fixture.journalEntryCount(), 1);
  fixture.world.runFor(30_000);
  assert.deepEqual([fixture.checkpointFiles(), fixture.journalEntryCount()], [[], 0]);
});

test("a corrupted checkpoint is removed at startup", () => {
  const fixture = new Fixture();
  fixture.write(30);
  fixture.stop();
  const [name] = fixture.checkpointFiles();
  replaceFile(fixture.machine.disk, `${FOLDER}/${name}`, new Uint8Array(100).fill(1));
  fixture.start();
  assert.deepEqual(fixture.checkpointFiles(), []);
});

test("a checkpoint that cannot be opened, for example because root owns it, is discarded", () => {
  const fixture = new Fixture();
  fixture.write(30);
  fixture.stop();
  const [name] = fixture.checkpointFiles();
  fixture.machine.disk.shouldFail = (operation, path) =>
    operation === "open" && path === `${FOLDER}/${name}`;
  fixture.start();
  assert.deepEqual(fixture.checkpointFiles(), []);
});

test("a shutdown during a periodic checkpoint writes another one", () => {
  const fixture = new Fixture();
  const { disk } = fixture.machine;
  fixture.write(30);
  // Stall the periodic checkpoint at its final sync while more records arrive.
  let resume: (() => void) | undefined;
  const { open } = disk;
  disk.open = (path, options) => {
    const file = open.call(disk, path, options);
    if (!path.includes("quorate-index-")) return file;
    disk.open = open;
    const sync = file.sync.bind(file);
    file.sync = (done) => {
      resume = () => sync(done);
    };
    return file;
  };
  assert.ok(fixture.world.runUntil(() => resume !== undefined, TIMEOUT_MS));
  fixture.write(50);
  fixture.machine.clock.after(1000, resume!);
  assert.ok(fixture.stop());
  assert.equal(fixture.checkpointFiles().length, 1);
  fixture.start();
  assert.deepEqual(fixture.indexLoadFields, { records: 0, checkpoint: true });
});
