// Tests replacing an open database, as when installing a snapshot.

import assert from "node:assert/strict";
import { test } from "node:test";
import { contentOf as fileContent, replaceFile } from "../../test/simulation/content-of.ts";
import { SimWorld } from "../../test/simulation/world.ts";
import { openStore } from "../../test/support/run-storage.ts";
import { startTask } from "../../test/support/run-task.ts";
import { silentLogger } from "../base/log.ts";
import { Backend } from "./backend.ts";
import type { BackendOptions } from "./backend-options.ts";
import { Bucket } from "./schema.ts";
import type { Store } from "./store.ts";

class Fixture {
  readonly world = new SimWorld(1);
  readonly #io = this.world.machine(1n).start();

  constructor() {
    this.#io.disk.makeDirectory("/data");
  }

  get disk() {
    return this.#io.disk;
  }

  open(path: string, options: Pick<BackendOptions, "freelistScanWaitMs"> = {}): Backend {
    const { clock, disk } = this.#io;
    return Backend.open({
      clock,
      disk,
      path,
      log: silentLogger,
      ...options,
      batchIntervalMs: 100,
      batchLimit: 10_000,
      onFatal: (error) => assert.fail(error),
    });
  }

  /** Opens a database file as a store that can be passed to `replaceWith`. */
  store(path: string): Store {
    return openStore({ disk: this.disk, path });
  }

  /** Makes a database file with one key and an applied index. */
  createDatabase(path: string, value: string, applied: number): void {
    const backend = this.open(path);
    put(backend, value, applied);
    this.wait((done) => backend.close(done));
  }

  wait(begin: (done: () => void) => void): void {
    let isDone = false;
    begin(() => {
      isDone = true;
    });
    assert.ok(this.world.runUntil(() => isDone, 10_000));
  }
}

const KEY = Buffer.from("k");

function put(backend: Backend, value: string, applied: number): void {
  backend.put(Bucket.alarm, KEY, Buffer.from(value));
  backend.setApplied(applied, 1);
}

function contentOf(backend: Backend): string {
  return Buffer.from(backend.get(Bucket.alarm, KEY) ?? []).toString();
}

test("the new contents are visible immediately, and uncommitted changes are dropped", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const backend = fixture.open("/data/db");
  put(backend, "committed", 10);
  fixture.wait((done) => backend.commit(done));
  put(backend, "open", 11);
  const called: string[] = [];
  backend.commit(() => called.push("commit"));
  put(backend, "more", 12);
  backend.commit(() => called.push("later commit"));
  fixture.wait((done) =>
    backend.replaceWith(fixture.store("/data/new"), /* isUnused */ () => true, done),
  );
  assert.equal(contentOf(backend), "new");
  assert.equal(backend.appliedIndex, 50);
  assert.equal(backend.durableAppliedIndex, 50);
  assert.deepEqual(called, ["commit", "later commit"]);
  assert.equal(fixture.disk.exists("/data/new"), false);
  put(backend, "after", 51);
  fixture.wait((done) => backend.close(done));
  assert.equal(contentOf(fixture.open("/data/db")), "after");
});

test("a defragmentation waiting for the old file's freelist completes on the new file", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const killed = fixture.open("/data/killed");
  for (let main = 1; main < 4000; main++)
    killed.reserveRecord(main, 0, /* tombstone */ false, 1000);
  fixture.wait((done) => killed.commit(done));
  replaceFile(fixture.disk, "/data/db", fileContent(fixture.disk, "/data/killed"));
  const backend = fixture.open("/data/db", { freelistScanWaitMs: 0 });
  fixture.wait((done) => {
    backend.defragment(done);
    const replace = (): void =>
      backend.replaceWith(
        fixture.store("/data/new"),
        /* isUnused */ () => true,
        () => {},
      );
    backend.commit(replace);
  });
  assert.equal(contentOf(backend), "new");
});

