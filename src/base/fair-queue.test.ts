import assert from "node:assert/strict";
import { test } from "node:test";
import { FairQueue } from "./fair-queue.ts";

test("owners are served round-robin, newest item first", () => {
  const queues = new FairQueue<number>();
  for (const item of [1, 2, 3]) queues.add("greedy", item);
  queues.add("modest", 4);
  assert.deepEqual(
    [queues.popNewest(), queues.popNewest(), queues.popNewest(), queues.popNewest()],
    [3, 4, 2, 1],
  );
  assert.deepEqual([queues.popNewest(), queues.size], [undefined, 0]);
});

test("evict removes the oldest item of the owner with the most items", () => {
  const queues = new FairQueue<number>();
  queues.add("modest", 1);
  for (const item of [2, 3, 4]) queues.add("greedy", item);
  assert.deepEqual([queues.evictOldest(), queues.evictOldest(), queues.size], [2, 3, 2]);
  assert.equal(queues.delete("modest", 1), true);
  assert.equal(queues.delete("modest", 1), false);
  assert.deepEqual([queues.evictOldest(), queues.evictOldest()], [4, undefined]);
});

test("popOldest serves each owner in FIFO order, and evictNewest drops from the tail", () => {
  const queues = new FairQueue<number>();
  for (const item of [1, 2, 3]) queues.add("greedy", item);
  for (const item of [4, 5]) queues.add("modest", item);
  assert.deepEqual([queues.evictNewest("modest"), queues.evictNewest("modest")], [3, 5]);
  assert.deepEqual([queues.popOldest(), queues.popOldest(), queues.popOldest()], [1, 4, 2]);
  assert.deepEqual([queues.popOldest(), queues.evictNewest("modest")], [undefined, undefined]);
});
