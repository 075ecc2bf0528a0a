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
import { memoryPlan } from "../base/memory-plan.ts";
import type { Clock, Timer } from "../io/io.ts";
import { BackendMetrics, type BackendOptions } from "./backend-options.ts";
import { Batch } from "./batch.ts";
import type { Tx } from "./bolt/tx.ts";
import { hasChecksums, RunningChecksums } from "./checksum.ts";
import { CommitJob, fillFromBatch } from "./commit-job.ts";
import { Defragmentation } from "./defragmentation.ts";
import { ChunkAllocator } from "./record-batch.ts";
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
/**
 * A deferral ends once the batch has not changed for this long, because scripts copy the database
 * without the WAL after writes have stopped. The commit then ends within 1 s of the last write.
 */
const MAX_DEFERRED_IDLE_MS = 600;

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
  readonly #overloadBytes: number;
  readonly #clock: Clock;
  #store: Store;
  /** The batch being committed, if any, followed by the open batch. */
  #batches: readonly Batch[] = [];
  #openBatch: Batch = new Batch(this.chunks);
  #timer: Timer | undefined;
  /** Set while the commit of a small batch is being deferred. The times are monotonic. */
  #deferral: { readonly untilMs: number; changedAtMs: number } | undefined;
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
  /** See `Backend.lendRecords`. */
  oldestLentRevision: () => number = () => Number.POSITIVE_INFINITY;
  checksums!: RunningChecksums;
  #isCommitting = false;
  /** Set by `close` in the failed state: called when no more writes are in flight. */
  #whenIdle: (() => void) | undefined;

  constructor(options: BackendOptions, store: Store) {
    this.#options = options;
    this.#overloadBytes = options.overloadBytes ?? memoryPlan().openBatch;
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
    // The records of dropped batches are never committed.
    this.chunks.retainAll();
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
    return this.#openBatch.isOverloaded(this.#options.batchLimit, this.#overloadBytes);
  }

  get isNearlyOverloaded(): boolean {
    return this.#isCommitting && this.#openBatch.isNearlyOverloaded(this.#overloadBytes);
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
    if (this.#deferral !== undefined) {
      if (this.#openBatch.isDeferrable) this.#deferral.changedAtMs = this.#clock.monotonicMs();
      else this.#stopTimer();
    }
    if (this.#timer === undefined && !this.#isCutPending) {
      this.#timer = this.#clock.after(this.#options.batchIntervalMs, this.#cutOrDefer);
    }
    return this.#openBatch;
  }

  readonly #cutOrDefer = (): void => {
    const { batchIntervalMs, smallBatchIntervalMs = 0 } = this.#options;
    const nowMs = this.#clock.monotonicMs();
    const untilMs = nowMs + smallBatchIntervalMs - batchIntervalMs;
    const deferral = this.#deferral ?? { untilMs, changedAtMs: nowMs };
    const waitMs = Math.min(deferral.untilMs, deferral.changedAtMs + MAX_DEFERRED_IDLE_MS) - nowMs;
    const isDeferred =
      waitMs >= 1 && this.#openBatch.isDeferrable && this.#lastRevision >= DEFERRAL_MIN_REVISION;
    this.#deferral = isDeferred ? deferral : undefined;
    if (isDeferred) this.#timer = this.#clock.after(waitMs, this.#cutOrDefer);
    else this.#cut();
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
    // Recheck whether the batch can still wait, because the last call to `writableBatch` checked
    // it before the caller added the change.
    if (this.#deferral !== undefined) this.writableBatch();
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
    this.#deferral = undefined;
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
    this.chunks.releaseCommitted(this.#openBatch.records.firstRevision, this.oldestLentRevision());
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
