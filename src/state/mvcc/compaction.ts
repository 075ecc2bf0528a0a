// Incremental MVCC compaction. It deletes superseded revisions in small steps, so that requests
// keep being served in between. A job goes through these phases:
//
//   schedule  write meta/scheduledCompactRev; from now on, reads below that revision fail
//   index     compact the key index, some keys per step; this determines the keep set (hash.ts)
//   records   scan the records in order: hash each one, and queue it unless it is in the keep set
//   delete    delete the queued records, during the scan or after the next index checkpoint
//   finished  meta/finishedCompactRev is written together with the last deletions
//
// The keep set contains each key's newest revision at or below the compact revision.
//
// An index checkpoint is a copy of the key index on disk (index-checkpoint.ts). Loading it replays
// the records written after it, so deleting those records would invalidate the checkpoint. The
// server can therefore defer the deletions until it has written a new checkpoint. That way a usable
// checkpoint exists at all times.
//
// Jobs run one at a time, in FIFO order. If a crash interrupts a job, scheduledCompactRev and
// finishedCompactRev differ, so the job runs again, which is safe because it is idempotent. This
// module has no clock: the server calls `step` and paces the record scan.
//
// A script may compact to a revision and abort on an error. Such a script must not break just
// because auto-maintenance has already compacted past that revision. A client's request therefore
// fails with ErrCompacted only if a client has already requested that revision or a later one.
// While auto-maintenance is ahead of the clients, the meta bucket stores the highest revision that
// clients have requested.

import { assert } from "../../base/assert.ts";
import { Bucket, MetaKey, readRevision, revisionBytes } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { writeNumber } from "../../wire/protobuf/writer.ts";
import type { RpcError } from "../../wire/status.ts";
import { type HashStorage, isRecordKept, KeepSet, KeyValueHasher, keyOfRecord } from "./hash.ts";
import type { Mvcc } from "./mvcc.ts";
import { RecordScan, type ScanVisitor, workUnitsOf } from "./record-store.ts";

/** Index keys per step: about 0.5 ms at ten revisions per key. */
const INDEX_STEP_KEYS = 512;
/** Records scanned per step: about 0.5 ms. */
const MAX_RECORDS_PER_STEP = 200;
/** The ratio of the records that one step may delete to the records that it may scan. */
const DELETES_PER_SCANNED_RECORD = 4;
/** Receives the slots (IDs in the key index) of the keys that one step compacts. */
const slotScratch = new Uint32Array(INDEX_STEP_KEYS);

/**
 * The in-memory progress of the compaction to `revision`. `main` and `sub` are the revision that
 * the record scan has reached. If `main` is 0, the compaction has not started. Otherwise the key
 * index is compacted, and the obsolete records before revision (`main`, `sub`) have been subtracted
 * from the space usage statistics.
 */
export interface CompactionProgress {
  readonly revision: number;
  readonly main: number;
  readonly sub: number;
}

/** Returns the progress of a compaction that has scanned all its records. */
export function fullyScanned(revision: number): CompactionProgress {
  return { revision, main: Math.max(1, revision + 1), sub: 0 };
}

/** Reports whether `progress` covers every record that a compaction to `revision` deletes. */
export function coversCompaction(progress: CompactionProgress, revision: number): boolean {
  return progress.revision >= revision && progress.main > revision;
}

export class CompactionJob {
  readonly revision: number;
  /** The revision of the previous compaction, or -1. */
  readonly previousRevision: number;
  readonly storesHash: boolean;
  isDone = false;
  /** The next key of the index pass, or undefined once that pass is complete. */
  fromKey: string | undefined = "";
  /** The number of keys that keep a revision at or below the compact revision. */
  keptCount = 0;
  keepSet: KeepSet | undefined;
  hasher: KeyValueHasher | undefined;
  /** The pass over the records. */
  readonly scan: RecordScan = new RecordScan(/* fromMain */ 0);
  /** True once all records are scanned. The remaining work changes only the backend. */
  isScanned = false;
  readonly pendingDeletes: RevisionQueue = new RevisionQueue();
  /** False while an index checkpoint still needs the obsolete records. */
  mayDelete = true;
  /** See `CompactionProgress`. Ahead of `scan` if the job resumed from an index checkpoint. */
  scannedMain: number;
  scannedSub: number;
  readonly #doneCallbacks: (() => void)[] = [];

