// Continuous backup: uploads the committed Raft entries between full backups, so that a restore can
// replay them up to any revision or time (docs/internals/backup.md). Terms:
// - A segment is a file of consecutive entries (segment.ts). Sealing it ends it and queues it for
//   upload.
// - A chain is a run of segments without missing entries.
// - A timeline is the ID of one history of the cluster. A restore starts a new one (timeline.ts).
// - The destination is where the backups are stored, and the archive is the segments in it.
//
//   apply ─► SegmentRecorder ─► queue ─► ArchiveWriter ─► BackupStore
//
// Every member archives its own log, in its own directory, whatever its role. That takes more
// storage than archiving only on the leader, but it needs no handover after an election, no locking
// between two members that both believe they lead, and no destination that all members share.
//
// Invariants:
// - Segments are uploaded one at a time, in log order. They are merged later, but never modified.
// - Apply never waits for the destination. If the queue overflows, it is dropped and a new chain
//   starts. That chain can be replayed only on top of a full backup that is no older than the
//   chain's start.
// - After a restart, the chain continues with entries from the WAL. While the destination is
//   healthy, entries are not removed from the WAL until they are archived (`whenArchived`).
// - A shutdown uploads the remaining entries, unless the destination is failing or slow (`flush`).
// - A segment records the member's checksums, so a restore rejects it if the member had diverged.
//   The member therefore compares itself with its peers in every interval. If it may have diverged,
//   it withdraws its recovery point and holds the queue, because it may be the one that is right.
//   Afterward it uploads those segments, but relies only on a new chain.
// - A chain never spans two databases. After a restart, the old full backup remains the chain's
//   base only if the peers confirm the member's data, which could have been modified offline.

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import type { Disk } from "../../io/io.ts";
import { supervise } from "../../io/supervise.ts";
import {
  all,
  attempt,
  Condition,
  race,
  runJob,
  sleep,
  type Task,
  type TaskHandle,
  type TaskScope,
} from "../../io/task.ts";
import { payloadBytes } from "../../raft/log.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Entry } from "../../raft/ready.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { ArchiveHealth } from "../../wire/generated/messages/quorate.ts";
import type { BackupOptions } from "../options.ts";
import {
  directoriesAfter,
  followChain,
  pruneFormerSegments,
  pruneSegments,
} from "./archive-directory.ts";
import { ARCHIVE_DIRECTORY } from "./archive-layout.ts";
import { ArchiveWriter } from "./archive-writer.ts";
import { type BackupFile, ownerName } from "./backup-files.ts";
import type { BackupSource, Comparison } from "./backup-source.ts";
import {
  type BackupStore,
  CHECK_INTERVAL_MS,
  catchError,
  isS3Location,
  listNames,
} from "./backup-store.ts";
import type { DiskReserve } from "./disk-reserve.ts";
import type { FormerMemberCleanup } from "./former-members.ts";
import type { SegmentInfo } from "./segment.ts";
import {
  type Chain,
  type RecorderDeps,
  recoverSegmentSteps,
  type SealedSegment,
  SegmentRecorder,
} from "./segment-recorder.ts";
import type { MemberTimeline } from "./timeline.ts";

/**
 * How often a segment is sealed and uploaded, and a failed upload is retried. Without a quorum, the
 * member waits one more interval for its ReadIndex request, and a second for its peers' checksums.
 * That still meets the recovery point objective of 10 s.
 */
const SEGMENT_INTERVAL_MS = 4000;
/**
 * A problem is reported if the recovery point (the latest time to which the archive can restore) is
 * older than this. The limit allows for a few failed uploads.
 */
const MAX_RECOVERY_POINT_AGE_MS = 30_000;
/** How long the truncation of the WAL waits for an upload. */
const MAX_TRUNCATION_DELAY_MS = 5000;
/** How long a shutdown waits for the last uploads. */
const MAX_SHUTDOWN_DELAY_MS = 5000;

