// Continuous backup: uploads the committed Raft entries between full backups, so that a restore can
// replay them up to any revision or time (docs/internals/backup.md). Terms:
// - A segment is a file of consecutive entries (segment.ts). Sealing it ends it and queues it for
//   upload.
// - A chain is a run of segments without missing entries.
// - A timeline is the ID of one history of the cluster. A restore starts a new one (timeline.ts).
// - The destination is where the backups are stored, and the archive is the segments in it.
//
//   apply ─► SegmentRecorder ─► queue ─► BackupStore
//
// Every member archives its own log, in its own directory, whatever its role. That takes more
// storage than archiving only on the leader, but it needs no handover after an election, no locking
// between two members that both believe they lead, and no destination that all members share.
//
// Invariants:
// - Segments are uploaded one at a time, in log order, and are never modified.
// - Apply never waits for the destination. If the queue overflows, it is dropped and a new chain
//   starts. That chain can be replayed only on top of a full backup that is no older than the
//   chain's start.
// - After a restart, the chain continues with entries from the WAL. While the destination is
//   healthy, entries are not removed from the WAL until they are archived (`whenArchived`).

import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import { every } from "../../io/every.ts";
import type { Disk, Timer } from "../../io/io.ts";
import { payloadBytes } from "../../raft/log.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Entry } from "../../raft/ready.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { ArchiveHealth } from "../../wire/generated/messages/quorate.ts";
import type { BackupOptions } from "../options.ts";
import { findLastSegment, pruneSegments } from "./archive-directory.ts";
import type { BackupFile } from "./backup-files.ts";
import { type BackupStore, catchError, fileSuffix } from "./backup-store.ts";
import { ARCHIVE_DIRECTORY, type SegmentInfo, segmentName } from "./segment.ts";
import {
  type Chain,
  type RecorderDeps,
  recoverSegmentSteps,
  type SealedSegment,
  SegmentRecorder,
} from "./segment-recorder.ts";
import { chooseTimeline, loadTimeline, saveTimeline, type TimelineDeps } from "./timeline.ts";

/**
 * How often a segment is sealed and uploaded. Without a quorum, `#tick` waits one more interval for
 * its ReadIndex request. Two intervals still meet the recovery point objective of 10 s.
 */
const SEGMENT_INTERVAL_MS = 4000;
/**
 * A problem is reported if the recovery point (the latest time to which the archive can restore) is
 * older than this. The limit allows for a few failed uploads.
 */
const MAX_RECOVERY_POINT_AGE_MS = 30_000;
/** How long the truncation of the WAL waits for an upload. */
const MAX_TRUNCATION_DELAY_MS = 5000;

export interface ArchiverDeps extends RecorderDeps, TimelineDeps {
  readonly raft: Pick<Raft, "entryAt" | "firstIndex" | "lastIndex">;
  readonly disk: Disk;
  readonly dataDir: DataDir;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly options: BackupOptions;
  readonly maxQueueBytes: number;
  readonly store: BackupStore;
  /**
   * Calls `done` once this member has applied everything that was committed before the call. It
   * uses ReadIndex (see `BackupSource.awaitCaughtUp`).
   */
  readonly awaitCaughtUp: (done: () => void) => void;
  readonly latestBackup: () => BackupFile | undefined;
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

export class Archiver {
  readonly uploadedBytes: Counter = new Counter();
  /** How often the queue has overflowed. */
  readonly overflows: Counter = new Counter();
  queuedBytes = 0;
  readonly #deps: ArchiverDeps;
  readonly #directory: string;
  readonly #recorder: SegmentRecorder;
  #timeline: string | undefined;
  #startupState: StartupState | undefined;
  #queue: SealedSegment[] = [];
  /** True while `#resume` or an upload is in progress. */
  #isBusy = false;
  /**
   * The state of the ReadIndex request with which `#tick` confirms that this member is up to date.
   * It becomes "overdue" if it is still pending at the next tick.
   */
  #confirmation: "done" | "pending" | "overdue" = "done";
  #lastUpload: { readonly info: SegmentInfo; readonly path: string } | undefined;
  /**
   * The newest uploaded segment that a restore can reach. A segment is reachable if a full backup
   * was taken at a Raft index within its chain. Segments without a time window (a period in which
   * this member was confirmed to be up to date) do not count.
   *
   * `endMs` is the end of the segment's window on the monotonic clock, so that a step of the wall
   * clock cannot hide a failing backup.
   */
  #recoveryPoint: { readonly revision: number; readonly endMs: number } | undefined;
  #lastError: string | undefined;
  #onTimelineKnown: ((timeline: string) => void) | undefined;
  /** The WAL truncation that is waiting in `whenArchived`. */
  #pendingTruncation:
    | { readonly index: number; readonly proceed: () => void; timer: Timer }
    | undefined;
  #startedMs = 0;
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(deps: ArchiverDeps) {
    const { disk, dataDir, raft, backend, mvcc, clusterId, memberId } = deps;
    this.#deps = deps;
    this.#directory = `${ARCHIVE_DIRECTORY}/${clusterId.toString(16)}-${memberId.toString(16)}`;
    this.#timeline = loadTimeline(disk, dataDir);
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
    const { clock } = this.#deps;
    this.#startedMs = clock.monotonicMs();
    this.#timer = every(clock, SEGMENT_INTERVAL_MS, () => this.#tick());
    this.#tick();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#pendingTruncation?.timer.cancel();
  }

