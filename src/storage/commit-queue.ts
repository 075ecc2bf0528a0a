// The backend's write path. Decides when to commit the open batch, with one commit at a time.
//
//   open batch (collects changes) ──cut──► batch being committed ──synced──► database file
//
// A batch is cut (closed and handed to a commit) after an interval, at a size limit, or on request,
// but only between raft entries.
// Between commits, the file may be truncated (defragmentation.ts) or replaced with a snapshot from
// the leader. A pending replacement blocks commits until the old file has no readers.

import { dirname } from "node:path/posix";
import { assert } from "../base/assert.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import type { Steps } from "../base/job.ts";
import type { Clock, Timer } from "../io/io.ts";
import type { TimeSlice } from "../io/job-queue.ts";
import { BackendMetrics, type BackendOptions } from "./backend-options.ts";
import { Batch, ChunkAllocator, type RecordBatch, sortedChanges } from "./batch.ts";
import type { Inode } from "./bolt/node.ts";
import type { Run } from "./bolt/output.ts";
import type { Tree } from "./bolt/tree.ts";
import type { Commit, Tx } from "./bolt/tx.ts";
import { addEntry, type Checksums, hasChecksums, RunningChecksums } from "./checksum.ts";
import { Defragmentation } from "./defragmentation.ts";
import { deleteRecords } from "./record-deletion.ts";
import { Bucket, MetaKey, storedTombstoneSummaryKeys } from "./schema.ts";
import { encodeCommitHint, readStoreSummary, type Store } from "./store.ts";

/** The polling interval while a replacement waits for readers to finish. */
const READERS_RETRY_MS = 5;

/**
 * The commit of a batch with only a few small changes is deferred: it waits `smallBatchIntervalMs`
 * instead of `batchIntervalMs`. Deferral starts only once the database has reached this revision,
 * because tests and tools write a few keys to a new member, kill it, and expect to find the keys in
 * its database, as they do with etcd.
 */
const DEFERRAL_MIN_REVISION = 100;

interface Replacement {
  /** The new database. */
  readonly from: Store;
  /** Reports whether the old database has no readers left. */
  readonly isUnused: () => boolean;
  readonly done: () => void;
}

export class CommitQueue {
  readonly metrics: BackendMetrics = new BackendMetrics();
  readonly chunks: ChunkAllocator = new ChunkAllocator();
  readonly defragmentation: Defragmentation;
  readonly #options: BackendOptions;
  readonly #clock: Clock;
  #store: Store;
  /** The batch being committed, if any, followed by the open batch. */
  #batches: readonly Batch[] = [];
  #openBatch: Batch = new Batch(this.chunks);
  #timer: Timer | undefined;
  /** True while the commit of a small batch is being deferred. */
  #isDeferred = false;
  /** Callbacks waiting for the batch being committed to become durable. */
  #committingCallbacks: (() => void)[] = [];
  /** Callbacks waiting for the open batch to become durable. */
  #openBatchCallbacks: (() => void)[] = [];
  readonly #atNextCut: (() => void)[] = [];
  /**
   * The task that is waiting for an overload to end. Called when the open batch's commit starts.
   */
  #afterOverload: (() => void) | undefined;
  /** True if the open batch should be committed as soon as possible. */
  #isCutPending = false;
  #state: "open" | "closing" | "closed" | "failed" = "open";
  #missingBuckets: readonly string[] = [];
  #replacement: Replacement | undefined;
  /** Checks again whether the old database still has readers. */
  #replacementTimer: Timer | undefined;
  /** True while the file is being truncated, which blocks commits. */
  #isTruncating = false;
  /** True while the open batch contains a partially applied entry, which blocks commits. */
  #hasPartialEntry = false;
  #appliedIndex = 0;
  #term = 0;
  #hasAppliedSinceLoad = false;
  #durableAppliedIndex = 0;
  #lastRevision = 0;
  /** The ID of the index checkpoint, or 0. See `Backend.checkpointId`. */
  checkpointId = 0;
  /** See `Backend.liveChecksum`. */
  liveChecksum = 0;
  /** See `Backend.requestId`. */
  requestId = 0;
  checksums!: RunningChecksums;
  #isCommitting = false;
  /** Set by `close` in the failed state: called when no more writes are in flight. */
  #whenIdle: (() => void) | undefined;

