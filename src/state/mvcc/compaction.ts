// Incremental MVCC compaction. It deletes superseded revisions in small steps, so that requests
// keep being served in between. Its cost depends only on what it deletes: the key index knows which
// keys have obsolete revisions, and the size and checksum of each, so no record has to be read.
// A job goes through these phases:
//
//   schedule  write meta/scheduledCompactRev; from now on, reads below that revision fail
//   hash      only if the compaction hash is needed (see `#needsHash`): scan and hash all records
//   collect   take the keys that are due from the index, and sort their obsolete revisions
//   delete    delete those records in revision order, so that each leaf page is rewritten once
//   trim      remove the deleted revisions from the index
//   finished  write meta/finishedCompactRev
//
// To bound its memory, a very large job repeats collect, delete and trim in several rounds. A
// round stops at the oldest pinned revision, so a reader holds back only the history after its own.
//
// Two invariants make a crash at any point safe:
//
// - A key's records are deleted oldest first, so a put never outlives its tombstone.
// - The index is trimmed last, so it lists every record in the database. So does an index
//   checkpoint (index-checkpoint.ts), together with the records after it, whenever it was written.
//
// If a crash interrupts a job, scheduledCompactRev and finishedCompactRev differ, so the job runs
// again. Jobs run one at a time, and a new request extends the job that is waiting. This module has
// no clock: the server calls `step` and paces the work.
//
// A script may compact to a revision and abort on an error. Such a script must not break just
// because auto-maintenance has already compacted past that revision. A client's request therefore
// fails with ErrCompacted only if a client has already requested that revision or a later one.
// While auto-maintenance is ahead of the clients, the meta bucket stores the highest revision that
// clients have requested. Reads and watches of quiet key ranges keep working down to that revision
// (quiet-range.ts), for which a round saves its tombstones in a summary before it deletes them.

import { assert } from "../../base/assert.ts";
import { GeneratorJob } from "../../base/job.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { Bucket, MetaKey, readRevision, revisionBytes } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import type { RpcError } from "../../wire/status.ts";
import { Column } from "../accounting/prefix-tree.ts";
import { type HashStorage, type KeyValueHash, KeyValueHashJob } from "./hash.ts";
import type { Mvcc } from "./mvcc.ts";
import { workUnitsOf } from "./record-store.ts";
import { RevisionHeap } from "./revision-heap.ts";
import { tombstoneRecordBytes } from "./space-usage.ts";
import type { Tombstone } from "./tombstone-journal.ts";

/** Records hashed per step: about 0.5 ms. */
const HASH_STEP_RECORDS = 200;
/**
 * A step is this many times shorter than a step of a large request (`Mvcc.keysPerStep`), because a
 * write can wait for a step in each of its event-loop iterations.
 */
const STEP_DIVISOR = 4;
/** Following this many links in a key's history costs about as much as processing one key. */
const NODES_PER_KEY = 16;
/**
 * The memory of a full run (see `DueKey`), which has up to the square of `Mvcc.keysPerStep`
 * records. A round has as many runs as fit into its share of the memory. With fewer, it rewrites
 * more pages.
 * @fixed Tests that use short steps thereby get short runs and rounds.
 */
const RUN_BYTES = 6 << 20;
/** The limits up to which a compaction always computes its hash, because that is cheap. */
const ALWAYS_HASHED_LIVE_BYTES = 1 << 20;
const ALWAYS_HASHED_REVISIONS = 10_000;
/** The number of compactions that compute a hash after a peer has requested one. */
const HASHES_PER_REQUEST = 10;

/** A compaction that the key index does not reflect yet after a restart. */
export interface UnfinishedCompaction {
  readonly revision: number;
  /** True if all its records are deleted, and only an older index checkpoint still lists them. */
  readonly isDeleted: boolean;
}

export class CompactionJob {
  /** Grows if a newer request arrives while the job is waiting for another. */
  revision: number;
  /** The revision of the previous compaction, or -1. */
  readonly previousRevision: number;
  /** Whether the obsolete records that the index lists are still in the database. */
  readonly records: "present" | "unknown" | "deleted";
  phase: "hash" | "collect" | "delete" | "trim" = "collect";
  /** The compaction hash, if it was needed, once it is computed. */
  hash: KeyValueHash | undefined;
  isDone = false;
  readonly #doneCallbacks: (() => void)[] = [];

