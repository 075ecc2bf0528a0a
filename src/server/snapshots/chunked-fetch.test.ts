import assert from "node:assert/strict";
import { test } from "node:test";
import { contentOf } from "../../../test/simulation/content-of.ts";
import { SimWorld } from "../../../test/simulation/world.ts";
import { runTask } from "../../../test/support/run-task.ts";
import { silentLogger } from "../../base/log.ts";
import { Backend } from "../../storage/backend.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { DataDir } from "../../storage/data-dir.ts";
import { Bucket } from "../../storage/schema.ts";
import { OutgoingSnapshot, parseFetch, resumeDatabase } from "./chunked-fetch.ts";

const secret = Buffer.alloc(16, 7);

test("a chunk request with a non-integer offset is invalid", () => {
  const fromOf = (text: string): number | undefined =>
    parseFetch({ method: "GET", path: `/quorate/database?member=1&from=${text}` })?.from;
  assert.equal(fromOf("1048576"), 1048576);
  for (const text of ["0.5", "-0.5", "1e400", "x"]) assert.equal(fromOf(text), -1, text);
});

test("a transfer can be resumed only from the same database transaction", () => {
  const world = new SimWorld(1);
  const { clock, disk, network } = world.machine(1n).start();
  const log = silentLogger;
  const dataDir = DataDir.open(disk, log, { dataDir: "/data", walDir: undefined });
  const backend = Backend.open({
    clock,
    disk,
    path: dataDir.databasePath,
    log,
    onFatal: assert.fail,
    batchIntervalMs: 100,
    batchLimit: 1000,
  });
  const snapshotWith = (value: number): BackendSnapshot => {
    for (let key = 0; key < 100; key++) {
      backend.put(Bucket.alarm, Buffer.from(`key ${key}`), Buffer.alloc(500, value));
    }
    // The applied index does not change, as when a compaction deletes records or the file shrinks.
    if (backend.appliedIndex === 0) backend.setApplied(7, 1);
    return runTask(backend.openSnapshot(), world);
  };
  const first = snapshotWith(1);
  const whole = new Uint8Array(first.sizeBytes);
  first.read(0, whole);
  const positionBytes = 20_000;
  const fetchFrom = (state: BackendSnapshot): Uint8Array => {
    const outgoing = new OutgoingSnapshot({ clock, disk, dataDir }, { database: state, secret });
    network.request = (_url, request, done) => {
      outgoing.handleFetch(parseFetch(request)!, done);
    };
    disk.remove("/data/part");
    const file = disk.open("/data/part", { mode: "create" });
    file.writeBlocking(whole.subarray(0, positionBytes), 0);
    const deps = { clock, disk, network, dataDir, memberId: 2n };
    runTask(resumeDatabase(deps, { urls: ["http://m1:2380"], secret }, file), world);
    return contentOf(disk, "/data/part");
  };
  assert.deepEqual(fetchFrom(first), whole);
  assert.throws(() => fetchFrom(snapshotWith(2)), /a different snapshot/);
});

test("only a caller with the transfer's secret can read the database", () => {
  const { clock, disk } = new SimWorld(1).machine(1n).start();
  const dataDir = DataDir.open(disk, silentLogger, { dataDir: "/data", walDir: undefined });
  const prefetch = (_position: number, _length: number, done: () => void): void => done();
  const fake = { checkpointId: 0, sizeBytes: 10, prefetch, read: () => 10, close() {} };
  const database = fake as unknown as BackendSnapshot;
  const outgoing = new OutgoingSnapshot({ clock, disk, dataDir }, { database, secret });
  const statusOf = (headers: Record<string, string>): number => {
    let status = 0;
    const request = { method: "GET", path: "/quorate/database?member=2&from=0", headers };
    outgoing.handleFetch(parseFetch(request)!, (response) => {
      status = response.status;
    });
    return status;
  };
  assert.equal(statusOf({}), 404);
  for (const guess of ["", "07", "08".repeat(16), "07".repeat(17), "not hex"]) {
    assert.equal(statusOf({ "x-quorate-secret": guess }), 404, guess);
  }
  assert.equal(statusOf({ "x-quorate-secret": secret.toString("hex") }), 200);
});
