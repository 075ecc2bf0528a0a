import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { confStateOf } from "../../../test/support/raft-node.ts";
import { silentLogger } from "../../base/log.ts";
import { attempt, finish, type Task, TaskScope } from "../../io/task.ts";
import { TermHistory } from "../../raft/term-history.ts";
import type { WalEntry } from "./record.ts";
import { Wal } from "./wal.ts";
import { readTerms, WalReader } from "./wal-reader.ts";

/** A WAL, and the log that it represents. */
class Fixture {
  readonly world: SimWorld;
  readonly disk;
  readonly clock;
  readonly wal: Wal;
  /** Entry i is at position i - 1. */
  readonly log: WalEntry[] = [];
  readonly terms = new TermHistory(0, 0);

  constructor(seed: number, segmentBytes: number) {
    this.world = new SimWorld(seed);
    const machine = this.world.machine(1n);
    const { clock } = machine.start();
    this.clock = clock;
    this.disk = machine.disk;
    const options = { disk: this.disk, clock, log: silentLogger, directory: "/wal", segmentBytes };
    this.wal = Wal.create(options, new Uint8Array(1));
  }

  run<T>(task: Task<T>): T {
    let result: T | Error | undefined;
    new TaskScope().serve("test", attempt(task), (value) => (result = value), undefined);
    assert.ok(this.world.runUntil(() => result !== undefined));
    if (result instanceof Error) throw result;
    return result!;
  }

  append(index: number, term: number, sizeBytes: number): void {
    const entry = {
      type: 0,
      index,
      term,
      data: new Uint8Array(sizeBytes).fill(index + term),
    } as const;
    this.log.splice(index - 1, Infinity, entry);
    this.terms.append(index, term);
    this.run(finish((done) => this.wal.append([entry], undefined, true, done)));
  }

  read(reader: WalReader, from: number, to: number): WalEntry[] {
    const entries: WalEntry[] = [];
    while (from + entries.length <= to) {
      entries.push(...this.run(reader.read(from + entries.length, to, this.terms)));
    }
    return entries;
  }
}

test("reads the last version of each entry, in any order, while the WAL grows", () => {
  for (let seed = 1; seed <= 4; seed++) {
    const fixture = new Fixture(seed, 4096);
    const { log, disk, wal, world } = fixture;
    const random = world.random.fork("test");
    const reader = new WalReader(disk, wal);
    let [term, commit] = [1, 0];
    while (log.length < 100) {
      const isNewLeader = random.oneIn(5);
      if (isNewLeader) term++;
      const overwritten = isNewLeader ? random.below(log.length - commit + 1) : 0;
      fixture.append(log.length + 1 - overwritten, term, random.below(1000));
      if (!random.oneIn(8)) continue;
      commit = log.length;
      const from = 1 + random.below(commit);
      assert.deepEqual(fixture.read(reader, from, commit), log.slice(from - 1), `seed ${seed}`);
      const terms = fixture.run(readTerms(fixture, wal, from, log.at(-1)!));
      for (const entry of log.slice(from - 1)) assert.equal(terms.term(entry.index), entry.term);
    }
  }
});

test("entries around and above the size of the read buffer stay intact, without a blocking read", () => {
  const fixture = new Fixture(1, 8_000_000);
  const sizes = [700_000, 700_000, 10, 1_048_560, 5_000_000, 0, 1_500_000, 300_000, 900_000];
  for (const [at, sizeBytes] of sizes.entries()) fixture.append(at + 1, 1, sizeBytes);
  fixture.disk.hasColdCache = true;
  const entries = fixture.read(new WalReader(fixture.disk, fixture.wal), 1, sizes.length);
  assert.ok(entries.every(({ data }, at) => Buffer.compare(data, fixture.log[at]!.data) === 0));
  assert.equal(fixture.disk.blockedReadCount, 0);
});

test("a corrupted entry is never returned", () => {
  const fixture = new Fixture(1, 65_536);
  for (let index = 1; index <= 5; index++) fixture.append(index, 1, 1000);
  fixture.disk.flipBit(`/wal/${fixture.wal.segments[0]!.name}`, 8 * 2500);
  assert.throws(
    () => fixture.read(new WalReader(fixture.disk, fixture.wal), 1, 5),
    /write-ahead log/,
  );
  assert.equal(fixture.disk.openFiles.size, 1 + /* the lock */ 1);
});

test("the terms of entries that a snapshot has replaced are unknown", () => {
  const fixture = new Fixture(1, 65_536);
  const { wal } = fixture;
  for (let index = 1; index <= 10; index++) fixture.append(index, 1, 10);
  const base = { index: 7, term: 2, confState: confStateOf(1n) };
  fixture.run(finish((done) => wal.resetToSnapshot(base, { term: 2, vote: 0n, commit: 7 }, done)));
  fixture.append(8, 2, 10);
  const terms = fixture.run(readTerms(fixture, wal, 3, { index: 8, term: 2 }));
  assert.deepEqual([terms.first, terms.term(7)], [7, 2]);
});

test("the estimated size of the entries from an index on does not count whole segments", () => {
  const fixture = new Fixture(/* seed */ 1, /* segmentBytes */ 50_000);
  for (let index = 1; index <= 120; index++) fixture.append(index, /* term */ 1, 1000);
  assert.equal(fixture.wal.segments.length, 3);
  for (const index of [1, 30, 60, 100, 115, 121]) {
    const expected = (121 - index) * 1030;
    const actual = fixture.wal.estimateBytesFrom(index);
    assert.ok(Math.abs(actual - expected) < 3000, `${actual} bytes from ${index}`);
  }
});
