// Runs scheduled compactions in the background. The work (state/mvcc/compaction.ts) is divided into
// time slices with pauses in between, to limit the impact on request latency.
//
// `--compaction-sleep-interval` is the minimum pause per batch of records. A batch takes several
// slices, and each slice is followed by its share of that pause. Pausing only after the whole batch
// would noticeably delay requests, because about five slices would run in a row. Deletions reach
// the disk with the backend's next regular commit. In contrast, etcd commits after each batch,
// which blocks the Raft log for two disk syncs every few milliseconds.

import { formatDurationMs } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, exponentialBounds, Gauge, Histogram } from "../../base/metrics.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { MAX_STEPS_PER_SLICE, SLICE_MS } from "../../io/job-queue.ts";
import type { CompactionJob } from "../../state/mvcc/compaction.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { dbSizeLogFields } from "../../storage/defragmentation.ts";
import type { IndexCheckpointer } from "../snapshots/index-checkpointer.ts";
import { LOW_WATERMARK } from "./policy.ts";

/**
 * The pause after a slice, as a multiple of the slice's duration. This limits a compaction to 11%
 * of the main thread, plus about as much for its commits. A million revisions take about 30 s.
 */
const PAUSE_FACTOR = 8;
/**
 * Replaces `PAUSE_FACTOR` while writes or another compaction are waiting for the current
 * compaction, or when it cannot keep up with the write rate. The compaction then gets 50% of the
 * main thread.
 */
const URGENT_PAUSE_FACTOR = 1;
/**
 * A compaction is falling behind if at least half of the quota (`LOW_WATERMARK`) is in use and
 * clients have written this fraction of the quota since the compaction began.
 */
const FALLING_BEHIND_RATIO = 1 / 32;
/** Caps the pause, so that a slice that was slow on a busy host does not stall the compaction. */
const MAX_PAUSE_MS = 50;
/**
 * Retry delay while the revisions to delete are still needed by readers or by the index checkpoint
 * (the saved copy of the key index that speeds up startup).
 */
const BLOCKED_RETRY_MS = 10;
/**
 * Limits the bytes that one commit deletes, because a commit holds the affected pages in memory.
 */
const MAX_COMMIT_BYTES = 4 << 20;

class CompactionMetrics {
  readonly keys: Counter = new Counter();
  readonly lastUnixSeconds: Gauge = new Gauge();
  // As in etcd's metrics, a "pause" here is the time for which a slice blocks other work. It is not
  // the sleep between slices.
  readonly indexPauseMs: Histogram = new Histogram(exponentialBounds(0.5, 2, 14));
  readonly pauseMs: Histogram = new Histogram(exponentialBounds(1, 2, 13));
  readonly totalMs: Histogram = new Histogram(exponentialBounds(100, 2, 14));
}

export class Compactor {
  readonly metrics: CompactionMetrics = new CompactionMetrics();
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #state: State;
  readonly #backend: Backend;
  readonly #sleepMs: number;
  readonly #hasWaitingWrites: () => boolean;
  readonly #checkpointer: IndexCheckpointer;
  #timer: Timer | undefined;
  #isRunning = false;
  #isStopped = false;
  #job: CompactionJob | undefined;
  #beganMs = 0;
  #deletedCountAtStart = 0;
  #writtenBytesAtStart = 0;
  /** `Compaction.deletedBytes` when the compactor last requested a commit. */
  #committedBytes = 0;

  constructor(deps: {
    clock: Clock;
    log: Logger;
    state: State;
    backend: Backend;
    sleepMs: number;
    /** Reports whether writes are waiting for the space that compaction frees. */
    hasWaitingWrites: () => boolean;
    checkpointer: IndexCheckpointer;
  }) {
    this.#clock = deps.clock;
    this.#log = deps.log;
    this.#state = deps.state;
    this.#backend = deps.backend;
    this.#sleepMs = deps.sleepMs;
    this.#hasWaitingWrites = deps.hasWaitingWrites;
    this.#checkpointer = deps.checkpointer;
  }

