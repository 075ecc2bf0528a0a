import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { Job } from "../../base/job.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { KeyArena } from "./key-arena.ts";
import { sortSlots } from "./key-sort.ts";

function arenaOf(keys: readonly string[]): KeyArena {
  const arena = new KeyArena();
  for (const [slot, key] of keys.entries()) arena.set(slot, latin1Bytes(key), 0, key.length);
  return arena;
}

function sorted(keys: readonly string[]): string[] {
  const slots = Uint32Array.from(keys.keys());
  Job.runSync(sortSlots(arenaOf(keys), slots));
  return Array.from(slots, (slot) => keys[slot]!);
}

test("sortSlots orders slots by their keys, however the arena stores the keys", () => {
  // The prefixes reach the limits of prefix compression (255 bytes) and of inline keys (1,000).
  const prefix = fc.constantFrom(0, 254, 999).map((length) => "a".repeat(length));
  const suffix = fc.string({ maxLength: 3, unit: fc.constantFrom("\0", "a", "b", "\xff") });
  const key = fc.tuple(prefix, suffix).map((parts) => parts.join(""));
  assertWithSmallLimits(
    fc.property(fc.array(key, { maxLength: 60, size: "max" }), (keys) => {
      assert.deepEqual(sorted(keys), [...keys].sort());
    }),
  );
});

const ASCENDING = Array.from({ length: 20_001 }, (_, n) => `key-${String(n).padStart(5, "0")}`);

test("sortSlots handles ascending, descending and shuffled input", () => {
  const shuffled = ASCENDING.map((_, n) => ASCENDING[(n * 7919) % ASCENDING.length]!);
  for (const keys of [ASCENDING, [...ASCENDING].reverse(), shuffled]) {
    assert.deepEqual(sorted(keys), ASCENDING);
  }
});

test("a step of sortSlots reads fewer bytes than there are keys", () => {
  const arena = arenaOf(ASCENDING);
  let reads = 0;
  const byteAt = (slot: number, index: number): number => {
    reads++;
    return arena.byteAt(slot, index);
  };
  const commonPrefixBytes = (slot: number, other: number, knownBytes: number): number => {
    reads++;
    return arena.commonPrefixBytes(slot, other, knownBytes);
  };
  const sort = sortSlots({ byteAt, commonPrefixBytes }, Uint32Array.from(ASCENDING.keys()));
  for (let isDone = false; !isDone; reads = 0) {
    isDone = sort.next().done === true;
    assert.ok(reads < ASCENDING.length / 2, `${reads} reads in one step`);
  }
});
