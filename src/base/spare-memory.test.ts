import assert from "node:assert/strict";
import { test } from "node:test";
import { SpareMemory } from "./spare-memory.ts";

test("a piece is used again if it is large enough, by one user at a time", () => {
  const spare = new SpareMemory();
  const piece = spare.take(1000);
  spare.give(piece);
  assert.equal(spare.take(10), piece);
  assert.notEqual(spare.take(10), piece);
  spare.give(piece);
  assert.equal(spare.take(1001).length, 1001);
});

test("enlarged memory begins with the same bytes", () => {
  const spare = new SpareMemory();
  const larger = spare.enlarge(Uint8Array.of(1, 2, 3), 2, 4);
  assert.deepEqual([larger.length, larger[0], larger[1]], [6, 1, 2]);
  assert.equal(spare.enlarge(larger, 0, 100).length, 100);
});

test("huge pieces are not kept, and others until all are dropped", () => {
  const spare = new SpareMemory();
  spare.give(spare.take(5 << 20));
  assert.equal(spare.take(10).length, 10);
  spare.give(spare.take(1000));
  SpareMemory.dropAll();
  assert.equal(spare.take(10).length, 10);
});
