// Schedules event delivery to watchers. Synced watchers get their events after each batch of
// entries is applied, before the writers get their responses. A delivery to many watchers is split
// into time slices (short steps between which other work runs). After such a delivery comes a short
// pause, during which changes accumulate for the next delivery.
//
// Unsynced watchers catch up in time slices. On an idle member, the slices run back to back. While
// entries are being applied, each slice is followed by a pause, so that a watcher that is 500,000
// revisions behind has little effect on other clients. The pause is short while a watcher is
// overdue, which means that it reads history less than twice as fast as history is written.
//
// One step per event-loop iteration is not enough on a saturated member, because an iteration can
// apply megabytes. Delivery therefore gets a share that is proportional to the writes:
//
//   1. Applied records earn credit, which pays for extra steps. The cost per written byte is fixed,
//      however many watchers there are.
//   2. If delivery still falls behind, for example because previous values come from a slow disk,
//      `holdsBulkWrites` makes this member's large writes wait, for at most half of the time.
//
// Neither applies to a watcher whose client does not read, because a blocked stream has no work.
// A member holds only its own clients' writes, so its watchers can still fall behind if its disk
// cannot supply previous values as fast as the other members write.

import { Counter, exponentialBounds, Histogram } from "../base/metrics.ts";
import type { Clock, Random, Timer } from "../io/io.ts";
import { type JobLabel, SLICE_MS } from "../io/job-queue.ts";
import { stallMeter } from "../io/stall-meter.ts";
import { nextIteration, runJob, sleep, type Task, type TaskScope, waitFor } from "../io/task.ts";
import type { WatchableStore } from "../state/watch/watchable-store.ts";
import type { Backend } from "../storage/backend.ts";

/**
 * The pause after a catch-up slice, as a multiple of the slice's duration. Catch-up then gets 5% of
 * the thread, or 50% while a watcher is overdue.
 */
const PAUSE_FACTOR = 19;
const OVERDUE_PAUSE_FACTOR = 1;
/** Limits unused credit, so that old writes do not pay for a long burst of steps. */
const MAX_CREDIT_STEPS = 32;
/** The longest time for which bulk writes are held. They then run for at least as long. */
const MAX_HOLD_MS = 50;
/**
 * Progress notifications are jittered by up to this fraction of the interval, to spread them out.
 */
const PROGRESS_JITTER = 0.1;

const LISTENER_JOB_LABEL: JobLabel = { operation: "lock and election notifications", peer: null };

type WatchedBackend = Pick<Backend, "appliedIndex" | "writtenBytes" | "afterPrefetch">;

class WatchMetrics {
  /** How often bulk writes were held for watch delivery. */
  readonly writeHolds: Counter = new Counter();
  /** Time to send one watch response. */
  readonly streamSeconds: Histogram = newHistogram();
  /** Time to send one watch response, divided by its number of events. */
  readonly perEventSeconds: Histogram = newHistogram();
  /** Time to handle a request on a watch stream. */
  readonly controlSeconds: Histogram = newHistogram();
  /** Time to send one batch of progress notifications. */
  readonly progressSeconds: Histogram = newHistogram();
}

export class WatchScheduler {
  readonly metrics: WatchMetrics = new WatchMetrics();
  readonly #clock: Clock;
  readonly #tasks: TaskScope;
  readonly #random: Random;
  readonly #store: WatchableStore;
  readonly #backend: WatchedBackend;
  readonly #progressIntervalMs: number;
  #pauseTimer: Timer | undefined;
  /** The end of the current pause. Until then, changes are collected instead of sent. */
  #pausedUntilMs = 0;
  /** True if the continuation of a delivery is scheduled. */
  #isDeliveryScheduled = false;
  /** True if a job is scheduled to tell the listeners (Lock and Election) about key changes. */
  #isCallingListeners = false;
  /** The current delivery's responses minus its events. The pause is proportional to this count. */
  #fanOutCount = 0;
  #isCatchingUp = false;
  #previousAppliedIndex = 0;
  /** The number of extra steps that applied records have paid for. */
  #creditSteps = 0;
  /** The backend's `writtenBytes` when credit was last added. */
  #creditedBytes = 0;
  /** When the latest hold of bulk writes began. */
  #holdBeganMs = Number.NEGATIVE_INFINITY;

