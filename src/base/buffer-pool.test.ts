import assert from "node:assert/strict";
import { test } from "node:test";
import { BufferPool } from "./buffer-pool.ts";

test("a released buffer is reused once, and only if it is large enough", () => {
  const pool = new BufferPool();
  const buffer = pool.acquire(1000);
  pool.release(buffer);
  assert.equal(pool.acquire(10), buffer);
  assert.notEqual(pool.acquire(10), buffer);
  pool.release(buffer);
  assert.equal(pool.acquire(1001).length, 1001);
});

test("a pool keeps at most maxBuffers", () => {
  const pool = new BufferPool({ maxBuffers: 1 });
  const [kept, dropped] = [pool.acquire(10), pool.acquire(10)];
  pool.release(kept);
  pool.release(dropped);
  assert.equal(pool.acquire(10), kept);
  assert.notEqual(pool.acquire(10), dropped);
});

test("grow preserves the contents", () => {
  const pool = new BufferPool();
  const larger = pool.grow(Uint8Array.of(1, 2, 3), 2, 4);
  assert.deepEqual([larger.length, larger[0], larger[1]], [6, 1, 2]);
  assert.equal(pool.grow(larger, 0, 100).length, 100);
});

test("oversized buffers are not pooled, and clearAll empties the pool", () => {
  const pool = new BufferPool();
  pool.release(pool.acquire(5 << 20));
  assert.equal(pool.acquire(10).length, 10);
  pool.release(pool.acquire(1000));
  BufferPool.clearAll();
  assert.equal(pool.acquire(10).length, 10);
});
