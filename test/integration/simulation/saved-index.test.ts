// The index checkpoint is only a cache. Whatever happens to it, startup must produce the same store
// as it does without one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Job } from "../../../src/base/job.ts";
import { type Fields, silentLogger } from "../../../src/base/log.ts";
import type { World } from "../../../src/io/io.ts";
import { boot } from "../../../src/server/bootstrap/boot.ts";
import { createMember } from "../../../src/server/bootstrap/create-member.ts";
import type { Member } from "../../../src/server/member/member.ts";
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
import { memberOptions } from "../../simulation/member-options.ts";
import { SimWorld } from "../../simulation/world.ts";

const LIMIT_MS = 60_000;
const FOLDER = "/data/member";
const DATABASE = `${FOLDER}/snap/db`;

class Bench {
  readonly world = new SimWorld(17);
  readonly machine = this.world.machine(1n);
  /** The fields of the log line that reports how the last startup built its index. */
  started: Fields = {};
  readonly warnings: string[] = [];
  member!: Member;
  #at = 0;

  constructor() {
    this.machine.disk.fates = ["kept", "lost", "torn"];
    this.start();
  }

  start(io: World = this.machine.start()): void {
    const info = (message: string, fields: Fields = {}): void => {
      if (message.startsWith("read the records")) this.started = fields;
    };
    const warn = (message: string): number => this.warnings.push(message);
    const log = { ...silentLogger, info, warn };
    const options = memberOptions({ backendBatchLimit: 25, readAtStartBytes: 1 });
    const callbacks = { onFatal: () => {}, onAnswered: () => {}, onReady: () => {} };
    this.member = createMember({ world: io, log, options, ...callbacks });
    this.member.start();
    assert.ok(this.world.runUntil(() => this.member.reads.isReady, LIMIT_MS));
  }

  ask(field: number, body: Uint8Array): void {
    let isDone = false;
    this.member.proposals.propose(field, body, 0, body.length, {
      settle: () => {
        isDone = true;
      },
      fail: (error) => assert.fail(error.message),
    });
    assert.ok(this.world.runUntil(() => isDone, LIMIT_MS));
  }

  write(count: number): void {
    for (let n = 0; n < count; n++) {
      const at = this.#at++;
      const key = Buffer.from(`key ${at % 17}`);
      const value = Buffer.alloc((at * 37) % 700, at);
      if (at % 23 === 0) this.ask(RequestField.DeleteRange, encodeDeleteRangeRequest({ key }));
      else this.ask(RequestField.Put, encodePutRequest({ key, value }));
    }
  }

  compact(): void {
    const revision = this.member.status.revision - 5;
    this.ask(RequestField.Compaction, encodeCompactionRequest({ revision }));
    const { compaction } = this.member.state;
    assert.ok(this.world.runUntil(() => compaction.current === undefined, LIMIT_MS));
  }

  stop(): boolean {
    let isStopped = false;
    this.member.stop(() => {
      isStopped = true;
    });
    const { disk } = this.machine;
    assert.ok(this.world.runUntil(() => isStopped || disk.dead, LIMIT_MS));
    return isStopped;
  }

  savedFiles(): string[] {
    return this.machine.disk.list(FOLDER).filter((name) => name.startsWith("quorate-index-"));
  }

  content(): string {
    const { state } = this.member;
    const { revision } = this.member.status;
    const { hash, compactRevision } = hashOf(state, revision);
    const { checksums, index, space } = state.mvcc;
    const sizes = [0, 1, 2, 3, 4].map((column) => space.total(column));
    return [revision, compactRevision, hash, checksums.sum, index.liveCount, sizes].join(" ");
  }
}

/** Kills a member at the n-th disk call of a checkpoint, and returns its state after a restart. */
function interrupted(isStop: boolean, n: number, how: "crash" | "kill") {
  const bench = new Bench();
  bench.write(60);
  bench.compact();
  bench.write(40);
  const { disk } = bench.machine;
  const before = disk.calls.any;
  disk.dieAt(n);
  try {
    if (isStop) bench.stop();
    else bench.world.runFor(30_000);
  } catch (error) {
    if (!disk.dead) throw error;
  }
  const calls = disk.calls.any - before;
  bench.machine[how]();
  bench.start();
  return { calls, content: bench.content(), isUsed: bench.started["with-saved-index"] === true };
}

