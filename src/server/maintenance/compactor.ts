// Runs scheduled compactions in the background. The work (state/mvcc/compaction.ts) is divided into
// steps, and the pacer (io/pacer.ts) decides when the next one runs. Deletions reach the disk with
// the backend's commits, which do not block the Raft log.
//
// The compaction debt measures how far a compaction has fallen behind. It grows with each byte that
// clients write while a compaction runs, shrinks with each byte that it deletes, and never exceeds
// what is left to delete. Garbage alone is not debt: a compaction of any size that deletes faster
// than clients write has none. Flow control (admission/flow-control.ts) slows down writes when the
// debt exceeds the allowance. That does not help a follower which is catching up, because its
// writes have been committed already, so it pauses applying them at a multiple of the allowance. It
// also pauses if history outgrows its memory budget meanwhile, which long keys can do much earlier.
// A leader never pauses, because all clients would wait for it. It delays new writes instead.
//
// Slowing down writes would not help a compaction that waits for readers of the old revisions, so
// that wait adds no debt, and a long one cuts earlier debt to the allowance. Instead, the reads are
// aborted, but only once space is short.

import { assert } from "../../base/assert.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { Counter, exponentialBounds, Gauge, Histogram } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import type { Pace, Pacer } from "../../io/pacer.ts";
import { RateLimitedLog } from "../../io/rate-limited-log.ts";
import {
  Condition,
  nextIteration,
  race,
  sleep,
  type Task,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import type { CompactionJob } from "../../state/mvcc/compaction.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { dbSizeLogFields } from "../../storage/defragmentation.ts";
import { Errors } from "../../wire/errors.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { RpcError } from "../../wire/status.ts";
import type { MemoryAdmission } from "../admission/memory-admission.ts";
import type { SpaceBudget } from "../admission/space-budget.ts";
import type { MemberOptions } from "../options.ts";

/**
 * The debt that deleting one byte pays off. It is below 1, so that the database shrinks instead of
 * merely keeping its size while flow control is active.
 */
const REPAYMENT_RATIO = 0.75;
/** Applying pauses at this multiple of the allowance. Flow control is at its maximum from 2 on. */
const OVERLOAD_DEBT_RATIO = 3;
/**
 * Applying also pauses when history exceeds its memory budget by this fraction of the budget. If
 * history was over budget before the compaction, only its growth counts. A ratio of 1 would fill
 * the memory up to the warning watermark.
 */
const OVERLOAD_MEMORY_RATIO = 0.5;
/** Retry delay while the revisions to delete are still needed by readers. */
const BLOCKED_RETRY_MS = 10;
/** How long a streamed response of compacted history may block a compaction in any case. */
export const READER_GRACE_MS = 2000;
/**
 * The least that one commit deletes. The memory plan has the maximum. A commit holds the affected
 * pages in memory, and the WAL's writes queue behind it, so it should be small.
 */
const MIN_COMMIT_BYTES = 4 << 20;
/**
 * Within those bounds, a commit deletes this multiple of what clients wrote during the previous
 * one. With a fixed size, the duration of a commit would limit the rate of the compaction.
 */
const COMMIT_WRITE_MULTIPLE = 3;

class CompactionMetrics {
  readonly keys: Counter = new Counter();
  readonly applyPauseSeconds: Counter = new Counter();
  readonly lastUnixSeconds: Gauge = new Gauge();
  // As in etcd's metrics, a "pause" here is the time for which a step blocks other work. It is not
  // the sleep between steps.
  readonly indexPauseMs: Histogram = new Histogram(exponentialBounds(0.5, 2, 14));
  readonly pauseMs: Histogram = new Histogram(exponentialBounds(1, 2, 13));
  readonly totalMs: Histogram = new Histogram(exponentialBounds(100, 2, 14));
}

interface CompactorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly options: Pick<MemberOptions, "compactionSleepMs" | "memoryBytes">;
  readonly pacer: Pacer;
  readonly raft: { readonly isLeader: boolean };
  readonly state: Pick<State, "alarms" | "compaction" | "mvcc">;
  readonly backend: Backend;
  readonly debtAllowanceBytes: number;
  readonly budget: Pick<SpaceBudget, "tightest" | "historyRatio" | "maxDeletionsPerCommit">;
  readonly memory: Pick<MemoryAdmission, "maxHistoryBytes">;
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
  /** The value of `Compaction.deletedBytes` at which the compactor requests the next commit. */
  #commitAtBytes = 0;
  /** `Backend.writtenBytes` when the last commit that the compactor requested had ended. */
  #writtenAtCommitBytes = 0;
  /** `Compaction.deletedTotal` at the same time. */
  #deletedAtCommitCount = 0;
  /** The processed fraction of the current batch (--compaction-batch-limit). */
  #batchProgress = 0;
  #debtBytes = 0;
  /** The running totals as of which `#debtBytes` is up to date. */
  readonly #measured = { writtenBytes: 0, deletedBytes: 0 };
  /** True while clients' writes add to the debt. */
  #accruesDebt = false;
  /** `Mvcc.historyMemoryBytes` when the compactor was last idle. */
  #initialHistoryMemoryBytes = 0;
  /** Set while applying is paused. `sinceMs` is how far the metric has counted the pause. */
  #applyPause: { readonly resume: () => void; sinceMs: number } | undefined;
  readonly #pauseLog: RateLimitedLog;

  constructor(deps: CompactorDeps) {
    this.#deps = deps;
    this.#pauseLog = new RateLimitedLog(deps);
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
   * Runs the compactions up to `revision` at full speed, and waits as `#awaitFinished` does. Their
   * deletions reach the disk with the next commit.
   */
  *expedite(revision: number): Task {
    this.#expediteCount++;
    try {
      this.#changed.notify();
      yield* this.#awaitFinished(revision);
    } finally {
      this.#expediteCount--;
    }
  }

  /**
   * Calls `done` when the scheduled compactions are on disk, except for history that is still being
   * read. It receives an error only if the member stops first.
   */
  awaitDurable(done: (error: RpcError | null) => void): void {
    this.#deps.tasks.serve("physical compaction", this.#awaitDurable(), done, Errors.Stopped);
  }

  *#awaitDurable(): Task<null> {
    const { state, backend } = this.#deps;
    const revision = state.mvcc.compactRevision;
    for (;;) {
      yield* this.#awaitFinished(revision);
      const { replacementCount } = backend;
      yield* waitFor((resume) => backend.commit(resume));
      // A snapshot brings the garbage back if the leader had not finished the compaction.
      if (backend.replacementCount === replacementCount) return null;
    }
  }

  /**
   * Waits until the compactions up to `revision` have finished, or are left waiting for a reader.
   * etcd buffers responses, so its operators do not expect maintenance to wait for a slow client.
   */
  #awaitFinished(revision: number): Task {
    const { compaction } = this.#deps.state;
    const isFinished = (): boolean =>
      compaction.current === undefined || compaction.finishedRevision >= revision;
    return race([this.#changed.until(isFinished), this.#awaitBlockedByReader(revision)]);
  }

  *#awaitBlockedByReader(revision: number): Task {
    const { clock, log, state } = this.#deps;
    // If space is short, `#awaitReaders` is about to abort the slow readers.
    do yield* sleep(clock, READER_GRACE_MS);
    while (!state.compaction.isBlockedByReader || this.#isSpaceShort);
    log.warn("a compaction will finish later, because its history is still being read", {
      "compact-revision": revision,
      "read-revision": state.mvcc.pins.oldest(),
    });
  }

  /** True if writes lack space or memory, or if history has used up its budget. */
  get #isSpaceShort(): boolean {
    const { state, hasWaitingWrites, budget } = this.#deps;
    if (hasWaitingWrites() || state.alarms.isActive(AlarmType.NOSPACE)) return true;
    return state.mvcc.spaceUsage.historyBytes >= budget.tightest.maxBytes;
  }

  /** Returns the compaction debt in bytes. It is 0 while no compaction is scheduled. */
  measureDebt(): number {
    const { writtenBytes } = this.#deps.backend;
    const { deletedBytes, backlogBytes, current, lastScheduled } = this.#deps.state.compaction;
    // The backlog can omit the records of a compaction that is waiting for another.
    const maxBytes = current === lastScheduled ? backlogBytes : Number.POSITIVE_INFINITY;
    const measured = this.#measured;
    const addedBytes = this.#accruesDebt ? writtenBytes - measured.writtenBytes : 0;
    const repaidBytes = Math.ceil(REPAYMENT_RATIO * (deletedBytes - measured.deletedBytes));
    measured.writtenBytes = writtenBytes;
    measured.deletedBytes = deletedBytes;
    this.#debtBytes = Math.max(0, Math.min(maxBytes, this.#debtBytes + addedBytes - repaidBytes));
    return this.#debtBytes;
  }

  #setAccruesDebt(accruesDebt: boolean): void {
    this.measureDebt();
    this.#accruesDebt = accruesDebt;
    const pause = this.#applyPause;
    if (pause === undefined) return;
    const nowMs = this.#deps.clock.monotonicMs();
    this.metrics.applyPauseSeconds.add((nowMs - pause.sinceMs) / 1000);
    pause.sinceMs = nowMs;
    if (this.isOverloaded) return;
    this.#applyPause = undefined;
    pause.resume();
  }

  /** True while a follower's compaction is too far behind, and can catch up if applying pauses. */
  get isOverloaded(): boolean {
    if (!this.#accruesDebt || this.#deps.raft.isLeader) return false;
    const { debtAllowanceBytes, memory, state } = this.#deps;
    const maxMemoryBytes =
      Math.max(this.#initialHistoryMemoryBytes, memory.maxHistoryBytes) +
      OVERLOAD_MEMORY_RATIO * memory.maxHistoryBytes;
    return (
      this.measureDebt() > OVERLOAD_DEBT_RATIO * debtAllowanceBytes ||
      state.mvcc.historyMemoryBytes > maxMemoryBytes
    );
  }

  /** Calls `task` once `isOverloaded` is false, possibly immediately. Only one task can wait. */
  afterOverload(task: () => void): void {
    assert(this.#applyPause === undefined, "two tasks are waiting for the compactor");
    if (!this.isOverloaded) {
      task();
      return;
    }
    const { clock, state } = this.#deps;
    this.#applyPause = { resume: task, sinceMs: clock.monotonicMs() };
    this.#pauseLog.warn("paused applying entries until the compaction has caught up", {
      "compaction-debt-bytes": Math.round(this.#debtBytes),
      "history-memory-bytes": state.mvcc.historyMemoryBytes,
    });
  }

  readonly #isUrgent = (): boolean =>
    this.#expediteCount > 0 ||
    this.#applyPause !== undefined ||
    this.#debtBytes > this.#deps.debtAllowanceBytes ||
    this.#deps.budget.historyRatio > 1 ||
    this.#deps.hasWaitingWrites();

  *#run(): Task {
    const { clock, backend, pacer, state } = this.#deps;
    const { compaction } = state;
    for (;;) {
      yield* this.#changed.until(() => compaction.current !== undefined);
      this.#initialHistoryMemoryBytes = state.mvcc.historyMemoryBytes;
      // `wake` is called while an entry is being applied.
      yield* nextIteration(clock);
      const pace = pacer.begin(this.#isUrgent);
      this.#commitAtBytes = compaction.deletedBytes + MIN_COMMIT_BYTES;
      this.#writtenAtCommitBytes = backend.writtenBytes;
      while (compaction.current !== undefined) {
        yield* this.#compact(compaction.current, pace);
        this.#changed.notify();
        yield* pace.afterStep(/* bytes */ 0);
      }
      this.#setAccruesDebt(false);
    }
  }

  /** Works on `job` until it has finished, or a snapshot has replaced the database. */
  *#compact(job: CompactionJob, pace: Pace): Task {
    const { clock, state, backend } = this.#deps;
    const { compaction } = state;
    const beganMs = clock.monotonicMs();
    const { deletedTotal } = compaction;
    while (!job.isDone) {
      assert(compaction.current === job, "compactions run out of order", job.revision);
      // The hash deletes nothing, so it counts as falling behind only if the next compaction is
      // due.
      this.#setAccruesDebt(job.phase !== "hash" || job !== compaction.lastScheduled);
      const stepBeganMs = clock.monotonicMs();
      const { deletedBytes } = compaction;
      const result = compaction.step(Math.max(1, this.#remainingDeletions));
      const tookMs = clock.monotonicMs() - stepBeganMs;
      if (result === "blocked") yield* this.#awaitReaders(job);
      else if (result === "index") {
        this.metrics.indexPauseMs.observe(tookMs);
        yield* pace.afterStep(/* bytes */ 0);
      } else if (result === "records") {
        this.metrics.pauseMs.observe(tookMs);
        yield* this.#awaitBackend();
        yield* this.#pause(pace, compaction.deletedBytes - deletedBytes);
      } else {
        this.metrics.pauseMs.observe(tookMs);
        this.#report(job, clock.monotonicMs() - beganMs, compaction.deletedTotal - deletedTotal);
        // Do not wait for this commit before the next compaction, because a member with a slow disk
        // would fall behind its peers and its file would grow.
        backend.commit();
      }
    }
  }

  /**
   * Waits until no reader needs the revisions that `job` deletes. Aborts the reads that a client
   * can stall if space is short.
   */
  *#awaitReaders(job: CompactionJob): Task {
    const { clock, log, state, debtAllowanceBytes } = this.#deps;
    const { pins } = state.mvcc;
    const beganMs = clock.monotonicMs();
    this.#setAccruesDebt(false);
    // A partially applied transaction blocks the job too, so wait at least once.
    do {
      yield* sleep(clock, BLOCKED_RETRY_MS);
      const waitedMs = clock.monotonicMs() - beganMs;
      if (job.isDone || waitedMs < READER_GRACE_MS) continue;
      // Nothing repays the debt during this wait, so it would keep writes slow for minutes.
      this.#debtBytes = Math.min(this.#debtBytes, debtAllowanceBytes);
      if (!this.#isSpaceShort) continue;
      const count = pins.revoke(job.revision);
      if (count === 0) continue;
      log.warn("aborted reads that were blocking a compaction, because space is short", {
        "compact-revision": job.revision,
        count,
        waited: formatDurationMs(waitedMs),
      });
    } while (!job.isDone && state.compaction.isBlockedByReader);
  }

  /** How many more deletions the next commit has disk space and memory for. It can be negative. */
  get #remainingDeletions(): number {
    const { state, budget } = this.#deps;
    const uncommittedCount = state.compaction.deletedTotal - this.#deletedAtCommitCount;
    return budget.maxDeletionsPerCommit - uncommittedCount;
  }

  /**
   * Commits if the backend or the disk cannot take more deletions, or if many are uncommitted.
   * Otherwise waits for the pages that the last step did not find in memory.
   */
  *#awaitBackend(): Task {
    const { state, backend, options } = this.#deps;
    const { deletedBytes } = state.compaction;
    const canContinue = deletedBytes < this.#commitAtBytes;
    if (canContinue && !backend.isOverloaded && this.#remainingDeletions > 0) {
      yield* waitFor((resume) => backend.afterPrefetch(resume));
      return;
    }
    yield* waitFor((resume) => backend.commit(resume));
    const neededBytes = COMMIT_WRITE_MULTIPLE * (backend.writtenBytes - this.#writtenAtCommitBytes);
    const maxBytes = memoryPlan(options.memoryBytes).compactionCommit;
    this.#commitAtBytes =
      deletedBytes + Math.max(MIN_COMMIT_BYTES, Math.min(maxBytes, neededBytes));
    this.#writtenAtCommitBytes = backend.writtenBytes;
    this.#deletedAtCommitCount = state.compaction.deletedTotal;
  }

  /**
   * Pauses after a step that deleted `bytes`. `--compaction-sleep-interval` is the minimum pause
   * after each batch of records, unless the compaction is urgent.
   */
  *#pause(pace: Pace, bytes: number): Task {
    const { options, state } = this.#deps;
    this.#batchProgress += state.compaction.batchFraction;
    const minMs = options.compactionSleepMs * Math.floor(this.#batchProgress);
    this.#batchProgress %= 1;
    if (minMs === 0 || this.#isUrgent()) yield* pace.afterStep(bytes);
    else yield* race([pace.afterStep(bytes, minMs), this.#changed.until(this.#isUrgent)]);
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
