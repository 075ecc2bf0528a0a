// Waits until this member has applied everything that was committed at the time of the call (etcd:
// waitAppliedIndex). Used before checking a learner's progress and before handling a lease renewal
// that another member has forwarded. The wait rarely lasts more than one event-loop iteration.

import type { Clock, Timer } from "../../io/io.ts";

/** Timeout of the wait (etcd: applyTimeout). */
const APPLY_TIMEOUT_MS = 1000;

interface AppliedWaiter {
  readonly index: number;
  readonly done: (isApplied: boolean) => void;
  readonly timer: Timer;
}

export class AppliedWait {
  readonly #clock: Clock;
  readonly #commitIndex: () => number;
  readonly #appliedIndex: () => number;
  /** Sorted by index, because the commit index never decreases. */
  #waiters: AppliedWaiter[] = [];

  constructor(clock: Clock, commitIndex: () => number, appliedIndex: () => number) {
    this.#clock = clock;
    this.#commitIndex = commitIndex;
    this.#appliedIndex = appliedIndex;
  }

  /**
   * Calls `done(true)` when the entries are applied, usually before this returns, or `done(false)`
   * after the timeout.
   */
  wait(done: (isApplied: boolean) => void): void {
    const index = this.#commitIndex();
    if (this.#appliedIndex() >= index) {
      done(true);
      return;
    }
    const waiter: AppliedWaiter = {
      index,
      done,
      timer: this.#clock.after(APPLY_TIMEOUT_MS, () => {
        this.#waiters = this.#waiters.filter((other) => other !== waiter);
        done(false);
      }),
    };
    this.#waiters.push(waiter);
  }

  /** Releases the waiters whose entries have been applied. */
  notifyApplied(): void {
    const appliedIndex = this.#appliedIndex();
    while (this.#waiters.length > 0 && this.#waiters[0]!.index <= appliedIndex) {
      const { timer, done } = this.#waiters.shift()!;
      timer.cancel();
      done(true);
    }
  }

  stop(): void {
    for (const { timer, done } of this.#waiters.splice(0)) {
      timer.cancel();
      done(false);
    }
  }
}