  constructor(deps: {
    clock: Clock;
    tasks: TaskScope;
    random: Random;
    store: WatchableStore;
    backend: WatchedBackend;
    progressNotifyMs: number;
  }) {
    this.#clock = deps.clock;
    this.#tasks = deps.tasks;
    this.#random = deps.random;
    this.#store = deps.store;
    this.#backend = deps.backend;
    this.#progressIntervalMs = deps.progressNotifyMs;
  }

  /**
   * Sends the events of a batch of applied entries to their watchers, by flushing the store's
   * pending events. During a pause or an unfinished delivery, the flush is deferred.
   */
  deliver(): void {
    const { writtenBytes } = this.#backend;
    const earnedSteps =
      (writtenBytes - this.#creditedBytes) / this.#store.limits.writtenBytesPerStep;
    this.#creditedBytes = writtenBytes;
    this.#creditSteps = Math.min(MAX_CREDIT_STEPS, this.#creditSteps + earnedSteps);
    const beganMs = this.#clock.monotonicMs();
    this.#flushOrDefer(beganMs);
    this.#spendCredit(beganMs);
  }

  /**
   * Reports whether bulk writes should wait so that delivery can catch up. A hold ends as soon as
   * delivery is no longer behind, and the next one begins `2 * MAX_HOLD_MS` after it at the
   * earliest.
   */
  holdsBulkWrites(): boolean {
    if (!this.#store.isBehind) return false;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#holdBeganMs >= 2 * MAX_HOLD_MS) {
      this.#holdBeganMs = nowMs;
      this.metrics.writeHolds.add();
    }
    return this.#isInHold(nowMs);
  }

  #isInHold(nowMs: number): boolean {
    return nowMs - this.#holdBeganMs < MAX_HOLD_MS;
  }