  constructor(
    { revision, main, sub }: CompactionProgress,
    previousRevision: number,
    storesHash: boolean,
  ) {
    this.revision = revision;
    this.previousRevision = previousRevision;
    this.storesHash = storesHash;
    this.scannedMain = main;
    this.scannedSub = sub;
  }

  /** Runs `task` when the job is done, or immediately if it already is. */
  whenDone(task: () => void): void {
    if (this.isDone) task();
    else this.#doneCallbacks.push(task);
  }

  finish(): void {
    this.isDone = true;
    for (const task of this.#doneCallbacks.splice(0)) task();
  }
}

/**
 * The result of `Compaction.step`:
 *
 * - idle: nothing is scheduled.
 * - blocked: a revision is pinned, a write transaction is partially applied (`Mvcc.isTxnPaused`),
 *   or `mayDelete` is false. Retry later.
 * - index: continue immediately.
 * - records: continue after sleeping for `batchFraction` of the interval between batches.
 * - finished: a job has completed.
 */
export type CompactionStep = "idle" | "blocked" | "index" | "records" | "finished";

export class Compaction {
  readonly #mvcc: Mvcc;
  readonly #hashes: HashStorage;
  readonly #batchLimit: number;
  /** The number of records that the last step processed. */
  #stepRecordCount = 0;
  readonly #maxStepRecords: number;
  readonly #jobs: CompactionJob[] = [];
  /** Records deleted by all jobs, and their size. */
  deletedTotal = 0;
  deletedBytes = 0;

  constructor(mvcc: Mvcc, hashes: HashStorage, batchLimit: number) {
    this.#mvcc = mvcc;
    this.#hashes = hashes;
    this.#maxStepRecords = Math.min(MAX_RECORDS_PER_STEP, batchLimit);
    this.#batchLimit = batchLimit;
  }

  /**
   * The number of records that the last step processed, as a fraction of the batch size
   * (--compaction-batch-limit).
   */
  get batchFraction(): number {
    return this.#stepRecordCount / this.#batchLimit;
  }

  /** The job that the next step works on. */
  get current(): CompactionJob | undefined {
    return this.#jobs[0];
  }

  /** The most recently scheduled job. Once it is done, all jobs are. */
  get lastScheduled(): CompactionJob | undefined {
    return this.#jobs.at(-1);
  }

  /** Schedules a compaction. Revision 0 is allowed once, on a store that was never compacted. */
  schedule(revision: number, by: "client" | "auto-maintenance"): RpcError | null {
    const { compactRevision, currentRevision } = this.#mvcc;
    if (revision > currentRevision) return Errors.FutureRev;
    const requested = this.#clientRevision;
    const isNewClientRequest = by === "client" && revision > requested;
    if (revision <= compactRevision && !isNewClientRequest) return Errors.Compacted;
    if (revision > compactRevision) {
      this.#add(
        new CompactionJob({ revision, main: 0, sub: 0 }, compactRevision, /* storesHash */ true),
      );
    }
    this.#setClientRevision(isNewClientRequest ? revision : Math.max(0, requested));
    return null;
  }

  /**
   * Resumes an unfinished compaction after a restart. Unlike a scheduled compaction, it does not
   * save a hash for HashKV.
   */
  resume(progress: CompactionProgress): void {
    this.#add(new CompactionJob(progress, this.#mvcc.compactRevision, /* storesHash */ false));
  }

