import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { compressIfWorthwhile, decompress } from "./compression.ts";

const TEXT = [Buffer.from("a".repeat(1000)), Buffer.from("b".repeat(1000))];

test("chunks are compressed only if they shrink, and decompress as one stream", async () => {
  const members = [...compressIfWorthwhile(TEXT)];
  assert.ok(Buffer.concat(members).length < 200);
  assert.deepEqual(await buffer(decompress(members)), Buffer.concat(TEXT));
  const random = [randomBytes(1000)];
  assert.deepEqual([...compressIfWorthwhile(random)], random);
});

test("a corrupted stream is reported as such, and an error of the source is passed on", async () => {
  const [member] = compressIfWorthwhile(TEXT);
  await assert.rejects(buffer(decompress([member!.subarray(0, -4)])), /truncated or corrupted/);
  const failure = new Error("connection reset");
  async function* failing(): AsyncGenerator<Uint8Array> {
    yield member!;
    throw failure;
  }
  await assert.rejects(buffer(decompress(failing())), failure);
});
