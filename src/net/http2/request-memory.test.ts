import assert from "node:assert/strict";
import { test } from "node:test";
import { MAX_LARGE_REQUEST_BYTES, REQUEST_STALL_MS, STREAM_WINDOW_BYTES } from "../limits.ts";
import { type PartialMessage, RequestMemory } from "./request-memory.ts";

class Message implements PartialMessage {
  readonly totalBytes: number;
  receivedBytes = 0;
  isAdmitted = false;
  isStalled = false;

  constructor(totalBytes: number) {
    this.totalBytes = totalBytes;
  }

  onAdmitted(): void {
    this.isAdmitted = true;
  }

  onStalled(): void {
    this.isStalled = true;
  }
}

const MIB = 1024 * 1024;

test("large messages above the limit are admitted in FIFO order, and small ones bypass it", () => {
  const memory = new RequestMemory();
  const messages = Array.from({ length: 100 }, () => new Message(MIB));
  for (const one of messages) memory.begin(one, 0);
  const admitted = messages.filter((one) => one.isAdmitted).length;
  assert.equal(admitted, MAX_LARGE_REQUEST_BYTES / MIB);
  const small = new Message(STREAM_WINDOW_BYTES);
  memory.begin(small, 0);
  assert.ok(small.isAdmitted);
  for (const one of messages.slice(0, 5)) memory.end(one);
  assert.ok(messages[admitted + 4]!.isAdmitted);
  assert.equal(messages[admitted + 5]!.isAdmitted, false);
  for (const one of [...messages, small]) memory.end(one);
  assert.ok(messages.every((one) => one.isAdmitted));
  assert.equal(memory.count, 0);
});

test("a message that is aborted while it waits leaves the queue", () => {
  const memory = new RequestMemory();
  const first = new Message(MAX_LARGE_REQUEST_BYTES - MIB);
  const second = new Message(2 * MIB);
  const third = new Message(2 * MIB);
  for (const one of [first, second, third]) memory.begin(one, 0);
  memory.end(second);
  memory.end(first);
  assert.equal(second.isAdmitted, false);
  assert.equal(third.isAdmitted, true);
  memory.end(third);
  memory.end(third);
  assert.equal(memory.count, 0);
});

test("a message larger than the limit is admitted alone", () => {
  const memory = new RequestMemory();
  const small = new Message(MIB);
  const huge = new Message(2 * MAX_LARGE_REQUEST_BYTES);
  for (const one of [small, huge]) memory.begin(one, 0);
  assert.equal(huge.isAdmitted, false);
  memory.end(small);
  assert.equal(huge.isAdmitted, true);
});

test("a stalled message is aborted, but a queued or progressing message is not", () => {
  const memory = new RequestMemory();
  const stuck = new Message(1000);
  const growing = new Message(1000);
  const large = new Message(MAX_LARGE_REQUEST_BYTES - MIB);
  const waiting = new Message(2 * MIB);
  for (const one of [stuck, growing, large, waiting]) memory.begin(one, 0);
  for (let nowMs = 1000; nowMs <= REQUEST_STALL_MS; nowMs += 1000) {
    growing.receivedBytes++;
    large.receivedBytes++;
    memory.checkStalls(nowMs);
  }
  assert.equal(stuck.isStalled, true);
  assert.equal(growing.isStalled, false);
  assert.equal(waiting.isStalled, false);
});
