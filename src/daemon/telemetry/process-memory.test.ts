// @isolate, because it measures the memory of the process.

import assert from "node:assert/strict";
import { test } from "node:test";
import { processMemory } from "./process-info.ts";

test("garbage does not count as used memory after a collection", () => {
  const measure = (): number => {
    processMemory.collectGarbage();
    return processMemory.read().usedBytes;
  };
  const initialBytes = measure();
  // Like the headers of requests that stay open until they are evicted.
  const held = Array.from({ length: 20_000 }, (_, at) => new Array(1000).fill(at));
  const heldBytes = measure() - initialBytes;
  held.length = 0;
  const keptBytes = measure() - initialBytes;
  assert.ok(
    heldBytes > 100e6 && keptBytes < heldBytes / 2,
    `kept ${keptBytes} of ${heldBytes} bytes`,
  );
});