  constructor(revision: number, previousRevision: number, records: CompactionJob["records"]) {
    this.revision = revision;
    this.previousRevision = previousRevision;
    this.records = records;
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
 *   or a large one is not committed yet. Retry later.
 * - index: the step worked on the key index.
 * - records: the step hashed or deleted records; see `batchFraction`.
 * - finished: a job has completed.
 */
type CompactionStep = "idle" | "blocked" | "index" | "records" | "finished";

/**
 * The key that is being collected. Its history may not fit in a round, and is linked from newest to
 * oldest, the opposite of the order of deletion. So a first pass divides it into runs, which are
 * then collected oldest first.
 */
interface DueKey {
  readonly slot: number;
  /** The key's newest revision, if that was an obsolete tombstone when the first pass began. */
  readonly tombstone: { readonly main: number; readonly sub: number } | undefined;
  /** The next node of the first pass, or 0, and the number of nodes that the pass has visited. */
  scanNode: number;
  scannedCount: number;
  /** The first node of each run that is not collected yet, newest first. */
  readonly runs: number[];
  /** The run that is being collected: its next node, and the node that follows it, or 0. */
  node: number;
  endNode: number;
  /** The first node of that run. */
  runNode: number;
}

export class Compaction {
  readonly #mvcc: Mvcc;
  readonly #hashes: HashStorage;
  readonly #batchLimit: number;
  readonly #roundRuns: number;
  /** The number of records that the last step processed. */
  #stepRecordCount = 0;
  readonly #jobs: CompactionJob[] = [];
  #hashJob: GeneratorJob<KeyValueHash> | undefined;
  /** The keys of the current round. They are out of `KeyIndex.dueKeys` until they are trimmed. */
  #keys = new RevisionHeap("keys");
  /** The records of the current round that are not deleted yet. A tombstone has size 0. */
  #obsolete = new RevisionHeap("records");
  #dueKey: DueKey | undefined;
  /** The revision that the current round compacts to. Undefined if no key is partly processed. */
  #roundRevision: number | undefined;
  #requestedHashCount = 0;
  /** Reports whether this cluster is known to compare compaction hashes. The server sets it. */
  areHashesCompared: () => boolean = () => false;
  /** Called while the history that is about to be compacted is still readable. */
  beforeSchedule: () => void = () => {};
  /** Records deleted by all jobs, and their size. */
  deletedTotal = 0;
  deletedBytes = 0;
  /**
   * Estimates of the records that the scheduled jobs have yet to delete, and of their size. Both
   * are 0 if nothing is scheduled.
   */
  backlogRecords = 0;
  backlogBytes = 0;
  /** The total size of `#obsolete`. */
  #obsoleteBytes = 0;

  constructor(
    mvcc: Mvcc,
    hashes: HashStorage,
    batchLimit: number,
    roundBytes: number = memoryPlan().compactionRound,
  ) {
    this.#roundRuns = Math.ceil(roundBytes / RUN_BYTES);
    this.#mvcc = mvcc;
    this.#hashes = hashes;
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

  /** The revision up to which both the database and the key index are compacted, or -1. */
  get finishedRevision(): number {
    return this.#jobs[0]?.previousRevision ?? this.#mvcc.compactRevision;
  }

  /** Schedules a compaction. Revision 0 is allowed once, on a store that was never compacted. */
  schedule(revision: number, by: "client" | "auto-maintenance"): RpcError | null {
    const { compactRevision, currentRevision, tombstoneSummary } = this.#mvcc;
    if (revision > currentRevision) return Errors.FutureRev;
    const requested = this.#clientRevision;
    const isNewClientRequest = by === "client" && revision > requested;
    if (revision <= compactRevision && !isNewClientRequest) return Errors.Compacted;
    if (revision > compactRevision) this.#addOrExtend(revision);
    this.#setClientRevision(isNewClientRequest ? revision : Math.max(0, requested));
    if (isNewClientRequest) tombstoneSummary.raiseFloor(revision);
    this.#saveTombstoneSummary();
    return null;
  }

  /**
   * Resumes an unfinished compaction after a restart. Unlike a scheduled compaction, it does not
   * save a hash for HashKV.
   */
  resume({ revision, isDeleted }: UnfinishedCompaction): void {
    const { compactRevision } = this.#mvcc;
    this.#jobs.push(
      new CompactionJob(revision, compactRevision, isDeleted ? "deleted" : "unknown"),
    );
    this.#advanceTo(revision);
  }

  /**
   * Called when a peer requests the hash of a compacted revision. A leader with CompactHashCheck
   * does that after each compaction, even if this member has the feature gate disabled.
   */
  onHashRequested(): void {
    this.#requestedHashCount = HASHES_PER_REQUEST;
  }

  /** Drops all jobs because the store is being replaced. Their `whenDone` callbacks still run. */
  clear(): void {
    this.#hashJob = this.#dueKey = this.#roundRevision = undefined;
    this.#keys = new RevisionHeap("keys");
    this.#obsolete = new RevisionHeap("records");
    this.#obsoleteBytes = this.backlogRecords = this.backlogBytes = 0;
    for (const job of this.#jobs.splice(0)) job.finish();
  }

  /**
   * Does up to 0.5 ms of work, and deletes at most `maxDeletions` records. The backend's commit
   * adds to the cost of the deletions.
   */
  step(maxDeletions: number = Number.POSITIVE_INFINITY): CompactionStep {
    const job = this.#jobs[0];
    this.#stepRecordCount = 0;
    if (job === undefined) return "idle";
    if (this.#mvcc.isTxnPaused || this.isBlockedByReader) return "blocked";
    // Generated records are made from the keys and values that they replace.
    if (this.#mvcc.records.firstGeneratedRevision <= job.revision) return "blocked";
    if (job.phase === "hash") {
      if (this.#hash(job)) job.phase = "collect";
      return "records";
    }
    const revision = (this.#roundRevision ??= this.#nextRoundRevision(job));
    switch (job.phase) {
      case "collect":
        if (!this.#collect(revision)) return "index";
        if (this.#mvcc.tombstoneSummary.hasUnsavedTombstones) this.#saveTombstoneSummary();
        this.#mvcc.revisionEnds.compact(revision);
        job.phase = "delete";
        return "index";
      case "delete":
        if (this.#delete(job, maxDeletions)) job.phase = "trim";
        return "records";
      case "trim":
        if (!this.#trim(revision)) return "index";
        job.phase = "collect";
        if (this.#hasUncollectedKeys(revision)) return "index";
        this.#roundRevision = undefined;
        if (revision < job.revision) return "index";
        this.#finish(job);
        return "finished";
    }
  }

  /** True if the current job cannot continue until a reader has released its pin. */
  get isBlockedByReader(): boolean {
    const job = this.#jobs[0];
    if (job === undefined || job.phase === "hash") return false;
    return this.#mvcc.pins.oldest() < (this.#roundRevision ?? this.#nextRoundRevision(job));
  }

  get #keysPerStep(): number {
    return Math.ceil(this.#mvcc.keysPerStep / STEP_DIVISOR);
  }

  #nextRoundRevision({ revision, records }: CompactionJob): number {
    const pinned = this.#mvcc.pins.oldest();
    // A resumed job precedes all readers of the history that it deletes.
    const hasUnpinnedWork = records === "present" && this.#hasUncollectedKeys(pinned);
    return hasUnpinnedWork ? Math.min(pinned, revision) : revision;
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

  #saveTombstoneSummary(): void {
    const { tombstoneSummary, records, compactRevision } = this.#mvcc;
    tombstoneSummary.save(records, compactRevision);
  }

  #addOrExtend(revision: number): void {
    this.beforeSchedule();
    const needsHash = this.#needsHash(revision);
    // The first job is never extended, because frequent requests would keep it from finishing.
    const waiting = this.#jobs.length > 1 ? this.#jobs.at(-1) : undefined;
    if (waiting?.records === "present" && waiting.phase !== "hash" && !needsHash) {
      waiting.revision = revision;
    } else {
      const job = new CompactionJob(revision, this.#mvcc.compactRevision, "present");
      if (needsHash) job.phase = "hash";
      this.#jobs.push(job);
    }
    if (this.#requestedHashCount > 0) this.#requestedHashCount--;
    this.#advanceTo(revision);
  }

  /**
   * Decides whether a compaction computes etcd's compaction hash, which takes a scan of all
   * records. Omitting it is safe, because etcd has none either after a restart: HashKV then reports
   * a different compact revision, and every comparison skips such a result.
   *
   * A small store always computes it, because tests written for etcd expect HashKV at a revision to
   * be the same before and after compacting to it. That rule uses only replicated state, so all
   * members decide alike.
   */
  #needsHash(revision: number): boolean {
    if (this.#requestedHashCount > 0 || this.areHashesCompared()) return true;
    const { spaceUsage, compactRevision } = this.#mvcc;
    return (
      revision - compactRevision <= ALWAYS_HASHED_REVISIONS &&
      spaceUsage.liveBytes <= ALWAYS_HASHED_LIVE_BYTES
    );
  }

  #advanceTo(revision: number): void {
    const { compactRevision, currentRevision, records } = this.#mvcc;
    assert(revision > compactRevision, "compaction goes backward", revision, compactRevision);
    assert(
      revision <= currentRevision,
      "compaction of a future revision",
      revision,
      currentRevision,
    );
    this.#mvcc.compactRevision = revision;
    records.put(Bucket.meta, MetaKey.scheduledCompactRev, revisionBytes(revision, 0));
    this.#estimateBacklog();
  }

  /**
   * Sets the backlog to the collected records, plus a share of the remaining history. The share
   * assumes that history has accumulated evenly since the revision that is collected completely.
   */
  #estimateBacklog(): void {
    const { spaceUsage, compactRevision, currentRevision, index } = this.#mvcc;
    const from = index.dueKeys.firstMain - 1;
    const share = from >= compactRevision ? 0 : (compactRevision - from) / (currentRevision - from);
    const withShare = (collected: number, column: number): number =>
      collected + Math.ceil(share * (spaceUsage.total(column) - collected));
    this.backlogRecords = withShare(this.#obsolete.count, Column.HistoryRecords);
    this.backlogBytes = withShare(this.#obsoleteBytes, Column.HistoryBytes);
  }

  #hash(job: CompactionJob): boolean {
    const { revision, previousRevision } = job;
    this.#stepRecordCount = Math.min(HASH_STEP_RECORDS, this.#batchLimit);
    this.#hashJob ??= new GeneratorJob(
      new KeyValueHashJob(this.#mvcc, revision, { previousRevision }).run(this.#stepRecordCount),
    );
    if (!this.#hashJob.step()) return false;
    job.hash = this.#hashJob.result;
    this.#hashJob = undefined;
    return true;
  }

  #hasUncollectedKeys(revision: number): boolean {
    return this.#dueKey !== undefined || this.#mvcc.index.dueKeys.firstMain <= revision;
  }

  /** Collects the obsolete records of some keys. Returns true when the round is complete. */
  #collect(revision: number): boolean {
    const { index, keysPerStep } = this.#mvcc;
    const { history } = index;
    const runRecords = keysPerStep ** 2;
    for (let remaining = this.#keysPerStep; remaining > 0; ) {
      const key = this.#dueKey;
      if (key !== undefined && key.scanNode !== 0) {
        if (key.scannedCount++ % runRecords === 0) key.runs.push(key.scanNode);
        key.scanNode = history.readNode(key.scanNode);
        remaining -= 1 / NODES_PER_KEY;
      } else if (key !== undefined && key.node !== key.endNode) {
        key.node = history.readNode(key.node);
        const { foundMainRevision: main, foundSubRevision: sub } = history;
        this.#addObsolete(main, sub, key.slot, history.foundSizeBytes, history.foundChecksum);
        remaining--;
      } else if (
        !this.#hasUncollectedKeys(revision) ||
        this.#obsolete.count >= this.#roundRuns * runRecords
      ) {
        this.#estimateBacklog();
        return true;
      } else if (key === undefined) {
        this.#dueKey = this.#popDueKey(revision);
        remaining -= 1 + history.visitedNodeCount / NODES_PER_KEY;
      } else this.#startNextRun(key);
    }
    return false;
  }

  #popDueKey(revision: number): DueKey {
    const { history, dueKeys } = this.#mvcc.index;
    dueKeys.pop();
    const { slot } = dueKeys;
    const scanNode = history.firstObsoleteNode(slot, revision);
    const tombstone = history.findObsoleteTombstone(slot, revision)
      ? { main: history.foundMainRevision, sub: history.foundSubRevision }
      : undefined;
    return {
      slot,
      tombstone,
      scanNode,
      scannedCount: 0,
      runs: [],
      node: 0,
      endNode: 0,
      runNode: 0,
    };
  }

  /** Continues with the key's next newer run. After the last one, adds the key to this round. */
  #startNextRun(key: DueKey): void {
    const { slot, tombstone } = key;
    const node = key.runs.pop();
    if (node !== undefined) {
      key.endNode = key.runNode;
      key.node = key.runNode = node;
      return;
    }
    if (tombstone !== undefined) this.#addObsolete(tombstone.main, tombstone.sub, slot);
    this.#keys.push(/* main */ 0, /* sub */ 0, slot);
    this.#dueKey = undefined;
  }

  /** Queues a record for deletion. A tombstone has no size and no checksum. */
  #addObsolete(main: number, sub: number, slot: number, sizeBytes = 0, checksum = 0): void {
    this.#obsolete.push(main, sub, slot, sizeBytes, checksum);
    this.#obsoleteBytes += sizeBytes;
    if (sizeBytes > 0) return;
    const key = this.#mvcc.index.keyOf(slot);
    this.#obsoleteBytes += tombstoneRecordBytes(key);
    this.#mvcc.tombstoneSummary.add(key, main);
  }

  /** Deletes some of the collected records. Returns true when none remain. */
  #delete(job: CompactionJob, maxDeletions: number): boolean {
    const { records, index, spaceUsage, tombstoneJournal, revisionEnds } = this.#mvcc;
    const obsolete = this.#obsolete;
    const tombstones: Tombstone[] = [];
    // A large record counts as several records against this budget (`workUnitsOf`).
    let remaining = Math.min(this.#keysPerStep, this.#batchLimit, maxDeletions);
    while (remaining > 0 && obsolete.count > 0) {
      obsolete.pop();
      const { main, sub, slot } = obsolete;
      assert(main <= job.revision, "compaction deletes a later record", main, job.revision);
      const key = obsolete.sizeBytes === 0 ? index.keyOf(slot) : undefined;
      const isTombstone = key !== undefined;
      const sizeBytes = isTombstone ? tombstoneRecordBytes(key) : obsolete.sizeBytes;
      remaining -= workUnitsOf(sizeBytes);
      spaceUsage.countCompactedRecord(slot, isTombstone, sizeBytes);
      this.#obsoleteBytes -= sizeBytes;
      this.backlogRecords--;
      this.backlogBytes -= sizeBytes;
      // If one transaction at `job.revision` deleted, put and deleted a key, the compaction kept
      // all three records. Once a later compaction has deleted the first, the put looks obsolete
      // too.
      if (job.records === "deleted" && main < job.revision) continue;
      records.deleteRecord(
        main,
        sub,
        isTombstone,
        job.records === "present" ? obsolete.checksum : 0,
      );
      revisionEnds.remove(main, sub);
      if (isTombstone) tombstones.push({ main, sub, key });
      this.#stepRecordCount++;
      this.deletedTotal++;
      this.deletedBytes += sizeBytes;
    }
    tombstoneJournal.add(records, tombstones);
    return obsolete.count === 0;
  }

  /** Removes the deleted revisions of some keys from the index. Returns true when none remain. */
  #trim(revision: number): boolean {
    const { index } = this.#mvcc;
    const keys = this.#keys;
    // After an index checkpoint is loaded, keys cannot be removed until all of them have been added
    // to the index's hash table.
    if (!new GeneratorJob(index.fillHashTable()).step()) return false;
    for (let remaining = this.#keysPerStep; remaining > 0 && keys.count > 0; remaining--) {
      keys.pop();
      index.compact(keys.slot, revision);
      remaining -= index.history.visitedNodeCount / NODES_PER_KEY;
    }
    return index.history.reclaim(this.#keysPerStep * NODES_PER_KEY) && keys.count === 0;
  }

  #finish(job: CompactionJob): void {
    this.#mvcc.records.put(Bucket.meta, MetaKey.finishedCompactRev, revisionBytes(job.revision, 0));
    if (job.hash !== undefined) this.#hashes.store(job.hash);
    this.#jobs.shift();
    this.#estimateBacklog();
    job.finish();
  }
}