export interface ArchiverDeps extends RecorderDeps {
  readonly raft: Pick<Raft, "entryAt" | "firstIndex" | "lastIndex">;
  readonly tasks: TaskScope;
  readonly disk: Disk;
  readonly dataDir: DataDir;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly timeline: MemberTimeline;
  readonly options: BackupOptions;
  readonly maxQueueBytes: number;
  readonly store: BackupStore;
  readonly source: Pick<BackupSource, "awaitCaughtUp" | "compareWithPeers" | "suspicion">;
  readonly reserve: Pick<DiskReserve, "check" | "isAtRisk">;
  /** Returns the state of the full backups, on top of which segments are replayed. */
  readonly fullBackups: () => {
    readonly latest: BackupFile | undefined;
    readonly isLatestSinceStartup: boolean;
  };
}

/** The log and the state at startup, which are needed until the chain has been resumed. */
interface StartupState {
  readonly chain: Chain;
  readonly firstIndex: number;
  readonly entries: readonly Entry[];
  readonly appliedIndex: number;
  readonly revision: number;
  readonly checksum: number;
}

/** How far a search for missing segments has come. */
interface SegmentSearch {
  /** The search starts at this backup, and ends at `endIndex`. */
  readonly backup: BackupFile;
  readonly endIndex: number;
  /** No entry is missing up to this index. */
  index: number;
  /** The directories that have not been listed yet. */
  readonly directories: string[];
}

export class Archiver {
  readonly uploadedBytes: Counter = new Counter();
  /** How often the queue has overflowed. */
  readonly overflows: Counter = new Counter();
  queuedBytes = 0;
  readonly #deps: ArchiverDeps;
  readonly #directory: string;
  readonly #recorder: SegmentRecorder;
  readonly #writer: ArchiveWriter;
  /** Notified whenever a task may be able to continue. */
  readonly #changed = new Condition();
  #startupState: StartupState | undefined;
  /** False if the segments from before startup may belong to another database. */
  #mayContinueChain: boolean;
  #queue: SealedSegment[] = [];
  /** False if the latest ReadIndex request did not confirm that this member is up to date. */
  #isCaughtUp = true;
  /** When the latest round of `#sealAndCompare` began. */
  #roundStartedMs: number | undefined;
  /** The latest delay that the destination did not cause. */
  #lastLocalDelay: { readonly reason: string; readonly atMs: number } | undefined;
  /** The latest comparison with the peers; undefined before the first one. */
  #comparison: Comparison | undefined;
  #isComparing = false;
  /** True once other members have confirmed the data that this member started with. */
  #isConfirmedByPeers = false;
  /** `atMs` is on the monotonic clock. */
  #lastUpload: { readonly info: SegmentInfo; readonly atMs: number } | undefined;
  /** Where the next call of `findMissingSegment` continues, if `backup` is still the newest. */
  #search: SegmentSearch | undefined;
  /**
   * The newest uploaded segment that a restore can reach. A segment is reachable if a full backup
   * was taken at a Raft index within its chain. Segments without a time window (a period in which
   * this member was confirmed to be up to date) do not count.
   *
   * `endMs` is the end of the segment's window on the monotonic clock, so that a step of the wall
   * clock cannot hide a failing backup.
   */
  #recoveryPoint:
    | { readonly index: number; readonly revision: number; readonly endMs: number }
    | undefined;
  #lastError: string | undefined;
  /** True from a WAL truncation that timed out in `whenArchived` until the queue is empty. */
  #isTooSlowToAwait = false;
  /** Set by `flush`. "failed" means that an attempt that began afterward has failed. */
  #shutdown: "uploading" | "failed" | undefined;
  #pruning: TaskHandle | undefined;
  #formerPruning: TaskHandle | undefined;
  #startedMs: number | undefined;

