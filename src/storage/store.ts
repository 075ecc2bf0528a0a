// An open database file: its lock, its length and its bbolt structures (`Db`). Readers pin the
// store, so a file that has been replaced stays open until the last reader has finished.

import { basename, dirname } from "node:path/posix";
import { assert } from "../base/assert.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { Job, STEP_US, type Steps } from "../base/job.ts";
import { UnusableDataError } from "../base/unusable-data-error.ts";
import type { Clock, Disk, File } from "../io/io.ts";
import type { JobQueue } from "../io/job-queue.ts";
import { finish, type Task } from "../io/task.ts";
import type { CheckOptions } from "./bolt/check.ts";
import { Db, emptyFile, type View } from "./bolt/db.ts";
import type { Span } from "./bolt/free-pages.ts";
import type { Meta } from "./bolt/meta.ts";
import { decodeMeta, FREELIST_ABSENT } from "./bolt/meta.ts";
import { checkedNextDepth, DEFAULT_PAGE_SIZE } from "./bolt/page.ts";
import { type BulkJob, type BulkOptions, runBulkJob } from "./bulk.ts";
import { PositionedReader } from "./positioned-reader.ts";
import { Prefetcher } from "./prefetcher.ts";
import { ALL_BUCKETS, Bucket, MetaKey, readRevision, readUint64, uint64Bytes } from "./schema.ts";
import { verifySteps } from "./verify.ts";

/**
 * The amount by which the file grows (bbolt's AllocSize). A file smaller than this doubles in size
 * instead.
 * @atLeast 512 A file whose size is not a multiple of 512 is taken for a backup with a checksum.
 */
const GROWTH_BYTES = 16 << 20;
/**
 * The least disk space that `refillReserve` keeps allocated after the last page. It lets the member
 * continue when another program fills the disk (server/admission/budgets.ts).
 * @atLeast 262_144 Half of it must hold the pages of a commit, which tests do not shrink.
 */
export const MIN_RESERVE_BYTES: number = 16 << 20;
const MIN_FILE_BYTES = 32 << 10;
/**
 * Bytes truncated per step. This is bounded because the next commit waits for the truncation.
 * @atLeast 4096 Smaller steps would take minutes to free a few pages.
 */
const TRUNCATE_STEP_BYTES = 16 << 20;
/** @fixed Part of bbolt's file format. */
const INITIAL_PAGES = 4;

/** Thrown when another process has the database open; the caller may retry. */
export class DatabaseLockedError extends Error {
  override name = "DatabaseLockedError";
}

/** Thrown for a corrupted database. The message includes the file, the location and the remedy. */
export class DatabaseCorruptedError extends UnusableDataError {
  override readonly name: string = "DatabaseCorruptedError";
  readonly reason: string;

  constructor(path: string, reason: string) {
    super(`the database ${path} is corrupted: ${reason}`);
    this.reason = reason;
  }
}

interface StoreOptions {
  readonly disk: Disk;
  readonly path: string;
  /**
   * Opening a file normally waits for the freelist scan, which rebuilds the list of free pages.
   * That can be slow, because with large values the scan reads the whole file. A file of at least
   * this size may be opened without waiting, in which case the caller must run
   * `Store.scanFreelistInBackground`.
   */
  readonly backgroundScanMinBytes?: number | undefined;
  /**
   * Called during the freelist scan with the fraction of the file read so far. If it returns false,
   * opening completes early, and the caller must run `Store.scanFreelistInBackground` and should
   * call `Backend.setSizeInUseEstimate`.
   */
  readonly shouldWaitForScan?: (progress: number) => boolean;
}

export class Store {
  readonly file: File;
  readonly prefetcher: Prefetcher;
  readonly db: Db;
  readonly positioned: PositionedReader;
  /** The freelist scan, which `openStoreSteps` starts and `scanFreelistInBackground` may finish. */
  readonly freelistScan: Generator<Span, void>;
  /** True if the disk lacked the space for the last `refillReserve`. */
  isRefillRefused = false;
  #fileSizeBytes: number;
  /** The file position at which the reserve ends, as far as this process has allocated it. */
  #reserveEndBytes = 0;
  #pinCount = 0;
  #prefetchCount = 0;
  #isClosing = false;
  #afterPrefetches: (() => void) | undefined;
  /** The state that the background freelist scan has pinned. */
  #scannedView: View | undefined;

