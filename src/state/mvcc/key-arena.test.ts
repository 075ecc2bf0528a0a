import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { KeyArena } from "./key-arena.ts";

test("keys of any length stay intact while other keys are added and removed", () => {
  for (let seed = 1; seed <= 10; seed++) {
    const random = new SimRandom(seed);
    const arena = new KeyArena();
    const keys: string[] = [];
    const free: number[] = [];
    for (let n = 0; n < 30_000; n++) {
      if (keys.length > free.length && random.oneIn(3)) {
        const slot = random.below(keys.length);
        if (keys[slot] === "-") continue;
        arena.clear(slot);
        keys[slot] = "-";
        free.push(slot);
        continue;
      }
      const length = random.oneIn(1000) ? random.below(5000) : random.below(60);
      const key = `${"/common".repeat(seed * 5).slice(0, random.below(400))}${n}/${"\xff".repeat(length)}`;
      const slot = free.pop() ?? keys.length;
      const bytes = latin1Bytes(`<${key}>`);
      arena.set(slot, bytes, 1, bytes.length - 1);
      keys[slot] = key;
    }
    for (const [slot, key] of keys.entries()) {
      if (key === "-") continue;
      assert.equal(arena.keyOf(slot), key);
      const bytes = latin1Bytes(`${key}!`);
      assert.equal(arena.equals(slot, bytes, 0, bytes.length - 1), true);
      assert.equal(arena.equals(slot, bytes, 0, bytes.length), false);
      bytes[0] = 0;
      assert.equal(arena.equals(slot, bytes, 0, bytes.length - 1), false);
    }
  }
});

test("a shared prefix is stored only once", () => {
  const arena = new KeyArena();
  const count = 8 * 8192;
  for (let slot = 0; slot < count; slot++) {
    const key = latin1Bytes(`/registry/pods/production/frontend-${100_000 + slot}`);
    arena.set(slot, key, 0, key.length);
  }
  assert.ok(arena.memoryBytes < 12 * count, `${arena.memoryBytes / count} bytes for a key`);
});

test("a key can share a prefix with a first key that is too long to be stored inline", () => {
  overrideLimits({ MAX_INLINE_KEY_BYTES: 16 });
  const arena = new KeyArena();
  const keys = ["k".repeat(100), "kk/1"];
  for (const [slot, key] of keys.entries()) arena.set(slot, latin1Bytes(key), 0, key.length);
  assert.deepEqual([arena.keyOf(0), arena.keyOf(1)], keys);
});