  constructor(deps: ArchiverDeps) {
    const { dataDir, raft, backend, mvcc, clusterId, memberId } = deps;
    this.#deps = deps;
    this.#directory = `${ARCHIVE_DIRECTORY}/${ownerName(clusterId, memberId)}`;
    this.#mayContinueChain = dataDir.records.read(Records.lastBackup) !== undefined;
    this.#recorder = new SegmentRecorder(deps, (segment) => this.#enqueue(segment));
    const checkDiskSpace = (bytes: number): Task => this.#checkDiskSpace(bytes);
    const claimDirectory = (number: number): void => deps.timeline.claimDirectory(number);
    const root = this.#directory;
    this.#writer = new ArchiveWriter({ ...deps, root, checkDiskSpace, claimDirectory });
    const { firstIndex, lastIndex } = raft;
    const length = lastIndex - firstIndex + 1;
    this.#startupState = {
      chain: this.#recorder.chain,
      firstIndex,
      entries: Array.from({ length }, (_, at) => raft.entryAt(firstIndex + at)!),
      appliedIndex: backend.appliedIndex,
      revision: mvcc.currentRevision,
      checksum: mvcc.checksums.sum,
    };
  }

  start(): void {
    const { clock, tasks } = this.#deps;
    this.#startedMs = clock.monotonicMs();
    tasks.spawn("archive sealing", this.#sealPeriodically());
    tasks.spawn("archive upload", this.#uploadContinuously());
  }

  onApplied(): void {
    if (!this.#deps.tasks.isCanceled) this.#recorder.onApplied();
  }

  onSnapshotInstalled(): void {
    if (!this.#deps.tasks.isCanceled) this.#recorder.startNewChain();
  }

  *awaitTimeline(): Task<string> {
    yield* this.#changed.until(() => this.#startupState === undefined);
    return this.#timeline;
  }

  get #timeline(): string {
    const { id } = this.#deps.timeline;
    assert(id !== undefined, "the archive has resumed without a timeline");
    return id;
  }

  /**
   * Uploads the entries that have been applied so far, for a shutdown. Gives up after a failed
   * upload or `MAX_SHUTDOWN_DELAY_MS`. The next startup then takes the entries from the WAL.
   */
  *flush(): Task {
    const { clock, log } = this.#deps;
    if (!this.#isInService) return;
    const overflowCount = this.overflows.value;
    this.#recorder.seal();
    const last = this.#queue.at(-1);
    // Until the archive has resumed, the queue lacks the entries from before startup.
    const isUploaded = (): boolean =>
      this.#startupState === undefined &&
      (last === undefined ? this.#queue.length === 0 : !this.#queue.includes(last));
    this.#shutdown = "uploading";
    this.#changed.notify();
    const isOver = (): boolean =>
      isUploaded() || this.#shutdown === "failed" || this.#suspicion !== undefined;
    yield* race([this.#changed.until(isOver), sleep(clock, MAX_SHUTDOWN_DELAY_MS)]);
    if (isUploaded() && this.overflows.value === overflowCount) return;
    log.warn("continuous backup lacks the latest changes until this member starts again", {
      error: this.#suspicion ?? this.#lastError ?? this.#delayReason(),
    });
  }

  /**
   * Calls `proceed` once the entry at `index` is archived, but within `MAX_TRUNCATION_DELAY_MS`. It
   * does not wait at all if the destination is failing or slow, or if the disk is nearly full.
   */
  whenArchived(index: number, proceed: () => void): void {
    if (!this.#isInService) proceed();
    else this.#deps.tasks.spawn("WAL truncation", this.#delayTruncation(index, proceed));
  }

  *#delayTruncation(index: number, proceed: () => void): Task {
    const { clock, reserve } = this.#deps;
    const mayProceed = (): boolean =>
      index <= (this.#lastUpload?.info.toIndex ?? 0) ||
      this.#lastError !== undefined ||
      this.#isTooSlowToAwait ||
      this.#suspicion !== undefined;
    if (!mayProceed() && !reserve.isAtRisk(0)) {
      this.#recorder.seal();
      yield* race([this.#changed.until(mayProceed), sleep(clock, MAX_TRUNCATION_DELAY_MS)]);
      if (!mayProceed()) this.#isTooSlowToAwait = true;
    }
    proceed();
  }

  /**
   * True if segments are being uploaded, but there is no full backup on top of which they could be
   * replayed.
   */
  get needsFullBackup(): boolean {
    const info = this.#lastUpload?.info;
    if (info === undefined || this.#lastError !== undefined || !this.#isDataTrusted) return false;
    return !this.#hasFullBackup(info);
  }

  /** Deletes, in the background, the segments that precede all of the `retained` full backups. */
  prune(retained: readonly BackupFile[]): void {
    this.#pruning?.cancel();
    this.#pruning = this.#spawnPruning(() =>
      pruneSegments(this.#deps.store, this.#directory, { timeline: this.#timeline, retained }),
    );
  }

  /** Like `prune`, for the segments of removed members. */
  pruneFormerMembers(cleanup: FormerMemberCleanup): void {
    this.#formerPruning?.cancel();
    this.#formerPruning = this.#spawnPruning(() =>
      pruneFormerSegments(this.#deps.store, this.#timeline, cleanup),
    );
  }

  #spawnPruning(prune: () => Task): TaskHandle {
    const name = "deletion of old backup segments";
    return this.#deps.tasks.spawn(
      name,
      supervise(this.#deps, { name, periodMs: this.#deps.options.intervalMs }, prune),
    );
  }

  /**
   * Checks that the segments from the newest full backup to the recovery point still exist. If one
   * does not, it starts a new chain and describes the loss. A call lists only one directory of
   * segments, and the next call continues from there.
   * @throws Error if the destination fails
   */
  *findMissingSegment(): Task<string | undefined> {
    const { store, fullBackups } = this.#deps;
    const backup = fullBackups().latest;
    const point = this.#recoveryPoint;
    if (point === undefined || backup?.base === undefined) return undefined;
    const { index } = backup.base;
    if (point.index <= index) return undefined;
    if (this.#search?.backup !== backup) {
      const { path, run } = this.#writer.directory!;
      const directories =
        run.fromIndex <= index
          ? [path]
          : yield* directoriesAfter(store, this.#directory, backup.base);
      this.#search = { backup, endIndex: point.index, index, directories };
    }
    const search = this.#search;
    const [directory] = search.directories;
    if (directory !== undefined) search.index = yield* followChain(store, directory, search.index);
    search.directories.shift();
    if (search.index < search.endIndex && search.directories.length > 0) return undefined;
    this.#search = undefined;
    // The segments that precede a newer full backup may have been pruned during the listing.
    if (fullBackups().latest !== backup || this.#recoveryPoint === undefined) return undefined;
    if (search.index >= search.endIndex) return undefined;
    this.#writer.discardSummary();
    this.#abandonChain();
    return `the segment after log index ${search.index} has disappeared from the destination`;
  }

  health(): ArchiveHealth {
    const { clock, options, fullBackups } = this.#deps;
    const { latest } = fullBackups();
    const isRestorable = this.#suspicion === undefined && latest !== undefined;
    const point = isRestorable ? this.#recoveryPoint : undefined;
    const ageMs = point === undefined ? -1 : Math.round(clock.monotonicMs() - point.endMs);
    const unprotectedMs = ageMs < 0 ? clock.monotonicMs() - (this.#startedMs ?? 0) : ageMs;
    const failing = unprotectedMs > MAX_RECOVERY_POINT_AGE_MS || this.#suspicion !== undefined;
    return {
      location: options.directory,
      timeline: this.#deps.timeline.announcedId ?? "",
      ageMs,
      // The segments before the newest full backup may have been pruned.
      revision: point === undefined ? 0 : Math.max(point.revision, latest!.revision),
      lastError: this.#suspicion ?? this.#lastError ?? (failing ? this.#delayReason() : ""),
      failing,
    };
  }

  #delayReason(): string {
    const reason = this.#localDelayReason();
    if (reason !== undefined) return reason;
    // After a delay within this member, give the destination time to store a new recovery point
    // before reporting it as slow.
    const last = this.#lastLocalDelay;
    const nowMs = this.#deps.clock.monotonicMs();
    if (last !== undefined && nowMs - last.atMs < MAX_RECOVERY_POINT_AGE_MS) {
      return `recovering from an earlier delay (${last.reason})`;
    }
    return "the destination is slow or is not responding";
  }

  /** Returns what keeps the recovery point from advancing even if the destination is healthy. */
  #localDelayReason(): string | undefined {
    if (!this.#isInService) return "this member is out of service";
    if (!this.#isCaughtUp) return "this member has not caught up with a leader";
    if (!this.#isDataTrusted) return "this member's data could not be compared with its peers'";
    if (this.needsFullBackup) return "waiting for a full backup";
    if (this.#hasMissedRound) return "this member has only recently caught up with a leader";
    return undefined;
  }

  #recordLocalDelay(): void {
    const reason = this.#localDelayReason();
    if (reason === undefined) return;
    this.#lastLocalDelay = { reason, atMs: this.#deps.clock.monotonicMs() };
  }

  /** True if the rounds have stopped for a while, for example because the process was paused. */
  get #hasMissedRound(): boolean {
    const nowMs = this.#deps.clock.monotonicMs();
    return nowMs - (this.#roundStartedMs ?? nowMs) > MAX_RECOVERY_POINT_AGE_MS / 2;
  }

  get #isInService(): boolean {
    return this.#startedMs !== undefined && !this.#deps.tasks.isCanceled;
  }

  /** Why this member may have diverged; undefined if nothing suggests that. */
  get #suspicion(): string | undefined {
    return this.#comparison?.kind === "suspect"
      ? this.#comparison.reason
      : this.#deps.source.suspicion;
  }

  /** True if every peer that is needed and able to confirm this member's data has done so. */
  get #isDataTrusted(): boolean {
    return this.#comparison?.kind === "confirmed" || this.#comparison?.kind === "unconfirmed";
  }

  #hasFullBackup({ timeline, chainStart }: SegmentInfo): boolean {
    const { latest, isLatestSinceStartup } = this.#deps.fullBackups();
    if (!isLatestSinceStartup && !this.#isConfirmedByPeers) return false;
    // `base` is the timeline and the Raft index at which the full backup was taken.
    return latest?.base?.timeline === timeline && latest.base.index >= chainStart;
  }

  // Sealing

  *#sealPeriodically(): Task {
    for (;;) yield* all([sleep(this.#deps.clock, SEGMENT_INTERVAL_MS), this.#sealAndCompare()]);
  }

  *#sealAndCompare(): Task {
    const { clock, source } = this.#deps;
    // Without a confirmation, upload anyway. The cluster may have lost its quorum, and a restore
    // would then need the latest entries.
    const timeout = sleep(clock, SEGMENT_INTERVAL_MS);
    const startedMs = clock.monotonicMs();
    this.#recordLocalDelay();
    this.#roundStartedMs = startedMs;
    this.#isCaughtUp = (yield* race<unknown>([this.#confirmCaughtUp(), timeout])) === true;
    this.#isComparing = true;
    // If earlier segments are still queued, let the current one grow, so that fewer files wait.
    const isIdle = this.#isIdle();
    if (this.#queue.length === 0 && !isIdle) this.#recorder.seal();
    const comparison = yield* source.compareWithPeers(/* minIndex */ 0);
    // When a suspicion ends, the entries since the previous comparison are still suspect.
    const wasSuspect = this.#comparison?.kind === "suspect";
    if (wasSuspect !== (comparison.kind === "suspect")) this.#abandonChain();
    if (comparison.kind === "confirmed" && comparison.peerCount > 0)
      this.#isConfirmedByPeers = true;
    this.#comparison = comparison;
    this.#isComparing = false;
    // The archive already has the state that the cluster was just confirmed to have.
    if (isIdle && this.#isDataTrusted && this.#recoveryPoint !== undefined) {
      this.#recoveryPoint = { ...this.#recoveryPoint, endMs: startedMs };
    }
    this.#changed.notify();
  }

  /**
   * True if the archive has every entry, and the next empty segment is not due yet. That segment
   * only extends the times that a restore can name, so it is uploaded once per check interval.
   */
  #isIdle(): boolean {
    const { backend, clock, options } = this.#deps;
    if (!this.#isCaughtUp || this.#recoveryPoint?.index !== backend.appliedIndex) return false;
    const intervalMs = options.checkIntervalMs ?? CHECK_INTERVAL_MS;
    return clock.monotonicMs() - this.#lastUpload!.atMs < intervalMs - SEGMENT_INTERVAL_MS;
  }

  *#confirmCaughtUp(): Task<true> {
    const startedMs = this.#deps.clock.wallMs();
    yield* this.#deps.source.awaitCaughtUp();
    this.#recorder.confirmCaughtUp(startedMs);
    return true;
  }

  #enqueue(segment: SealedSegment): void {
    const { log, maxQueueBytes } = this.#deps;
    if (this.#queue.length > 0 && this.queuedBytes + segment.sizeBytes > maxQueueBytes) {
      log.warn("continuous backup has fallen too far behind and will resume from a full backup", {
        "discarded-bytes": this.queuedBytes + segment.sizeBytes,
      });
      this.overflows.add();
      this.#queue = [];
      this.queuedBytes = 0;
      // Start a new chain after the dropped entries.
      this.#recorder.chain = { start: segment.info.toIndex };
      return;
    }
    this.#queue.push(segment);
    this.queuedBytes += segment.sizeBytes;
    this.#changed.notify();
  }

  /** Stops relying on the entries so far, even after a restart. They are still uploaded. */
  #abandonChain(): void {
    const { dataDir, log } = this.#deps;
    this.#recorder.endChain();
    this.#mayContinueChain = false;
    this.#recoveryPoint = undefined;
    const error = catchError(() => dataDir.records.remove(Records.lastBackup));
    if (error !== null) log.warn("failed to record the end of a chain", { error: error.message });
  }

  // Uploading

  *#uploadContinuously(): Task {
    while (this.#startupState !== undefined) yield* this.#backOffOnError(this.#resume());
    const mayUpload = (): boolean =>
      this.#comparison !== undefined && !this.#isComparing && this.#suspicion === undefined;
    for (;;) {
      if (this.#queue.length === 0) this.#isTooSlowToAwait = false;
      yield* this.#changed.until(() => this.#queue.length > 0 && mayUpload());
      yield* this.#backOffOnError(this.#upload(this.#queue[0]!));
    }
  }

  /** Runs `task` and records its outcome. After an error, also waits until a retry is due. */
  *#backOffOnError(task: Task): Task {
    const { clock, log, options } = this.#deps;
    const isLastAttempt = this.#shutdown !== undefined;
    const result = yield* attempt(task);
    const error = result instanceof Error ? result.message : undefined;
    if (error !== undefined && this.#lastError === undefined) {
      log.error("continuous backup failed", { directory: options.directory, error });
    } else if (error === undefined && this.#lastError !== undefined) {
      log.info("continuous backup has recovered");
    }
    this.#lastError = error;
    if (error !== undefined && isLastAttempt) this.#shutdown = "failed";
    this.#changed.notify();
    if (error === undefined) return;
    const isFlushing = (): boolean => this.#shutdown === "uploading";
    yield* race([sleep(clock, SEGMENT_INTERVAL_MS), this.#changed.until(isFlushing)]);
  }

  *#upload(segment: SealedSegment): Task {
    const { clock } = this.#deps;
    const info = { ...segment.info, timeline: this.#timeline, chainStart: segment.chain.start };
    const { sizeBytes } = segment;
    yield* this.#writer.put({ info, content: segment.buildContent(info), sizeBytes });
    this.uploadedBytes.add(sizeBytes);
    // The chain may have ended in the meantime.
    if (this.#queue[0] !== segment) return;
    this.queuedBytes -= this.#queue.shift()!.sizeBytes;
    assert(this.queuedBytes >= 0, `the archive queue has ${this.queuedBytes} bytes`);
    this.#lastUpload = { info, atMs: clock.monotonicMs() };
    this.#recordLocalDelay();
    const isReliable = segment.chain === this.#recorder.chain && this.#isDataTrusted;
    if (segment.windowEndMs !== undefined && isReliable && this.#hasFullBackup(info)) {
      const { toIndex: index, revision } = info;
      this.#recoveryPoint = { index, revision, endMs: segment.windowEndMs };
    }
  }

  /** @throws DiskSpaceError if the destination shares a nearly full disk with the member's data */
  *#checkDiskSpace(bytes: number): Task {
    const { disk, store, reserve, options } = this.#deps;
    if (isS3Location(options.directory) || !reserve.isAtRisk(bytes)) return;
    // The calls below are synchronous, so first make sure that the mount is responding.
    yield* listNames(store, "", { limit: 1 });
    disk.makeDirectory(options.directory);
    reserve.check(options.directory, "continuous backup", bytes);
  }

  // Resuming after a restart

  /** Determines the timeline, and connects the new entries to the ones archived before startup. */
  *#resume(): Task {
    const { log, store, timeline } = this.#deps;
    const writer = this.#writer;
    if (timeline.id !== undefined) timeline.checkBackups(yield* listNames(store, ""));
    const last = timeline.id === undefined ? undefined : yield* writer.open(timeline.id);
    if (last !== undefined && this.#hasForked(last)) timeline.abandon();
    const isContinued = timeline.id !== undefined;
    yield* timeline.establish(function* (id) {
      if (!isContinued) yield* writer.open(id);
      return writer.directoryNumber;
    });
    if (isContinued && last !== undefined) yield* this.#continueChain(last);
    this.#startupState = undefined;
    log.info("started continuous backup", { timeline: this.#timeline });
  }

  /** Reports whether the archive, which ends with `last`, is ahead of this data directory. */
  #hasForked(last: SegmentInfo): boolean {
    const { firstIndex, entries } = this.#startupState!;
    // Indexes and terms are not enough, because a restarted copy elects itself in the same term as
    // the restarted original. But each startup creates a directory.
    if (this.#deps.timeline.isForeignDirectory(this.#writer.directoryNumber)) return true;
    // An entry is durable in the WAL before it is archived.
    return last.toIndex >= firstIndex && entries[last.toIndex - firstIndex]?.term !== last.term;
  }

  /** Continues the chain that ends with `last`, if the log still has the entries after it. */
  *#continueChain(last: SegmentInfo): Task {
    const { maxQueueBytes } = this.#deps;
    const startup = this.#startupState!;
    const { chain, firstIndex, entries, appliedIndex } = startup;
    if (last.toIndex < firstIndex - 1) return;
    const missing = entries.slice(last.toIndex + 1 - firstIndex, appliedIndex + 1 - firstIndex);
    // Continue the old chain only if the missing entries fit in the queue.
    if (!this.#mayContinueChain || payloadBytes(missing) > maxQueueBytes) return;
    const segment = missing.length > 0 ? yield* this.#recoverSegment(missing, startup) : undefined;
    // A comparison with the peers may have ended the chain in the meantime.
    if (!this.#mayContinueChain) return;
    // The segments recorded since startup share `chain`, so they join the old chain too.
    chain.start = last.chainStart;
    if (segment !== undefined) {
      this.#queue.unshift(segment);
      this.queuedBytes += segment.sizeBytes;
    }
  }

  /** Encodes the entries that were applied but not archived before the last shutdown. */
  *#recoverSegment(entries: readonly Entry[], startup: StartupState): Task<SealedSegment> {
    const steps = recoverSegmentSteps(startup.chain, entries, startup);
    const label = { operation: "continuous backup", peer: null };
    return yield* runJob(this.#deps.clock.jobs.internal, steps, label);
  }
}
