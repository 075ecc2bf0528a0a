import assert from "node:assert/strict";
import { test } from "node:test";
import { crc32 as zlibCrc32 } from "node:zlib";
import { crc32 } from "../base/crc32.ts";
import { crc32c } from "../base/crc32c.ts";
import { useHardwareCrcs } from "./hardware-crc.ts";

test("the addon gives the same checksums as zlib and the tables, also in shared memory", () => {
  const bytes = new Uint8Array(new SharedArrayBuffer(70_000), 3);
  for (let at = 0; at < bytes.length; at++) bytes[at] = (at * at + 7 * at) % 251;
  const ends = [...Array(1100).keys()].map((length) => 6 + length).concat(bytes.length);
  const checksums = (crc: typeof crc32): number[] => ends.map((end) => crc(bytes, 5, end, -end));
  const expected = ends.map((end) => zlibCrc32(bytes.subarray(5, end), -end >>> 0));
  assert.deepEqual(checksums(crc32), expected);
  const castagnoli = checksums(crc32c);
  const environment = { ...process.env };

  assert.ok(useHardwareCrcs());
  assert.deepEqual(checksums(crc32), expected);
  assert.deepEqual(checksums(crc32c), castagnoli);
  assert.deepEqual({ ...process.env }, environment);
});
