import assert from "node:assert/strict";
import { test } from "node:test";
import {
  BufferPool,
  MAX_POOLED_BUFFER_BYTES,
  MAX_POOLED_BYTES,
  MAX_SIZE_CLASS_BYTES,
} from "./buffer-pool.ts";

test("a released buffer is reused once, for a request of its size class", () => {
  const pool = new BufferPool();
  const buffer = pool.acquire(1000);
  pool.release(buffer);
  assert.notEqual(pool.acquire(1025), buffer);
  assert.notEqual(pool.acquire(10), buffer);
  assert.equal(pool.acquire(900), buffer);
  assert.notEqual(pool.acquire(900), buffer);
});

test("sizes are rounded up by at most a quarter", () => {
  const pool = new BufferPool();
  const lengths = [0, 64, 65, 1024, 1025, 100_000, 320 << 10].map((n) => pool.acquire(n).length);
  assert.deepEqual(lengths, [64, 64, 80, 1024, 1280, 114_688, 320 << 10]);
});

test("the pool limits its size, that of a size class, and that of a buffer", () => {
  const keptBytes = (...lengths: number[]): number => {
    const pool = new BufferPool();
    const buffers = lengths.flatMap((length) =>
      Array.from({ length: 12 }, () => pool.acquire(length)),
    );
    for (const buffer of buffers) pool.release(buffer);
    pool.shrink();
    return pool.shrink().reduce((sum, { length }) => sum + length, 0);
  };
  assert.equal(keptBytes(4 << 20), MAX_SIZE_CLASS_BYTES);
  assert.equal(keptBytes(4 << 20, 1 << 20), MAX_POOLED_BYTES);
  assert.equal(keptBytes(MAX_POOLED_BUFFER_BYTES + 1), 0);
});

test("shrink removes only the buffers that have not been needed since its last call", () => {
  const pool = new BufferPool();
  const buffers = [pool.acquire(100), pool.acquire(100)];
  const shrink = (): number[] => pool.shrink().map((buffer) => buffers.indexOf(buffer));
  for (const buffer of buffers) pool.release(buffer);
  assert.deepEqual(shrink(), []);
  pool.release(pool.acquire(100));
  assert.deepEqual(shrink(), [0]);
  assert.deepEqual(shrink(), [1]);
  assert.ok(!buffers.includes(pool.acquire(100)));
});

test("grow preserves the contents", () => {
  const pool = new BufferPool();
  const larger = pool.grow(new Uint8Array(64).fill(7), 2, 65);
  assert.deepEqual([larger.length, larger[0], larger[1]], [128, 7, 7]);
  assert.equal(pool.grow(larger, 0, 600).length, 1024);
});

test("clear empties the pool", () => {
  const pool = new BufferPool();
  const buffer = pool.acquire(1000);
  pool.release(buffer);
  pool.clear();
  assert.notEqual(pool.acquire(1000), buffer);
});

test("releasing a buffer twice fails", () => {
  const pool = new BufferPool();
  const buffer = pool.acquire(1000);
  pool.release(buffer);
  assert.throws(() => pool.release(buffer), /released twice/);
});
