import assert from "node:assert/strict";
import { test } from "node:test";
import { ResponseMemoryLimiter } from "./response-memory.ts";

test("above the limit only the oldest large response grows, and all responses complete", () => {
  const memory = new ResponseMemoryLimiter(1000);
  const jobs = Array.from({ length: 10 }, () => ({ heldBytes: 0 }));
  let running = [...jobs];
  for (const job of jobs) memory.update(job);
  let peakBytes = 0;
  const done: unknown[] = [];
  while (running.length > 0) {
    const batch = running;
    running = [];
    for (const job of batch) {
      if (!memory.canProceed(job)) {
        memory.wait(() => running.push(job));
        continue;
      }
      job.heldBytes += 10;
      memory.update(job);
      if (job.heldBytes < 800) running.push(job);
      else {
        done.push(job);
        memory.release(job);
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
  const memory = new ResponseMemoryLimiter(1000);
  const large = Array.from({ length: 4 }, () => ({ heldBytes: 300 }));
  for (const holder of large) memory.update(holder);
  const small = { heldBytes: 100 };
  memory.update(small);
  assert.deepEqual(
    [...large, small].map((holder) => memory.canProceed(holder)),
    [true, false, false, false, true],
  );
});