  /**
   * If `loadsFreelist` is false, a caller that writes to the store must run `freelistScan`. Writes
   * can start before the scan has finished (see `scanFreelistInBackground`).
   * @throws DatabaseCorruptedError
   */
  constructor(file: File, loadsFreelist = true) {
    this.file = file;
    this.prefetcher = new Prefetcher(file, this.prefetch);
    this.db = withCorruptionContext(file, () => new Db(this.prefetcher, loadsFreelist));
    this.positioned = new PositionedReader(file);
    this.db.observer = this.positioned.positions;
    this.freelistScan = this.db.loadFreelist();
    this.#fileSizeBytes = file.sizeBytes();
  }

  /** Finishes the freelist scan while the file is in use. Stops early if the store is closing. */
  scanFreelistInBackground(clock: Clock, done: (error: Error | null) => void): void {
    const { pageSize } = this.db;
    this.#scannedView = this.pin();
    const { freelistScan } = this;
    const step = (): void => {
      let error: Error | null = null;
      try {
        const next = this.#isClosing ? undefined : freelistScan.next();
        if (next?.done === false) {
          const { start, count } = next.value;
          const scheduleStep = (): void => clock.jobs.internal.enqueue(step);
          this.prefetch(start * pageSize, count * pageSize, scheduleStep);
          return;
        }
      } catch (caught) {
        error = caught as Error;
      }
      this.#unpinScannedView();
      done(error);
    };
    clock.jobs.internal.enqueue(step);
  }

  #unpinScannedView(): void {
    if (this.#scannedView !== undefined) this.unpin(this.#scannedView);
    this.#scannedView = undefined;
  }