  /** Runs extra steps until the credit, or the time slice that began at `beganMs`, is used up. */
  #spendCredit(beganMs: number): void {
    const store = this.#store;
    while (this.#creditSteps >= 1 && !this.#tasks.isCanceled) {
      const canDeliver = store.isDelivering && !store.deliveryNeedsDisk;
      if (!canDeliver && (!store.isCatchUpOverdue || store.catchUpNeedsDisk)) return;
      const nowMs = this.#clock.monotonicMs();
      if (nowMs - beganMs >= SLICE_MS) return;
      this.#creditSteps--;
      if (canDeliver) this.#stepDelivery(nowMs);
      else this.#runStep("continueCatchUp", nowMs);
    }
  }

  #flushOrDefer(beganMs: number): void {
    const store = this.#store;
    if (store.isDelivering) {
      store.deferFlush();
      return;
    }
    if (beganMs < this.#pausedUntilMs && store.canDeferFlush && !this.#tasks.isCanceled) {
      store.deferFlush();
      this.#pauseTimer ??= this.#clock.after(this.#pausedUntilMs - beganMs, this.#endPause);
      return;
    }
    this.#flush(beganMs);
  }

  readonly #endPause = (): void => {
    this.#pauseTimer = undefined;
    this.#flush(this.#clock.monotonicMs());
  };

  #flush(beganMs: number): void {
    const pendingEvents = this.#store.pendingEventCount;
    const responses = this.#runStep("flush", beganMs);
    if (responses === 0) return;
    // Count only the fan-out: the extra responses that are sent because several watchers get the
    // same event. Pausing does not help if each change goes to a different watcher.
    this.#fanOutCount = responses - pendingEvents;
    if (!this.#store.isDelivering) this.#pauseAfterDelivery();
  }

  #pauseAfterDelivery(): void {
    const { pauseMsPerResponse, minPauseMs, maxPauseMs } = this.#store.limits;
    const pauseMs = Math.min(this.#fanOutCount * pauseMsPerResponse, maxPauseMs);
    if (pauseMs >= minPauseMs) this.#pausedUntilMs = this.#clock.monotonicMs() + pauseMs;
    this.#fanOutCount = 0;
  }

  /**
   * Runs one delivery step, records its latency and returns the number of responses. The time is
   * divided evenly among the responses, because reading the clock for each would be too expensive.
   */
  #runStep(method: "flush" | "continueDelivery" | "continueCatchUp", beganMs: number): number {
    const store = this.#store;
    const { eventsSent, responsesSent } = store;
    store[method]();
    const events = store.eventsSent - eventsSent;
    if (events === 0) return 0;
    const responses = store.responsesSent - responsesSent;
    const seconds = (this.#clock.monotonicMs() - beganMs) / 1000;
    this.metrics.streamSeconds.observe(seconds / responses, responses);
    this.metrics.perEventSeconds.observe(seconds / events, responses);
    return responses;
  }

  /** Schedules the next slice of an unfinished delivery or of an unsynced watcher's catch-up. */
  readonly wake = (): void => {
    if (this.#tasks.isCanceled) return;
    const store = this.#store;
    if (store.isDelivering && !this.#isDeliveryScheduled) {
      this.#isDeliveryScheduled = true;
      // If the last step needed database pages that are not in memory, wait until they are read.
      this.#backend.afterPrefetch(
        () => this.#clock.setImmediate(this.#continueDelivery),
        /* isUrgent */ true,
      );
    }
    if (store.hasCatchUpWork && !this.#isCatchingUp)
      this.#tasks.spawn("watch catch-up", this.#catchUp());
    if (store.hasPendingListeners && !this.#isCallingListeners) {
      this.#tasks.spawn(LISTENER_JOB_LABEL.operation, this.#callListeners());
    }
  };

  *#callListeners(): Task {
    this.#isCallingListeners = true;
    const steps = this.#store.callPendingListeners();
    yield* runJob(this.#clock.jobs.clients, steps, LISTENER_JOB_LABEL);
    this.#isCallingListeners = false;
    this.wake();
  }

  readonly #continueDelivery = (): void => {
    this.#isDeliveryScheduled = false;
    const store = this.#store;
    if (this.#tasks.isCanceled || !store.isDelivering) return;
    stallMeter.label("events for watchers");
    const beganMs = this.#clock.monotonicMs();
    this.#stepDelivery(beganMs);
    this.#spendCredit(beganMs);
    if (store.isDelivering) this.wake();
  };

  #stepDelivery(beganMs: number): void {
    this.#fanOutCount += this.#runStep("continueDelivery", beganMs);
    if (!this.#store.isDelivering) this.#pauseAfterDelivery();
  }

  /** Returns how long a stream waits until its next round of progress notifications. */
  nextProgressMs(): number {
    const jitterMs = Math.floor(this.#progressIntervalMs * PROGRESS_JITTER);
    return this.#progressIntervalMs + (jitterMs > 0 ? this.#random.below(jitterMs + 1) : 0);
  }

  stop(): void {
    this.#pauseTimer?.cancel();
    this.#store.stopCatchUp();
  }

  *#catchUp(): Task {
    const store = this.#store;
    this.#isCatchingUp = true;
    yield* nextIteration(this.#clock);
    while (store.hasCatchUpWork) {
      stallMeter.label("history for watchers");
      const beganMs = this.#clock.monotonicMs();
      this.#runStep("continueCatchUp", beganMs);
      this.#spendCredit(beganMs);
      if (store.hasCatchUpWork) yield* this.#pauseCatchUp(this.#clock.monotonicMs() - beganMs);
    }
    this.#isCatchingUp = false;
  }

  /** Waits for the pages that the last slice needed, and pauses if entries are being applied. */
  *#pauseCatchUp(tookMs: number): Task {
    yield* waitFor((resume) => this.#backend.afterPrefetch(resume));
    const applied = this.#backend.appliedIndex;
    const isBusy = applied !== this.#previousAppliedIndex;
    this.#previousAppliedIndex = applied;
    const store = this.#store;
    // Do not pause while bulk writes are held, because they are held to let the watchers catch up.
    const isHolding = store.isBehind && this.#isInHold(this.#clock.monotonicMs());
    const factor = store.isCatchUpOverdue ? OVERDUE_PAUSE_FACTOR : PAUSE_FACTOR;
    if (isBusy && !isHolding) yield* sleep(this.#clock, tookMs * factor);
    else yield* nextIteration(this.#clock);
  }
}

function newHistogram(): Histogram {
  return new Histogram(exponentialBounds(0.001, 2, 14));
}
