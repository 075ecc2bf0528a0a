// The storage backend of the state machine: a bbolt file with batched writes. Changes move from
// left to right, and reads consult all three stages:
//
//   put, delete, setApplied ─► open batch ──cut──► batch in commit ──durable──► pages
//   reads ◄──────────────────────┴───────────────────┴─────────────────────────────┘
//
// Changes are visible immediately and become durable with the next commit. Until then they can be
// recovered from the WAL. A batch is cut (closed and handed to a commit) after an interval, at a
// size limit, or on request, but only between raft entries. It includes the index of its last raft
// entry (etcd's consistent index), so each raft entry is applied exactly once across crashes.
//
// One commit runs at a time, while the next batch accumulates. If the disk falls behind,
// `isOverloaded` signals backpressure.
//
// A "record" is an item in the `key` bucket: one revision of one key. As in etcd, a revision has a
// `main` part, which identifies the transaction, and a `sub` part, which numbers its changes.
// Records have a dedicated zero-copy API. All other buckets use `get`, `put`, `delete` and
// `forEach`.

import { assert } from "../base/assert.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { formatDurationMs } from "../base/duration-text.ts";
import { Job, type Steps } from "../base/job.ts";
import { minOf } from "../base/lists.ts";
import { Condition, type Task, waitFor } from "../io/task.ts";
import type { BackendMetrics, BackendOptions } from "./backend-options.ts";
import { BackendSnapshot } from "./backend-snapshot.ts";
import { BackgroundCopier } from "./background-copier.ts";
import type { DeferredValue } from "./batch.ts";
import type { Meta } from "./bolt/meta.ts";
import type { ScanMemory } from "./bolt/scan.ts";
import { type BulkJob, type BulkOptions, runBulkJob } from "./bulk.ts";
import { expectChecksum } from "./checksum.ts";
import { CommitQueue } from "./commit-queue.ts";
import { databaseHashJob } from "./database-hash.ts";
import { type DefragmentOptions, defragmentOffline } from "./defragmentation.ts";
import {
  type EntryVisitor,
  findRecord,
  forEachEntry,
  getValue,
  type RecordVisitor,
  scanRecords,
} from "./overlay.ts";
import type { RecordGenerator } from "./record-batch.ts";
import { copyRecords } from "./record-copies.ts";
import type { RecordCopies } from "./record-copy-list.ts";
import { newFoundRecord, type RecordUse } from "./revision-search.ts";
import { Bucket } from "./schema.ts";
import { openStoreSteps, removeUnfinishedCopies, type Store } from "./store.ts";
import { type Verified, verifyJob } from "./verify.ts";

const PROGRESS_LOG_INTERVAL_MS = 1000;
/**
 * The maximum number of concurrent jobs in `runBulk`. Clients can start them, and each takes a few
 * megabytes and a share of the worker's time.
 */
const MAX_BULK_JOBS = 4;

/**
 * Returns a `StoreOptions.shouldWaitForScan` callback. It makes opening the database wait for the
 * scan for free pages for at most `freelistScanWaitMs`, and logs the estimated time remaining.
 */
function scanWaitPolicy(options: BackendOptions): (progress: number) => boolean {
  const { clock, log, freelistScanWaitMs = Infinity } = options;
  const startMs = clock.monotonicMs();
  let loggedMs = 0;
  return (progress) => {
    const tookMs = clock.monotonicMs() - startMs;
    if (tookMs >= freelistScanWaitMs) {
      log.info("continuing the freelist scan in the background");
      return false;
    }
    if (tookMs - loggedMs < PROGRESS_LOG_INTERVAL_MS || progress === 0) return true;
    loggedMs = tookMs;
    const leftSeconds = Math.ceil((tookMs * (1 / progress - 1)) / 1000);
    log.info("scanning for free pages", { remaining: formatDurationMs(1000 * leftSeconds) });
    return true;
  };
}

export interface RetainedFile extends Pick<Backend, "sizeBytes" | "copyRecords" | "afterPrefetch"> {
  /** Must be called once. */
  close(): void;
}

