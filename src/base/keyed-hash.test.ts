import assert from "node:assert/strict";
import { test } from "node:test";
import { keyedHash } from "./keyed-hash.ts";

test("hashes match HalfSipHash-1-3 for every length of the last word", () => {
  const bytes = Uint8Array.from({ length: 16 }, (_, at) => at);
  const key = { low: 0x03020100, high: 0x07060504 };
  const hashes = Array.from({ length: 10 }, (_, length) => keyedHash(key, bytes, 0, length) >>> 0);
  assert.deepEqual(
    hashes.map((hash) => hash.toString(16).padStart(8, "0")),
    [
      "5814c896",
      "e7e864ca",
      "bc4b0e30",
      "01539939",
      "7e059ea6",
      "88e3d89b",
      "a0080b65",
      "9d38d9d6",
      "577999b1",
      "c839caed",
    ],
  );
});

test("inputs that collide under one key do not collide under another", () => {
  const bytes = new Uint8Array(8);
  const words = new DataView(bytes.buffer);
  const key = { low: 1, high: 2 };
  const other = { low: 3, high: 2 };
  const seen = new Map<number, number>();
  let doubleCollisions = 0;
  for (let n = 0; n < 200_000; n++) {
    words.setUint32(0, n);
    const collidingInput = seen.get(keyedHash(key, bytes, 0, 8));
    seen.set(keyedHash(key, bytes, 0, 8), n);
    if (collidingInput === undefined) continue;
    const hash = keyedHash(other, bytes, 0, 8);
    words.setUint32(0, collidingInput);
    if (keyedHash(other, bytes, 0, 8) === hash) doubleCollisions++;
  }
  assert.equal(doubleCollisions, 0);
});
