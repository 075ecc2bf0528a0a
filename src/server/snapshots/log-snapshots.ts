// Truncates the Raft log, on disk and in memory.
//
// On disk: a snapshot is recorded every `--snapshot-count` entries or 256 MiB of WAL. It does not
// copy the database. Instead, the database is committed, and a `.snap` file and a WAL record then
// state that it contains everything up to that entry, so that older WAL segments can be purged. The
// steps are:
//
//   1. Commit the database, and schedule a second commit, so that both meta pages will cover the
//      snapshot.
//   2. Write the `.snap` file, which etcd 3.6 needs to start from this data directory.
//   3. Append the snapshot record to the WAL.
//   4. Release the older WAL segments, which allows the periodic purge to delete them, unless a
//      lagging follower needs them (wal-catch-up.ts).
//
// In memory: at each of these snapshots, and at least every 100 entries or 4 MiB, the log is
// compacted down to a short tail for followers that are slightly behind.

import { assert } from "../../base/assert.ts";
import { isDiskFullError } from "../../base/file-error.ts";
import type { Steps } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { repeat } from "../../io/supervise.ts";
import { attempt, finish, runJob, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { LogSnapshot } from "../../storage/snapshot/snapshots.ts";
import type { V2Membership } from "../../storage/snapshot/v2-store.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { WalCatchUp } from "./wal-catch-up.ts";

/** Maximum number of applied entries between in-memory compactions (etcd: memorySnapshotCount). */
const MEMORY_SNAPSHOT_ENTRIES = 100;
/** The same limit in bytes, because a hundred large entries would fill a small container. */
const MEMORY_SNAPSHOT_BYTES = 4 * 1024 * 1024;
/**
 * Limits the entries that stay in memory for followers. With only etcd's count limit (5,000), 1.5
 * MB values would take 7.5 GB on every member. Older entries are read from the WAL.
 */
const MAX_CATCHUP_BYTES = 16 * 1024 * 1024;
/**
 * The WAL growth that triggers a snapshot. With only etcd's count limit (10,000), 1 MB entries
 * would take 10 GB of disk, and startup would read them all.
 */
const SNAPSHOT_BYTES = 256 * 1024 * 1024;
const PURGE_INTERVAL_MS = 30_000;

interface LogSnapshotOptions {
  readonly snapshotCount: number;
  readonly snapshotCatchupEntries: number;
  readonly maxSnapshots: number;
  readonly maxWals: number;
}

export interface LogSnapshotDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly raft: Raft;
  readonly wal: Wal;
  readonly catchUp: Pick<WalCatchUp, "onSnapshotRecorded">;
  readonly backend: Backend;
  readonly state: State;
  readonly dataDir: DataDir;
  readonly metrics: ServerMetrics;
  readonly options: LogSnapshotOptions;
  readonly snapshotIndex: number;
  readonly diskHang: { readonly isSuspected: boolean };
  /**
   * Called before a snapshot is saved. Continuous backup delays `proceed` until it has archived the
   * entries up to `index`, because a member that restarts cannot read the entries before its latest
   * snapshot. It stops waiting if the backup destination is failing or slow.
   */
  readonly beforeTruncation?: (index: number, proceed: () => void) => void;
  readonly fatal: (error: Error) => void;
}

export class LogSnapshots {
  /** While true, no new snapshot is recorded, so the WAL is not truncated. */
  isSuspended = false;
  readonly #deps: LogSnapshotDeps;
  /** The applied index at the last in-memory compaction. */
  #memorySnapshotIndex: number;
  /** The size of the WAL at the last in-memory compaction. */
  #walBytesAtCompaction = 0;
  /** The index of the newest snapshot that is recorded on disk or being recorded. */
  #diskSnapshotIndex: number;
  /** The size of the WAL at the last on-disk snapshot. */
  #walBytesAtSnapshot = 0;
  #isSaving = false;
  /** True while a snapshot from the leader is being installed. */
  #isInstallingSnapshot = false;

