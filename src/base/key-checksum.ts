// The checksum with which a client verifies the keys that it has read (`Admin.RangeChecksum`). It
// covers what a client can write back: the key, the value and the lease. Members, etcdctl and the
// console share this module, so it uses neither Node.js nor the DOM.

import { crc32c } from "./crc32c.ts";

const header = new Uint8Array(12);
const headerView = new DataView(header.buffer);

/** Returns the CRC-32C of the key's length (4 bytes), the lease (8), the key and the value. */
export function keyChecksum(key: Uint8Array, value: Uint8Array, lease: bigint): number {
  headerView.setUint32(0, key.length);
  headerView.setBigUint64(4, lease);
  return crc32c(value, 0, value.length, crc32c(key, 0, key.length, crc32c(header)));
}

/** Adds a key's checksum to the checksum of a range, which is their sum modulo 2^32. */
export function addChecksum(sum: number, checksum: number): number {
  return (sum + checksum) >>> 0;
}
