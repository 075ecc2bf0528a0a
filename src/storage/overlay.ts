// Reads that merge three layers, from oldest to newest: the state committed to the database file,
// the batch of writes that is being committed, and the open batch, which receives new writes. A
// record is an entry of the bucket named `key`, and its database key is its revision (`main`,
// `sub`). Each layer's revisions are higher than the previous layer's, so a record is in exactly
// one layer. In all other buckets, the newest layer that has the key wins.

import { KeyedMap } from "../base/keyed-map.ts";
import { latin1, latin1Bytes } from "../base/latin1.ts";
import type { Batch, Change } from "./batch.ts";
import type { VisitEntry } from "./bolt/bucket.ts";
import type { View } from "./bolt/db.ts";
import { type ScanMemory, scanBucket } from "./bolt/scan.ts";
import {
  type FoundRecord,
  findRevision,
  newFoundRecord,
  type RecordUse,
} from "./revision-search.ts";
import { Bucket, readRevision, revisionBytes, TOMBSTONE_KEY_BYTES } from "./schema.ts";

const NO_KEY = new Uint8Array(0);

/**
 * Visits a record. Its value is at [start, end) in `bytes`, directly after its encoded revision (17
 * bytes, or 18 for a tombstone). Return false to stop.
 */
export type RecordVisitor = (
  main: number,
  sub: number,
  tombstone: boolean,
  bytes: Uint8Array,
  start: number,
  end: number,
) => boolean;

/**
 * Finds a record, tombstones included, and fills `found`.
 *
 * @param batches oldest first
 * @param use "borrow" saves a copy, but the bytes are then valid only until the next read
 */
export function findRecord(
  view: View,
  batches: readonly Batch[],
  main: number,
  sub: number,
  found: FoundRecord,
  use?: RecordUse,
): boolean {
  for (let i = batches.length - 1; i >= 0; i--) {
    const { records, deletedRecords } = batches[i]!;
    if (main >= records.firstRevision) {
      const row = records.find(main, sub);
      if (row < 0 || !records.load(row, sub, found)) return false;
      if (use !== "borrow") records.retain(found);
      return true;
    }
    if (!deletedRecords.isEmpty && deletedRecords.has(main, sub)) return false;
  }
  const bucket = view.bucket(Bucket.key);
  return bucket !== undefined && findRevision(bucket, main, sub, found, use);
}

/**
 * Visits records from the given revision until the visitor returns false. The bytes passed to the
 * visitor stay valid after it returns, unless `memory` is a `ReusedMemory`.
 */
export function scanRecords(
  view: View,
  batches: readonly Batch[],
  fromMain: number,
  fromSub: number,
  visit: RecordVisitor,
  memory?: ScanMemory,
): void {
  const isDeleted = (main: number, sub: number, firstBatch: number) => {
    for (let i = firstBatch; i < batches.length; i++) {
      const { deletedRecords } = batches[i]!;
      if (!deletedRecords.isEmpty && deletedRecords.has(main, sub)) return true;
    }
    return false;
  };
  const bucket = view.bucket(Bucket.key);
  const from = revisionBytes(fromMain, fromSub);
  const visitEntry: VisitEntry = (bytes, keyStart, keySize, valueSize) => {
    const { main, sub } = readRevision(bytes, keyStart);
    if (isDeleted(main, sub, /* firstBatch */ 0)) return true;
    const start = keyStart + keySize;
    return visit(main, sub, keySize === TOMBSTONE_KEY_BYTES, bytes, start, start + valueSize);
  };
  if (bucket !== undefined && !scanBucket(bucket, from, visitEntry, memory)) return;
  const found = newFoundRecord();
  for (let i = 0; i < batches.length; i++) {
    const { records } = batches[i]!;
    for (let row = records.lowerBound(fromMain, fromSub); row < records.rowCount; row++) {
      const main = records.mainAt(row);
      const firstSub = Math.max(records.firstSubAt(row), main === fromMain ? fromSub : 0);
      for (let sub = firstSub; sub <= records.lastSubAt(row); sub++) {
        if (isDeleted(main, sub, i + 1) || !records.load(row, sub, found)) continue;
        records.retain(found);
        if (!visit(main, sub, found.tombstone, found.bytes, found.start, found.end)) return;
      }
    }
  }
}

export function getValue(
  view: View,
  batches: readonly Batch[],
  bucket: string,
  key: Uint8Array,
): Uint8Array | undefined {
  const latin1Key = latin1(key);
  for (let i = batches.length - 1; i >= 0; i--) {
    const change = batches[i]!.buckets.get(bucket)?.get(latin1Key);
    if (change !== undefined) return valueIn(change);
  }
  return view.bucket(bucket)?.get(key);
}

/** Visits an entry of any bucket except the one named `key`. Return false to stop. */
export type EntryVisitor = (key: Uint8Array, value: Uint8Array) => false | undefined;

/**
 * Visits the entries of a bucket in key order, starting after the key `after`. Not for the bucket
 * named `key`, which `scanRecords` reads.
 */
export function forEachEntry(
  view: View,
  batches: readonly Batch[],
  bucket: string,
  visit: EntryVisitor,
  after: Uint8Array = NO_KEY,
): void {
  const changes = new KeyedMap<string, Change>();
  for (const batch of batches) {
    for (const [key, change] of batch.buckets.get(bucket) ?? []) changes.set(key, change);
  }
  const afterKey = latin1(after);
  const changedKeys = [...changes.keys()].filter((key) => key > afterKey).sort();
  let next = 0;
  /** Returns false if the visitor stopped the iteration. */
  const visitChangesUntil = (end: string | null): boolean => {
    while (next < changedKeys.length && (end === null || changedKeys[next]! <= end)) {
      const key = changedKeys[next++]!;
      const value = valueIn(changes.get(key)!);
      if (value !== undefined && visit(latin1Bytes(key), value) === false) return false;
    }
    return true;
  };
  const committed = view.bucket(bucket);
  if (committed !== undefined) {
    const isAtEnd = scanBucket(committed, after, (bytes, keyStart, keySize, valueSize) => {
      const valueStart = keyStart + keySize;
      const key = latin1(bytes, keyStart, valueStart);
      if (!visitChangesUntil(key)) return false;
      if (key === afterKey || changes.has(key)) return true;
      const value = bytes.subarray(valueStart, valueStart + valueSize);
      return visit(bytes.subarray(keyStart, valueStart), value) !== false;
    });
    if (!isAtEnd) return;
  }
  visitChangesUntil(null);
}

function valueIn(change: Change): Uint8Array | undefined {
  return change.deleted ? undefined : change.bytes.subarray(change.keySize);
}
