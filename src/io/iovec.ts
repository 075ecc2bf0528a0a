// Describes part of an array to a system call. Passing koffi only numbers, and asking it for an
// array's address only once, saves a native call for each small read.

import { endianness } from "node:os";
import { addressOf } from "./libc.ts";

const isLittleEndian = endianness() === "LE";
/** The struct iovec of a 64-bit system: address and length. */
const iovec = new DataView(new ArrayBuffer(16));
let iovecAddress: number | bigint | undefined;
/** An array's bytes do not move once its address has been taken. */
let lastBytes: Uint8Array | undefined;
let lastAddress = 0n;

/** Returns the address of a struct iovec for `bytes[start, end)`, valid until the next call. */
export function iovecOf(bytes: Uint8Array, start: number, end: number): number | bigint {
  if (iovecAddress === undefined) {
    const address = addressOf(new Uint8Array(iovec.buffer));
    // Tagged pointers on arm64 do not fit in a number.
    iovecAddress = address <= Number.MAX_SAFE_INTEGER ? Number(address) : address;
  }
  if (bytes !== lastBytes) {
    lastAddress = addressOf(bytes);
    lastBytes = bytes;
  }
  iovec.setBigUint64(0, BigInt.asUintN(64, lastAddress + BigInt(start)), isLittleEndian);
  iovec.setBigUint64(8, BigInt(end - start), isLittleEndian);
  return iovecAddress;
}
