// Crash tests with repeated power failures at random times. After each crash, the database must be
// valid and match the state after some complete raft entry, no older than the last acknowledged
// commit.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PowerLoss } from "../../test/simulation/sim-disk.ts";
import type { SimRandom } from "../../test/simulation/sim-random.ts";
import { SimWorld } from "../../test/simulation/world.ts";
import { silentLogger } from "../base/log.ts";
import type { Clock, Disk, Done, File, OpenOptions } from "../io/io.ts";
import { Backend } from "./backend.ts";

const PATH = "/data/db";
/** Set `SEEDS=1000` for a more thorough run. */
const { SEEDS: seedsText = "24" } = process.env;
const SEEDS = Number(seedsText);
const CRASHES_PER_SEED = 6;

type Change =
  | { readonly kind: "record"; readonly sub: number; readonly value: string }
  | { readonly kind: "deleteRecord"; readonly main: number; readonly sub: number }
  | { readonly kind: "put"; readonly key: string; readonly value: string }
  | { readonly kind: "delete"; readonly key: string };

/** The expected database contents after a given number of entries. */
class Model {
  readonly records = new Map<string, string>();
  readonly entries = new Map<string, string>();

  apply(index: number, changes: readonly Change[]): void {
    for (const change of changes) {
      if (change.kind === "record") this.records.set(`${index}.${change.sub}`, change.value);
      if (change.kind === "deleteRecord") this.records.delete(`${change.main}.${change.sub}`);
      if (change.kind === "put") this.entries.set(change.key, change.value);
      if (change.kind === "delete") this.entries.delete(change.key);
    }
  }
}

/** A random raft log. Entry n is at position n − 1, and its records have main revision n. */
class Log {
  readonly entries: Change[][] = [];
  readonly #random: SimRandom;

  constructor(random: SimRandom) {
    this.#random = random;
  }

  entry(index: number): Change[] {
    while (this.entries.length < index)
      this.entries.push(this.#randomEntry(this.entries.length + 1));
    return this.entries[index - 1]!;
  }

  stateAfter(index: number): Model {
    const model = new Model();
    for (let i = 1; i <= index; i++) model.apply(i, this.entry(i));
    return model;
  }

  #randomEntry(index: number): Change[] {
    const random = this.#random;
    const changes: Change[] = [];
    const sizes = [10, 200, 1000, 5000, 20_000];
    const records = random.below(4);
    for (let sub = 0; sub < records; sub++) {
      const size = random.below(sizes[Math.floor(random.below(25) / 5)]!);
      changes.push({ kind: "record", sub, value: String(index % 10).repeat(size) });
    }
    if (random.oneIn(3)) {
      for (let age = 20; age < 60; age += 1 + random.below(3)) {
        const old = this.entries[index - age - 1];
        for (const change of old ?? []) {
          if (change.kind !== "record") continue;
          changes.push({ kind: "deleteRecord", main: index - age, sub: change.sub });
        }
      }
    }
    const key = `key ${random.below(30)}`;
    if (random.oneIn(2)) changes.push({ kind: "put", key, value: `${index}`.repeat(20) });
    if (random.oneIn(4)) changes.push({ kind: "delete", key });
    return dedupe(changes, this.entries);
  }
}

/** Drops repeated deletions of one record. */
function dedupe(changes: readonly Change[], before: readonly (readonly Change[])[]): Change[] {
  const gone = new Set<string>();
  for (const entry of before.slice(-100)) {
    for (const change of entry) {
      if (change.kind === "deleteRecord") gone.add(`${change.main}.${change.sub}`);
    }
  }
  return changes.filter(
    (change) => change.kind !== "deleteRecord" || !gone.has(`${change.main}.${change.sub}`),
  );
}

function applyEntry(backend: Backend, index: number, changes: readonly Change[]): void {
  for (const change of changes) {
    if (change.kind === "record") {
      const at = backend.reserveRecord(
        index,
        change.sub,
        /* tombstone */ false,
        change.value.length,
      );
      backend.recordBuffer.set(Buffer.from(change.value), at);
    }
    if (change.kind === "deleteRecord")
      backend.deleteRecord(change.main, change.sub, /* tombstone */ false);
    if (change.kind === "put") {
      backend.put("lease", Buffer.from(change.key), Buffer.from(change.value));
    }
    if (change.kind === "delete") backend.delete("lease", Buffer.from(change.key));
  }
  backend.setApplied(index, 1);
}

function verify(backend: Backend, model: Model): void {
  const records: [string, string][] = [];
  backend.scanRecords(0, 0, (main, sub, _tombstone, bytes, start, end) => {
    records.push([`${main}.${sub}`, Buffer.from(bytes.subarray(start, end)).toString()]);
    return true;
  });
  const entries: [string, string][] = [];
  backend.forEach("lease", (key, value) => {
    entries.push([Buffer.from(key).toString(), Buffer.from(value).toString()]);
  });
  assert.deepEqual(new Map(records), model.records);
  assert.deepEqual(new Map(entries), model.entries);
  assert.deepEqual(backend.checkIntegrity(), []);
}

interface Tally {
  crashes: number;
  /** The number of restarts that recovered every entry. */
  lostNothing: number;
  /** The number of restarts that found the latest entries missing. */
  lostEntries: number;
  defragmented: number;
}