  constructor(options: BackendOptions, store: Store) {
    this.#options = options;
    this.#clock = options.clock;
    this.#store = store;
    this.#load(store);
    this.defragmentation = new Defragmentation({
      options,
      metrics: this.metrics,
      store: () => this.#store,
      commit: (done) => this.commit(done),
    });
  }

  /** Loads the state of `store` and starts an empty batch. */
  #load(store: Store): void {
    const { missingBuckets, appliedIndex, term, lastRevision, ...hints } = readStoreSummary(store);
    this.checksums = new RunningChecksums(store.db.view, /* hasNoRecords */ lastRevision === 0);
    this.#store = store;
    this.#missingBuckets = missingBuckets;
    this.#appliedIndex = this.#durableAppliedIndex = appliedIndex;
    this.#term = term;
    this.#hasAppliedSinceLoad = false;
    this.#lastRevision = lastRevision;
    this.checkpointId = hints.checkpointId;
    this.liveChecksum = hints.liveChecksum;
    this.requestId = hints.requestId;
    this.#openBatch = this.#newBatch();
    this.#openBatch.mustCommit = missingBuckets.length > 0;
    this.#batches = [this.#openBatch];
    if (!hasChecksums(store.db.view)) this.#discardTombstoneSummary(store);
    if (!store.db.freelist.isComplete) this.#scanFreelist(store);
  }

  /**
   * etcd wrote the file last, and may have deleted tombstones that the summary lacks. The next
   * commit can make the file look like our own again, so the summary must go in that commit.
   */
  #discardTombstoneSummary(store: Store): void {
    const meta = store.db.view.bucket(Bucket.meta);
    for (const key of storedTombstoneSummaryKeys((part) => meta?.get(part))) {
      this.#openBatch.change(Bucket.meta, key, /* value */ undefined);
    }
  }

  /** Scans for free pages in the background. */
  #scanFreelist(store: Store): void {
    store.scanFreelistInBackground(this.#clock, (error) => {
      if (store !== this.#store || this.#state !== "open") return;
      if (error !== null) this.#fail(error);
      else this.defragmentation.onFreelistLoaded();
    });
  }

  get store(): Store {
    return this.#store;
  }

  /** The batches that are not in the file yet, oldest first. Reads must check them too. */
  get batches(): readonly Batch[] {
    return this.#batches;
  }

  /** The highest main revision ever committed to the file, even if it was compacted since. */
  get lastRevision(): number {
    return this.#lastRevision;
  }

  /** True while a commit or truncation is in progress. */
  get #isBusy(): boolean {
    return this.#batches.length > 1 || this.#isTruncating;
  }

  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  get term(): number {
    return this.#term;
  }

  get durableAppliedIndex(): number {
    return this.#durableAppliedIndex;
  }

  get isOverloaded(): boolean {
    return this.#openBatch.isOverloaded(this.#options.batchLimit, this.#options.overloadBytes);
  }

  get isNearlyOverloaded(): boolean {
    return this.#isCommitting && this.#openBatch.isNearlyOverloaded(this.#options.overloadBytes);
  }

  /** Calls `task` once the open batch is no longer too large. See `Backend.afterOverload`. */
  afterOverload(task: () => void): void {
    // No commit can start until a partially applied entry is complete, so waiting would deadlock.
    if (!this.isOverloaded || this.#hasPartialEntry) {
      task();
      return;
    }
    this.#afterOverload = task;
    this.#cut();
  }

  /**
   * Returns the open batch so that the caller can add a change, and schedules the batch's commit.
   */
  writableBatch(): Batch {
    assert(this.#state === "open" || this.#state === "failed", "change of a closed backend");
    if (this.#isDeferred && !this.#openBatch.isSmall) this.#stopTimer();
    if (this.#timer === undefined && !this.#isCutPending) {
      this.#timer = this.#clock.after(this.#options.batchIntervalMs, this.#cutOrDefer);
    }
    return this.#openBatch;
  }

  readonly #cutOrDefer = (): void => {
    const { batchIntervalMs, smallBatchIntervalMs = 0 } = this.#options;
    const mayDefer =
      smallBatchIntervalMs > batchIntervalMs && this.#lastRevision >= DEFERRAL_MIN_REVISION;
    // A batch is deferred at most once.
    this.#isDeferred = !this.#isDeferred && this.#openBatch.isSmall && mayDefer;
    if (this.#isDeferred) {
      this.#timer = this.#clock.after(smallBatchIntervalMs - batchIntervalMs, this.#cutOrDefer);
    } else this.#cut();
  };

  /** Blocks commits until the next `setApplied`. See `Backend.holdBatch`. */
  holdBatch(): void {
    this.#hasPartialEntry = true;
  }

  /** Marks the end of a raft entry. See `Backend.setApplied`. */
  setApplied(index: number, term: number): void {
    const applied = this.#appliedIndex;
    assert(index > applied, "the applied index did not increase (new, old)", index, applied);
    // A term that was loaded from the file may belong to the cluster that the file was copied from.
    const previous = this.#hasAppliedSinceLoad ? this.#term : 0;
    assert(term >= previous, "the applied term decreased (new, old)", term, previous);
    this.resetApplied(index, term);
  }

  /** See `Backend.resetApplied`. */
  resetApplied(index: number, term: number): void {
    this.#hasAppliedSinceLoad = true;
    this.#openBatch.appliedRecordCount = this.#openBatch.records.count;
    this.#appliedIndex = this.#openBatch.appliedIndex = index;
    this.#term = this.#openBatch.term = term;
    this.#openBatch.hasApplied = true;
    const isCutDue = this.#hasPartialEntry && this.#isCutPending;
    this.#hasPartialEntry = false;
    // Recheck whether the batch is still small, because the last call to `writableBatch` checked
    // its size before the caller added the change.
    if (this.#isDeferred) this.writableBatch();
    if (isCutDue || this.#isFull()) this.#cut();
  }

  /** Records the ID of the index checkpoint in the next commit. See `Backend.setCheckpointId`. */
  setCheckpointId(id: number): void {
    this.checkpointId = id;
    // Resetting the ID to 0 does not need its own commit.
    if (id !== 0) this.scheduleCommit();
  }

  /** Ensures that another commit follows, even if nothing changes. */
  scheduleCommit(): void {
    this.writableBatch().mustCommit = true;
  }

  /** Commits all changes; calls `done` when they are durable. */
  commit(done?: () => void): void {
    if (done !== undefined) this.#openBatchCallbacks.push(done);
    this.#cut();
  }

  /** Calls `task` when the open batch is next closed for a commit. See `Backend.atNextCut`. */
  atNextCut(task: () => void): void {
    this.#atNextCut.push(task);
  }

  /** Switches to a defragmented copy of the file. Only valid before any record is written. */
  switchToCopy(store: Store): void {
    const isUnchanged = !this.#isBusy && this.#openBatch.records.count === 0;
    assert(isUnchanged, "the database was switched to a copy after it had changed");
    this.#store = store;
  }

  /** Replaces the database with `from` once `isUnused` returns true. See `Backend.replaceWith`. */
  replaceWith(from: Store, isUnused: () => boolean, done: () => void): void {
    assert(!this.#hasPartialEntry, "database replaced while an entry is partially applied");
    assert(this.#replacement === undefined, "database replacement is already in progress");
    this.#replacement = { from, isUnused, done };
    this.#replaceWhenUnused();
  }

  /** See `Backend.cancelReplacement`. */
  cancelReplacement(): void {
    this.#replacement = undefined;
    this.#replacementTimer?.cancel();
    if (!this.#isBusy) this.#runPending();
  }

  /** See `Backend.close`. */
  close(done: () => void): void {
    this.defragmentation.close();
    if (this.#state === "failed") {
      this.#stopTimer();
      this.#whenIdle = done;
      this.#clock.setImmediate(() => this.#closeIfIdle());
      return;
    }
    assert(this.#state === "open", "the backend is closed twice");
    assert(!this.#hasPartialEntry, "backend closed while an entry is partially applied");
    this.#state = "closing";
    this.commit(() => {
      this.#state = "closed";
      this.#timer?.cancel();
      this.#store.closeWhenUnused(done);
    });
  }

  #closeIfIdle(): void {
    const done = this.#whenIdle;
    if (done === undefined || this.#isCommitting || this.#isTruncating) return;
    this.#whenIdle = undefined;
    this.#store.closeWhenUnused(done);
  }

  /** Permanently stops all commits. See `Backend.freeze`. */
  freeze(): void {
    this.#state = "failed";
    this.#stopTimer();
  }

  #newBatch(): Batch {
    const batch = new Batch(this.chunks);
    batch.appliedIndex = this.#appliedIndex;
    batch.term = this.#term;
    return batch;
  }

  #isFull(): boolean {
    return this.#openBatch.isFull(this.#options.batchLimit);
  }

  /** Reports whether the open batch has anything that is not in the file. */
  #isCommitNeeded(): boolean {
    const { records, changeCount, mustCommit, appliedIndex } = this.#openBatch;
    if (records.count > 0 || changeCount > 0 || mustCommit) return true;
    return appliedIndex !== this.#durableAppliedIndex || this.defragmentation.needsCommit;
  }

  #stopTimer(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
    this.#isDeferred = false;
  }

  /**
   * Starts committing the open batch. If commits are blocked, the commit starts once they resume.
   */
  #cut(): void {
    if (this.#isBusy || this.#replacement !== undefined || this.#hasPartialEntry) {
      this.#isCutPending = true;
      return;
    }
    if (this.#state === "failed") return;
    this.#isCutPending = false;
    this.#stopTimer();
    runCallbacks(this.#atNextCut.splice(0));
    const callbacks = this.#openBatchCallbacks;
    this.#openBatchCallbacks = [];
    if (this.#isCommitNeeded()) {
      this.#committingCallbacks = callbacks;
      this.#startCommit();
    } else if (callbacks.length > 0) {
      // Defer the callbacks, because callers do not expect them to run synchronously.
      this.#clock.setImmediate(() => runCallbacks(callbacks));
    }
  }

  #startCommit(): void {
    const batch = this.#openBatch;
    const { db } = this.#store;
    assert(!this.#isCommitting, "two commits are in progress");
    // After a crash, such an entry would be applied a second time (etcd #13766). Code that writes
    // outside an entry must call `resetApplied` afterward.
    assert(
      !this.#hasAppliedSinceLoad || batch.records.count === batch.appliedRecordCount,
      "records are committed without their entry's applied index (applied index)",
      batch.appliedIndex,
    );
    // The hint stores values that speed up the next startup.
    const hint = encodeCommitHint({
      checkpointId: this.checkpointId,
      liveChecksum: this.liveChecksum,
      requestId: this.requestId,
      txid: db.view.meta.txid + 1,
      freePageCount: db.freelist.hasPageCount ? db.freelist.unusedPageCount : 0,
      appliedIndex: batch.appliedIndex,
    });
    batch.change(Bucket.meta, MetaKey.commitHint, hint);
    batch.seal();
    this.#openBatch = this.#newBatch();
    this.#batches = [batch, this.#openBatch];
    const missingBuckets = this.#missingBuckets;
    const done = (error: Error | null) => this.#onCommitted(batch, error);
    const { clock, keepsReserve } = this.#options;
    const options = { store: this.#store, clock, metrics: this.metrics, keepsReserve, done };
    this.#isCommitting = true;
    const { defragmentation } = this;
    const fill = (tx: Tx): Steps => fillFromBatch(tx, batch, missingBuckets, this.checksums);
    const fillAndMove = function* (tx: Tx): Steps {
      yield* fill(tx);
      yield* defragmentation.relocatePages(tx);
    };
    // Delegating with yield* doubles the cost, so use `fillAndMove` only during defragmentation.
    new CommitJob(options, defragmentation.needsCommit ? fillAndMove : fill).start();
    const task = this.#afterOverload;
    this.#afterOverload = undefined;
    task?.();
  }

  #onCommitted(batch: Batch, error: Error | null): void {
    this.#isCommitting = false;
    if (this.#state === "failed") {
      this.#closeIfIdle();
      return;
    }
    if (error !== null) {
      this.#fail(error);
      return;
    }
    assert(this.#batches[0] === batch, "the committed batch is not the oldest batch");
    this.checksums.onCommitted();
    this.#missingBuckets = [];
    this.#batches = [this.#openBatch];
    this.#durableAppliedIndex = batch.appliedIndex;
    this.#lastRevision = Math.max(this.#lastRevision, batch.records.lastRevision);
    const callbacks = this.#committingCallbacks;
    this.#committingCallbacks = [];
    runCallbacks(callbacks);
    if (this.#state === "closed") return;
    this.defragmentation.onCommitted();
    this.#truncate();
  }

  /** Truncates the file step by step, giving priority to a pending commit. */
  readonly #truncate = (): void => {
    if (this.#isBusy) return;
    const { keepsReserve, mayShrink } = this.defragmentation;
    this.#isTruncating = this.#store.truncateStep(keepsReserve, mayShrink, () => {
      this.#isTruncating = false;
      if (this.#state === "failed") this.#closeIfIdle();
      else this.#runPending();
      // A pending commit may have been empty, in which case nothing else resumes the truncation.
      if (this.#state === "open" && this.#replacement === undefined) this.#truncate();
    });
    if (this.#isTruncating) return;
    this.defragmentation.onTruncated();
    this.#runPending();
  };

  /** Starts a pending replacement or commit, if there is one. */
  #runPending(): void {
    if (this.#replacement !== undefined) this.#replaceWhenUnused();
    else if (this.#isCutPending || (this.#isFull() && this.#state === "open")) this.#cut();
  }

  readonly #replaceWhenUnused = (): void => {
    const replacement = this.#replacement;
    if (replacement === undefined || this.#isBusy || this.#state === "failed") return;
    const { from, isUnused, done } = replacement;
    if (!isUnused()) {
      this.#replacementTimer?.cancel();
      this.#replacementTimer = this.#clock.after(READERS_RETRY_MS, this.#replaceWhenUnused);
      return;
    }
    const { disk, path } = this.#options;
    try {
      disk.rename(from.file.path, path);
      disk.syncDirectory(dirname(path));
    } catch (error) {
      this.#fail(error as Error);
      return;
    }
    this.#store.closeWhenUnused();
    this.#replacement = undefined;
    this.#switchStore(from, done);
  };

  /** Switches to a different database and drops all uncommitted changes. */
  #switchStore(store: Store, done: () => void): void {
    this.#load(store);
    this.#isCutPending = false;
    this.#stopTimer();
    done();
    runCallbacks(this.#atNextCut.splice(0));
    const callbacks = this.#openBatchCallbacks;
    this.#openBatchCallbacks = [];
    runCallbacks(callbacks);
    this.defragmentation.onStoreReplaced();
  }

  #fail(error: Error): void {
    this.#state = "failed";
    const { onCorruption, onFatal } = this.#options;
    if (error instanceof CorruptionError && onCorruption !== undefined) onCorruption(error);
    else onFatal(error);
  }
}

function runCallbacks(callbacks: readonly (() => void)[]): void {
  for (const done of callbacks) done();
}

// Writes one batch to disk in four phases, in short steps that run in background time slices:
//
//   1. Fill: apply the batch to the transaction's B+trees (several steps).
//   2. Spill the leaves: serialize the modified leaf nodes into pages (several steps).
//   3. Rebalance the trees and spill the remaining nodes.
//   4. Wait until all pages are written, sync, write the meta page, and sync again.
//
// The thread pool writes the pages that phases 1 to 3 complete, in runs of contiguous pages.
//
// The meta page is the commit point, so it is written only after all pages that it refers to have
// been synced. Errors are never retried, because the state of the disk is unknown after a failed
// write or sync.

/** The fill factor for an append-only bucket, the same as in etcd. */
const APPEND_FILL_FACTOR = 0.9;
/** The budget per step. All costs are estimates in microseconds. */
const STEP_COST = 100;
const COST_APPEND = 0.5;
const COST_CHANGE = 1.5;
const COST_NODE = 5;
/** Cost of checksumming one byte of a record and copying it into a page: 2 GB per second. */
const COST_BYTE = 0.0005;
/**
 * While records are appended, full leaves are serialized into pages after every `FLUSH_RECORDS`
 * records, or earlier if the cost of those records reaches `FLUSH_COST`.
 */
const FLUSH_RECORDS = 64;
const FLUSH_COST = 200;
/** Two large writes keep a disk busy, and leave thread pool capacity for the WAL. */
const MIN_WRITES_IN_FLIGHT = 2;
/**
 * Once writes have been queued for this long, they are limited by their total size instead. After a
 * compaction, the free pages are scattered, so a commit has thousands of small writes. Each
 * completion is noticed only in the next event-loop iteration, so two at a time would write just a
 * few MB/s on a saturated member.
 */
const WRITE_BACKLOG_MS = 50;
const MAX_BYTES_IN_FLIGHT = 2 << 20;
const MAX_WRITES_IN_FLIGHT = 128;

interface CommitJobOptions {
  readonly store: Store;
  readonly clock: Clock;
  readonly metrics: BackendMetrics;
  readonly keepsReserve?: boolean | undefined;
  readonly done: (error: Error | null) => void;
}

export class CommitJob {
  readonly tx: Tx;
  readonly #options: CommitJobOptions;
  readonly #fillSteps: Steps;
  readonly #startedMs: number;
  #writingSinceMs = 0;
  #runs: Run[] = [];
  #nextRun = 0;
  #writesInFlight = 0;
  #bytesInFlight = 0;
  /** When `#runs` was last empty. */
  #queuedSinceMs = 0;
  #leafSpillMs = 0;
  #commit: Commit | undefined;
  #isFinished = false;
  #failure: Error | null = null;

  /** `fill` applies the changes to the transaction. */
  constructor(options: CommitJobOptions, fill: (tx: Tx) => Steps) {
    this.#options = options;
    this.tx = options.store.db.begin();
    this.#fillSteps = fill(this.tx);
    this.#startedMs = options.clock.monotonicMs();
  }

  start(): void {
    this.#schedule((slice) => this.#fill(slice));
  }

  /** Runs `work` in its own event-loop iteration. */
  #schedule(work: (slice: TimeSlice) => void): void {
    this.#options.clock.jobs.background.request((slice) => {
      if (this.#isFinished) return;
      try {
        work(slice);
      } catch (error) {
        this.#complete(error as Error);
      }
    });
  }

  #fill(slice: TimeSlice): void {
    const { prefetcher } = this.#options.store;
    do {
      if (this.#fillStep()) {
        this.#spillLeaves(slice);
        return;
      }
    } while (!prefetcher.hadCacheMiss && slice.endStep());
    this.#enqueue(this.tx.output.takeFullRuns());
    const resume = (): void => this.#schedule((next) => this.#fill(next));
    prefetcher.afterPrefetch(resume, /* isUrgent */ true);
  }

  /** Returns true when the transaction has all changes. */
  #fillStep(): boolean {
    // `tx.nodesTouched` is a running total of nodes, so subtract the work of the earlier steps.
    let cost = -this.tx.nodesTouched * COST_NODE;
    const { prefetcher } = this.#options.store;
    do {
      const { value, done } = this.#fillSteps.next();
      if (done === true) return true;
      cost += value;
    } while (cost + this.tx.nodesTouched * COST_NODE < STEP_COST && !prefetcher.hadCacheMiss);
    return false;
  }

  #spillLeaves(slice: TimeSlice): void {
    const startMs = this.#nowMs();
    let isDone: boolean;
    do isDone = this.tx.spillLeaves(STEP_COST / COST_NODE);
    while (!isDone && slice.endStep());
    this.#enqueue(this.tx.output.takeFullRuns());
    this.#leafSpillMs += this.#nowMs() - startMs;
    this.#schedule((next) => (isDone ? this.#rebalanceAndSpill() : this.#spillLeaves(next)));
  }

  #rebalanceAndSpill(): void {
    const startMs = this.#nowMs();
    this.tx.rebalance();
    const rebalancedMs = this.#nowMs();
    this.#commit = this.tx.spill();
    this.#writingSinceMs = this.#nowMs();
    this.#options.metrics.rebalanceSeconds.observe((rebalancedMs - startMs) / 1000);
    const spillMs = this.#leafSpillMs + this.#writingSinceMs - rebalancedMs;
    this.#options.metrics.spillSeconds.observe(spillMs / 1000);
    this.#enqueue(this.#commit.runs);
    this.#writeMetaIfReady();
  }

  #enqueue(runs: readonly Run[]): void {
    if (runs.length === 0) return;
    if (this.#runs.length === 0) this.#queuedSinceMs = this.#nowMs();
    for (const run of runs) this.#runs.push(run);
    this.#startWrites();
  }

  #startWrites(): void {
    const { file, db } = this.#options.store;
    const hasBacklog = this.#nowMs() - this.#queuedSinceMs >= WRITE_BACKLOG_MS;
    const maxWrites = hasBacklog ? MAX_WRITES_IN_FLIGHT : MIN_WRITES_IN_FLIGHT;
    while (this.#writesInFlight < maxWrites && this.#nextRun < this.#runs.length) {
      const { page, bytes } = this.#runs[this.#nextRun]!;
      const fits = this.#bytesInFlight + bytes.length <= MAX_BYTES_IN_FLIGHT;
      if (!fits && this.#writesInFlight >= MIN_WRITES_IN_FLIGHT) break;
      this.#nextRun++;
      this.#writesInFlight++;
      this.#bytesInFlight += bytes.length;
      file.write(bytes, page * db.pageSize, (error) => this.#onWritten(bytes.length, error));
    }
    if (this.#nextRun === this.#runs.length) {
      this.#runs = [];
      this.#nextRun = 0;
    }
  }

  #onWritten(sizeBytes: number, error: Error | null): void {
    this.#writesInFlight--;
    this.#bytesInFlight -= sizeBytes;
    if (this.#isFinished) {
      this.#reportFailureIfIdle();
    } else if (error !== null) {
      this.#complete(error);
    } else {
      this.#startWrites();
      this.#writeMetaIfReady();
    }
  }

  #writeMetaIfReady(): void {
    if (this.#commit === undefined || this.#writesInFlight > 0) return;
    const remaining = this.#runs.length - this.#nextRun;
    assert(remaining === 0, "commit finished with unwritten runs", remaining);
    const { metaPage, metaPosition } = this.#commit;
    const { store } = this.#options;
    const { file } = store;
    try {
      // These calls block, so they follow the writes, which show that the disk is not hung.
      store.growTo(this.tx.output.pageCount);
      if (this.#options.keepsReserve) store.refillReserve(this.tx.output.pageCount);
    } catch (error) {
      this.#complete(error as Error);
      return;
    }
    this.#sync(() => {
      this.#writesInFlight++;
      file.write(metaPage, metaPosition, (error) => {
        this.#writesInFlight--;
        if (error !== null) this.#complete(error);
        else this.#sync(() => this.#publish());
      });
    });
  }

  #sync(next: () => void): void {
    this.#options.store.file.sync((error) => {
      if (error !== null) this.#complete(error);
      else next();
    });
  }

  #publish(): void {
    const { store, metrics } = this.#options;
    assert(this.#writesInFlight === 0, "commit published during a write", this.#writesInFlight);
    store.db.publish(this.tx);
    metrics.writeSeconds.observe((this.#nowMs() - this.#writingSinceMs) / 1000);
    metrics.commitSeconds.observe((this.#nowMs() - this.#startedMs) / 1000);
    this.#complete(null);
  }

  #complete(error: Error | null): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#failure = error;
    if (this.#writesInFlight === 0) this.#options.done(error);
  }

  /** Reports a failure only after all writes have completed, so that the file can be closed. */
  #reportFailureIfIdle(): void {
    if (this.#writesInFlight === 0) this.#options.done(this.#failure);
  }

  #nowMs(): number {
    return this.#options.clock.monotonicMs();
  }
}

/**
 * Applies a batch to the transaction. Deletions come first, because leaves written by appends
 * cannot be read back in the same transaction.
 */
function* fillFromBatch(
  tx: Tx,
  batch: Batch,
  missingBuckets: readonly string[],
  checksums: RunningChecksums,
): Steps {
  const delta: Checksums = { records: 0, metadata: 0 };
  // Removes a replaced or deleted entry from `delta`.
  const subtract = (bucket: string, old: Inode | undefined): void => {
    if (old !== undefined)
      addEntry(delta, /* sign */ -1, bucket, old.bytes, old.at, old.keySize, old.valueSize);
  };
  for (const name of missingBuckets)
    tx.bucket(name, name === Bucket.key ? APPEND_FILL_FACTOR : undefined);
  for (const [name, changes] of batch.buckets) {
    const tree = tx.bucket(name);
    for (const { bytes, keySize, deleted } of sortedChanges(changes)) {
      const valueSize = bytes.length - keySize;
      if (deleted) subtract(name, tree.delete(bytes, 0, keySize));
      else {
        subtract(name, tree.put(bytes, 0, keySize, valueSize));
        addEntry(delta, /* sign */ 1, name, bytes, 0, keySize, valueSize);
      }
      yield COST_CHANGE + bytes.length * COST_BYTE;
    }
  }
  if (batch.records.count > 0 || !batch.deletedRecords.isEmpty) {
    const tree = tx.bucket(Bucket.key, APPEND_FILL_FACTOR);
    yield* deleteRecords(tx, tree, batch.deletedRecords, delta);
    yield* appendRecords(tree, batch.records, delta);
  }
  checksums.writeTo(tx, delta);
}

function* appendRecords(tree: Tree, records: RecordBatch, sums: Checksums): Steps {
  let cost = 0;
  let untilFlush = FLUSH_RECORDS;
  for (let i = 0; i < records.count; i++) {
    const keySize = records.keySizeAt(i);
    if (keySize === 0) continue; // The record was deleted.
    const start = records.startAt(i);
    const length = records.endAt(i) - start;
    const bytes = records.bytesAt(i);
    tree.append(bytes, start, keySize, length - keySize);
    // The checksum is 0 if the writer did not supply one.
    const checksum = records.checksumAt(i);
    if (checksum !== 0) sums.records = (sums.records + checksum) | 0;
    else addEntry(sums, /* sign */ 1, Bucket.key, bytes, start, keySize, length - keySize);
    cost += COST_APPEND + length * COST_BYTE;
    if (--untilFlush > 0 && cost < FLUSH_COST) continue;
    untilFlush = FLUSH_RECORDS;
    if (tree.isLastLeafFull) tree.flushFullPages();
    yield cost;
    cost = 0;
  }
}
