// Backup files, as written by `etcdctl snapshot save`: the database followed by its SHA-256. A
// database's length is a multiple of 512, so the file length shows whether the hash is present.

import { createHash } from "node:crypto";
import { dirname } from "node:path/posix";
import { byteText } from "../../base/byte-text.ts";
import { crc32c } from "../../base/crc32c.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Disk, File } from "../../io/io.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import type { View } from "../bolt/db.ts";
import { DEFAULT_PAGE_SIZE } from "../bolt/page.ts";
import { scanBucket } from "../bolt/scan.ts";
import { checkDiskSpace } from "../disk-space.ts";
import { Bucket, MetaKey, readRevision, TOMBSTONE_KEY_BYTES } from "../schema.ts";
import { Store } from "../store.ts";

const HASH_BYTES = 32;
/** @fixed Part of etcd's snapshot format. */
const DATABASE_ALIGNMENT_BYTES = 512;
const COPY_CHUNK_BYTES = 1024 * 1024;
/** A Set holds at most 2^24 elements, so keys are spread over this number of sets. */
const KEY_SET_COUNT = 64;
const SYNC_EVERY_BYTES = 64 * COPY_CHUNK_BYTES;

/** Thrown for an unusable backup. The messages match etcd's. */
export class BackupError extends Error {
  override readonly name: string = "BackupError";
}

/**
 * Copies the database out of a backup into a new file, durably, and checks it against its hash.
 * @throws BackupError, DiskSpaceError
 */
export function copyBackup(
  disk: Disk,
  source: File,
  target: string,
  options: {
    readonly skipHashCheck: boolean;
    readonly onCopied?: (bytes: number, totalBytes: number) => void;
  },
): void {
  const sizeBytes = source.sizeBytes();
  const hasHash = sizeBytes % DATABASE_ALIGNMENT_BYTES === HASH_BYTES;
  if (!hasHash && !options.skipHashCheck) {
    throw new BackupError("snapshot missing hash but --skip-hash-check=false");
  }
  const databaseBytes = hasHash ? sizeBytes - HASH_BYTES : sizeBytes;
  checkDiskSpace(disk, dirname(target), "the restored database", databaseBytes, /* reserved */ 0);
  const digest = createHash("sha256");
  const file = disk.open(target, { mode: "create" });
  try {
    const buffer = new Uint8Array(COPY_CHUNK_BYTES);
    for (let at = 0; at < databaseBytes; ) {
      const wanted = Math.min(COPY_CHUNK_BYTES, databaseBytes - at);
      const chunk = buffer.subarray(0, source.read(buffer.subarray(0, wanted), at));
      digest.update(chunk);
      file.writeBlocking(chunk, at);
      at += chunk.length;
      // Sync periodically. Otherwise the final sync would take a long time, while the progress
      // already shows 100%.
      if (at % SYNC_EVERY_BYTES === 0) file.syncBlocking();
      options.onCopied?.(at, databaseBytes);
    }
    file.syncBlocking();
  } finally {
    file.close();
  }
  if (!hasHash || options.skipHashCheck) return;
  const expected = new Uint8Array(HASH_BYTES);
  source.read(expected, databaseBytes);
  const actual = digest.digest();
  if (Buffer.compare(expected, actual) === 0) return;
  throw new BackupError(`expected sha256 [${expected.join(" ")}], got [${actual.join(" ")}]`);
}

export interface BackupStatus {
  /** CRC-32C over the whole content. */
  readonly hash: number;
  readonly revision: number;
  /** The number of keys that exist at that revision. The name is from etcd's JSON output. */
  readonly totalKey: number;
  /** The size of the database without unused space at its end. */
  readonly totalSizeBytes: number;
  /** For example "3.7.0"; empty for databases written by etcd before 3.6. */
  readonly version: string;
}

/** Opens a database for reading. @throws BackupError, DatabaseCorruptedError */
export function openDatabase(file: File): Store {
  const sizeBytes = file.sizeBytes();
  // This is the message that bbolt reports for an empty file.
  if (sizeBytes === 0) throw new BackupError(`write ${file.path}: bad file descriptor`);
  if (sizeBytes < 2 * DEFAULT_PAGE_SIZE) throw new BackupError(`file size too small ${sizeBytes}`);
  return new Store(file);
}

/**
 * Computes the output of `etcdutl snapshot status`.
 * @throws BackupError if the integrity check fails
 */
export function backupStatus(store: Store): BackupStatus {
  const problems = store.checkIntegrity();
  if (problems.length > 0) {
    throw new BackupError(
      `snapshot file integrity check failed. ${problems.length} errors found.\n` +
        problems.join("\n"),
    );
  }
  const { view } = store.db;
  const version = view.bucket(Bucket.meta)?.get(MetaKey.storageVersion);
  return {
    hash: hashAll(view),
    ...countKeys(view),
    totalSizeBytes: store.db.sizeBytes,
    version: version === undefined ? "" : byteText(version),
  };
}

function hashAll(view: View): number {
  let crc = 0;
  for (const name of view.bucketNames()) {
    const nameBytes = latin1Bytes(name);
    crc = crc32c(nameBytes, 0, nameBytes.length, crc);
    scanBucket(view.bucket(name)!, /* from */ null, (bytes, keyStart, keySize, valueSize) => {
      crc = crc32c(bytes, keyStart, keyStart + keySize + valueSize, crc);
      return true;
    });
  }
  return crc;
}

function countKeys(view: View): { revision: number; totalKey: number } {
  const keySets = Array.from({ length: KEY_SET_COUNT }, () => new KeyedSet<string>());
  const record = new KeyValueView();
  let revision = 0;
  const bucket = view.bucket(Bucket.key);
  if (bucket === undefined) return { revision, totalKey: 0 };
  scanBucket(bucket, /* from */ null, (bytes, keyStart, keySize, valueSize) => {
    revision = readRevision(bytes, keyStart).main;
    const valueStart = keyStart + keySize;
    viewKeyValue(bytes, valueStart, valueStart + valueSize, record);
    const key = latin1(bytes, record.keyStart, record.keyEnd);
    const keys = keySets[(crc32c(bytes, record.keyStart, record.keyEnd, 0) >>> 0) % KEY_SET_COUNT]!;
    if (keySize === TOMBSTONE_KEY_BYTES) keys.delete(key);
    else keys.add(key);
    return true;
  });
  return { revision, totalKey: keySets.reduce((sum, { size }) => sum + size, 0) };
}