export class Backend {
  readonly #options: BackendOptions;
  readonly #queue: CommitQueue;
  readonly #found = newFoundRecord();
  #bulkJobCount = 0;
  readonly #bulkJobEnded = new Condition();
  /** The total size of the record values written since the backend was opened. */
  writtenBytes = 0;
  /** How many times `replaceWith` has replaced the database. */
  replacementCount = 0;
  readonly copier: BackgroundCopier;

  /**
   * Opens the database, or creates an empty one.
   * @throws DatabaseLockedError, DatabaseCorruptedError, or an I/O error
   */
  static open(options: BackendOptions): Backend {
    return Job.runSync(Backend.openSteps(options));
  }

  /** The incremental form of `open`. It may scan the whole file if etcd was the last writer. */
  static *openSteps(options: BackendOptions): Steps<Backend> {
    const store = yield* openStoreSteps({ ...options, shouldWaitForScan: scanWaitPolicy(options) });
    try {
      for (const name of removeUnfinishedCopies(options.disk, options.path)) {
        options.log.warn("removed an unfinished copy of the database", { name });
      }
      return new Backend(options, store);
    } catch (error) {
      store.closeWhenUnused();
      throw error;
    }
  }

  private constructor(options: BackendOptions, store: Store) {
    this.#options = options;
    this.#queue = new CommitQueue(options, store);
    this.copier = new BackgroundCopier({
      database: this.#queue,
      queue: options.clock.jobs.clients,
      reportingCorruption: (source, read) => this.#reportingCorruption(source, read),
    });
  }

  get metrics(): BackendMetrics {
    return this.#queue.metrics;
  }

  /**
   * Appends a record and returns the offset of its value in `recordBuffer`. The caller must write
   * the value there before any other call. Revisions must be strictly increasing.
   */
  reserveRecord(main: number, sub: number, tombstone: boolean, valueBytes: number): number {
    this.writtenBytes += valueBytes;
    return this.#queue.writableBatch().records.reserve(main, sub, tombstone, valueBytes);
  }

  /** Appends a record whose value is produced whenever it is needed, until it is committed. */
  generateRecord(
    main: number,
    sub: number,
    tombstone: boolean,
    valueBytes: number,
    generator: RecordGenerator,
  ): void {
    this.writtenBytes += valueBytes;
    this.#queue.writableBatch().records.addGenerated(main, sub, tombstone, valueBytes, generator);
  }

