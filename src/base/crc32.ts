// CRC-32 (IEEE), which Quorate's own formats use. etcd's formats use CRC-32C (crc32c.ts).

import { crc32 as zlibCrc32 } from "node:zlib";
import { makeTables, type NativeCrc, sliceBy8 } from "./crc32c.ts";

/**
 * For fewer bytes, a native call costs more than it saves.
 * @atLeast 1 Some Node.js versions ignore `previous` for empty input.
 */
const MIN_NATIVE_BYTES = 160;

const tables = makeTables(0xedb88320, 8);
let native: NativeCrc = zlibCrc32;

/** Replaces zlib's implementation on this thread with a faster one. */
export function setNativeCrc32(implementation: NativeCrc): void {
  native = implementation;
}

/** Takes the same arguments as `crc32c`. */
export function crc32(
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
  previous = 0,
): number {
  if (end - start < MIN_NATIVE_BYTES) return sliceBy8(tables, bytes, start, end, previous);
  return native(
    new Uint8Array(bytes.buffer, bytes.byteOffset + start, end - start),
    previous >>> 0,
  );
}
