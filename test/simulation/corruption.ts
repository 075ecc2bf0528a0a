// Helpers that corrupt database files and local records on a simulated disk.

import { dirname } from "node:path/posix";
import type { Member } from "../../src/server/member/member.ts";
import { ALL_RECORDS, type LocalRecord } from "../../src/storage/local-record-table.ts";
import { LocalRecords } from "../../src/storage/local-records.ts";
import type { SimDisk } from "./sim-disk.ts";
import type { TestCluster } from "./test-cluster.ts";

export const DATABASE = "/data/member/snap/db";
export const PAGE_BYTES = 4096;

export function readFile(disk: SimDisk, path: string = DATABASE): Buffer {
  const file = disk.open(path, { mode: "read" });
  const bytes = Buffer.alloc(file.sizeBytes());
  file.read(bytes, 0);
  file.close();
  return bytes;
}

/** Durably replaces a file's contents. */
export function overwriteFile(disk: SimDisk, path: string, bytes: Uint8Array): void {
  disk.remove(path);
  const file = disk.open(path, { mode: "create" });
  // The disk copies with `slice`, which shares the memory of a Buffer.
  file.writeBlocking(new Uint8Array(bytes), 0);
  file.syncBlocking();
  file.close();
  disk.syncDirectory(dirname(path));
}

export function recordsOf(disk: SimDisk): LocalRecords {
  return new LocalRecords(disk, "/data/member");
}

/** Returns the bytes of a record's file, if it exists, without triggering an injected error. */
export function contentOfRecord(
  disk: SimDisk,
  record: LocalRecord<unknown>,
): Uint8Array | undefined {
  const [bytes] = disk.contentsOf(recordsOf(disk).pathOf(record)).values();
  return bytes;
}

/** Replaces the data directory, but keeps the local records, as a script for etcd does. */
export function keepingRecords(disk: SimDisk, replaceDataDir: () => void): void {
  const saved = ALL_RECORDS.map((record) => [record, contentOfRecord(disk, record)] as const);
  replaceDataDir();
  for (const [record, bytes] of saved) {
    if (bytes !== undefined) overwriteFile(disk, recordsOf(disk).pathOf(record), bytes);
  }
}

/** Flips a bit in every occurrence of `text`, `offset` bytes after its start. */
export function flipBitIn(disk: SimDisk, text: string, offset = 0, path: string = DATABASE): void {
  for (const at of occurrences(disk, text, path)) disk.flipBit(path, 8 * (at + offset) + 1);
}

/** Writes `a = 2` on one member, as if it had applied its last entry differently. */
export function diverge(cluster: TestCluster, member: Member): void {
  const { mvcc, backend } = member;
  cluster.checks.expectWrongData(cluster.numberOf(member));
  mvcc.begin();
  mvcc.put(Buffer.from("a"), 0, 1, Buffer.from("2"), 0, 1, 0n);
  mvcc.end();
  backend.resetApplied(backend.appliedIndex, backend.term);
}

/** Zeroes every page that contains `text`. */
export function zeroPagesWith(disk: SimDisk, text: string): void {
  for (const at of occurrences(disk, text, DATABASE)) zeroPage(disk, Math.floor(at / PAGE_BYTES));
}

export function zeroPage(disk: SimDisk, page: number): void {
  const start = page * PAGE_BYTES;
  for (const [at, byte] of readFile(disk)
    .subarray(start, start + PAGE_BYTES)
    .entries()) {
    for (let bit = 0; byte >> bit !== 0; bit++) {
      if (((byte >> bit) & 1) === 1) disk.flipBit(DATABASE, 8 * (start + at) + bit);
    }
  }
}

function occurrences(disk: SimDisk, text: string, path: string): number[] {
  const bytes = readFile(disk, path);
  const found: number[] = [];
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) found.push(at);
  if (found.length === 0) throw new Error(`${path} does not contain ${text}`);
  return found;
}