  /**
   * How far compaction has been applied to the key index and the space usage statistics. A job that
   * has not finished its pass over the index counts as not started, because repeating that pass is
   * harmless.
   */
  get scanProgress(): CompactionProgress {
    const job = this.#jobs[0];
    if (job === undefined) return fullyScanned(this.#mvcc.compactRevision);
    const { revision, scannedMain: main, scannedSub: sub } = job;
    if (job.isScanned) return fullyScanned(revision);
    return main > 0 ? { revision, main, sub } : fullyScanned(job.previousRevision);
  }

  /** Drops all jobs because the store is being replaced. Their `whenDone` callbacks still run. */
  clear(): void {
    for (const job of this.#jobs.splice(0)) job.finish();
  }

  step(): CompactionStep {
    const job = this.#jobs[0];
    this.#stepRecordCount = 0;
    if (job === undefined) return "idle";
    if (this.#mvcc.isTxnPaused || this.#mvcc.pins.hasBelow(job.revision)) return "blocked";
    if (job.fromKey !== undefined) {
      // After an index checkpoint is loaded, keys cannot be removed until all of them have been
      // added to the index's hash table.
      if (this.#mvcc.index.fillHashTableStep()) this.#compactIndex(job, job.fromKey);
      return "index";
    }
    if (!job.isScanned) job.isScanned = this.#scanRecords(job);
    else if (!job.mayDelete) return "blocked";
    if (job.mayDelete) this.#deleteRecords(job);
    if (!job.isScanned || !job.pendingDeletes.isEmpty || !job.mayDelete) return "records";
    this.#mvcc.records.put(Bucket.meta, MetaKey.finishedCompactRev, revisionBytes(job.revision, 0));
    if (job.storesHash) this.#hashes.store(job.hasher!.result());
    this.#jobs.shift();
    job.finish();
    return "finished";
  }

  /** The highest compact revision that a client has requested, or -1. */
  get #clientRevision(): number {
    const { records, compactRevision } = this.#mvcc;
    const requested = records.get(Bucket.meta, MetaKey.clientCompactRev);
    return requested === undefined ? compactRevision : readRevision(requested).main;
  }

  #setClientRevision(revision: number): void {
    const { records, compactRevision } = this.#mvcc;
    const key = MetaKey.clientCompactRev;
    if (revision < compactRevision) records.put(Bucket.meta, key, revisionBytes(revision, 0));
    else if (records.get(Bucket.meta, key) !== undefined) records.delete(Bucket.meta, key);
  }

  #add(job: CompactionJob): void {
    const { revision } = job;
    const { compactRevision, currentRevision } = this.#mvcc;
    assert(revision > compactRevision, "compaction goes backward", revision, compactRevision);
    assert(
      revision <= currentRevision,
      "compaction of a future revision",
      revision,
      currentRevision,
    );
    this.#mvcc.compactRevision = job.revision;
    this.#mvcc.records.put(
      Bucket.meta,
      MetaKey.scheduledCompactRev,
      revisionBytes(job.revision, 0),
    );
    this.#jobs.push(job);
  }