  constructor(deps: LogSnapshotDeps) {
    this.#deps = deps;
    this.#memorySnapshotIndex = deps.snapshotIndex;
    this.#diskSnapshotIndex = deps.snapshotIndex;
    // Purge now, so that the WAL learns how many segments to keep before it recycles old ones.
    if (deps.options.maxWals > 0) deps.wal.purge(deps.options.maxWals);
    // This is not a service, because a quarantined member also has a log to purge.
    repeat(deps, { name: "log purge", periodMs: PURGE_INTERVAL_MS }, () => this.#purge());
  }

  /** The index of the newest snapshot that is recorded or being recorded. */
  get lastIndex(): number {
    return this.#diskSnapshotIndex;
  }

  /** Called when the WAL has been reset to the leader's snapshot at `index`. */
  onLeaderSnapshotRecorded(index: number): void {
    this.#isInstallingSnapshot = true;
    const { wal, catchUp } = this.#deps;
    this.#memorySnapshotIndex = this.#diskSnapshotIndex = index;
    this.#walBytesAtSnapshot = wal.sizeBytes;
    catchUp.onSnapshotRecorded(index);
  }

  /**
   * Called when the database that came with the leader's snapshot at `index` has replaced the
   * member's own database.
   */
  onSnapshotInstalled(index: number): void {
    this.#isInstallingSnapshot = false;
    try {
      this.#deps.dataDir.removeReceivedDbsBefore(index + 1);
    } catch {
      // The next purge tries again, and reports the error.
    }
  }

  /**
   * Records a snapshot on disk if one is due, and compacts the in-memory log if that is due. All
   * entries up to `index` must be applied, and the WAL must contain a commit index of at least
   * `index`.
   */
  recordIfDue(index: number): void {
    const { raft, wal } = this.#deps;
    const term = raft.termAt(index);
    // Raft discards its log as soon as it accepts a snapshot from the leader, which can be before
    // the older entries are applied. `termAt` then returns -1 for those entries, and the
    // configuration at `index` is unknown.
    if (this.#isInstallingSnapshot || term < 0) return;
    const isDue = !this.#isSaving && !this.isSuspended && this.#isDue(index);
    if (isDue) this.saveNow(index, term);
    const count = index - this.#memorySnapshotIndex;
    const isLarge = count > 0 && wal.sizeBytes - this.#walBytesAtCompaction > MEMORY_SNAPSHOT_BYTES;
    if (isDue || isLarge || count > MEMORY_SNAPSHOT_ENTRIES) this.#compactMemory(index);
  }

  #isDue(index: number): boolean {
    const { options, wal } = this.#deps;
    const count = index - this.#diskSnapshotIndex;
    if (count > options.snapshotCount) return true;
    const sizeBytes = wal.sizeBytes - this.#walBytesAtSnapshot;
    return count > 0 && sizeBytes > SNAPSHOT_BYTES;
  }

  #compactMemory(index: number): void {
    const { raft, wal, options } = this.#deps;
    this.#memorySnapshotIndex = index;
    this.#walBytesAtCompaction = wal.sizeBytes;
    const { confState } = raft.status();
    raft.createSnapshot(index, confState);
    // A single member has no followers that must catch up; a member that joins later starts with a
    // snapshot.
    const hasFollowers = confState.voters.length + confState.learners.length > 1;
    const catchupIndex = index - options.snapshotCatchupEntries;
    const compactIndex = hasFollowers
      ? raft.compactIndexForSize(catchupIndex, index, MAX_CATCHUP_BYTES)
      : index;
    if (compactIndex > 1) raft.compact(compactIndex);
  }

