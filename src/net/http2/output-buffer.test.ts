import assert from "node:assert/strict";
import { test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import type { Clock } from "../../io/io.ts";
import { createJobQueues } from "../../io/job-queue.ts";
import { acquireOutputBuffer, OUTPUT_BUFFER_BYTES } from "../output-buffers.ts";
import { Outbox } from "./outbox.ts";
import { MAX_SOCKET_BACKLOG_BYTES, OutputBuffer } from "./output-buffer.ts";

class FakeSocket {
  writableLength = 0;
  isSlow = false;
  readonly writes: Buffer[] = [];

  write(bytes: Uint8Array): boolean {
    this.writes.push(Buffer.from(bytes));
    if (this.isSlow) this.writableLength += bytes.length;
    return !this.isSlow;
  }
}

function put(output: OutputBuffer, text: string): void {
  output.ensure(text.length);
  output.bytes.set(Buffer.from(text), output.length);
  output.length += text.length;
}

test("all output between two flushes is one write", () => {
  const socket = new FakeSocket();
  const output = new OutputBuffer(socket);
  put(output, "one ");
  put(output, "two");
  output.flush();
  output.flush();
  put(output, "three");
  output.flush();
  assert.deepEqual(socket.writes.map(String), ["one two", "three"]);
  assert.equal(output.writtenBytes, 12);
});

test("a full buffer is flushed immediately, and a large message gets its own buffer", () => {
  const socket = new FakeSocket();
  const output = new OutputBuffer(socket);
  put(output, "a".repeat(40_000));
  put(output, "b".repeat(40_000));
  put(output, "c".repeat(200_000));
  output.flush();
  assert.deepEqual(
    socket.writes.map((bytes) => `${bytes.length}${String.fromCharCode(bytes[0]!)}`),
    ["40000a", "40000b", "200000c"],
  );
});

test("pooled buffers are returned when they are empty, and never while being written", () => {
  const socket = new FakeSocket();
  const output = new OutputBuffer(socket);
  put(output, "x");
  const first = output.bytes;
  output.flush();
  assert.equal(output.bytes.length, 0);
  put(output, "y");
  assert.equal(output.bytes, first, "reused after a synchronous write");
  socket.isSlow = true;
  output.flush();
  put(output, "z");
  assert.notEqual(output.bytes, first, "still being written");
  output.flush();
  socket.writableLength = 0;
  put(output, "later");
  assert.ok(
    output.bytes === first || acquireOutputBuffer(1) === first,
    "the first buffer is back in the pool",
  );
});

test("a socket above the limit is backlogged until it drains", () => {
  const socket = new FakeSocket();
  socket.isSlow = true;
  const output = new OutputBuffer(socket);
  for (let bytes = 0; bytes <= MAX_SOCKET_BACKLOG_BYTES; bytes += OUTPUT_BUFFER_BYTES) {
    assert.equal(output.isBacklogged, false);
    put(output, "x".repeat(OUTPUT_BUFFER_BYTES));
    output.flush();
  }
  assert.equal(output.isBacklogged, true);
  socket.writableLength = 0;
  output.onDrain();
  assert.equal(output.isBacklogged, false);
});

function outboxWith(eventLoop: Pick<Clock, "setImmediate" | "monotonicMs">): Outbox {
  const jobs = createJobQueues(eventLoop);
  return new Outbox({ ...eventLoop, jobs, wallMs: () => 0, after: () => ({ cancel() {} }) });
}

test("the outbox flushes each connection once, by the end of the iteration", () => {
  const tasks: (() => void)[] = [];
  const outbox = outboxWith({ monotonicMs: () => 0, setImmediate: (task) => tasks.push(task) });
  let flushes = 0;
  const connection = { isFlushScheduled: false, isDelayed: false, flush: () => flushes++ };
  outbox.add(connection);
  outbox.add(connection);
  assert.equal(tasks.length, 1);
  outbox.flush();
  assert.equal(flushes, 1);
  outbox.add(connection);
  assert.equal(tasks.length, 1, "only one fallback flush is scheduled");
  tasks[0]!();
  assert.equal(flushes, 2);
  outbox.add(connection);
  assert.equal(tasks.length, 2);
});

test("watch events are flushed before the response to the write that caused them", () => {
  const outbox = outboxWith({ monotonicMs: () => 0, setImmediate: () => {} });
  const order: string[] = [];
  const connection = (name: string) => ({
    isFlushScheduled: false,
    isDelayed: false,
    flush: () => order.push(name),
  });
  const [first, second, watching] = ["first", "second", "watching"].map(connection);
  outbox.onResponseComplete(first!);
  outbox.onResponseComplete(second!);
  outbox.add(watching!);
  outbox.flush();
  assert.deepEqual(order.slice(-2), ["watching", "second"]);
});

test("a corked outbox schedules no flush of its own until it has been flushed", (t) => {
  const clock = new SteppedClock();
  const immediates = t.mock.method(clock, "setImmediate").mock;
  const outbox = new Outbox(clock);
  const connection = { isFlushScheduled: false, isDelayed: false, flush: t.mock.fn() };
  outbox.cork();
  outbox.add(connection);
  outbox.flush();
  assert.deepEqual([connection.flush.mock.callCount(), immediates.callCount()], [1, 0]);
  outbox.add(connection);
  assert.equal(immediates.callCount(), 1);
});

test("the outbox flushes thousands of connections over several iterations", () => {
  const tasks: (() => void)[] = [];
  let nowMs = 0;
  const outbox = outboxWith({ monotonicMs: () => nowMs, setImmediate: (task) => tasks.push(task) });
  const flushed: number[] = [];
  for (let id = 0; id < 2000; id++) {
    const flush = (): void => {
      nowMs += 0.1;
      flushed.push(id);
    };
    outbox.add({ isFlushScheduled: false, isDelayed: false, flush });
  }
  while (tasks.length > 0) {
    const beganMs = nowMs;
    tasks.shift()!();
    assert.ok(nowMs - beganMs < 10, `one iteration took ${nowMs - beganMs} ms`);
  }
  const all = Array.from({ length: 2000 }, (_, id) => id);
  assert.deepEqual(flushed, all);
});