/** Simulates one host through repeated crashes. @throws if a check fails */
function run(seed: number, wrap: (disk: Disk, clock: Clock) => Disk, tally: Tally): void {
  const world = new SimWorld(seed);
  const random = world.random.fork("test");
  const machine = world.machine(1n);
  const log = new Log(random.fork("log"));
  const options = {
    log: silentLogger,
    path: PATH,
    batchIntervalMs: 0.1 + random.below(20) / 4,
    batchLimit: 1 + random.below(60),
  };
  machine.start().disk.makeDirectory("/data");
  machine.disk.syncDirectory("/data");
  machine.disk.syncDirectory("/");
  let durable = 0;
  for (let crash = 0; crash < CRASHES_PER_SEED; crash++) {
    const { clock, disk } = machine.start();
    let isFatal = false;
    let index = 0;
    if (random.oneIn(3)) machine.disk.losePowerAt(1 + random.below(400));
    if (random.oneIn(5)) machine.disk.failAt("sync", 1 + random.below(40), "EIO");
    try {
      const onFatal = () => {
        isFatal = true;
      };
      const backend = Backend.open({ ...options, clock, disk: wrap(disk, clock), onFatal });
      index = backend.appliedIndex;
      assert.ok(index >= durable, `${index} is older than ${durable}, which was durable`);
      verify(backend, log.stateAfter(index));
      if (backend.appliedIndex < log.entries.length) tally.lostEntries++;
      else tally.lostNothing++;
      if (random.oneIn(3)) {
        backend.defragment((error) => {
          if (error === null) tally.defragmented++;
        });
      }
      const stopAt = index + random.below(250);
      while (index < stopAt && !isFatal && !machine.disk.hasLostPower) {
        index++;
        applyEntry(backend, index, log.entry(index));
        if (random.oneIn(10)) {
          const committedIndex = index;
          backend.commit(() => {
            durable = Math.max(durable, committedIndex);
          });
        }
        if (random.oneIn(3)) world.runFor(random.below(100) / 40);
        durable = Math.max(durable, backend.durableAppliedIndex);
      }
      world.runFor(random.below(100) / 50);
      durable = Math.max(durable, backend.durableAppliedIndex);
    } catch (error) {
      if (!(error instanceof PowerLoss) && !isInjectedError(error)) throw error;
    }
    // After a failed sync, the OS page cache may hold data that no later sync will write, and a new
    // process cannot detect that. So restart the host, not only the process.
    if (!isFatal && random.oneIn(4)) machine.kill();
    else machine.crash();
    tally.crashes++;
  }
}

function isInjectedError(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === "EIO";
}

test("a crash recovers a consistent state, no older than the last commit", () => {
  const tally: Tally = { crashes: 0, lostNothing: 0, lostEntries: 0, defragmented: 0 };
  for (let seed = 1; seed <= SEEDS; seed++) {
    try {
      run(seed, (disk) => disk, tally);
    } catch (error) {
      throw new Error(`seed ${seed}`, { cause: error });
    }
  }
  assert.equal(tally.crashes, SEEDS * CRASHES_PER_SEED);
  // Make sure that the test exercised both outcomes.
  assert.ok(tally.lostEntries > SEEDS, `only ${tally.lostEntries} crashes lost entries`);
  assert.ok(tally.lostNothing > SEEDS / 4, `only ${tally.lostNothing} crashes lost nothing`);
  assert.ok(tally.defragmented > SEEDS / 4, `${tally.defragmented} defragmentations`);
});

/** A disk that silently skips either the first or the second sync of each commit. */
class LyingDisk implements Disk {
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #skippedSync: 0 | 1;

  constructor(disk: Disk, clock: Clock, skippedSync: 0 | 1) {
    this.#disk = disk;
    this.#clock = clock;
    this.#skippedSync = skippedSync;
  }

  open(path: string, options: OpenOptions): File {
    const file = this.#disk.open(path, options);
    let syncs = 0;
    const sync = (done: Done) => {
      if (syncs++ % 2 === this.#skippedSync) this.#clock.after(0.1, () => done(null));
      else file.sync(done);
    };
    return new Proxy(file, {
      get: (_target, name) => {
        if (name === "sync") return sync;
        const value = Reflect.get(file, name, file) as unknown;
        return typeof value === "function" ? value.bind(file) : value;
      },
    });
  }

  exists = (path: string): boolean => this.#disk.exists(path);
  isDirectory = (path: string): boolean => this.#disk.isDirectory(path);
  freeBytes = (path: string): number => this.#disk.freeBytes(path);
  spacePool = (): undefined => undefined;
  freeInodes = (path: string): number => this.#disk.freeInodes(path);
  list = (directory: string): string[] => this.#disk.list(directory);
  makeDirectory = (path: string): void => this.#disk.makeDirectory(path);
  rename = (from: string, to: string): void => this.#disk.rename(from, to);
  remove = (path: string): void => this.#disk.remove(path);
  syncDirectory = (directory: string, done?: Done): void =>
    this.#disk.syncDirectory(directory, done);
}

for (const [skippedSync, name] of [
  [0, "the pages are not synced before the meta page"],
  [1, "a commit is reported before its meta page is synced"],
] as const) {
  test(`the test detects: ${name}`, () => {
    const tally: Tally = { crashes: 0, lostNothing: 0, lostEntries: 0, defragmented: 0 };
    assert.throws(() => {
      for (let seed = 1; seed <= SEEDS; seed++) {
        run(seed, (disk, clock) => new LyingDisk(disk, clock, skippedSync), tally);
      }
    });
  });
}
