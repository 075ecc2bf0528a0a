import assert from "node:assert/strict";
import { test } from "node:test";
import { RevisionHeap } from "./revision-heap.ts";

test("entries come out in revision order with their fields, and the memory is released", () => {
  const heap = new RevisionHeap("records");
  const entries = Array.from({ length: 5000 }, (_, n) => {
    // The main revisions straddle 2^32, and many of them are equal.
    return [2 ** 32 - 300 + ((n * 7919) % 601), (n * 31) % 5003, n, n + 1, -n - 1] as const;
  });
  for (const [main, sub, slot, size, checksum] of entries)
    heap.push(main, sub, slot, size, checksum);
  const fullBytes = heap.memoryBytes;
  for (const entry of entries.sort((a, b) => a[0] - b[0] || a[1] - b[1])) {
    assert.equal(heap.firstMain, entry[0]);
    heap.pop();
    assert.deepEqual([heap.main, heap.sub, heap.slot, heap.sizeBytes, heap.checksum], entry);
  }
  assert.equal(heap.firstMain, Infinity);
  assert.ok(heap.memoryBytes < fullBytes / 2);
});
