import assert from "node:assert/strict";
import { test } from "node:test";
import { PreviousRecordCache } from "./previous-record-cache.ts";

/**
 * Adds 1000 records to the cache, and returns how many stay cached. Each group of `perArray`
 * records shares one array of 1 MiB.
 */
function cachedCount(perArray: number): number {
  const previous = new PreviousRecordCache();
  const memory = new ArrayBuffer(1 << 20);
  let bytes = new Uint8Array(memory);
  const keys = Array.from({ length: 1000 }, (_, at) => `key ${at}`);
  for (const [at, key] of keys.entries()) {
    if (at % perArray === 0) bytes = new Uint8Array(memory);
    previous.add(key, 1 + at, { bytes, start: 0, end: bytes.length / perArray });
  }
  return keys.filter((key) => previous.find(key, 2000) !== undefined).length;
}

test("the cache of previous records retains a bounded amount of memory", () => {
  assert.equal(cachedCount(500), 1000);
  assert.ok(cachedCount(1) <= 17, `${cachedCount(1)} records of 1 MiB are cached`);
});
