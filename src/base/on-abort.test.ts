import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { CombinedAbort, offAbort, onAbort } from "./on-abort.ts";

test("all tasks share one listener, which is removed with the last task", () => {
  const controller = new AbortController();
  const { signal } = controller;
  const ran: number[] = [];
  const tasks = Array.from({ length: 20 }, (_, n) => () => void ran.push(n));
  for (const task of tasks) onAbort(signal, task);
  assert.equal(getEventListeners(signal, "abort").length, 1);
  for (const task of tasks) offAbort(signal, task);
  assert.equal(getEventListeners(signal, "abort").length, 0);
  for (const task of tasks.slice(0, 3)) onAbort(signal, task);
  offAbort(signal, tasks[1]!);
  controller.abort();
  assert.deepEqual(ran, [0, 2]);
  onAbort(signal, tasks[5]!);
  offAbort(signal, tasks[5]!);
  assert.equal(getEventListeners(signal, "abort").length, 0);
});

test("a combined signal aborts with the first reason and leaks no listeners", () => {
  const [one, two] = [new AbortController(), new AbortController()];
  const signals = [one.signal, two.signal];
  const listeners = (): number =>
    signals.reduce((sum, signal) => sum + getEventListeners(signal, "abort").length, 0);
  const released = new CombinedAbort(signals);
  const joined = new CombinedAbort(signals);
  released.release();
  assert.equal(listeners(), 2);
  const reason = new Error("enough");
  two.abort(reason);
  assert.equal(released.signal.aborted, false);
  assert.equal(joined.signal.reason, reason);
  joined.release();
  assert.equal(listeners(), 0);
  assert.equal(new CombinedAbort(signals).signal.reason, reason);
});