  /** The oldest revision whose generators are still in use, or Infinity. */
  get firstGeneratedRevision(): number {
    return minOf(this.#queue.batches.map(({ records }) => records.firstGeneratedRevision));
  }

  get recordBuffer(): Uint8Array {
    return this.#queue.chunks.bytes;
  }

  /**
   * A record's bytes in `recordBuffer` may be reused once it is committed. This keeps them valid
   * while its main revision is at least `oldestRevision()`. There can be only one such borrower.
   */
  lendRecords(oldestRevision: () => number): void {
    this.#queue.oldestLentRevision = oldestRevision;
  }

  /**
   * Supplies the checksum (see `recordChecksum`) of the record that was appended last.
   * If this method is not called, the commit computes the checksum.
   */
  setRecordChecksum(checksum: number): void {
    this.#queue.writableBatch().records.setLastChecksum(checksum);
  }

  /**
   * Looks up a record. Returns false if it does not exist or is a tombstone. If the result is true,
   * the value is `foundBytes[foundStart, foundEnd)`. `use` says how long the caller needs those
   * bytes: indefinitely ("retain", the default) or only until the next read ("borrow").
   */
  findRecord(main: number, sub: number, use?: RecordUse): boolean {
    const found = this.#found;
    try {
      return (
        findRecord(this.#queue.store.db.view, this.#queue.batches, main, sub, found, use) &&
        !found.tombstone
      );
    } catch (error) {
      throw this.reportCorruption(error);
    }
  }

  /**
   * Runs `read`, but aborts it and returns false if it needs a page that is not in memory (see
   * `Prefetcher`). The caller can then retry from `afterPrefetch`.
   */
  tryNonBlocking(read: () => void): boolean {
    return this.#queue.store.prefetcher.tryNonBlocking(read);
  }

  /**
   * Calls `task` once the uncached pages that `tryNonBlocking` needed are in memory, or immediately
   * if there were none. Set `isUrgent` for a task that blocks all clients, so that the last page it
   * needed is fetched first.
   */
  afterPrefetch(task: () => void, isUrgent = false): void {
    this.#queue.store.prefetcher.afterPrefetch(task, isUrgent);
  }

  /**
   * Copies records in bulk. They must all exist. Like `tryNonBlocking`, returns false on a cache
   * miss.
   */
  copyRecords(copies: RecordCopies): boolean {
    try {
      const { store, batches } = this.#queue;
      return copyRecords(store.db.view, batches, copies, store.positioned);
    } catch (error) {
      throw this.reportCorruption(error);
    }
  }

  get foundBytes(): Uint8Array {
    return this.#found.bytes;
  }

  get foundStart(): number {
    return this.#found.start;
  }

  get foundEnd(): number {
    return this.#found.end;
  }

  /**
   * Visits records in revision order until the visitor returns false. A visitor that retains
   * nothing should pass `ReusedMemory`, to avoid allocating for every page.
   */
  scanRecords(fromMain: number, fromSub: number, visit: RecordVisitor, memory?: ScanMemory): void {
    try {
      scanRecords(this.#queue.store.db.view, this.#queue.batches, fromMain, fromSub, visit, memory);
    } catch (error) {
      throw this.reportCorruption(error);
    }
  }

  /**
   * Deletes a record, for compaction. Passing its `recordChecksum` promises that it exists, and
   * saves reading its value. With 0, a record that does not exist is ignored.
   */
  deleteRecord(main: number, sub: number, tombstone: boolean, checksum = 0): void {
    const batch = this.#queue.writableBatch();
    const row = batch.records.find(main, sub);
    if (row >= 0) batch.records.deleteAt(row);
    else batch.deletedRecords.add(main, sub, tombstone, checksum);
    batch.changeCount++;
  }

  get(bucket: string, key: Uint8Array): Uint8Array | undefined {
    try {
      return getValue(this.#queue.store.db.view, this.#queue.batches, bucket, key);
    } catch (error) {
      throw this.reportCorruption(error);
    }
  }

  put(bucket: string, key: Uint8Array, value: Uint8Array | DeferredValue): void {
    assert(
      bucket !== Bucket.key && key.length > 0,
      "put to the key bucket or with an empty key",
      bucket,
    );
    this.#queue.writableBatch().change(bucket, key, value);
  }

  delete(bucket: string, key: Uint8Array): void {
    assert(bucket !== Bucket.key, "delete from the key bucket must use deleteRecord");
    this.#queue.writableBatch().change(bucket, key, undefined);
  }

  /**
   * Visits a bucket's key-value pairs in key order, starting after the key `after` if given. The
   * visitor may modify the bucket.
   */
  forEach(bucket: string, visit: EntryVisitor, after?: Uint8Array): void {
    try {
      forEachEntry(this.#queue.store.db.view, this.#queue.batches, bucket, visit, after);
    } catch (error) {
      throw this.reportCorruption(error);
    }
  }

  /**
   * Blocks commits until the next `setApplied`. Call it when a raft entry is applied over several
   * event-loop iterations, so that a crash cannot leave the entry partially applied.
   */
  holdBatch(): void {
    this.#queue.holdBatch();
  }

  /** Marks the end of a raft entry. All changes since the previous call belong to that entry. */
  setApplied(index: number, term: number, liveChecksum = 0, requestId = 0): void {
    if (requestId !== 0) this.#queue.requestId = requestId;
    this.#queue.liveChecksum = liveChecksum;
    this.#queue.setApplied(index, term);
  }

  /**
   * The sum of the live keys' checksums that was last passed to `setApplied`, or 0 if unknown.
   * Each commit stores it, so that a startup that reads only some records can verify them.
   */
  get liveChecksum(): number {
    return this.#queue.liveChecksum;
  }

  /**
   * The lower 48 bits of the last applied request's ID, or 0 if unknown. Indexes and terms repeat
   * in a clone and after a restore, but IDs start at a random value, so this identifies the log.
   */
  get requestId(): number {
    return this.#queue.requestId;
  }

  /** Like `setApplied`, but may rewind. For a database that starts at a new log position. */
  resetApplied(index: number, term: number): void {
    this.#queue.resetApplied(index, term);
  }

  setConfState(json: Uint8Array): void {
    this.#queue.writableBatch().setConfState(json);
  }

  /** The newest revision ever committed. */
  get lastRevision(): number {
    return this.#queue.lastRevision;
  }

  get appliedIndex(): number {
    return this.#queue.appliedIndex;
  }

  get term(): number {
    return this.#queue.term;
  }

  /** The applied index of the last durable commit: entries up to it need not be replayed. */
  get durableAppliedIndex(): number {
    return this.#queue.durableAppliedIndex;
  }

  /**
   * The ID of the checkpoint file (a saved copy of the in-memory key index) that is valid for this
   * database, or 0 if there is none. The checkpoint stays valid as long as only Quorate adds
   * records. Compactions do not invalidate it.
   */
  get checkpointId(): number {
    return this.#queue.checkpointId;
  }

  /**
   * Stores, with the next commit, the ID of a key index checkpoint that covers all earlier changes.
   */
  setCheckpointId(id: number): void {
    this.#queue.setCheckpointId(id);
  }

  /** Commits all changes; calls `done` when they are durable. */
  commit(done?: () => void): void {
    this.#queue.commit(done);
  }

  /** Ensures that another commit follows, at the latest on `close`, even if nothing changes. */
  scheduleCommit(): void {
    this.#queue.scheduleCommit();
  }

  /**
   * Calls `task` when the open batch is next closed for a commit, which is always between two log
   * entries. The in-memory state then equals what the commit makes durable.
   */
  atNextCut(task: () => void): void {
    this.#queue.atNextCut(task);
  }

  /** True when the disk is behind and callers should not add more changes. */
  get isOverloaded(): boolean {
    return this.#queue.isOverloaded;
  }

  /** True if a commit is in progress, and a few more megabytes would overload the backend. */
  get isNearlyOverloaded(): boolean {
    return this.#queue.isNearlyOverloaded;
  }

  /**
   * Calls `task` once the backend is no longer overloaded. While a raft entry is partially applied,
   * `task` is called immediately, because no commit can start until the entry is complete. Only one
   * task may wait at a time.
   */
  afterOverload(task: () => void): void {
    this.#queue.afterOverload(task);
  }

  get sizeBytes(): number {
    return this.#queue.store.db.sizeBytes;
  }

  get sizeInUseBytes(): number {
    return this.#queue.store.db.sizeBytes - this.#queue.store.db.freeBytes;
  }

  /**
   * Supplies an estimate of `sizeInUseBytes` to use until the freelist scan completes. Ignored if
   * the file records its free page count.
   */
  setSizeInUseEstimate(bytes: number): void {
    const { freelist, pageSize } = this.#queue.store.db;
    if (freelist.hasPageCount) return;
    // No free pages are counted yet, so `sizeInUseBytes` is too high by the size of the free pages.
    freelist.setFreePageEstimate(Math.max(0, Math.floor((this.sizeInUseBytes - bytes) / pageSize)));
  }

  /**
   * The size of the pages that are unused but cannot be reused yet, because a reader of an older
   * state (such as a snapshot transfer) has them pinned.
   */
  get pinnedBytes(): number {
    return this.#queue.store.db.pinnedBytes;
  }

  /** The disk space that is allocated after the last page. It makes a system call. */
  get reserveBytes(): number {
    // On a file system that compresses, the file takes less than its size.
    return Math.max(0, this.#queue.store.file.allocatedBytes() - this.sizeBytes);
  }

  /** True if the disk lacked the space to refill the reserve in the last commit. */
  get isRefillRefused(): boolean {
    return this.#queue.store.isRefillRefused;
  }

  /** Starts a commit if the reserve is incomplete, because only a commit refills it. */
  refillReserve(): void {
    const { store } = this.#queue;
    if (!this.#options.keepsReserve || store.hasReserve(store.db.view.meta.pageCount)) return;
    this.scheduleCommit();
    this.commit();
  }

  /** The size of the changes that are not in the file yet. */
  get uncommittedBytes(): number {
    let bytes = 0;
    for (const batch of this.#queue.batches) bytes += batch.sizeBytes;
    return bytes;
  }

  /** The number of read transactions as etcd counts them, including one that is always open. */
  get readTxCount(): number {
    return 1 + this.#queue.store.pinCount;
  }

  /**
   * Commits, then pins the resulting state (protects its pages from reuse) and verifies it, so that
   * a snapshot never spreads corruption. `isVerifiedByRecipient` skips the verification. The caller
   * must close the result. If the backend is frozen before the commit, the task waits until it is
   * canceled.
   * @throws CorruptionError or an I/O error
   */
  *openSnapshot(options?: { readonly isVerifiedByRecipient: boolean }): Task<BackendSnapshot> {
    const { clock } = this.#options;
    yield* waitFor((resume) => this.commit(resume));
    let snapshot: BackendSnapshot;
    try {
      snapshot = new BackendSnapshot(this.#queue.store, clock, this.metrics);
    } catch (error) {
      throw this.reportCorruption(error);
    }
    if (options?.isVerifiedByRecipient) return snapshot;
    let isVerified = false;
    try {
      yield* this.verify();
      isVerified = true;
      return snapshot;
    } finally {
      if (!isVerified) snapshot.close();
    }
  }

  /**
   * Pins the last committed state as soon as the task starts, and verifies it. If the checksum of
   * the records is unknown because another program, such as etcd, wrote the file last, a successful
   * verification also sets that checksum.
   * @throws CorruptionError, an I/O error, or an Error if the worker thread has crashed
   */
  *verify(options?: BulkOptions): Task<Verified> {
    const { store, checksums } = this.#queue;
    // `records` is the checksum of all records. Unless `isKnown`, it is off by an unknown constant.
    const { records, isKnown } = checksums;
    const job = store.runBulk(this.#options.clock.jobs.internal, verifyJob, {}, options);
    const verified = yield* this.#reportingCorruption(store, job);
    if (!isKnown) checksums.setSumIfUnknown(records, verified.sums.records);
    return verified;
  }

  /**
   * Pins the last committed state as soon as the task starts, and runs a bulk job (bulk.ts) on it
   * once fewer than `MAX_BULK_JOBS` are running.
   * @throws like `verify`
   */
  *runBulk<Args, Result, Message extends object = never, Reply = void>(
    job: BulkJob<Args & { readonly meta: Meta }, Result, Message, Reply>,
    args: Args,
    options?: BulkOptions<Message, Reply>,
  ): Task<Result> {
    const { store } = this.#queue;
    const { file, prefetcher } = store;
    const target = { file, prefetcher, queue: this.#options.clock.jobs.clients };
    const view = store.pin();
    let isRunning = false;
    try {
      yield* this.#bulkJobEnded.until(() => this.#bulkJobCount < MAX_BULK_JOBS);
      this.#bulkJobCount++;
      isRunning = true;
      const task = runBulkJob(target, job, { ...args, meta: view.meta }, options);
      return yield* this.#reportingCorruption(store, task);
    } finally {
      store.unpin(view);
      if (isRunning) this.#bulkJobCount--;
      this.#bulkJobEnded.notify();
    }
  }

  *#reportingCorruption<Result>(store: Store, read: Task<Result>): Task<Result> {
    try {
      return yield* read;
    } catch (error) {
      // Reporting corruption takes the member out of service, so do not report it if the database
      // file has been replaced since the read began.
      throw store === this.#queue.store ? this.reportCorruption(error) : error;
    }
  }

  /** The sum of `recordChecksum` over all committed records, if the database stores it. */
  get recordsChecksum(): number | undefined {
    const { isKnown, records } = this.#queue.checksums;
    return isKnown ? records : undefined;
  }

  /**
   * Compares `computed`, the sum of `recordChecksum` over all records, with the stored sum. If no
   * sum is stored yet, `computed` becomes the stored sum. Call this method before any record is
   * changed.
   * @throws CorruptionError
   */
  verifyRecordsChecksum(computed: number): void {
    const { checksums } = this.#queue;
    checksums.setSumIfUnknown(checksums.records, computed);
    expectChecksum("records", checksums.records, computed);
  }

  /** Permanently stops all commits. Pending commit callbacks are never called. */
  freeze(): void {
    this.#queue.freeze();
  }

  /** Calls `onCorruption` if `error` is a CorruptionError. Returns `error`. */
  reportCorruption(error: unknown): unknown {
    if (error instanceof CorruptionError) this.#options.onCorruption?.(error);
    return error;
  }

  /** Commits, then computes Maintenance.Hash of the committed state. @throws like `verify` */
  *hash(options?: BulkOptions): Task<number> {
    yield* waitFor((resume) => this.commit(resume));
    return yield* this.runBulk(databaseHashJob, {}, options);
  }

  /**
   * Shrinks the file online, without blocking reads or writes. `done` receives an error only if the
   * backend is closed first. If a defragmentation is already running, it is extended to cover newly
   * freed pages.
   */
  defragment(done: (error: Error | null) => void, options: DefragmentOptions = {}): void {
    this.#queue.defragmentation.start(done, options);
  }

  /** False while the disk is too full for `defragment` to repack. */
  get canRepack(): boolean {
    return !this.#queue.defragmentation.isDiskNearlyFull;
  }

  /**
   * Defragments by copying, with blocking I/O. For use at startup, before any client is served.
   * @throws BoltError or an I/O error, in which case the old file stays in use
   */
  *defragmentOffline(): Steps {
    const { batches, store } = this.#queue;
    // Opening a file of etcd's puts changes into the open batch. The copy has the same content as
    // the file, and lacks checksums if the file does, so that batch applies to the copy as well.
    const isUnchanged = batches.length === 1 && batches[0]!.records.count === 0;
    assert(isUnchanged, "defragmentation of a database that has changes");
    const options = { ...this.#options, metrics: this.metrics, store };
    this.#queue.switchToCopy(yield* defragmentOffline(options));
  }

  /**
   * Replaces the database with `from` once `isUnused` reports that the old database has no readers.
   * `from` must already be durable. Uncommitted changes are dropped. Pending commit callbacks are
   * called, because the new database supersedes their changes. A failure is fatal.
   */
  replaceWith(from: Store, isUnused: () => boolean, done: () => void): void {
    this.#queue.replaceWith(from, isUnused, () => {
      this.replacementCount++;
      done();
    });
  }

  /** Keeps the committed records of the current file readable after `replaceWith`. */
  retainFile(): RetainedFile {
    const { store } = this.#queue;
    const view = store.pin();
    return {
      sizeBytes: store.db.sizeBytes,
      copyRecords: (copies) => copyRecords(store.db.view, /* batches */ [], copies),
      afterPrefetch: (task) => store.prefetcher.afterPrefetch(task, /* isUrgent */ false),
      close: () => store.unpin(view),
    };
  }

  /** Withdraws a `replaceWith` that is still waiting. Its caller must close the new store. */
  cancelReplacement(): void {
    this.#queue.cancelReplacement();
  }

  /** Returns the problems that `bbolt check` would report for the last committed state. */
  checkIntegrity(): string[] {
    return this.#queue.store.checkIntegrity();
  }

  /** Commits and closes the database. The file stays open until all snapshots are closed. */
  close(done: () => void): void {
    this.#queue.close(() => this.copier.close(done));
  }
}
