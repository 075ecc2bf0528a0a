import assert from "node:assert/strict";
import { once } from "node:events";
import { Writable } from "node:stream";
import { test } from "node:test";
import { writeLargeBuffersSeparately } from "./large-writes.ts";

/**
 * Writes buffers of these sizes to an asynchronous stream. Returns the buffer sizes in each `write`
 * or `writev` call. A write of `failingSize` bytes fails.
 */
async function callsFor(sizes: readonly number[], failingSize = -1): Promise<number[][]> {
  const calls: number[][] = [];
  const stream = new Writable({
    write(chunk: Buffer, _encoding, done) {
      calls.push([chunk.length]);
      setImmediate(done, chunk.length === failingSize ? new Error("write failed") : null);
    },
    writev(writes, done) {
      calls.push(writes.map(({ chunk }) => chunk.length));
      setImmediate(done);
    },
  });
  writeLargeBuffersSeparately(stream);
  for (const size of sizes) stream.write(Buffer.alloc(size));
  await once(stream.end(), "finish");
  return calls;
}

test("small buffered writes are combined, and large ones are written in order", async () => {
  assert.deepEqual(await callsFor([1, 2, 3]), [[1], [2, 3]]);
  assert.deepEqual(await callsFor([1, 70_000, 2, 80_000]), [[1], [70_000], [2], [80_000]]);
});

test("an error in one of the separate writes fails the stream", async () => {
  await assert.rejects(callsFor([1, 70_000, 80_000], 70_000), /write failed/);
});