  #compactIndex(job: CompactionJob, fromKey: string): void {
    const index = this.#mvcc.index;
    const count = index.collect(fromKey, /* to */ undefined, slotScratch, INDEX_STEP_KEYS);
    job.fromKey = count < INDEX_STEP_KEYS ? undefined : `${index.keyOf(slotScratch[count - 1]!)}\0`;
    job.keptCount += index.compact(slotScratch, count, job.revision);
    if (job.fromKey !== undefined) return;
    // A nonzero `scannedMain` records that the key index is compacted (see `CompactionProgress`).
    job.scannedMain ||= 1;
    job.keepSet = new KeepSet(index, job.revision, /* withTombstones */ true);
    job.hasher = new KeyValueHasher(
      job.previousRevision,
      job.revision,
      /* isKeepSetEmpty */ job.keptCount === 0,
    );
  }

  #subtractFromSpaceUsage(tombstone: boolean, bytes: Uint8Array, start: number, end: number): void {
    const { index, spaceUsage } = this.#mvcc;
    const key = keyOfRecord(bytes, start, end);
    spaceUsage.countCompactedRecord(index.findLatin1(key), key, tombstone, end - start);
  }

  /** Scans as many records as one step allows. Returns true if the scan is complete. */
  #scanRecords(job: CompactionJob): boolean {
    const keepSet = job.keepSet!;
    const hasher = job.hasher!;
    const visit: ScanVisitor = (main, sub, tombstone, bytes, start, end) => {
      const isKept = isRecordKept(keepSet, main, sub, bytes, start, end);
      hasher.add(main, sub, tombstone, bytes, start, end, isKept);
      this.#stepRecordCount++;
      if (isKept) return;
      job.pendingDeletes.push(main, sub, tombstone, end - start);
      // After a resume, skip the records that were already subtracted from the space usage.
      if (main < job.scannedMain || (main === job.scannedMain && sub < job.scannedSub)) return;
      job.scannedMain = main;
      job.scannedSub = sub + 1;
      this.#subtractFromSpaceUsage(tombstone, bytes, start, end);
    };
    return job.scan.step(this.#mvcc.records, job.revision, this.#maxStepRecords, visit);
  }

  #deleteRecords({ revision, pendingDeletes }: CompactionJob): void {
    const { records, pins } = this.#mvcc;
    assert(!pins.hasBelow(revision), "compaction deletes records that a reader needs", revision);
    const before = this.deletedTotal;
    // A large record counts as several records against this budget (`workUnitsOf`).
    let remaining = DELETES_PER_SCANNED_RECORD * this.#maxStepRecords;
    for (
      ;
      remaining > 0 && pendingDeletes.next();
      remaining -= workUnitsOf(pendingDeletes.sizeBytes)
    ) {
      const { main, sub, tombstone } = pendingDeletes;
      assert(
        main <= revision,
        "compaction deletes a later record (record, compaction)",
        main,
        revision,
      );
      records.deleteRecord(main, sub, tombstone);
      this.deletedTotal++;
      this.deletedBytes += pendingDeletes.sizeBytes;
    }
    // If this step scanned no records, pace it by its deletions instead.
    this.#stepRecordCount ||= (this.deletedTotal - before) / DELETES_PER_SCANNED_RECORD;
  }
}

const CHUNK_BYTES = 1 << 16;
/** Three 64-bit varints. */
const MAX_ENTRY_BYTES = 30;

/** A FIFO queue of ascending revisions and record sizes, delta-encoded in about 4 bytes each. */
class RevisionQueue {
  /** The entry that `next` dequeued last. */
  main = 0;
  sub = 0;
  tombstone = false;
  sizeBytes = 0;
  /** Three varints per entry: 2 × (delta of `main`) + tombstone flag, `sub`, and the size. */
  readonly #chunks: Uint8Array[] = [];
  #writeOffset = CHUNK_BYTES;
  #lastRevision = 0;
  #readOffset = 0;
  #count = 0;

  get isEmpty(): boolean {
    return this.#count === 0;
  }

  push(main: number, sub: number, tombstone: boolean, sizeBytes: number): void {
    if (this.#writeOffset > CHUNK_BYTES - MAX_ENTRY_BYTES) {
      this.#chunks.push(new Uint8Array(CHUNK_BYTES));
      this.#writeOffset = 0;
    }
    const chunk = this.#chunks.at(-1)!;
    this.#writeOffset = writeNumber(
      chunk,
      this.#writeOffset,
      2 * (main - this.#lastRevision) + (tombstone ? 1 : 0),
    );
    this.#writeOffset = writeNumber(chunk, this.#writeOffset, sub);
    this.#writeOffset = writeNumber(chunk, this.#writeOffset, sizeBytes);
    this.#lastRevision = main;
    this.#count++;
  }

  /** Dequeues the oldest entry into the public fields. Returns false if the queue is empty. */
  next(): boolean {
    if (this.#count === 0) return false;
    const isLastChunk = this.#chunks.length === 1;
    if (!isLastChunk && this.#readOffset > CHUNK_BYTES - MAX_ENTRY_BYTES) {
      this.#chunks.shift();
      this.#readOffset = 0;
    }
    const deltaAndFlag = this.#read();
    this.main += Math.floor(deltaAndFlag / 2);
    this.tombstone = deltaAndFlag % 2 === 1;
    this.sub = this.#read();
    this.sizeBytes = this.#read();
    this.#count--;
    return true;
  }

  #read(): number {
    const chunk = this.#chunks[0]!;
    let value = 0;
    for (let scale = 1; ; scale *= 128) {
      const byte = chunk[this.#readOffset++]!;
      value += (byte & 127) * scale;
      if (byte < 128) return value;
    }
  }
}
