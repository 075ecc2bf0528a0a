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
// - Nothing is uploaded unless the member has claimed its timeline (timeline.ts).
// - A chain never spans two databases. After a restart, the old full backup remains the chain's
//   base only if the peers confirm the member's data, which could have been modified offline.

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import type { Disk } from "../../io/io.ts";
import {
  all,
  attempt,
  type Condition,
  race,
  runJob,
  sleep,
  type Task,
  type TaskScope,
} from "../../io/task.ts";
import { payloadBytes } from "../../raft/log.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Entry } from "../../raft/ready.ts";
import type { BackupOptions } from "../../server/options.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { directoriesAfter, followChain } from "./archive-directory.ts";
import { ARCHIVE_DIRECTORY } from "./archive-layout.ts";
import { ArchiveWriter } from "./archive-writer.ts";
import type { BackupFile } from "./backup-files.ts";
import {
  type ArchiveFacts,
  type ChainEnd,
  MAX_RECOVERY_POINT_AGE_MS,
  SLOW_DESTINATION,
} from "./backup-plan.ts";
import type { BackupSource, Comparison } from "./backup-source.ts";
import {
  type BackupStore,
  catchError,
  checkIntervalOf,
  isS3Location,
  listNames,
} from "./backup-store.ts";
import { claimsOf } from "./claims.ts";
import type { DiskReserve } from "./disk-reserve.ts";
import type { PlaintextGuard } from "./encryption.ts";
import type { SegmentInfo } from "./segment.ts";
import {
  type Chain,
  type RecorderDeps,
  recoverSegmentSteps,
  type SealedSegment,
  SegmentRecorder,
} from "./segment-recorder.ts";
import type { MemberTimeline, Tenure } from "./timeline.ts";

/**
 * How often a segment is sealed and uploaded, and a failed upload is retried. Without a quorum, the
 * member waits one more interval for its ReadIndex request, and a second for its peers' checksums.
 * That still meets the recovery point objective of 10 s.
 */
