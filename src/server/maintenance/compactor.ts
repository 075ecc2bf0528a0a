// Runs scheduled compactions in the background. The work (state/mvcc/compaction.ts) is divided into
// time slices with pauses in between, to limit the impact on request latency.
//
// `--compaction-sleep-interval` is the minimum pause per batch of records. A batch takes several
// slices, and each slice is followed by its share of that pause. Pausing only after the whole batch
// would noticeably delay requests, because about five slices would run in a row. Deletions reach
// the disk with the backend's next regular commit. In contrast, etcd commits after each batch,
// which blocks the Raft log for two disk syncs every few milliseconds.
//
// A compaction that a defragmentation is waiting for runs without pauses (see `expedite`).

import { assert } from "../../base/assert.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, exponentialBounds, Gauge, Histogram } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import { MAX_STEPS_PER_SLICE, SLICE_MS } from "../../io/job-queue.ts";
import {
  Condition,
  nextIteration,
  race,
  sleep,
  type Task,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import type { CompactionJob, CompactionStep } from "../../state/mvcc/compaction.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { dbSizeLogFields } from "../../storage/defragmentation.ts";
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
/** Retry delay while the revisions to delete are still needed by readers. */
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

interface CompactorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly state: Pick<State, "compaction" | "quota">;
  readonly backend: Backend;
  /** `--compaction-sleep-interval`. */
  readonly sleepMs: number;
  /** Reports whether writes are waiting for the space that compaction frees. */
  readonly hasWaitingWrites: () => boolean;
}

export class Compactor {
  readonly metrics: CompactionMetrics = new CompactionMetrics();
  readonly #deps: CompactorDeps;
  /** Notified when a compaction is scheduled, expedited or finished. */
  readonly #changed = new Condition();
  /** The number of tasks that are waiting in `expedite`. */
  #expediteCount = 0;
  /** `Compaction.deletedBytes` when the compactor last requested a commit. */
  #committedBytes = 0;

  constructor(deps: CompactorDeps) {
    this.#deps = deps;
  }

  /** Also resumes a compaction that was interrupted by the last shutdown. */
  start(): void {
    this.#deps.tasks.spawn("compactor", this.#run());
  }

  /** Called when a compaction was scheduled, or a snapshot has replaced the scheduled ones. */
  wake(): void {
    this.#changed.notify();
  }

