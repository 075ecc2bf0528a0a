import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../../test/simulation/world.ts";
import { silentLogger } from "../../base/log.ts";
import type { Done } from "../../io/io.ts";
import { TaskScope } from "../../io/task.ts";
import { DataDir } from "../../storage/data-dir.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { SnapshotReceiver } from "./receiver.ts";

/** The receiver syncs after each chunk of this size. */
const CHUNK = new Uint8Array(16 << 20);

/** Begins a transfer whose syncs complete only when the test calls an element of `syncs`. */
function transfer(availableBytes = Infinity) {
  const world = new SimWorld(1);
  const machine = world.machine(1n);
  const { clock, disk } = machine.start();
  const log = silentLogger;
  const dataDir = DataDir.open(disk, log, { dataDir: "/data", walDir: undefined });
  const syncs: Done[] = [];
  const open = disk.open.bind(disk);
  disk.open = (path, options) =>
    Object.assign(open(path, options), { sync: syncs.push.bind(syncs) });
  const tasks = new TaskScope();
  machine.disk.availableBytes = availableBytes;
  const receiver = new SnapshotReceiver({
    clock,
    disk,
    dataDir,
    log,
    tasks,
    raft: { commit: 0, step: () => assert.fail("raft got the snapshot") },
    metrics: new ServerMetrics(),
    incomingIndex: {
      verifyAndIndex: () => assert.fail("the database was verified"),
      onSaved: () => assert.fail("the database was saved"),
      onTransferEnded: () => {},
    },
    diskHang: { isHung: false },
    wake: () => {},
    onRepairSnapshot: () => assert.fail("the repair got the snapshot"),
  });
  const message = { snapshot: { metadata: { index: 9 } } } as Message;
  const sink = receiver.receive(message);
  const results: (Error | null)[] = [];
  const done: Done = (error) => results.push(error);
  const write = (): void => {
    sink.write(CHUNK, done);
    world.runFor(1000);
  };
  const files = (): string[] => disk.list(dataDir.snapDirectory);
  return { disk: machine.disk, tasks, receiver, message, sink, syncs, results, done, write, files };
}

test("receiving continues during a sync, but pauses when the next sync is due", () => {
  const { syncs, results, write } = transfer();
  write();
  write();
  assert.deepEqual([results, syncs.length], [[null], 1]);
  syncs[0]!(null);
  assert.deepEqual([results, syncs.length], [[null, null], 2]);
});

test("a failed sync rejects the snapshot at the next chunk or at the end", () => {
  for (const isEnd of [false, true]) {
    const { sink, syncs, results, done, write, files } = transfer();
    const error = new Error("input/output error");
    write();
    syncs[0]!(error);
    if (isEnd) sink.end(done);
    else write();
    assert.deepEqual([results, syncs.length, files()], [[null, error], 1, []]);
  }
});

test("the file of a canceled transfer is removed when its sync has ended", () => {
  const { tasks, sink, syncs, write, files } = transfer();
  write();
  tasks.cancel();
  sink.abort(new Error("unexpected EOF"));
  assert.equal(files().length, 1);
  syncs[0]!(null);
  assert.deepEqual(files(), []);
});

test("the file of a broken transfer is removed without waiting for the leader", () => {
  const { sink, syncs, write, files } = transfer();
  write();
  syncs[0]!(null);
  sink.abort(new Error("unexpected EOF"));
  assert.deepEqual(files(), []);
});

test("a transfer is rejected and its file removed before it fills the disk", () => {
  const { sink, results, done, write, files } = transfer(CHUNK.length - 1);
  write();
  assert.deepEqual(files(), []);
  sink.end(done);
  assert.equal(results.length, 2);
  for (const error of results) assert.match(`${error}`, /not enough disk space for the next chunk/);
});

test("a transfer needs no free space for another WAL segment", () => {
  const { results, write } = transfer(40e6);
  write();
  assert.deepEqual(results, [null]);
});

test("a transfer is rejected if its file cannot be created", () => {
  const { disk, receiver, message, results, done } = transfer();
  disk.failAt("open", 1, "EIO");
  const sink = receiver.receive(message);
  sink.write(CHUNK, done);
  sink.end(done);
  assert.deepEqual(
    results.map((error) => (error as NodeJS.ErrnoException).code),
    ["EIO", "EIO"],
  );
});