test("a replacement waits for readers, and a pinned snapshot keeps its content", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const backend = fixture.open("/data/db");
  put(backend, "old", 10);
  let pinned: { sizeBytes: number; read(at: number, target: Uint8Array): number; close(): void };
  fixture.wait((done) =>
    startTask(backend.openSnapshot(), (snapshot) => {
      if (snapshot instanceof Error) throw snapshot;
      pinned = snapshot;
      done();
    }),
  );
  let isUnused = false;
  let isReplaced = false;
  backend.replaceWith(
    fixture.store("/data/new"),
    () => isUnused,
    () => {
      isReplaced = true;
    },
  );
  fixture.world.runFor(1000);
  assert.equal(isReplaced, false);
  assert.equal(contentOf(backend), "old");
  isUnused = true;
  fixture.world.runFor(1000);
  assert.equal(isReplaced, true);
  assert.equal(contentOf(backend), "new");
  const bytes = new Uint8Array(pinned!.sizeBytes);
  pinned!.read(0, bytes);
  pinned!.close();
  assert.ok(Buffer.from(bytes).includes("old") && !Buffer.from(bytes).includes("new"));
});

test("a hard link to the replaced database keeps the old contents", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const backend = fixture.open("/data/db");
  put(backend, "old", 10);
  fixture.wait((done) => backend.commit(done));
  fixture.world.machine(1n).disk.link("/data/db", "/data/kept");
  fixture.wait((done) =>
    backend.replaceWith(fixture.store("/data/new"), /* isUnused */ () => true, done),
  );
  fixture.world.runFor(1000);
  assert.equal(contentOf(fixture.open("/data/kept")), "old");
});

test("a defragmentation continues on the replacement database", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const backend = fixture.open("/data/db");
  put(backend, "old", 10);
  fixture.wait((done) => backend.commit(done));
  let result = "running";
  backend.defragment((error) => {
    result = String(error);
  });
  fixture.world.runFor(0.01);
  fixture.wait((done) =>
    backend.replaceWith(fixture.store("/data/new"), /* isUnused */ () => true, done),
  );
  assert.equal(result, "running");
  fixture.world.runFor(1000);
  assert.equal(result, "null");
  assert.equal(contentOf(backend), "new");
  put(backend, "after", 51);
  fixture.wait((done) => backend.close(done));
  assert.equal(contentOf(fixture.open("/data/db")), "after");
});

test("a defragmentation ends no matter at which of its steps the database is replaced", () => {
  for (let stepCount = 0; ; stepCount++) {
    const fixture = new Fixture();
    fixture.createDatabase("/data/new", "new", 50);
    const backend = fixture.open("/data/db");
    for (const [at, value] of ["x".repeat(200_000), "old"].entries()) {
      put(backend, value, 10 + at);
      fixture.wait((done) => backend.commit(done));
    }
    const results: (Error | null)[] = [];
    backend.defragment((error) => results.push(error));
    for (let step = 0; step < stepCount; step++) fixture.world.schedule.step();
    if (results.length > 0) break;
    fixture.wait((done) =>
      backend.replaceWith(fixture.store("/data/new"), /* isUnused */ () => true, done),
    );
    fixture.world.runFor(1000);
    assert.deepEqual(results, [null], `replaced after ${stepCount} steps`);
    fixture.wait((done) => backend.close(done));
    assert.equal(contentOf(fixture.open("/data/db")), "new");
  }
});

test("a defragmentation waits while a replacement is blocked by readers", () => {
  const fixture = new Fixture();
  fixture.createDatabase("/data/new", "new", 50);
  const backend = fixture.open("/data/db");
  put(backend, "old", 10);
  const called: string[] = [];
  let isUnused = false;
  backend.replaceWith(
    fixture.store("/data/new"),
    () => isUnused,
    () => called.push("replaced"),
  );
  fixture.world.runFor(1000);
  backend.defragment((error) => called.push(`defragmented: ${error}`));
  fixture.world.runFor(1000);
  assert.deepEqual(called, []);
  isUnused = true;
  fixture.world.runFor(1000);
  assert.deepEqual(called, ["replaced", "defragmented: null"]);
  assert.equal(contentOf(backend), "new");
});
