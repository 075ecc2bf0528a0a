// Applies committed entries in slices. Usually an entry is applied in the same turn in which it is
// known to be committed and durable. But an entry may delete a million keys, and after a disk stall
// thousands of entries may be ready at once. The queue then applies one slice per turn, so that the
// log, the peers and all readers are served in between.
//
//   loop ─add─► applied at once ──────────────────────────────► applied()
//           └─► waiting ─┐ more than a slice, or one half done
//                        └─ slice ─ endOfTurn ─ slice … ──────► applied() after each, drained
//
// Entries are always applied in log order. They also wait while the backend is overloaded: the log
// may be faster than the database, and the difference would fill the memory.

import { assert } from "../../base/assert.ts";
import type { Clock } from "../../io/io.ts";
import { SLICE_MS, SLICE_STEPS } from "../../io/job-queue.ts";
import type { Entry } from "../../raft/ready.ts";
import { fitMemory, type MemberOptions } from "../options.ts";

/**
 * Maximum number of queued entries. Beyond it the loop takes no more from raft, which slows the
 * peers down.
 */
const WAITING_MAX = 5000;
const WAITING_BYTES_MAX = 64 << 20;
/** Drop the applied entries from the front of the list once there are this many. */
const FORGOTTEN_AT = 1000;

export interface ApplyHooks {
  /** Applies an entry. Returns false if slices are left, for which the queue calls `applySlice`. */
  apply(entry: Entry): boolean;
  /** Applies the next slice. Returns true when the entry is completely applied. */
  applySlice(): boolean;
  /**
   * Called after a batch of entries, or a slice of one, was applied: sends responses and resumes
   * waiting reads.
   */
  applied(): void;
  /** True while the backend has too many changes that are not committed. */
  readonly isOverloaded: boolean;
  /**
   * Calls `task` when the records that the last slice missed are in memory; at once if none.
   * Between two entries it also waits until the backend is not overloaded.
   */
  whenReady(task: () => void): void;
  /** The monotonic clock as read after the last entry. */
  readonly nowMs: number;
}

export class ApplyQueue {
  readonly #clock: Clock;
  readonly #hooks: ApplyHooks;
  /** Called when the queue has become empty. */
  readonly #onDrained: () => void;
  readonly #waitingBytesMax: number;
  #waiting: Entry[] = [];
  #next = 0;
  #waitingBytes = 0;
  /** True while the last entry is only partly applied. */
  #isHalfDone = false;
  #isBehind = false;
  /** Number of entries added in this turn, and the time at which its slice ends. */
  #added = 0;
  #untilMs = 0;
  #whenStopped: (() => void) | undefined;

  constructor(
    clock: Clock,
    hooks: ApplyHooks,
    onDrained: () => void,
    options: Pick<MemberOptions, "memoryBytes"> = {},
  ) {
    this.#waitingBytesMax = fitMemory(options, WAITING_BYTES_MAX);
    this.#clock = clock;
    this.#hooks = hooks;
    this.#onDrained = onDrained;
  }

  /** True while some added entries are not applied yet. */
  get isBehind(): boolean {
    return this.#isBehind;
  }

  /** True when the queue has reached its limit; the caller should add no more entries. */
  get isFull(): boolean {
    const count = this.#waiting.length - this.#next;
    return count >= WAITING_MAX || this.#waitingBytes >= this.#waitingBytesMax;
  }

  /**
   * Applies the entry now, or queues it behind those that wait. The caller must call `flush` in the
   * same turn.
   */
  add(entry: Entry): void {
    if (this.#whenStopped !== undefined) return;
    if (this.#isBehind) {
      this.#waiting.push(entry);
      this.#waitingBytes += entry.data.length;
      return;
    }
    if (this.#added++ === 0) this.#untilMs = this.#clock.monotonicMs() + SLICE_MS;
    this.#isHalfDone = !this.#hooks.apply(entry);
    // Most entries that need more than one step still fit into this slice.
    for (let left = SLICE_STEPS; this.#isHalfDone && left > 0; left--) {
      if (this.#clock.monotonicMs() >= this.#untilMs) break;
      this.#isHalfDone = !this.#hooks.applySlice();
    }
    if (!this.#isHalfDone && this.#hooks.nowMs < this.#untilMs && !this.#hooks.isOverloaded) return;
    this.#isBehind = true;
    this.#continueLater();
  }

  /** Ends the batch of this turn and reports it as applied. */
  flush(): void {
    if (this.#added === 0) return;
    this.#added = 0;
    this.#hooks.applied();
  }

  /**
   * Stops applying. An entry that is partly applied is finished first; then `done` is called. Later
   * ones are dropped: they are in the log, and the next start applies them.
   */
  stop(done: () => void): void {
    assert(this.#whenStopped === undefined, "the apply queue was stopped twice");
    this.#whenStopped = done;
    if (!this.#isHalfDone) done();
  }

  #continueLater(): void {
    this.#hooks.whenReady(() => this.#clock.endOfTurn(this.#slice));
  }

  readonly #slice = (): void => {
    if (this.#whenStopped !== undefined && !this.#isHalfDone) return;
    const untilMs = this.#clock.monotonicMs() + SLICE_MS;
    let stepsLeft = SLICE_STEPS;
    while (this.#isHalfDone || this.#next < this.#waiting.length) {
      if (this.#isHalfDone) {
        this.#isHalfDone = !this.#hooks.applySlice();
        if (--stepsLeft === 0) break;
      } else if (this.#whenStopped === undefined && !this.#hooks.isOverloaded) {
        this.#isHalfDone = !this.#hooks.apply(this.#takeNext());
      } else break;
      if (this.#clock.monotonicMs() >= untilMs) break;
    }
    this.#hooks.applied();
    if (this.#isHalfDone || this.#next < this.#waiting.length) this.#continueLater();
    else {
      this.#waiting = [];
      this.#next = 0;
      this.#isBehind = false;
      this.#onDrained();
    }
    if (!this.#isHalfDone) this.#whenStopped?.();
  };

  #takeNext(): Entry {
    const entry = this.#waiting[this.#next++]!;
    this.#waitingBytes -= entry.data.length;
    if (this.#next >= FORGOTTEN_AT) {
      this.#waiting = this.#waiting.slice(this.#next);
      this.#next = 0;
    }
    return entry;
  }
}