  /**
   * Runs the compactions up to `revision` at full speed, and waits until they have finished. Their
   * deletions reach the disk with the next commit.
   */
  *expedite(revision: number): Task {
    const { compaction } = this.#deps.state;
    this.#expediteCount++;
    try {
      this.#changed.notify();
      yield* this.#changed.until(
        () => compaction.current === undefined || compaction.finishedRevision >= revision,
      );
    } finally {
      this.#expediteCount--;
    }
  }

  *#run(): Task {
    const { clock, state, sleepMs } = this.#deps;
    for (;;) {
      yield* this.#changed.until(() => state.compaction.current !== undefined);
      // `wake` is called while an entry is being applied.
      yield* nextIteration(clock);
      const job = state.compaction.current;
      if (job !== undefined) yield* this.#compact(job);
      this.#changed.notify();
      yield* this.#pause(/* tookMs */ 0, sleepMs);
    }
  }

  /** Works on `job` until it has finished, or a snapshot has replaced the database. */
  *#compact(job: CompactionJob): Task {
    const { clock, state, backend, sleepMs } = this.#deps;
    const { compaction } = state;
    const beganMs = clock.monotonicMs();
    const { deletedTotal } = compaction;
    const { writtenBytes } = backend;
    while (!job.isDone) {
      assert(compaction.current === job, "compactions run out of order", job.revision);
      const sliceBeganMs = clock.monotonicMs();
      const result = this.#runSlice(sliceBeganMs + SLICE_MS);
      const tookMs = clock.monotonicMs() - sliceBeganMs;
      const isBehind = this.#isFallingBehind(backend.writtenBytes - writtenBytes);
      if (result === "blocked") yield* sleep(clock, BLOCKED_RETRY_MS);
      else if (result === "index") {
        this.metrics.indexPauseMs.observe(tookMs);
        yield* this.#pause(tookMs, /* minMs */ 0, isBehind);
      } else if (result === "records") {
        this.metrics.pauseMs.observe(tookMs);
        yield* this.#awaitBackend();
        yield* this.#pause(tookMs, sleepMs * compaction.batchFraction, isBehind);
      } else {
        this.metrics.pauseMs.observe(tookMs);
        this.#report(job, clock.monotonicMs() - beganMs, compaction.deletedTotal - deletedTotal);
        // Do not wait for this commit before the next compaction, because a member with a slow disk
        // would fall behind its peers and its file would grow.
        backend.commit();
      }
    }
  }

  #runSlice(untilMs: number): CompactionStep {
    const { clock, state, hasWaitingWrites } = this.#deps;
    const isUrgent = this.#expediteCount > 0 || hasWaitingWrites();
    let result = state.compaction.step();
    // Clients can write megabytes per event-loop iteration, so a single step would not keep up.
    // If the compaction is urgent, run further steps until the time slice is used up.
    for (let count = 1; count < MAX_STEPS_PER_SLICE && isUrgent && result === "records"; count++) {
      if (clock.monotonicMs() >= untilMs) break;
      result = state.compaction.step();
    }
    return result;
  }

  /**
   * Commits if the backend is overloaded, or if too many deletions are uncommitted and no writes
   * are waiting for space. Otherwise waits for the pages that the last slice did not find in
   * memory.
   */
  *#awaitBackend(): Task {
    const { state, backend, hasWaitingWrites } = this.#deps;
    const { deletedBytes } = state.compaction;
    const canContinue =
      deletedBytes - this.#committedBytes < MAX_COMMIT_BYTES || hasWaitingWrites();
    if (canContinue && !backend.isOverloaded) {
      yield* waitFor((resume) => backend.afterPrefetch(resume));
      return;
    }
    this.#committedBytes = deletedBytes;
    yield* waitFor((resume) => backend.commit(resume));
  }

  /** Pauses after a slice that took `tookMs`. `expedite` ends the pause. */
  *#pause(tookMs: number, minMs: number, isFallingBehind = false): Task {
    const { clock, state, hasWaitingWrites } = this.#deps;
    const { current, lastScheduled } = state.compaction;
    const isBlockingWrites = hasWaitingWrites();
    // If `current` is not `lastScheduled`, another compaction is waiting for it.
    const isUrgent = isBlockingWrites || isFallingBehind || current !== lastScheduled;
    const shareMs = Math.min(
      tookMs * (isUrgent ? URGENT_PAUSE_FACTOR : PAUSE_FACTOR),
      MAX_PAUSE_MS,
    );
    const pauseMs = isBlockingWrites ? shareMs : Math.max(minMs, shareMs);
    const isExpedited = (): boolean => this.#expediteCount > 0;
    if (!isExpedited()) yield* race([sleep(clock, pauseMs), this.#changed.until(isExpedited)]);
    if (isExpedited()) yield* nextIteration(clock);
  }

  /** `writtenBytes` is what clients have written since the compaction began. */
  #isFallingBehind(writtenBytes: number): boolean {
    const { state, backend } = this.#deps;
    const { quotaBytes } = state.quota;
    const isHalfFull = backend.sizeInUseBytes >= LOW_WATERMARK * quotaBytes;
    return isHalfFull && writtenBytes >= FALLING_BEHIND_RATIO * quotaBytes;
  }

  #report(job: CompactionJob, tookMs: number, deletedCount: number): void {
    const { clock, log, backend } = this.#deps;
    this.metrics.totalMs.observe(tookMs);
    this.metrics.keys.add(deletedCount);
    this.metrics.lastUnixSeconds.set(Math.floor(clock.wallMs() / 1000));
    log.info("finished scheduled compaction", {
      "compact-revision": job.revision,
      took: formatDurationMs(tookMs),
      "number-of-keys-compacted": deletedCount,
      hash: job.hash?.hash,
      ...dbSizeLogFields(backend.sizeBytes, backend.sizeInUseBytes),
    });
  }
}