  /** Loads a range into the OS page cache on the thread pool. The file stays open until `done`. */
  readonly prefetch = (position: number, lengthBytes: number, done: () => void): void => {
    this.#prefetchCount++;
    this.file.prefetch(position, lengthBytes, () => {
      done();
      if (--this.#prefetchCount > 0) return;
      this.#closeIfUnused();
      const task = this.#afterPrefetches;
      this.#afterPrefetches = undefined;
      task?.();
    });
  };

  /** The file length as last set by this process. */
  get fileSizeBytes(): number {
    return this.#fileSizeBytes;
  }

  get pinCount(): number {
    return this.#pinCount;
  }

  /** Grows the file to hold `pageCount` pages, plus headroom. */
  growTo(pageCount: number): void {
    // As in bbolt, the file holds at least one page more than is allocated.
    const neededBytes = (pageCount + 1) * this.db.pageSize;
    if (neededBytes <= this.#fileSizeBytes) return;
    this.#fileSizeBytes = fileLengthFor(neededBytes);
    this.file.truncate(this.#fileSizeBytes);
  }

  /** Reports whether the reserve is complete in a file of `pageCount` pages. */
  hasReserve(pageCount: number): boolean {
    return pageCount * this.db.pageSize + MIN_RESERVE_BYTES <= this.#reserveEndBytes;
  }

  /**
   * Allocates up to twice the reserve if it is incomplete, so that few commits make system calls.
   * It proceeds in steps, because some file systems grant either all of a request or nothing.
   */
  refillReserve(pageCount: number): void {
    if (!this.hasReserve(pageCount)) {
      const usedBytes = pageCount * this.db.pageSize;
      const stepBytes = MIN_RESERVE_BYTES / 4;
      let endBytes = Math.max(usedBytes, this.#reserveEndBytes);
      while (endBytes < usedBytes + 2 * MIN_RESERVE_BYTES && this.file.reserve(endBytes, stepBytes))
        endBytes += stepBytes;
      this.#reserveEndBytes = endBytes;
    }
    this.isRefillRefused = !this.hasReserve(pageCount);
  }

  /**
   * Truncates up to `TRUNCATE_STEP_BYTES` of unused space from the end of the file, then calls
   * `done`. Returns false and does not call `done` if there is little unused space or `isAllowed`
   * returns false. This method must not be called during a commit.
   *
   * With `keepsReserve`, even a small file keeps `MIN_RESERVE_BYTES` of the blocks that it has,
   * because another program could take them before the reserve is refilled.
   */
  truncateStep(keepsReserve: boolean, isAllowed: () => boolean, done: () => void): boolean {
    const neededBytes = (this.db.neededPageCount + 1) * this.db.pageSize;
    const lengthBytes = keepsReserve ? neededBytes + MIN_RESERVE_BYTES : fileLengthFor(neededBytes);
    const excessBytes = this.#fileSizeBytes - lengthBytes;
    // Keep up to one growth increment of unused space. Otherwise the file would have to grow again
    // soon after the truncation.
    if (excessBytes <= Math.min(lengthBytes, GROWTH_BYTES) || !isAllowed()) return false;
    this.#fileSizeBytes -= Math.min(excessBytes, TRUNCATE_STEP_BYTES);
    this.#reserveEndBytes = Math.min(this.#reserveEndBytes, this.#fileSizeBytes);
    // Ignore errors, because they only leave the file longer than necessary.
    this.file.truncateGradually(this.#fileSizeBytes, () => done());
    return true;
  }

  /**
   * Pins the last committed state as soon as the task starts, and runs a bulk job on it. The job
   * uses `queue` if it runs inline.
   * @throws CorruptionError, an I/O error, or an Error if the worker thread has crashed
   */
  *runBulk<Args, Result, Message extends object = never, Reply = void>(
    queue: JobQueue,
    job: BulkJob<Args & { readonly meta: Meta }, Result, Message, Reply>,
    args: Args,
    options?: BulkOptions<Message, Reply>,
  ): Task<Result> {
    const target = { file: this.file, prefetcher: this.prefetcher, queue };
    const view = this.pin();
    try {
      return yield* runBulkJob(target, job, { ...args, meta: view.meta }, options);
    } finally {
      this.unpin(view);
    }
  }

  pin(): View {
    this.#pinCount++;
    return this.db.pin();
  }

  unpin(view: View): void {
    assert(this.#pinCount > 0, "store unpinned more often than pinned", this.file.path);
    this.#pinCount--;
    this.db.unpin(view);
    this.#closeIfUnused();
  }

  /**
   * Closes the file once the last reader has finished. No write may be in flight. Calls `done` when
   * no prefetch is in flight, at which point only pins can keep the file open and locked.
   */
  closeWhenUnused(done?: () => void): void {
    // Release the freelist scan's pin now, because it would keep the file locked. The caller has no
    // way to wait for that pin, and may reopen the file as soon as `done` is called.
    this.#unpinScannedView();
    this.#isClosing = true;
    this.#closeIfUnused();
    if (this.#prefetchCount > 0) this.#afterPrefetches = done;
    else done?.();
  }

  /** Closes the file, which must not be pinned, and waits until its lock is released. */
  *close(): Task {
    assert(this.#pinCount === 0, "store closed while it is pinned", this.#pinCount);
    yield* finish((resume) => this.closeWhenUnused(() => resume(null)));
  }

  #closeIfUnused(): void {
    if (this.#isClosing && this.#pinCount + this.#prefetchCount === 0) this.file.close();
  }

  /**
   * Returns what `bbolt check` would report for the last commit, and any malformed value or
   * checksum mismatch. It blocks until the whole file is read, so it must not run while serving.
   */
  checkIntegrity(visitor: Pick<CheckOptions, "visit" | "visitBucket"> = {}): string[] {
    const { freelist, view } = this.db;
    const free: Span[] = [];
    freelist.forEachUnused((start, count) => free.push({ start, count }));
    const freeSpans = freelist.isComplete ? free : undefined;
    return Job.runSync(verifySteps(this.file, view, { ...visitor, free: freeSpans })).problems;
  }
}

/** Returns the file length to allocate for `neededBytes` of pages. */
function fileLengthFor(neededBytes: number): number {
  if (neededBytes >= GROWTH_BYTES) return neededBytes + GROWTH_BYTES;
  let lengthBytes = MIN_FILE_BYTES;
  while (lengthBytes < neededBytes) lengthBytes *= 2;
  return lengthBytes;
}

/** Checks that no other process has the database open. @throws DatabaseLockedError */
export function checkUnlocked(disk: Disk, path: string): void {
  if (!disk.exists(path)) return;
  const file = disk.open(path, { mode: "write" });
  try {
    lock(file, path);
  } finally {
    file.close();
  }
}

function lock(file: File, path: string): void {
  if (file.tryLock("exclusive")) return;
  throw new DatabaseLockedError(`cannot lock ${path}: another process has it open`);
}

/**
 * Opens and locks the database, or creates an empty one. Ending it early with `return` closes the
 * file.
 * @throws DatabaseLockedError, DatabaseCorruptedError, or an I/O error
 */
export function* openStoreSteps(options: StoreOptions): Steps<Store> {
  const store = openWithoutFreelist(options);
  let isOpened = false;
  try {
    isOpened = withCorruptionContext(store.file, () => prepareBackgroundScan(store, options));
    if (isOpened) return store;
    let readCount = 0;
    for (;;) {
      const { done, value } = withCorruptionContext(store.file, () => store.freelistScan.next());
      if (done === true) break;
      readCount += value.count;
      const progress = Math.min(1, readCount / store.db.view.meta.pageCount);
      if (options.shouldWaitForScan?.(progress) === false) break;
      yield STEP_US;
    }
    isOpened = true;
    return store;
  } finally {
    if (!isOpened) store.file.close();
  }
}

/** Opens the database without loading its freelist, which is enough for reading. */
export function openWithoutFreelist({ disk, path }: StoreOptions): Store {
  const exists = disk.exists(path);
  const file = disk.open(path, { mode: exists ? "write" : "create" });
  try {
    lock(file, path);
    if (isUninitialized(file)) writeEmpty(file);
    // Sync existing files too. A killed process may have left its last commit only in the OS page
    // cache, and it must be durable before we rely on it.
    file.syncBlocking();
    disk.syncDirectory(dirname(path));
    return new Store(file, /* loadsFreelist */ false);
  } catch (error) {
    file.close();
    throw error;
  }
}

/**
 * Returns true if the freelist scan can run in the background, in which case it also gives the
 * freelist an estimate of the number of free pages. The quota check needs that number before the
 * scan has finished, so the last commit must have stored it (`CommitHint`).
 */
function prepareBackgroundScan(
  { db }: Store,
  { backgroundScanMinBytes = Infinity }: StoreOptions,
): boolean {
  const hasStoredFreelist = db.view.meta.freelist !== FREELIST_ABSENT;
  const hint = readCommitHint(db);
  if (hasStoredFreelist || db.sizeBytes < backgroundScanMinBytes || hint === undefined)
    return false;
  db.freelist.setFreePageEstimate(hint.freePageCount);
  return true;
}

/** Creates a file for a copy of the database. It is locked now and stays locked when renamed. */
export function createStore(options: StoreOptions): Store {
  const file = options.disk.open(options.path, { mode: "create" });
  try {
    lock(file, options.path);
    file.writeBlocking(emptyFile(), 0);
    return new Store(file);
  } catch (error) {
    file.close();
    throw error;
  }
}

/** Removes the temporary copies left by an interrupted defragmentation, and returns their names. */
export function removeUnfinishedCopies(disk: Disk, path: string): string[] {
  const directory = dirname(path);
  const prefix = `${basename(path)}.tmp`;
  const names = disk.list(directory).filter((name) => name.startsWith(prefix));
  for (const name of names) disk.remove(`${directory}/${name}`);
  return names;
}

/**
 * Initializes an empty database. Writes the data pages, then meta page 1, then meta page 0, syncing
 * after each. An interrupted initialization therefore leaves either a valid meta page or an
 * all-zero first page.
 */
function writeEmpty(file: File): void {
  const bytes = emptyFile();
  file.truncate(0);
  for (const [first, end] of [
    [2, INITIAL_PAGES],
    [1, 2],
    [0, 1],
  ] as const) {
    const position = first * DEFAULT_PAGE_SIZE;
    file.writeBlocking(bytes.subarray(position, end * DEFAULT_PAGE_SIZE), position);
    file.syncBlocking();
  }
}

/**
 * Reports whether the file is new or its initialization was interrupted. A file with any commit is
 * longer than the initial size.
 */
function isUninitialized(file: File): boolean {
  const sizeBytes = file.sizeBytes();
  if (sizeBytes > INITIAL_PAGES * DEFAULT_PAGE_SIZE) return false;
  const bytes = new Uint8Array(sizeBytes);
  file.read(bytes, 0);
  const isFirstPageEmpty = bytes.subarray(0, DEFAULT_PAGE_SIZE).every((byte) => byte === 0);
  // `decodeMeta` returns a string if the page, here meta page 1, is invalid.
  return isFirstPageEmpty && typeof decodeMeta(bytes, DEFAULT_PAGE_SIZE) === "string";
}

/** Runs `read`, and adds the file name and a remedy to any corruption error. */
function withCorruptionContext<Result>(file: File, read: () => Result): Result {
  try {
    return read();
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error;
    throw new DatabaseCorruptedError(file.path, error.message);
  }
}

// A summary of a database's contents, read when it is opened.

interface StoreSummary {
  /**
   * The buckets of etcd's schema that the file lacks. A newly created bbolt file lacks them,
   * whereas a database that a member has written has all of them.
   */
  readonly missingBuckets: readonly string[];
  /** The index and term of the last applied entry, or 0 if they are not recorded. */
  readonly appliedIndex: number;
  readonly term: number;
  /** The newest revision in bucket `key`. */
  readonly lastRevision: number;
  /**
   * The ID of the checkpoint (a saved copy of the in-memory key index) that matches this database,
   * or 0. See `Backend.checkpointId`.
   */
  readonly checkpointId: number;
  /** See `Backend.liveChecksum`. */
  readonly liveChecksum: number;
  /** See `Backend.requestId`. */
  readonly requestId: number;
}

export function readStoreSummary(store: Store): StoreSummary {
  const { view } = store.db;
  const meta = view.bucket(Bucket.meta);
  const numberAt = (key: Uint8Array) => readUint64(meta?.get(key) ?? new Uint8Array(8));
  return {
    missingBuckets: ALL_BUCKETS.filter((name) => view.bucket(name) === undefined),
    appliedIndex: numberAt(MetaKey.consistentIndex),
    term: numberAt(MetaKey.term),
    lastRevision: readLastMainRevision(store),
    checkpointId: readCommitHint(store.db)?.checkpointId ?? 0,
    liveChecksum: readCommitHint(store.db)?.liveChecksum ?? 0,
    requestId: requestIdIn(meta?.get(MetaKey.commitHint), numberAt(MetaKey.consistentIndex)),
  };
}

/**
 * Returns the database's consistent index, or 0 if it is not recorded.
 * @throws DatabaseCorruptedError, DatabaseLockedError
 */
export function readAppliedIndex(options: StoreOptions): number {
  const store = openWithoutFreelist(options);
  try {
    return readStoreSummary(store).appliedIndex;
  } finally {
    store.closeWhenUnused();
  }
}

function readLastMainRevision(store: Store): number {
  let page = store.db.view.bucket(Bucket.key)?.rootPage();
  for (let depth = 0; page !== undefined && !page.isLeaf; depth = checkedNextDepth(depth)) {
    page = store.db.cache.page(page.child(page.count - 1));
  }
  if (page === undefined || page.count === 0) return 0;
  return readRevision(page.bytes, page.keyStart(page.count - 1)).main;
}

// Every commit stores hints that speed up the next startup. etcd does not update them, so they are
// valid only if their txid matches the meta page's. etcd's defragmentation resets the txid, which
// can then reach the same value again, so the applied index must match too.

interface CommitHint extends Pick<StoreSummary, "checkpointId" | "liveChecksum" | "requestId"> {
  readonly txid: number;
  /** The number of free pages as of the previous commit, or 0 if it was unknown. */
  readonly freePageCount: number;
  readonly appliedIndex: number;
}

const HINT_FIELDS = [
  "checkpointId",
  "txid",
  "freePageCount",
  "appliedIndex",
  "liveChecksum",
  "requestId",
] as const;
const HINT_FIELD_BYTES = 8;

export function encodeCommitHint(hint: CommitHint): Uint8Array {
  return Buffer.concat(HINT_FIELDS.map((field) => uint64Bytes(hint[field])));
}

/** Returns a field of the hint of Quorate's last commit, even if that is outdated. */
export function readHintField(view: View, field: keyof CommitHint): number | undefined {
  const bytes = view.bucket(Bucket.meta)?.get(MetaKey.commitHint);
  const at = HINT_FIELDS.indexOf(field) * HINT_FIELD_BYTES;
  return bytes && at < bytes.length ? readUint64(bytes, at) : undefined;
}

function decodeCommitHint(bytes: Uint8Array | undefined): CommitHint | undefined {
  if (bytes?.length !== HINT_FIELDS.length * HINT_FIELD_BYTES) return undefined;
  const fields = HINT_FIELDS.map((name, at) => [name, readUint64(bytes, at * HINT_FIELD_BYTES)]);
  return Object.fromEntries(fields);
}

/** Returns a hint's request ID, or 0. Unlike the other fields, it stays valid in a backup. */
export function requestIdIn(bytes: Uint8Array | undefined, appliedIndex: number): number {
  const hint = decodeCommitHint(bytes);
  return hint?.appliedIndex === appliedIndex ? hint.requestId : 0;
}

/** Returns the hint of the last commit, or undefined if Quorate did not write that commit. */
function readCommitHint({ view }: Db): CommitHint | undefined {
  const meta = view.bucket(Bucket.meta);
  const hint = decodeCommitHint(meta?.get(MetaKey.commitHint));
  const storedIndex = readUint64(meta?.get(MetaKey.consistentIndex) ?? new Uint8Array(8));
  return hint?.txid === view.meta.txid && hint.appliedIndex === storedIndex ? hint : undefined;
}