  /**
   * Saves a snapshot now. Also called when the cluster version is lowered, so that an older etcd
   * version can start from the snapshot.
   */
  saveNow(index: number, term: number): void {
    if (this.#isSaving) return;
    this.#isSaving = true;
    const { tasks, raft, log } = this.#deps;
    const { confState } = raft.status();
    log.info("triggering snapshot", {
      "local-member-applied-index": index,
      "local-member-snapshot-index": this.#diskSnapshotIndex,
      "local-member-snapshot-count": this.#deps.options.snapshotCount,
    });
    this.#diskSnapshotIndex = index;
    this.#walBytesAtSnapshot = this.#deps.wal.sizeBytes;
    const snapshot = { index, term, confState };
    const members = this.#deps.state.members;
    const membership = {
      members: members.all(),
      removed: members.removed(),
      version: members.clusterVersion,
    };
    tasks.spawn("log snapshot", this.#saveOrFail(snapshot, membership));
  }

  *#saveOrFail(snapshot: LogSnapshot, membership: V2Membership): Task {
    const error = yield* attempt(this.#save(snapshot, membership));
    this.#isSaving = false;
    if (error instanceof Error) this.#deps.fatal(error);
  }

  *#save(snapshot: LogSnapshot, membership: V2Membership): Task {
    const { backend, dataDir, wal, log, metrics, clock, beforeTruncation } = this.#deps;
    const { index } = snapshot;
    // Never record an older snapshot after the leader's, because startup uses the last record.
    const isOutdated = (): boolean => index < this.#diskSnapshotIndex;
    yield* waitFor((resume) => backend.commit(resume));
    // If the newer meta page is corrupted, startup uses the commit before it. That commit must not
    // be older than the snapshot either.
    backend.scheduleCommit();
    if (beforeTruncation !== undefined) yield* waitFor((resume) => beforeTruncation(index, resume));
    if (isOutdated()) return;
    const { durableAppliedIndex } = backend;
    assert(
      index <= durableAppliedIndex,
      "log snapshot is ahead of the database",
      `${index} > ${durableAppliedIndex}`,
    );
    const beganMs = clock.monotonicMs();
    const error = yield* attempt(
      finish((done) => dataDir.saveSnapshot(snapshot, membership, done)),
    );
    if (isDiskFullError(error)) {
      // Nothing refers to the file yet. Without it, the WAL is only kept until the next snapshot.
      log.warn("skipped a snapshot, because the disk is full", { "snapshot-index": index, error });
      return;
    }
    if (error instanceof Error) throw error;
    const tookSeconds = (clock.monotonicMs() - beganMs) / 1000;
    metrics.snapSaveTotalSeconds.observe(tookSeconds);
    metrics.snapFsyncSeconds.observe(tookSeconds);
    if (isOutdated()) return;
    // The WAL completes its write even if this task is canceled.
    yield* waitFor<null>((done) => wal.saveSnapshot(snapshot, done));
    log.info("saved snapshot to disk", { "snapshot-index": index });
    this.#deps.catchUp.onSnapshotRecorded(index);
  }

  *#purge(): Task {
    const { clock, wal, backend, dataDir, options } = this.#deps;
    if (this.#deps.diskHang.isSuspected) return;
    const walError = options.maxWals > 0 ? wal.purge(options.maxWals) : undefined;
    // Delete databases that were received from the leader but never installed. Raft ignores a
    // snapshot that arrives too late, which leaves its database file on disk.
    dataDir.removeReceivedDbsBefore(Math.min(this.#diskSnapshotIndex, backend.durableAppliedIndex));
    const label = { operation: "snapshot purge", peer: null };
    if (options.maxSnapshots > 0) yield* runJob(clock.jobs.internal, this.#purgeSnapshots(), label);
    if (walError !== undefined) throw walError;
  }

  /**
   * Ends early once Raft has accepted a snapshot from the leader. Newer databases may have arrived
   * since, and the purge could then delete the older one, which must be installed first (etcd
   * #18055).
   */
  *#purgeSnapshots(): Steps {
    const { dataDir, options, raft } = this.#deps;
    if (raft.hasPendingSnapshot) return;
    for (const costUs of dataDir.purgeSnapshots(options.maxSnapshots)) {
      yield costUs;
      if (raft.hasPendingSnapshot) return;
    }
  }
}
