// Paces compaction, scrubbing and defragmentation by need. All three compete with requests for the
// main thread, the disk and the other cores, and all three have a cost if they take too long: the
// database grows by whatever clients write before old records are deleted or pinned pages are
// released. One rule therefore covers them:
//
//   the member is idle     no pauses
//   the work is ahead      it runs for `BASE_SHARE` of the time
//   the work is behind     no pauses, and up to half of the main thread
//   the work is urgent     the same
//
// Work is behind while it has processed less than `WRITE_RATE_MULTIPLE` times the bytes that
// clients have written since it began. The rule needs no deadline and no estimate of the remaining
// work. A periodic compaction deletes about what was written in one period, so it is done after
// half a period. A scrub ends before clients have rewritten half of the pages that it has pinned.
//
// The share is one of time, not of event-loop iterations. An iteration of a saturated member can
// take tens of milliseconds, so one short step per iteration would starve the work when it is most
// needed. If even half of the thread is not enough, server/admission/flow-control.ts slows writes.

import { assert } from "../base/assert.ts";
import type { Clock } from "./io.ts";
import { TimeSlice } from "./job-queue.ts";
import { nextSlice, sleep, type Task } from "./task.ts";

/** The fraction of the time for which work that is ahead runs on a busy member. */
const BASE_SHARE = 0.25;
/** How many bytes the work must process for each byte that clients write. */
const WRITE_RATE_MULTIPLE = 2;
/**
 * Work begins this far ahead. A compaction deletes nothing while it searches the key index, so a
 * single small put would otherwise make it run without pauses.
 */
const HEAD_START_BYTES = 256 * 1024;
/** The time without requests after which a member counts as idle. */
const IDLE_AFTER_MS = 200;
/** The resolution of timers. */
const MIN_PAUSE_MS = 1;
/** Caps the pause, so that a step that was slow on a busy host does not stall the work. */
const MAX_PAUSE_MS = 50;

/** Describes what clients are doing, mostly in running totals. */
interface ClientLoad {
  /** Changes with every read or write. */
  requestCount(): number;
  writtenBytes(): number;
  /** True while writes wait to be applied. During a disk stall, the totals do not change. */
  hasPendingWrites(): boolean;
}

export class Pacer {
  readonly clock: Clock;
  readonly load: ClientLoad;
  #requestCount = -1;
  #lastRequestMs = 0;

  constructor(clock: Clock, load: ClientLoad) {
    this.clock = clock;
    this.load = load;
  }

  /** Begins one run of some work. `isUrgent` reports whether something is waiting for it. */
  begin(isUrgent: () => boolean = () => false): Pace {
    return new Pace(this, isUrgent);
  }

  /** Requests are noticed only here, so that the request path does not have to read the clock. */
  get isIdle(): boolean {
    const nowMs = this.clock.monotonicMs();
    const requestCount = this.load.requestCount();
    if (requestCount !== this.#requestCount || this.load.hasPendingWrites())
      this.#lastRequestMs = nowMs;
    this.#requestCount = requestCount;
    return nowMs - this.#lastRequestMs >= IDLE_AFTER_MS;
  }
}

/**
 * The pacing of one run. It holds no resources. All the time between two pauses counts as work,
 * including waits for the disk or a worker thread, because requests compete for those too.
 */
export class Pace {
  readonly #pacer: Pacer;
  readonly #isUrgent: () => boolean;
  readonly #initialWrittenBytes: number;
  #processedBytes = 0;
  /** When the last pause ended. */
  #resumedMs: number;
  #slice: TimeSlice;

  constructor(pacer: Pacer, isUrgent: () => boolean) {
    this.#pacer = pacer;
    this.#isUrgent = isUrgent;
    this.#initialWrittenBytes = pacer.load.writtenBytes();
    this.#resumedMs = pacer.clock.monotonicMs();
    this.#slice = new TimeSlice(pacer.clock);
  }

  get isMemberIdle(): boolean {
    return this.#pacer.isIdle;
  }

  get isUrgent(): boolean {
    return this.#isUrgent();
  }

  get isBehind(): boolean {
    const writtenBytes = this.#pacer.load.writtenBytes() - this.#initialWrittenBytes;
    return this.#processedBytes + HEAD_START_BYTES < WRITE_RATE_MULTIPLE * writtenBytes;
  }

  /**
   * Call it after each short step on the main thread. Returns immediately while the time
   * slice lasts. A positive `minPauseMs` ends the slice.
   */
  *afterStep(bytes: number, minPauseMs = 0): Task {
    const { clock } = this.#pacer;
    if (minPauseMs === 0 && this.#slice.endStep()) {
      this.#processedBytes += bytes;
      return;
    }
    const pauseMs = Math.max(minPauseMs, this.endBatch(bytes));
    try {
      if (pauseMs > 0) yield* sleep(clock, pauseMs);
      this.#slice = yield* nextSlice(clock);
    } finally {
      this.#resumedMs = clock.monotonicMs();
    }
  }

  /** Call it after each batch that ran off the main thread, or that yielded by itself. */
  *afterBatch(bytes: number): Task {
    const pauseMs = this.endBatch(bytes);
    if (pauseMs > 0) yield* sleep(this.#pacer.clock, pauseMs);
  }

  /** The form of `afterBatch` for callbacks. Returns how long to pause, in milliseconds. */
  endBatch(bytes: number): number {
    assert(bytes >= 0, "a batch processed a negative number of bytes", bytes);
    this.#processedBytes += bytes;
    const nowMs = this.#pacer.clock.monotonicMs();
    const shareMs = (nowMs - this.#resumedMs) * (1 / BASE_SHARE - 1);
    const mayPause = !this.isMemberIdle && !this.isBehind && !this.#isUrgent();
    const pauseMs = mayPause ? Math.min(MAX_PAUSE_MS, Math.max(MIN_PAUSE_MS, shareMs)) : 0;
    this.#resumedMs = nowMs + pauseMs;
    return pauseMs;
  }
}