  /** Starts working on the current compaction, if there is one. Called when one is scheduled. */
  readonly wake = (): void => {
    if (this.#isRunning || this.#isStopped || this.#state.compaction.current === undefined) return;
    this.#isRunning = true;
    this.#clock.setImmediate(this.#step);
  };

  /** Resumes a compaction that was interrupted by the last shutdown. */
  start(): void {
    this.wake();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  readonly #step = (): void => {
    if (this.#isStopped) return;
    const { compaction } = this.#state;
    const job = compaction.current;
    if (job !== this.#job) this.#begin(job);
    if (job !== undefined) {
      const isUrgent = this.#hasWaitingWrites();
      // `fromKey` is defined until the job has finished its pass over the key index.
      if (job.fromKey !== undefined && !this.#checkpointer.mayCompactIndex(job, isUrgent)) {
        this.#timer = this.#clock.after(BLOCKED_RETRY_MS, this.#step);
        return;
      }
      job.mayDelete = this.#checkpointer.mayDelete(job, isUrgent);
    }
    const beganMs = this.#clock.monotonicMs();
    let result = compaction.step();
    // Clients can write megabytes per event-loop iteration, so a single step would not keep up.
    // While writes are waiting for space, run further steps until the time slice is used up.
    for (
      let remaining = MAX_STEPS_PER_SLICE - 1;
      remaining > 0 && result === "records" && this.#hasWaitingWrites();
      remaining--
    ) {
      if (this.#clock.monotonicMs() - beganMs < SLICE_MS) result = compaction.step();
    }
    const tookMs = this.#clock.monotonicMs() - beganMs;
    switch (result) {
      case "idle":
        this.#isRunning = false;
        return;
      case "blocked":
        this.#timer = this.#clock.after(BLOCKED_RETRY_MS, this.#step);
        return;
      case "index":
        this.metrics.indexPauseMs.observe(tookMs);
        this.#timer = this.#clock.after(this.#pauseMs(tookMs, 0), this.#step);
        return;
      case "records":
        this.metrics.pauseMs.observe(tookMs);
        this.#continueAfter(this.#pauseMs(tookMs, this.#sleepMs * compaction.batchFraction));
        return;
      case "finished":
        this.metrics.pauseMs.observe(tookMs);
        this.#end(job);
        // Do not wait for this commit before the next compaction, because a member with a slow disk
        // would fall behind its peers and its file would grow.
        this.#backend.commit();
        this.#timer = this.#clock.after(this.#pauseMs(0, this.#sleepMs), this.#step);
    }
  };

  /**
   * Schedules the next slice of records. Commits first if the backend is overloaded, or if too many
   * deletions are uncommitted and no writes are waiting for space.
   */
  #continueAfter(pauseMs: number): void {
    const pause = (): void => {
      if (!this.#isStopped) this.#timer = this.#clock.after(pauseMs, this.#step);
    };
    const { deletedBytes } = this.#state.compaction;
    const canContinue =
      deletedBytes - this.#committedBytes < MAX_COMMIT_BYTES || this.#hasWaitingWrites();
    if (canContinue && !this.#backend.isOverloaded) {
      // If the slice stopped at a cache miss, wait for those pages to load before pausing.
      this.#backend.afterPrefetch(pause);
      return;
    }
    this.#committedBytes = deletedBytes;
    this.#backend.commit(pause);
  }

  #pauseMs(tookMs: number, minMs: number): number {
    if (this.#hasWaitingWrites()) return Math.min(tookMs * URGENT_PAUSE_FACTOR, MAX_PAUSE_MS);
    const { current, lastScheduled } = this.#state.compaction;
    // If `current` is not `lastScheduled`, another compaction is waiting for it.
    const factor =
      current === lastScheduled && !this.#isFallingBehind ? PAUSE_FACTOR : URGENT_PAUSE_FACTOR;
    return Math.max(minMs, Math.min(tookMs * factor, MAX_PAUSE_MS));
  }

  get #isFallingBehind(): boolean {
    const { quotaBytes } = this.#state.quota;
    const { sizeInUseBytes, writtenBytes } = this.#backend;
    const isHalfFull = sizeInUseBytes >= LOW_WATERMARK * quotaBytes;
    return (
      isHalfFull && writtenBytes - this.#writtenBytesAtStart >= FALLING_BEHIND_RATIO * quotaBytes
    );
  }

  #begin(job: CompactionJob | undefined): void {
    this.#job = job;
    this.#beganMs = this.#clock.monotonicMs();
    this.#writtenBytesAtStart = this.#backend.writtenBytes;
    this.#deletedCountAtStart = this.#state.compaction.deletedTotal;
  }

  #end(job: CompactionJob | undefined): void {
    const tookMs = this.#clock.monotonicMs() - this.#beganMs;
    this.metrics.totalMs.observe(tookMs);
    const deleted = this.#state.compaction.deletedTotal - this.#deletedCountAtStart;
    this.metrics.keys.add(deleted);
    this.metrics.lastUnixSeconds.set(Math.floor(this.#clock.wallMs() / 1000));
    this.#log.info("finished scheduled compaction", {
      "compact-revision": job?.revision,
      took: formatDurationMs(tookMs),
      "number-of-keys-compacted": deleted,
      hash: job?.hasher?.result().hash,
      ...dbSizeLogFields(this.#backend.sizeBytes, this.#backend.sizeInUseBytes),
    });
  }
}
