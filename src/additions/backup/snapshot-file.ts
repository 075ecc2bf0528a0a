// Writes, verifies and compresses the file of a full backup, in the format of `etcdctl snapshot
// save`: the database followed by its SHA-256.
//
// Verification runs inside the member, as bulk jobs (storage/bulk.ts). Restoring the file in a
// child process would be a more literal test, but a second runtime and a second key index count
// against the member's memory limit. Instead, the file is compared with the key index that the
// member already has, which takes a few buffers and one bit per key.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { Clock, Disk, Done, File } from "../../io/io.ts";
import { Condition, finish, runJob, type Task, waitFor, withCleanup } from "../../io/task.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import {
  type CompressedChunk,
  compressJob,
  estimateCompressionJob,
  MEMBER_BYTES,
} from "../../storage/backup/compression.ts";
import { runBulkJob } from "../../storage/bulk.ts";
import { Prefetcher } from "../../storage/prefetcher.ts";
import { readChunksJob } from "../../storage/read-chunks.ts";
import { forEachListedRecord, type RecordList } from "../../storage/record-list.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import { readStoreSummary, Store } from "../../storage/store.ts";
import { listRecordsJob } from "../../storage/verify.ts";

/** Covers both meta pages, whatever the page size. */
const META_PREFETCH_BYTES = 1 << 20;
/**
 * Bounds the dirty pages, which count against a container's memory and delay the WAL's fsyncs.
 * @atLeast 4096 With many fsyncs per page, even a tiny backup takes minutes.
 */
const SYNC_EVERY_BYTES = 16 << 20;
const HASH_BYTES = 32;
/** Each write waits for the event loop, so smaller ones would starve on a saturated member. */
const COMPRESSED_CHUNK_BYTES = 8 * MEMBER_BYTES;
/** Checking this number of keys takes less than 0.5 ms. */
const KEYS_PER_STEP = 4096;
const JOB_LABEL = { operation: "backup verification", peer: null };

/**
 * Writes and syncs a snapshot and its hash to a new file, and returns the file's size in bytes.
 * `beforeWrite` is called with the number of bytes left before each write, and may throw.
 * @throws an I/O error
 */
export function writeSnapshot(
  disk: Disk,
  snapshot: BackendSnapshot,
  {
    path,
    beforeWrite,
  }: { readonly path: string; readonly beforeWrite?: (leftBytes: number) => void },
): Task<number> {
  return writeFile(disk, path, function* (append) {
    const hash = yield* snapshot.readAll((chunk, at) => {
      beforeWrite?.(snapshot.sizeBytes - at);
      return append(chunk);
    });
    yield* append(hash);
  });
}

/** Creates a file with the bytes that `produce` appends, syncs it, and returns its size. */
function* writeFile(
  disk: Disk,
  path: string,
  produce: (append: (bytes: Uint8Array) => Task) => Task,
): Task<number> {
  const file = disk.open(path, { mode: "create" });
  let sizeBytes = 0;
  let syncedBytes = 0;
  // The destination may hang. Cancellation therefore abandons a write, which ends the read of the
  // snapshot and lets its pages be released. Only the closing of the file waits for the write.
  let isWriting = false;
  const idle = new Condition();
  const write = (start: (done: Done) => void): Task<null> =>
    waitFor((resume) => {
      let hasEnded = false;
      start((error) => {
        hasEnded = true;
        isWriting = false;
        resume(error);
        idle.notify();
      });
      isWriting = !hasEnded;
    });
  function* append(bytes: Uint8Array): Task {
    yield* write((done) => file.write(bytes, sizeBytes, done));
    sizeBytes += bytes.length;
    if (sizeBytes - syncedBytes < SYNC_EVERY_BYTES) return;
    yield* write((done) => file.sync(done));
    syncedBytes = sizeBytes;
  }
  function* copy(): Task {
    yield* produce(append);
    yield* write((done) => file.sync(done));
  }
  try {
    yield* withCleanup(
      copy(),
      idle.until(() => !isWriting),
    );
  } finally {
    // This can throw too: a network file system may report that it is full only now.
    file.close();
  }
  return sizeBytes;
}

interface CompressOptions {
  readonly path: string;
  readonly compressedPath: string;
  /**
   * Called before the compressed file is created, with its estimated size. Returns a function that
   * is called before each write, with the share of the work that is done. Both may throw.
   */
  readonly begin: (estimatedBytes: number) => (doneRatio: number) => void;
}

/**
 * Writes and syncs a compressed copy of a file, reads it back, and returns its size in bytes.
 * Returns undefined without creating the copy if the file does not compress well.
 * @throws an I/O error, or an Error if the copy differs from what was written
 */
export function* compressSnapshot(
  { clock, disk }: Pick<VerifyDeps, "clock" | "disk">,
  { path, compressedPath, begin }: CompressOptions,
): Task<number | undefined> {
  const file = disk.open(path, { mode: "read" });
  try {
    const target = bulkTarget(clock, file);
    const sizeBytes = file.sizeBytes();
    const estimatedBytes = yield* runBulkJob(target, estimateCompressionJob, { sizeBytes });
    if (estimatedBytes === undefined) return undefined;
    const beforeWrite = begin(estimatedBytes);
    // A smaller file has at least halved in size, so its output fits in one chunk.
    const buffer = new Uint8Array(
      new SharedArrayBuffer(Math.min(COMPRESSED_CHUNK_BYTES, sizeBytes)),
    );
    let hash: Uint8Array | undefined;
    const compressedBytes = yield* writeFile(disk, compressedPath, function* (append) {
      const onMessage = ({ lengthBytes, inputPosition }: CompressedChunk): Task => {
        beforeWrite(inputPosition / sizeBytes);
        return append(buffer.subarray(0, lengthBytes));
      };
      hash = yield* runBulkJob(target, compressJob, { sizeBytes, buffer }, { onMessage });
    });
    yield* verifyCopy(clock, disk.open(compressedPath, { mode: "read" }), hash!);
    return compressedBytes;
  } finally {
    file.close();
  }
}

