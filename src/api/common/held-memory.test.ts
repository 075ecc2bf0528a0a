import assert from "node:assert/strict";
import { test } from "node:test";
import { HeldMemory } from "./held-memory.ts";

test("above the limit only the oldest large response grows, and all responses complete", () => {
  const memory = new HeldMemory(1000);
  const jobs = Array.from({ length: 10 }, () => ({ heldBytes: 0 }));
  let running = [...jobs];
  for (const job of jobs) memory.count(job);
  let peakBytes = 0;
  const done: unknown[] = [];
  while (running.length > 0) {
    const now = running;
    running = [];
    for (const job of now) {
      if (!memory.mayGoOn(job)) {
        memory.wait(() => running.push(job));
        continue;
      }
      job.heldBytes += 10;
      memory.count(job);
      if (job.heldBytes < 800) running.push(job);
      else {
        done.push(job);
        memory.end(job);
        job.heldBytes = 0;
      }
      peakBytes = Math.max(
        peakBytes,
        jobs.reduce((sum, { heldBytes }) => sum + heldBytes, 0),
      );
    }
  }
  assert.equal(done.length, jobs.length);
  assert.ok(peakBytes <= 1000 + 800, `${peakBytes} bytes`);
});

test("a small response does not wait for large ones", () => {
  const memory = new HeldMemory(1000);
  const large = Array.from({ length: 4 }, () => ({ heldBytes: 300 }));
  for (const one of large) memory.count(one);
  const small = { heldBytes: 100 };
  memory.count(small);
  assert.deepEqual(
    [...large, small].map((one) => memory.mayGoOn(one)),
    [true, false, false, false, true],
  );
});