const SEGMENT_INTERVAL_MS = 4000;
/** A chain without a full backup has no recovery point yet, so an earlier chain's is reported. */
const MAX_CHAIN_ENDS = 8;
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
  /** See `ownerName`. */
  readonly owner: string;
  readonly timeline: Pick<MemberTimeline, "tenure" | "isClaimed">;
  readonly options: BackupOptions;
  readonly maxQueueBytes: number;
  readonly store: BackupStore;
  readonly source: Pick<BackupSource, "awaitCaughtUp" | "compareWithPeers" | "suspicion">;
  readonly reserve: Pick<DiskReserve, "check" | "isAtRisk">;
  readonly plaintext: Pick<PlaintextGuard, "check">;
  /** Notified whenever a task may be able to continue. */
  readonly changed: Condition;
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
  readonly #root: string;
  readonly #recorder: SegmentRecorder;
  /** `inspect` opens one for each timeline. */
  #writer: ArchiveWriter | undefined;
  #startupState: StartupState | undefined;
  /** The end of the archive at startup, if the member has resumed its timeline. */
  #lastArchived: SegmentInfo | undefined;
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
  #ends: readonly ChainEnd[] = [];
  #lastError: string | undefined;
  /** True from a WAL truncation that timed out in `whenArchived` until the queue is empty. */
  #isTooSlowToAwait = false;
  /** Set by `flush`. "failed" means that an attempt that began afterward has failed. */
  #shutdown: "uploading" | "failed" | undefined;
  #isStarted = false;

  constructor(deps: ArchiverDeps) {
    const { dataDir, raft, backend, mvcc, owner } = deps;
    this.#deps = deps;
    this.#root = `${ARCHIVE_DIRECTORY}/${owner}`;
    this.#mayContinueChain = dataDir.records.read(Records.lastBackup) !== undefined;
    this.#recorder = new SegmentRecorder(deps, (segment) => this.#enqueue(segment));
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
    const { tasks } = this.#deps;
    this.#isStarted = true;
    tasks.spawn("archive sealing", this.#sealPeriodically());
    tasks.spawn("archive upload", this.#uploadContinuously());
  }

  onApplied(): void {
    if (!this.#deps.tasks.isCanceled) this.#recorder.onApplied();
  }

  onSnapshotInstalled(): void {
    if (!this.#deps.tasks.isCanceled) this.#recorder.startNewChain();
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
    this.#deps.changed.notify();
    const isOver = (): boolean =>
      isUploaded() || this.#shutdown === "failed" || this.#suspicion !== undefined;
    yield* race([this.#deps.changed.until(isOver), sleep(clock, MAX_SHUTDOWN_DELAY_MS)]);
    if (isUploaded() && this.overflows.value === overflowCount) return;
    log.warn("continuous backup lacks the latest changes until this member starts again", {
      error: this.#suspicion ?? this.#lastError ?? this.#localDelayReason() ?? SLOW_DESTINATION,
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
      yield* race([this.#deps.changed.until(mayProceed), sleep(clock, MAX_TRUNCATION_DELAY_MS)]);
      if (!mayProceed()) this.#isTooSlowToAwait = true;
    }
    proceed();
  }

  /** The chain that new entries belong to. */
  get chain(): Chain {
    return this.#recorder.chain;
  }

  get hasRival(): boolean {
    return this.#writer?.hasRival === true;
  }

  facts(): ArchiveFacts {
    const last = this.#lastLocalDelay;
    const isRecent = last && this.#deps.clock.monotonicMs() - last.atMs < MAX_RECOVERY_POINT_AGE_MS;
    return {
      lastUpload: this.#lastUpload?.info,
      ends: this.#ends,
      isDataTrusted: this.#isDataTrusted,
      isConfirmedByPeers: this.#isConfirmedByPeers,
      suspicion: this.#suspicion,
      error: this.#lastError,
      delay: this.#localDelayReason(),
      earlierDelay: isRecent ? last.reason : undefined,
    };
  }

  /**
   * Opens the timeline's segments if necessary, and looks for another writer's among them. `names`
   * is the destination's top level. Calls must not overlap.
   * @throws Error if the destination fails
   */
  *inspect(
    tenure: Tenure,
    names: readonly string[],
  ): Task<{ hasRival: boolean; directory: number }> {
    if (this.#writer?.tenure !== tenure) {
      const checkDiskSpace = (bytes: number): Task => this.#checkDiskSpace(bytes);
      const writer = new ArchiveWriter({ ...this.#deps, root: this.#root, tenure, checkDiskSpace });
      const last = yield* writer.open();
      this.#lastArchived = tenure.isResumed ? last : undefined;
      writer.hasRival = this.#contradictsLog(this.#lastArchived);
      this.#writer = writer;
    }
    const hasRival = yield* this.#writer.findRival(claimsOf(names, this.#deps.owner, tenure.id));
    return { hasRival, directory: this.#writer.openedNumber };
  }

  /**
   * Checks that the segments from `backup` to `endIndex` still exist. If one does not while
   * `isCurrent`, it starts a new chain and describes the loss. A call lists only one directory of
   * segments, and the next call continues from there.
   * @throws Error if the destination fails
   */
  *findMissingSegment(
    backup: BackupFile,
    endIndex: number,
    isCurrent: () => boolean,
  ): Task<string | undefined> {
    const { store } = this.#deps;
    const base = backup.base!;
    const directory = this.#writer!.directory;
    if (endIndex <= base.index || directory === undefined) return undefined;
    if (this.#search?.backup !== backup) {
      const directories =
        directory.run.fromIndex <= base.index
          ? [directory.path]
          : yield* directoriesAfter(store, this.#root, base);
      this.#search = { backup, endIndex, index: base.index, directories };
    }
    const search = this.#search;
    const [path] = search.directories;
    if (path !== undefined) search.index = yield* followChain(store, path, search.index);
    search.directories.shift();
    if (search.index < search.endIndex && search.directories.length > 0) return undefined;
    this.#search = undefined;
    if (search.index >= search.endIndex || !isCurrent() || this.#ends.length === 0)
      return undefined;
    this.#writer!.discardSummary();
    this.#abandonChain();
    return `the segment after log index ${search.index} has disappeared from the destination`;
  }

  /** Returns what keeps the recovery point from advancing even if the destination is healthy. */
  #localDelayReason(): string | undefined {
    if (!this.#isInService) return "this member is out of service";
    if (!this.#isCaughtUp) return "this member has not caught up with a leader";
    if (!this.#isDataTrusted) return "this member's data could not be compared with its peers'";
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
    return this.#isStarted && !this.#deps.tasks.isCanceled;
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
    const end = this.#ends.at(-1);
    if (isIdle && this.#isDataTrusted && end) this.#setEnd({ ...end, endMs: startedMs });
    this.#deps.changed.notify();
  }

  /**
   * True if the archive has every entry, and the next empty segment is not due yet. That segment
   * only extends the times that a restore can name, so it is uploaded once per check interval.
   */
  #isIdle(): boolean {
    const { backend, clock, options, timeline } = this.#deps;
    const end = this.#ends.at(-1);
    if (!this.#isCaughtUp || end?.toIndex !== backend.appliedIndex) return false;
    if (end.timeline !== timeline.tenure?.id) return false;
    const intervalMs = checkIntervalOf(options);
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
    this.#deps.changed.notify();
  }

  /** Stops relying on the entries so far, even after a restart. They are still uploaded. */
  #abandonChain(): void {
    const { dataDir, log } = this.#deps;
    this.#recorder.endChain();
    this.#mayContinueChain = false;
    this.#ends = [];
    const error = catchError(() => dataDir.records.remove(Records.lastBackup));
    if (error !== null) log.warn("failed to record the end of a chain", { error: error.message });
  }

  // Uploading

  *#uploadContinuously(): Task {
    const { changed, log, plaintext, timeline } = this.#deps;
    yield* changed.until(() => timeline.isClaimed);
    if (this.#lastArchived !== undefined) yield* this.#continueChain(this.#lastArchived);
    this.#startupState = this.#lastArchived = undefined;
    log.info("started continuous backup", { timeline: timeline.tenure?.id });
    changed.notify();
    const mayUpload = (): boolean =>
      this.#queue.length > 0 &&
      timeline.isClaimed &&
      !this.hasRival &&
      this.#comparison !== undefined &&
      !this.#isComparing &&
      this.#suspicion === undefined;
    const upload = (): Task => this.#upload(this.#queue[0]!);
    function* uploadIfAllowed(): Task {
      yield* plaintext.check();
      if (mayUpload()) yield* upload();
    }
    for (;;) {
      if (this.#queue.length === 0) this.#isTooSlowToAwait = false;
      yield* changed.until(mayUpload);
      yield* this.#backOffOnError(uploadIfAllowed());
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
    this.#deps.changed.notify();
    if (error === undefined) return;
    const isFlushing = (): boolean => this.#shutdown === "uploading";
    yield* race([sleep(clock, SEGMENT_INTERVAL_MS), this.#deps.changed.until(isFlushing)]);
  }

  *#upload(segment: SealedSegment): Task {
    const { clock } = this.#deps;
    const writer = this.#writer!;
    const info = { ...segment.info, timeline: writer.tenure.id, chainStart: segment.chain.start };
    const { sizeBytes, windowEndMs: endMs } = segment;
    yield* writer.put({ info, content: segment.buildContent(info), sizeBytes });
    this.uploadedBytes.add(sizeBytes);
    // The chain may have ended in the meantime.
    if (this.#queue[0] !== segment) return;
    this.queuedBytes -= this.#queue.shift()!.sizeBytes;
    assert(this.queuedBytes >= 0, `the archive queue has ${this.queuedBytes} bytes`);
    this.#lastUpload = { info, atMs: clock.monotonicMs() };
    this.#recordLocalDelay();
    if (endMs !== undefined && segment.chain === this.chain && this.#isDataTrusted) {
      this.#setEnd({ ...info, endMs });
    }
  }

  #setEnd(end: ChainEnd): void {
    const earlier = this.#ends.filter(({ chainStart }) => chainStart !== end.chainStart);
    this.#ends = [...earlier, end].slice(-MAX_CHAIN_ENDS);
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

  /** Reports whether the archive, which ends with `last`, has an entry that the log does not. */
  #contradictsLog(last: SegmentInfo | undefined): boolean {
    if (last === undefined) return false;
    const { firstIndex, entries } = this.#startupState!;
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
