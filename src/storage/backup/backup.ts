// Backup files, as written by `etcdctl snapshot save`: the database followed by its SHA-256. A
// database's length is a multiple of 512, so the file length shows whether the hash is present.

import { createHash } from "node:crypto";
import { dirname } from "node:path/posix";
import { byteText } from "../../base/byte-text.ts";
import { crc32c } from "../../base/crc32c.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { shellWord } from "../../base/printable.ts";
import type { Disk, File } from "../../io/io.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { DEFAULT_PAGE_SIZE } from "../bolt/page.ts";
import { checkDiskSpace } from "../disk-space.ts";
import { Bucket, MetaKey, readRevision, TOMBSTONE_KEY_BYTES } from "../schema.ts";
import { DatabaseCorruptedError, Store } from "../store.ts";

const HASH_BYTES = 32;
/** @fixed Part of etcd's snapshot format. */
const DATABASE_ALIGNMENT_BYTES = 512;
const COPY_CHUNK_BYTES = 1024 * 1024;
/** A Set holds at most 2^24 elements, so the keys of a larger database need several. */
const MAX_SET_KEYS = 1 << 23;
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
  const databaseBytes = databaseBytesOf(source);
  if (!hasBackupHash(source) && !options.skipHashCheck) {
    throw new BackupError("snapshot missing hash but --skip-hash-check=false");
  }
  checkDiskSpace(disk, dirname(target), "the restored database", databaseBytes, /* reserved */ 0);
  const file = disk.open(target, { mode: "create" });
  let digest: Uint8Array;
  try {
    digest = hashDatabase(source, (chunk, at) => {
      file.writeBlocking(chunk, at);
      const copiedBytes = at + chunk.length;
      // Sync periodically. Otherwise the final sync would take a long time, while the progress
      // already shows 100%.
      if (copiedBytes % SYNC_EVERY_BYTES === 0) file.syncBlocking();
      options.onCopied?.(copiedBytes, databaseBytes);
    });
    file.syncBlocking();
  } finally {
    file.close();
  }
  const mismatch = options.skipHashCheck ? undefined : findHashMismatch(source, digest);
  if (mismatch !== undefined) throw new BackupError(mismatch);
}

/** Fills a new file. `onWritten` receives its size after each chunk. */
export async function writeChunks(
  file: File,
  chunks: AsyncIterable<Uint8Array>,
  onWritten?: (sizeBytes: number) => void,
): Promise<void> {
  let sizeBytes = 0;
  for await (const chunk of chunks) {
    file.writeBlocking(chunk, sizeBytes);
    sizeBytes += chunk.length;
    onWritten?.(sizeBytes);
  }
}

/** Returns false for a plain copy of a database, and for most truncated files. */
export function hasBackupHash(file: File): boolean {
  return file.sizeBytes() % DATABASE_ALIGNMENT_BYTES === HASH_BYTES;
}

function databaseBytesOf(file: File): number {
  return file.sizeBytes() - (hasBackupHash(file) ? HASH_BYTES : 0);
}

/** Returns the SHA-256 of the database in a backup. A chunk is valid only during `onChunk`. */
function hashDatabase(file: File, onChunk?: (chunk: Uint8Array, at: number) => void): Uint8Array {
  const databaseBytes = databaseBytesOf(file);
  const digest = createHash("sha256");
  const buffer = new Uint8Array(COPY_CHUNK_BYTES);
  for (let at = 0; at < databaseBytes; ) {
    const wanted = Math.min(COPY_CHUNK_BYTES, databaseBytes - at);
    const chunk = buffer.subarray(0, file.read(buffer.subarray(0, wanted), at));
    digest.update(chunk);
    onChunk?.(chunk, at);
    at += chunk.length;
  }
  return digest.digest();
}

/** Returns etcd's error message if the file has a hash, and the database does not match it. */
export function findHashMismatch(file: File, digest?: Uint8Array): string | undefined {
  if (!hasBackupHash(file)) return undefined;
  const actual = digest ?? hashDatabase(file);
  const expected = new Uint8Array(HASH_BYTES);
  file.read(expected, databaseBytesOf(file));
  if (Buffer.compare(expected, actual) === 0) return undefined;
  return `expected sha256 [${expected.join(" ")}], got [${actual.join(" ")}]`;
}

/**
 * Verifies a database that no SHA-256 vouches for: its pages, and the checksums that it has if
 * Quorate wrote it. `path` is the name under which the user knows it.
 * @throws BackupError
 */
export function verifyDatabase(file: File, path: string): void {
  let problem: string | undefined;
  try {
    [problem] = new Store(file, /* loadsFreelist */ false).checkIntegrity();
  } catch (error) {
    if (!(error instanceof DatabaseCorruptedError)) throw error;
    problem = error.reason;
  }
  if (problem !== undefined)
    throw new BackupError(`${path} is corrupted: ${problem}; ${salvageAdvice(path)}`);
}

export function salvageAdvice(path: string): string {
  return `use another backup, or run "etcdutl recover --snapshot ${shellWord(path)} --output FILE" to save what is left`;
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
  let hash = 0;
  const keys = new LiveKeys();
  const problems = store.checkIntegrity({
    visitBucket(name) {
      hash = crc32c(latin1Bytes(name), 0, name.length, hash);
    },
    visit(bucket, bytes, keyStart, keySize, valueSize) {
      hash = crc32c(bytes, keyStart, keyStart + keySize + valueSize, hash);
      if (bucket === Bucket.key) keys.apply(bytes, keyStart, keySize, valueSize);
    },
  });
  if (problems.length > 0) {
    throw new BackupError(
      `snapshot file integrity check failed. ${problems.length} errors found.\n` +
        problems.join("\n"),
    );
  }
  if (keys.error !== undefined) throw keys.error;
  const version = store.db.view.bucket(Bucket.meta)?.get(MetaKey.storageVersion);
  return {
    hash,
    revision: keys.revision,
    totalKey: keys.count,
    totalSizeBytes: store.db.sizeBytes,
    version: version === undefined ? "" : byteText(version),
  };
}

/** The keys that exist after the records so far. */
class LiveKeys {
  revision = 0;
  /** Why the first malformed record was skipped. A failed integrity check explains it better. */
  error: ProtoError | undefined;
  /** Only the last set gets new keys. */
  readonly #sets = [new KeyedSet<string>()];
  readonly #record = new KeyValueView();

  get count(): number {
    return this.#sets.reduce((sum, { size }) => sum + size, 0);
  }

  /** Applies an entry of the `key` bucket. */
  apply(bytes: Uint8Array, keyStart: number, keySize: number, valueSize: number): void {
    this.revision = readRevision(bytes, keyStart).main;
    const record = this.#record;
    try {
      viewKeyValue(bytes, keyStart + keySize, keyStart + keySize + valueSize, record);
    } catch (error) {
      if (!(error instanceof ProtoError)) throw error;
      this.error ??= error;
      return;
    }
    const key = latin1(bytes, record.keyStart, record.keyEnd);
    const sets = this.#sets;
    let at = 0;
    while (at < sets.length - 1 && !sets[at]!.has(key)) at++;
    if (keySize === TOMBSTONE_KEY_BYTES) sets[at]!.delete(key);
    else if (sets[at]!.add(key).size >= MAX_SET_KEYS && at === sets.length - 1) {
      sets.push(new KeyedSet());
    }
  }
}