for (const isStop of [true, false]) {
  const when = isStop ? "at shutdown" : "in the background";
  test(`an index checkpoint ${when} can be interrupted at any disk call`, () => {
    const whole = interrupted(isStop, Infinity, "kill");
    assert.equal(whole.isUsed, true);
    const callsMax = Math.min(whole.calls, 80);
    assert.ok(callsMax > 5, `${callsMax} calls`);
    for (let n = 1; n <= callsMax; n++) {
      const { content, isUsed } = interrupted(isStop, n, n % 2 === 0 ? "crash" : "kill");
      assert.equal(content, whole.content, `interrupted at call ${n}`);
      assert.equal(isUsed, true, "neither this checkpoint nor the previous one was used");
    }
  });
}

test("a compaction that is interrupted at any disk call leaves a usable checkpoint", () => {
  const bench = (): Bench => {
    const made = new Bench();
    made.write(100);
    made.world.runFor(30_000);
    assert.equal(made.savedFiles().length, 1);
    return made;
  };
  const revision = 50;
  const compact = (one: Bench): void => {
    const { state } = one.member;
    const request = encodeCompactionRequest({ revision });
    if (state.mvcc.compactRevision < revision) one.ask(RequestField.Compaction, request);
    assert.ok(one.world.runUntil(() => state.compaction.current === undefined, LIMIT_MS));
  };
  const whole = bench();
  const before = whole.machine.disk.calls.any;
  compact(whole);
  whole.world.runFor(1000);
  const calls = whole.machine.disk.calls.any - before;
  assert.ok(calls > 20, `${calls} calls`);
  for (let n = 1; n <= Math.min(calls, 80); n++) {
    const one = bench();
    const { disk } = one.machine;
    disk.dieAt(n);
    try {
      compact(one);
      one.world.runFor(1000);
    } catch (error) {
      if (!disk.dead) throw error;
    }
    one.machine[n % 2 === 0 ? "crash" : "kill"]();
    one.start();
    assert.equal(one.started["with-saved-index"], true, `interrupted at call ${n}`);
    compact(one);
    assert.equal(one.content(), whole.content(), `interrupted at call ${n}`);
  }
});

test("a bit flip anywhere in the checkpoint causes a full scan", () => {
  const bench = new Bench();
  bench.write(100);
  const content = bench.content();
  bench.stop();
  const [name] = bench.savedFiles();
  const { disk } = bench.machine;
  const path = `${FOLDER}/${name}`;
  const saved = contentOf(disk, path);
  const database = contentOf(disk, DATABASE);
  for (let at = 0; at < saved.length; at += 1 + Math.floor(saved.length / 150)) {
    const damaged = saved.slice();
    damaged[at]! ^= 1 << (at % 8);
    bench.machine.kill();
    replaceFile(disk, path, damaged);
    replaceFile(disk, DATABASE, database);
    bench.start();
    assert.equal(bench.started["with-saved-index"], false, `byte ${at}`);
    assert.equal(bench.content(), content, `byte ${at}`);
  }
});

test("an older copy of the database ignores a newer checkpoint, but uses its own", () => {
  const bench = new Bench();
  const { disk } = bench.machine;
  bench.write(50);
  bench.stop();
  const older = contentOf(disk, DATABASE);
  const [olderIndex] = bench.savedFiles();
  const olderSaved = contentOf(disk, `${FOLDER}/${olderIndex}`);
  bench.start();
  assert.deepEqual(bench.started, { records: 0, "with-saved-index": true });
  bench.write(50);
  const content = bench.content();
  bench.stop();
  replaceFile(disk, DATABASE, older);
  disk.remove(`${FOLDER}/${olderIndex}`);
  bench.start();
  assert.equal(bench.started["with-saved-index"], false);
  assert.equal(bench.content(), content, "the WAL did not supply the rest");
  // With its own checkpoint, the older database loads it and then replays the WAL.
  bench.stop();
  replaceFile(disk, DATABASE, older);
  replaceFile(disk, `${FOLDER}/${olderIndex}`, olderSaved);
  bench.start();
  assert.equal(bench.started["with-saved-index"], true);
  assert.equal(bench.content(), content);
});

