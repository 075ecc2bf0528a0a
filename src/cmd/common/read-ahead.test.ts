import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { readAhead } from "./read-ahead.ts";

test("reading pauses while the buffer is full, and an error follows the earlier items", async () => {
  let readCount = 0;
  async function* source(): AsyncGenerator<number> {
    while (readCount < 6) yield ++readCount;
    throw new Error("compacted");
  }
  const items = readAhead(source(), () => 256 << 20);
  await setImmediate();
  assert.equal(readCount, 4);
  const received: number[] = [];
  await assert.rejects(async () => {
    for await (const item of items) received.push(item);
  }, /compacted/);
  assert.deepEqual(received, [1, 2, 3, 4, 5, 6]);
});
