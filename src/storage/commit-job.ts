// Writes one batch to disk in four phases, in short steps that run in background time slices:
//
//   1. Fill: apply the batch to the transaction's B+trees (several steps).
//   2. Spill the leaves: serialize the modified leaf nodes into pages (several steps).
//   3. Rebalance the trees and spill the remaining nodes.
//   4. Wait until all pages are written, sync, write the meta page, and sync again.
//
// The thread pool writes the pages that phases 1 to 3 complete, in runs of contiguous pages.
// Phases 1 and 2 pause while the disk is behind, and a page's memory is reused once it is written,
// so a commit of any size needs only a few megabytes for new pages.
//
// The meta page is the commit point, so it is written only after all pages that it refers to have
// been synced. Errors are never retried, because the state of the disk is unknown after a failed
// write or sync.

import { assert } from "../base/assert.ts";
import { Fifo } from "../base/fifo.ts";
import type { Steps } from "../base/job.ts";
import type { Clock } from "../io/io.ts";
import type { TimeSlice } from "../io/job-queue.ts";
import type { BackendMetrics } from "./backend-options.ts";
import { type Batch, sortChanges } from "./batch.ts";
import type { Inode } from "./bolt/node.ts";
import type { Run } from "./bolt/output.ts";
import type { Tree } from "./bolt/tree.ts";
import type { Commit, Tx } from "./bolt/tx.ts";
import { addEntry, type Checksums, type RunningChecksums } from "./checksum.ts";
import type { RecordBatch } from "./record-batch.ts";
import { deleteRecords } from "./record-deletion.ts";
import { type FoundRecord, newFoundRecord } from "./revision-search.ts";
import { Bucket } from "./schema.ts";
import type { Store } from "./store.ts";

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
/** No further pages are built while this much waits to be written. It keeps the writes busy. */
const MAX_QUEUED_BYTES = 2 << 20;

interface CommitJobOptions {
  readonly store: Store;
  readonly clock: Clock;
  readonly metrics: BackendMetrics;
  readonly keepsReserve?: boolean | undefined;
  readonly done: (error: Error | null) => void;
}

type Work = (slice: TimeSlice) => void;

export class CommitJob {
  readonly tx: Tx;
  readonly #options: CommitJobOptions;
  readonly #fillSteps: Steps;
  readonly #startedMs: number;
  #writingSinceMs = 0;
  /** The runs whose writes have not started, and their size. */
  readonly #runs = new Fifo<Run>();
  #queuedBytes = 0;
  /** The work that waits for `#queuedBytes` to fall. */
  #pausedWork: Work | undefined;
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

  /** Runs `work` in its own event-loop iteration, once the disk has caught up. */
  #schedule(work: Work): void {
    this.#pausedWork = this.#queuedBytes > MAX_QUEUED_BYTES ? work : undefined;
    if (this.#pausedWork !== undefined) return;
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
    for (const run of runs) {
      this.#runs.push(run);
      this.#queuedBytes += run.bytes.length;
    }
    this.#startWrites();
  }

  #startWrites(): void {
    const { file, db } = this.#options.store;
    const hasBacklog = this.#nowMs() - this.#queuedSinceMs >= WRITE_BACKLOG_MS;
    const maxWrites = hasBacklog ? MAX_WRITES_IN_FLIGHT : MIN_WRITES_IN_FLIGHT;
    while (this.#writesInFlight < maxWrites && this.#runs.length > 0) {
      const run = this.#runs.first!;
      const { page, bytes } = run;
      const fits = this.#bytesInFlight + bytes.length <= MAX_BYTES_IN_FLIGHT;
      if (!fits && this.#writesInFlight >= MIN_WRITES_IN_FLIGHT) break;
      this.#runs.shift();
      this.#queuedBytes -= bytes.length;
      this.#writesInFlight++;
      this.#bytesInFlight += bytes.length;
      file.write(bytes, page * db.pageSize, (error) => this.#onWritten(run, error));
    }
  }

  #onWritten(run: Run, error: Error | null): void {
    this.#writesInFlight--;
    this.#bytesInFlight -= run.bytes.length;
    this.tx.output.onWritten(run);
    if (this.#isFinished) {
      this.#reportFailureIfIdle();
    } else if (error !== null) {
      this.#complete(error);
    } else {
      this.#startWrites();
      if (this.#pausedWork !== undefined) this.#schedule(this.#pausedWork);
      this.#writeMetaIfReady();
    }
  }

  #writeMetaIfReady(): void {
    if (this.#commit === undefined || this.#writesInFlight > 0) return;
    assert(this.#runs.length === 0, "commit finished with unwritten runs", this.#runs.length);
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
export function* fillFromBatch(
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
    for (const { bytes, keySize, deleted } of yield* sortChanges(changes)) {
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
    yield* appendRecords(tx, tree, batch.records, delta);
  }
  checksums.writeTo(tx, delta);
}

function* appendRecords(tx: Tx, tree: Tree, records: RecordBatch, sums: Checksums): Steps {
  const record = newFoundRecord();
  let cost = 0;
  let untilFlush = FLUSH_RECORDS;
  for (let row = 0; row < records.rowCount; row++) {
    for (let sub = records.firstSubAt(row); sub <= records.lastSubAt(row); sub++) {
      if (records.isGenerated(row)) {
        while (!tryGenerate(tx, records, row, sub, record)) yield COST_APPEND;
      } else if (!records.load(row, sub, record)) continue;
      const { bytes, keyStart, start, end } = record;
      tree.append(bytes, keyStart, start - keyStart, end - start);
      // The checksum is 0 if the writer did not supply one.
      const checksum = records.checksumAt(row);
      if (checksum !== 0) sums.records = (sums.records + checksum) | 0;
      else addEntry(sums, /* sign */ 1, Bucket.key, bytes, keyStart, start - keyStart, end - start);
      cost += COST_APPEND + (end - keyStart) * COST_BYTE;
      if (--untilFlush > 0 && cost < FLUSH_COST) continue;
      untilFlush = FLUSH_RECORDS;
      if (tree.isLastLeafFull) tree.flushFullPages();
      yield cost;
      cost = 0;
    }
  }
}

/**
 * Returns false if the generator needs a page that is not in memory. It is a function of its own,
 * because a closure in the caller's loop would allocate for every record.
 */
function tryGenerate(
  tx: Tx,
  records: RecordBatch,
  row: number,
  sub: number,
  record: FoundRecord,
): boolean {
  return tx.tryNonBlocking(() => records.load(row, sub, record));
}