test("a killed member reads only the records after its checkpoint", () => {
  const bench = new Bench();
  bench.write(200);
  bench.world.runFor(30_000);
  bench.write(30);
  const content = bench.content();
  bench.world.runFor(1000);
  bench.machine.kill();
  bench.start();
  const { records } = bench.started;
  assert.ok(Number(records) <= 30, `${String(records)} records`);
  assert.equal(bench.content(), content);
  assert.equal(bench.savedFiles().length, 1);
});

test("a disk that is too full for the checkpoint does not prevent shutdown or startup", () => {
  for (const isFailing of [false, true]) {
    const bench = new Bench();
    const { disk } = bench.machine;
    bench.write(100);
    const content = bench.content();
    if (!isFailing) disk.roomBytes = 0;
    const { open } = disk;
    disk.open = (path, options) => {
      const file = open.call(disk, path, options);
      if (isFailing && path.includes("quorate-index-")) {
        file.write = (_bytes, _position, done) => {
          bench.world.machine(1n).clock.endOfTurn(() => done(new Error("ENOSPC")));
        };
      }
      return file;
    };
    assert.ok(bench.stop());
    disk.open = open;
    assert.deepEqual(bench.savedFiles(), []);
    bench.start();
    assert.equal(bench.content(), content);
  }
});

test("a compaction waits until there is a checkpoint", () => {
  const bench = new Bench();
  bench.write(200);
  bench.stop();
  for (const name of bench.savedFiles()) bench.machine.disk.remove(`${FOLDER}/${name}`);
  bench.start();
  assert.equal(bench.started["with-saved-index"], false);
  bench.compact();
  const content = bench.content();
  bench.world.runFor(200);
  bench.machine.kill();
  bench.start();
  assert.equal(bench.started["with-saved-index"], true);
  assert.equal(bench.content(), content);
});

test("a shutdown during a compaction's index pass writes a checkpoint", () => {
  const bench = new Bench();
  const write = (from: number): void => {
    const success = Array.from({ length: 100 }, (_, i) => {
      return { requestPut: { key: Buffer.from(`${from + i}`) } };
    });
    bench.ask(RequestField.Txn, encodeTxnRequest({ success }));
  };
  for (let n = 0; n < 200; n++) write((100 * n) % 15_000);
  bench.world.runFor(30_000);
  for (let n = 0; n < 10; n++) write(100 * n);
  const { compaction } = bench.member.state;
  const { revision } = bench.member.status;
  const body = encodeCompactionRequest({ revision });
  bench.member.proposals.propose(RequestField.Compaction, body, 0, body.length, {
    settle() {},
    fail() {},
  });
  assert.ok(bench.world.runUntil(() => Boolean(compaction.current?.fromKey), LIMIT_MS));
  const job = compaction.current!;
  bench.stop();
  assert.ok(job.fromKey, "the index pass finished too early");
  bench.start();
  assert.deepEqual(bench.started, { records: 0, "with-saved-index": true });
  assert.ok(bench.world.runUntil(() => !bench.member.state.compaction.current, LIMIT_MS));
  const content = bench.content();
  bench.stop();
  for (const name of bench.savedFiles()) bench.machine.disk.remove(`${FOLDER}/${name}`);
  bench.start();
  assert.equal(bench.content(), content);
});

test("a compaction on a full disk does not wait for a checkpoint", () => {
  const bench = new Bench();
  const { disk } = bench.machine;
  bench.write(100);
  bench.world.runFor(30_000);
  assert.equal(bench.savedFiles().length, 1);
  disk.roomBytes = 0;
  bench.compact();
  const content = bench.content();
  bench.world.runFor(1000);
  bench.machine.kill();
  bench.start();
  assert.equal(bench.started["with-saved-index"], false);
  assert.equal(bench.content(), content);
});

