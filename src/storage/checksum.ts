// Content checksums for a file format that has none.
//
// bbolt checksums only its meta pages, so a flipped bit in a value is indistinguishable from data.
// We cannot add a field to its pages without breaking etcd. Instead, every commit stores the sum
// (mod 2^32) of the CRC-32s of all bucket entries (key-value pairs) as an ordinary key in the
// `meta` bucket. The sum does not depend on order or page layout, so it survives defragmentation,
// and a commit can update it using only the entries that the commit adds and removes. The sum also
// travels with the file: a snapshot or a backup can be verified without access to the member that
// wrote it (verify.ts).
//
// There are two sums. `records` covers the `key` bucket, including history. `metadata` covers all
// other buckets, which startup reads anyway and therefore verifies before it uses them.
//
// etcd changes the file without updating the sums, and a stale sum must never be taken for
// corruption. So a commit that stores the sums also sets the root bucket's sequence number, which
// bbolt does not use, to the commit's transaction ID. The sums are valid only while the two numbers
// are equal: a commit by etcd advances only the transaction ID, and a defragmentation by etcd
// resets the sequence number. Both numbers are in the checksummed meta page.

import { CorruptionError } from "../base/corruption-error.ts";
import { crc32 } from "../base/crc32.ts";
import { latin1 } from "../base/latin1.ts";
import type { View } from "./bolt/db.ts";
import type { Meta } from "./bolt/meta.ts";
import { viewOf } from "./bolt/page.ts";
import { ReusedMemory, scanBucket } from "./bolt/scan.ts";
import type { Tx } from "./bolt/tx.ts";
import { ALL_BUCKETS, Bucket, MetaKey, readRevision, TOMBSTONE_KEY_BYTES } from "./schema.ts";

/** Sums of entry checksums, as signed 32-bit integers. */
export interface Checksums {
  records: number;
  metadata: number;
}

const ENCODED_BYTES = 8;
const CHECKSUMS_KEY = latin1(MetaKey.checksums);

/**
 * Returns the checksum of a record in the `key` bucket, as a signed 32-bit integer.
 * `bytes[start, end)` is the encoded KeyValue. The revision seeds the CRC, so callers need not have
 * the bucket key next to the value.
 */
export function recordChecksum(
  main: number,
  sub: number,
  tombstone: boolean,
  bytes: Uint8Array,
  start: number,
  end: number,
): number {
  // The factors are odd, so that changing any one input changes the seed.
  const seed =
    Math.imul(main, 0x9e3779b1) +
    Math.imul(main / 2 ** 32, 0x85ebca6b) +
    Math.imul(sub, 0xc2b2ae35) +
    Math.imul(sub / 2 ** 32, 0x27d4eb2f) +
    (tombstone ? 1 : 0);
  return crc32(bytes, start, end, seed | 0) | 0;
}

/**
 * Verifies a record that is not a tombstone against the checksum that the key index has for it.
 * Every read of a value ends here. @throws CorruptionError
 */
export function verifyRecord(
  main: number,
  sub: number,
  checksum: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  if (recordChecksum(main, sub, /* tombstone */ false, bytes, start, end) === checksum) return;
  throw new CorruptionError(`checksum mismatch in revision ${main}.${sub}`);
}

/**
 * Adds an entry to the sums, or subtracts it if `sign` is -1. The key is at `keyStart`, directly
 * followed by the value. @throws CorruptionError if a key of the `key` bucket is not a revision
 */
export function addEntry(
  sums: Checksums,
  sign: 1 | -1,
  bucket: string,
  bytes: Uint8Array,
  keyStart: number,
  keySize: number,
  valueSize: number,
): void {
  const start = keyStart + keySize;
  const end = start + valueSize;
  if (bucket === Bucket.key) {
    const { main, sub } = readRevision(bytes, keyStart);
    const checksum = recordChecksum(main, sub, keySize === TOMBSTONE_KEY_BYTES, bytes, start, end);
    sums.records = (sums.records + sign * checksum) | 0;
  } else if (bucket !== Bucket.meta || latin1(bytes, keyStart, start) !== CHECKSUMS_KEY) {
    // The entry that stores the sums is excluded. The bucket name and the key size seed the CRC.
    const name = Buffer.from(bucket);
    const checksum = crc32(bytes, keyStart, end, crc32(name, 0, name.length, keySize));
    sums.metadata = (sums.metadata + sign * checksum) | 0;
  }
}

/** Computes the `metadata` sum by reading every bucket except `key`. @throws CorruptionError */
function metadataChecksum(view: View): number {
  const sums = { records: 0, metadata: 0 };
  const memory = new ReusedMemory();
  for (const name of view.bucketNames()) {
    if (name === Bucket.key) continue;
    const bucket = view.bucket(name);
    if (bucket === undefined)
      throw new CorruptionError(`bucket ${JSON.stringify(name)} is unreadable`);
    const visit = (bytes: Uint8Array, keyStart: number, keySize: number, valueSize: number) => {
      addEntry(sums, /* sign */ 1, name, bytes, keyStart, keySize, valueSize);
      return true;
    };
    scanBucket(bucket, /* from */ null, visit, memory);
  }
  return sums.metadata;
}