/** Closes `file`. @throws Error unless it has this SHA-256 */
function* verifyCopy(clock: Clock, file: File, expected: Uint8Array): Task {
  try {
    const args = { sizeBytes: file.sizeBytes() };
    const hash = yield* runBulkJob(bulkTarget(clock, file), readChunksJob, args);
    if (Buffer.compare(hash, expected) !== 0) {
      throw new Error("the compressed file differs from what was written");
    }
  } finally {
    file.close();
  }
}

function bulkTarget({ jobs }: Clock, file: File) {
  return { file, prefetcher: new Prefetcher(file, file.prefetch.bind(file)), queue: jobs.internal };
}

/** The state of the member when the snapshot was taken. */
interface Expected {
  readonly appliedIndex: number;
  readonly revision: number;
}

interface VerifyDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly mvcc: Mvcc;
}

/**
 * Reads back a backup of this member's database, and checks:
 * - its SHA-256, as a restore does;
 * - the structure of all pages, and the checksums of all buckets (storage/verify.ts);
 * - its applied index and revision;
 * - that it has the current record of every key that has not changed since the snapshot.
 *
 * @throws Error that describes the first problem
 */
export function* verifySnapshot(deps: VerifyDeps, path: string, expected: Expected): Task {
  const file = deps.disk.open(path, { mode: "read" });
  let store: Store | undefined;
  try {
    yield* verifyHash(deps.clock, file);
    // Opening reads the meta pages synchronously.
    yield* finish<void>((resume) => file.prefetch(0, META_PREFETCH_BYTES, resume));
    store = new Store(file, /* loadsFreelist */ false);
  } finally {
    if (store === undefined) file.close();
  }
  const close = finish<void>((resume) => store.closeWhenUnused(resume));
  yield* withCleanup(verifyContent(deps, store, expected), close);
}

function* verifyHash(clock: Clock, file: File): Task {
  const sizeBytes = Math.max(0, file.sizeBytes() - HASH_BYTES);
  const hash = yield* runBulkJob(bulkTarget(clock, file), readChunksJob, { sizeBytes });
  const stored = Buffer.alloc(HASH_BYTES);
  yield* finish<void>((resume) => file.prefetch(sizeBytes, HASH_BYTES, resume));
  file.read(stored, sizeBytes);
  if (!stored.equals(hash)) throw new Error("the file does not match its SHA-256");
}

function* verifyContent({ clock, mvcc }: VerifyDeps, store: Store, expected: Expected): Task {
  const keys = new LiveKeyCheck(mvcc, expected.revision);
  yield* store.runBulk(clock.jobs.internal, listRecordsJob, {}, { reply: keys.visit });
  const { appliedIndex, lastRevision } = readStoreSummary(store);
  // A compaction may have removed the newest record, if that was a tombstone.
  const compacted = store.db.view.bucket(Bucket.meta)?.get(MetaKey.scheduledCompactRev);
  const revision = Math.max(1, lastRevision, compacted ? readRevision(compacted).main : 0);
  if (revision !== expected.revision || appliedIndex !== expected.appliedIndex) {
    throw new Error(
      `the file has revision ${revision} at index ${appliedIndex}, but the member had ` +
        `revision ${expected.revision} at index ${expected.appliedIndex}`,
    );
  }
  yield* runJob(clock.jobs.internal, keys.checkAll(), JOB_LABEL);
}

/**
 * Checks a backup's records against the member's key index, which keeps changing meanwhile. Keys
 * that were written after the backup's revision are skipped. Checking them too would require
 * blocking compaction for as long as the backup destination takes to respond.
 */
class LiveKeyCheck {
  readonly #mvcc: Mvcc;
  readonly #revision: number;
  /** One bit per slot (a key's ID in the index), set if the backup has the key's newest record. */
  readonly #isFound: Uint8Array;

  constructor(mvcc: Mvcc, revision: number) {
    this.#mvcc = mvcc;
    this.#revision = revision;
    this.#isFound = new Uint8Array(Math.ceil(mvcc.spaceUsage.slotCount / 8));
  }

  /** Must be called for all records of the backup. */
  readonly visit = (list: RecordList): void => {
    const { index, checksums } = this.#mvcc;
    forEachListedRecord(list, (main, _sub, keyStart, keyEnd, checksum) => {
      const slot = index.find(list.keys, keyStart, keyEnd);
      if (slot < 0 || index.history.modRevision(slot) !== main) return;
      if (checksum === checksums.at(slot)) this.#isFound[slot >>> 3]! |= 1 << (slot & 7);
    });
  };

  /** @throws Error if the backup lacks a record */
  *checkAll(): Steps {
    const slots = new Uint32Array(KEYS_PER_STEP);
    let nextKey = "";
    for (;;) {
      const { index } = this.#mvcc;
      const count = index.collectLive(nextKey, undefined, slots, KEYS_PER_STEP);
      for (const slot of slots.subarray(0, count)) {
        const revision = index.history.modRevision(slot);
        if (revision > this.#revision || this.#isFound[slot >>> 3]! & (1 << (slot & 7))) continue;
        throw new Error(
          `the record at revision ${revision} is missing or differs from the member's`,
        );
      }
      if (count < KEYS_PER_STEP) return;
      nextKey = `${index.keyOf(slots[count - 1]!)}\0`;
      yield STEP_US;
    }
  }
}