test("an offline defragmentation does not break the checkpoint", () => {
  const bench = new Bench();
  bench.write(200);
  bench.compact();
  const content = bench.content();
  bench.stop();
  const { clock, disk } = bench.machine.start();
  const backend = Backend.open({
    ...{ clock, disk, path: DATABASE, log: silentLogger, onFatal: assert.fail },
    ...{ batchIntervalMs: 100, batchLimit: 1000 },
  });
  Job.finish(backend.defragmentNow());
  let isClosed = false;
  backend.close(() => {
    isClosed = true;
  });
  assert.ok(bench.world.runUntil(() => isClosed, LIMIT_MS));
  bench.start();
  assert.equal(bench.content(), content);
});

test("a startup that is killed repeatedly still makes progress", () => {
  const bench = new Bench();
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
    bench.ask(RequestField.Txn, encodeTxnRequest({ success }));
  }
  const content = bench.content();
  const { options } = bench.member;
  bench.stop();
  for (const name of bench.savedFiles()) bench.machine.disk.remove(`${FOLDER}/${name}`);
  const counts: number[] = [];
  for (let start = 0; start < 12; start++) {
    const io = bench.machine.start();
    let steps = 0;
    // Every clock reading advances the time by ten seconds, so that each step counts as slow.
    const { clock } = io;
    const slow = {
      ...io,
      clock: Object.create(clock, {
        monotonicMs: { value: () => 10_000 * steps++ },
        after: { value: clock.after.bind(clock) },
        endOfTurn: { value: clock.endOfTurn.bind(clock) },
      }) as typeof clock,
    };
    const info = (message: string, fields: Fields = {}): void => {
      if (message === "restoring kvstore") counts.push(Number(fields["records"]));
    };
    const booting = boot({
      world: slow,
      log: { ...silentLogger, info },
      options,
      onFatal: () => {},
    });
    const before = bench.savedFiles().join();
    // The next progress line is logged after the checkpoint file is complete.
    let lines = Infinity;
    while (counts.length <= lines && booting.next().done !== true) {
      if (lines === Infinity && bench.savedFiles().join() !== before) lines = counts.length;
    }
    bench.world.runFor(100);
    bench.machine.kill();
  }
  bench.start();
  assert.equal(bench.started["with-saved-index"], true);
  const left = Number(bench.started["records"]);
  assert.ok(left > 0 && left <= STEP_RECORDS + KEYS, `${left} records left after ${counts.join()}`);
  assert.equal(bench.content(), content);
});

test("a compaction that proceeds without a checkpoint removes the stale file", () => {
  const bench = new Bench();
  const { disk } = bench.machine;
  const { roomBytes } = disk;
  for (let round = 0; round < 3; round++) {
    bench.write(30);
    bench.world.runFor(30_000);
    assert.equal(bench.savedFiles().length, 1);
    disk.roomBytes = 0;
    bench.compact();
    disk.roomBytes = roomBytes;
    assert.deepEqual(bench.savedFiles(), []);
  }
});

test("a corrupted checkpoint is removed at startup", () => {
  const bench = new Bench();
  bench.write(30);
  bench.stop();
  const [name] = bench.savedFiles();
  replaceFile(bench.machine.disk, `${FOLDER}/${name}`, new Uint8Array(100).fill(1));
  bench.start();
  assert.deepEqual(bench.savedFiles(), []);
});

test("a shutdown during a periodic checkpoint writes another one", () => {
  const bench = new Bench();
  const { disk } = bench.machine;
  bench.write(30);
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
  assert.ok(bench.world.runUntil(() => resume !== undefined, LIMIT_MS));
  bench.write(50);
  bench.machine.clock.after(1000, resume!);
  assert.ok(bench.stop());
  assert.equal(bench.savedFiles().length, 1);
  bench.start();
  assert.deepEqual(bench.started, { records: 0, "with-saved-index": true });
});