/** Reports whether the commit that produced this state stored up-to-date sums. */
export function hasChecksums({ meta }: View): boolean {
  return meta.sequence === meta.txid && meta.txid > 0;
}

/**
 * Returns the second of bbolt's two meta pages for a copy of the database. The page describes the
 * same state under the previous transaction ID. Its sequence number is adjusted so that
 * `hasChecksums` gives the same result for both pages.
 */
export function fallbackMeta(view: View): Meta {
  const txid = view.meta.txid - 1;
  return { ...view.meta, txid, sequence: hasChecksums(view) ? txid : 0 };
}

/**
 * Returns the stored sums, or undefined if another program wrote the file last.
 * @throws CorruptionError
 */
export function storedChecksums(view: View): Checksums | undefined {
  if (!hasChecksums(view)) return undefined;
  // Quorate's commits create all buckets. The loss of an empty bucket would not change the sums.
  const missing = ALL_BUCKETS.find((name) => view.bucket(name) === undefined);
  if (missing !== undefined) throw new CorruptionError(`bucket ${missing} is missing`);
  const bytes = view.bucket(Bucket.meta)?.get(MetaKey.checksums);
  if (bytes?.length !== ENCODED_BYTES) throw new CorruptionError("its checksums are missing");
  return { records: viewOf(bytes).getInt32(0), metadata: viewOf(bytes).getInt32(4) };
}

function encodeChecksums({ records, metadata }: Checksums): Uint8Array {
  const bytes = new Uint8Array(ENCODED_BYTES);
  viewOf(bytes).setInt32(0, records);
  viewOf(bytes).setInt32(4, metadata);
  return bytes;
}

/** @throws CorruptionError if the computed sum differs from the stored one */
export function expectChecksum(kind: keyof Checksums, stored: number, computed: number): void {
  if (stored === computed) return;
  const what = kind === "records" ? "keys and values" : "leases, users, members or other metadata";
  throw new CorruptionError(
    `checksum mismatch in ${what}: stored ${checksumText(stored)}, computed ${checksumText(computed)}`,
  );
}

/** Formats a checksum as eight hexadecimal digits. */
export function checksumText(checksum: number): string {
  return (checksum >>> 0).toString(16).padStart(8, "0");
}

/**
 * The sums of an open database, kept up to date from commit to commit. If another program wrote the
 * file last, the `records` sum is unknown and commits store no sums. Changes to that sum are still
 * tracked, relative to an arbitrary starting value, so that the current sum can be derived once a
 * full scan has computed the true sum of an earlier state (see `setSumIfUnknown`).
 */
export class RunningChecksums {
  /** False while `records` is relative to an arbitrary starting value. */
  isKnown: boolean;
  /** The `records` sum of the last committed state. */
  records: number;
  #metadata: number;
  /** The amounts by which the commit in progress changes the sums. */
  #pending: Checksums = { records: 0, metadata: 0 };

  /** Verifies the `metadata` sum of `view`. @throws CorruptionError */
  constructor(view: View, hasNoRecords: boolean) {
    const stored = storedChecksums(view);
    this.#metadata = metadataChecksum(view);
    if (stored !== undefined) expectChecksum("metadata", stored.metadata, this.#metadata);
    this.isKnown = stored !== undefined || hasNoRecords;
    this.records = stored?.records ?? 0;
  }

  /** Stores the sums in a transaction whose entries change them by `delta`. */
  writeTo(tx: Tx, delta: Checksums): void {
    this.#pending = delta;
    if (!this.isKnown) return;
    const value = encodeChecksums(this.#withPending());
    const entry = Buffer.concat([MetaKey.checksums, value]);
    tx.bucket(Bucket.meta).put(entry, 0, MetaKey.checksums.length, value.length);
    tx.sequence = tx.txid;
  }

  /** Called when the transaction passed to `writeTo` has become the last committed state. */
  onCommitted(): void {
    ({ records: this.records, metadata: this.#metadata } = this.#withPending());
  }

  /**
   * Makes the `records` sum known, given the true sum of an earlier state. `computed` is that true
   * sum, from a full scan. `relative` is the value that `records` had in the same state.
   */
  setSumIfUnknown(relative: number, computed: number): void {
    if (this.isKnown) return;
    this.records = (this.records + computed - relative) | 0;
    this.isKnown = true;
  }

  #withPending(): Checksums {
    return {
      records: (this.records + this.#pending.records) | 0,
      metadata: (this.#metadata + this.#pending.metadata) | 0,
    };
  }
}
