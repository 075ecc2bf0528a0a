import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { getEnvironmentData } from "node:worker_threads";
import { discardPages, libcFunction, loadLibc, platformFunction } from "./libc.ts";

test("only a platform's own function may be missing", () => {
  assert.equal(libcFunction("int getpid()")(), process.pid);
  assert.throws(() => libcFunction("int no_such_function()"), /no_such_function/);
  assert.equal(platformFunction("int no_such_function()"), null);
});

test("worker threads inherit koffi's path, so that they do not search for it", () => {
  loadLibc();
  const modulePath = createRequire(import.meta.url).resolve("koffi");
  assert.deepEqual(getEnvironmentData("quorate.koffi"), modulePath);
});

test("discarding a buffer drops its pages, but not those that it shares", {
  skip: process.platform !== "linux",
}, () => {
  const memory = new Uint8Array(1 << 20).fill(1);
  const [start, end] = [100_001, 900_001];
  discardPages([memory.subarray(start, end), memory.subarray(0, 100)]);
  assert.equal(memory[500_000], 0);
  assert.ok(memory.indexOf(0) >= start && memory.lastIndexOf(0) < end);
});