  onApplied(): void {
    if (!this.#isStopped) this.#recorder.onApplied();
  }

  onSnapshotInstalled(): void {
    if (!this.#isStopped) this.#recorder.startNewChain();
  }

  /** Calls `done` once the timeline is known. Only one caller may wait at a time. */
  whenTimelineKnown(done: (timeline: string) => void): void {
    if (this.#startupState === undefined) done(this.#timeline!);
    else this.#onTimelineKnown = done;
  }

  /**
   * Calls `proceed` once the entry at `index` is archived, or sooner if the destination is failing
   * or slow. Only one caller may wait at a time.
   */
  whenArchived(index: number, proceed: () => void): void {
    const isArchived = index <= (this.#lastUpload?.info.toIndex ?? 0);
    if (isArchived || this.#lastError !== undefined || this.#isStopped) {
      proceed();
      return;
    }
    const timer = this.#deps.clock.after(MAX_TRUNCATION_DELAY_MS, () => this.#allowTruncation());
    this.#pendingTruncation = { index, proceed, timer };
    this.#recorder.seal();
  }

  /**
   * True if segments are being uploaded, but there is no full backup on top of which they could be
   * replayed.
   */
  get needsFullBackup(): boolean {
    const info = this.#lastUpload?.info;
    return info !== undefined && this.#lastError === undefined && !this.#hasFullBackup(info);
  }

  /** Deletes this member's segments that precede all of the `retained` full backups. */
  prune(retained: readonly BackupFile[]): void {
    const { store, log } = this.#deps;
    pruneSegments(store, this.#directory, retained, (error) => {
      if (error !== null)
        log.warn("failed to delete old backup segments", { error: error.message });
    });
  }

  health(): ArchiveHealth {
    const { clock, options } = this.#deps;
    const point = this.#recoveryPoint;
    const ageMs = point === undefined ? -1 : Math.round(clock.monotonicMs() - point.endMs);
    const unprotectedMs = ageMs < 0 ? clock.monotonicMs() - this.#startedMs : ageMs;
    const failing = unprotectedMs > MAX_RECOVERY_POINT_AGE_MS;
    return {
      location: options.directory,
      timeline: this.#timeline ?? "",
      ageMs,
      revision: point?.revision ?? 0,
      lastError: this.#lastError ?? (failing ? this.#delayReason() : ""),
      failing,
    };
  }

  #delayReason(): string {
    if (this.#timer === undefined || this.#isStopped) return "this member is out of service";
    if (this.#confirmation === "overdue") return "this member has not caught up with a leader";
    if (this.needsFullBackup) return "waiting for a full backup";
    return "the destination is slow or is not responding";
  }

  #hasFullBackup({ timeline, chainStart }: SegmentInfo): boolean {
    // `base` is the timeline and the Raft index at which the full backup was taken.
    const base = this.#deps.latestBackup()?.base;
    return base?.timeline === timeline && base.index >= chainStart;
  }

  #tick(): void {
    const { clock, awaitCaughtUp } = this.#deps;
    if (this.#confirmation !== "done") {
      this.#confirmation = "overdue";
      // Upload without the confirmation. The cluster may have lost its quorum, and a restore would
      // then need the latest entries.
      this.#flush();
      return;
    }
    this.#confirmation = "pending";
    const startedMs = clock.wallMs();
    awaitCaughtUp(() => {
      if (this.#isStopped) return;
      this.#confirmation = "done";
      this.#recorder.confirmCaughtUp(startedMs);
      this.#flush();
    });
  }

  /**
   * Seals the current segment and continues uploading. If earlier segments are still queued, the
   * current one keeps growing instead, so that fewer files wait for upload.
   */
  #flush(): void {
    if (this.#queue.length === 0) this.#recorder.seal();
    this.#startNextTask();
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
    // After a failure, only the timer retries.
    if (this.#lastError === undefined) this.#startNextTask();
  }

  #startNextTask(): void {
    if (this.#isBusy || this.#isStopped) return;
    if (this.#startupState !== undefined) this.#resume(this.#startupState);
    else if (this.#queue.length > 0) this.#upload(this.#queue[0]!);
  }

  /** Ends the current upload or `#resume`. If it succeeded, starts the next upload. */
  #finishTask(error: Error | null): void {
    const { log, options } = this.#deps;
    this.#isBusy = false;
    if (this.#isStopped) return;
    if (error !== null && this.#lastError === undefined) {
      log.error("continuous backup failed", { directory: options.directory, error: error.message });
    } else if (error === null && this.#lastError !== undefined) {
      log.info("continuous backup has recovered");
    }
    this.#lastError = error?.message;
    if (error === null) this.#startNextTask();
  }

  #upload(segment: SealedSegment): void {
    const { store, options } = this.#deps;
    const info = { ...segment.info, timeline: this.#timeline!, chainStart: segment.chain.start };
    const path = `${this.#directory}/${segmentName(info)}${fileSuffix(options)}`;
    this.#isBusy = true;
    store.put(path, segment.buildContent(info), (error) => {
      if (error === null && !this.#isStopped) {
        // The queue may have overflowed in the meantime.
        if (this.#queue[0] === segment) this.queuedBytes -= this.#queue.shift()!.sizeBytes;
        this.uploadedBytes.add(segment.sizeBytes);
        this.#onUploaded(info, path, segment.windowEndMs);
      }
      this.#finishTask(error);
    });
  }

  #onUploaded(info: SegmentInfo, path: string, windowEndMs: number | undefined): void {
    const previous = this.#lastUpload;
    this.#lastUpload = { info, path };
    if (windowEndMs !== undefined && this.#hasFullBackup(info)) {
      this.#recoveryPoint = { revision: info.revision, endMs: windowEndMs };
    }
    // `fromIndex` is exclusive, so a segment with `fromIndex === toIndex` has no entries.
    const isSuperseded =
      previous !== undefined &&
      previous.info.fromIndex === previous.info.toIndex &&
      previous.info.fromIndex === info.fromIndex &&
      previous.info.fromMs === info.fromMs;
    // The previous segment has no entries, and the new one covers its time window, so delete it. If
    // that fails, the empty segment is harmless and is pruned later.
    if (isSuperseded) this.#deps.store.remove([previous.path], () => {});
    if (info.toIndex >= (this.#pendingTruncation?.index ?? Infinity)) this.#allowTruncation();
  }

  #allowTruncation(): void {
    const { timer, proceed } = this.#pendingTruncation!;
    this.#pendingTruncation = undefined;
    timer.cancel();
    proceed();
  }

  /** Determines the timeline, and connects the new entries to the ones archived before startup. */
  #resume(startup: StartupState): void {
    const { store, log, maxQueueBytes } = this.#deps;
    const { chain, firstIndex, entries, appliedIndex } = startup;
    const timeline = this.#timeline;
    this.#isBusy = true;
    if (timeline === undefined) {
      this.#startTimeline();
      return;
    }
    findLastSegment(store, this.#directory, { timeline, minIndex: firstIndex - 1 }, (last) => {
      if (last instanceof Error) {
        this.#finishTask(last);
        return;
      }
      if (last !== undefined) {
        // An entry is durable in the WAL before it is archived. If the log lacks the last archived
        // entry, the data directory must be an old copy.
        if (last.toIndex >= firstIndex && entries[last.toIndex - firstIndex]?.term !== last.term) {
          log.warn(
            "the data directory is older than this member's archive; starting a new timeline",
            { timeline },
          );
          this.#startTimeline();
          return;
        }
        const missing = entries.slice(last.toIndex + 1 - firstIndex, appliedIndex + 1 - firstIndex);
        // Continue the old chain only if the missing entries fit in the queue.
        if (payloadBytes(missing) <= maxQueueBytes) {
          // The segments recorded since startup share `chain`, so they join the old chain too.
          chain.start = last.chainStart;
          if (missing.length > 0) {
            this.#queueUnarchived(missing, startup, () => this.#finishResume(timeline));
            return;
          }
        }
      }
      this.#finishResume(timeline);
    });
  }

  /** Queues the entries that were applied but not archived before the last shutdown. */
  #queueUnarchived(entries: readonly Entry[], startup: StartupState, done: () => void): void {
    const steps = recoverSegmentSteps(startup.chain, entries, startup);
    const step = (): boolean => {
      const { done: isEncoded, value: segment } = steps.next();
      if (!isEncoded) return this.#isStopped;
      this.#queue.unshift(segment);
      this.queuedBytes += segment.sizeBytes;
      return true;
    };
    const label = { operation: "continuous backup", peer: null };
    this.#deps.clock.jobs.internal.run({ step }, label, done);
  }

  #startTimeline(): void {
    const { disk, dataDir, awaitCaughtUp } = this.#deps;
    const abandoned = this.#timeline;
    this.#timeline = undefined;
    const requestPeerTimelines: TimelineDeps["requestPeerTimelines"] = (done) => {
      if (!this.#isStopped) this.#deps.requestPeerTimelines(done);
    };
    // Catching up requires a quorum, so afterward there are peers to ask for their timeline.
    awaitCaughtUp(() => {
      chooseTimeline({ ...this.#deps, requestPeerTimelines }, abandoned, (timeline) => {
        if (this.#isStopped) return;
        const error = catchError(() => saveTimeline(disk, dataDir, timeline));
        if (error === null) this.#finishResume(timeline);
        else this.#finishTask(error);
      });
    });
  }

  #finishResume(timeline: string): void {
    if (this.#isStopped) return;
    this.#timeline = timeline;
    this.#startupState = undefined;
    this.#deps.log.info("started continuous backup", { timeline });
    this.#onTimelineKnown?.(timeline);
    this.#finishTask(null);
  }
}
