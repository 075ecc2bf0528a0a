// Property: a member that has stopped gracefully holds no file, lock, snapshot, pinned revision,
// task or timer. A leak matters because the process can live on, after a repair or in an
// application that embeds the member.

import type { Clock, Timer } from "../../../src/io/io.ts";
import { createJobQueues, type JobQueues } from "../../../src/io/job-queue.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { SimFile } from "../sim-disk.ts";

/** A member's view of its process's clock, which tells its timers from the simulated devices'. */
export class TrackingClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  readonly pending: Set<{ readonly delayMs: number; readonly task: () => void }> = new Set();
  readonly #clock: Clock;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  monotonicMs(): number {
    return this.#clock.monotonicMs();
  }

  wallMs(): number {
    return this.#clock.wallMs();
  }

  setImmediate(task: () => void): void {
    this.#clock.setImmediate(task);
  }

  after(delayMs: number, task: () => void): Timer {
    const entry = { delayMs, task };
    this.pending.add(entry);
    const timer = this.#clock.after(delayMs, () => {
      this.pending.delete(entry);
      task();
    });
    return {
      cancel: () => {
        this.pending.delete(entry);
        timer.cancel();
      },
    };
  }
}

/** Describes each resource that a stopped member still holds. Locks belong to open files. */
export function findLeaks(member: Member, openFiles: SimFile[], clock: TrackingClock): string[] {
  const { tasks, mvcc, backend } = member;
  // Corruption can interrupt a write transaction in one of its ranges. It can be neither finished
  // nor undone, so the member discards its state, and that range's pin with it.
  const abandonedPins = member.status.isQuarantined && mvcc.isTxnPaused ? 1 : 0;
  const sourceOf = (task: () => void): string => `${task}`.replace(/\s+/g, " ").slice(0, 80);
  return [
    ...openFiles.map(({ path }) => `open file ${path}`),
    ...tasks.runningNames.map((name) => `task "${name}"`),
    ...(mvcc.pins.count > abandonedPins ? [`${mvcc.pins.count} pinned revisions`] : []),
    // Like etcd, the backend counts one transaction that is always open.
    ...(backend.readTxCount > 1 ? [`${backend.readTxCount - 1} database snapshots`] : []),
    ...[...clock.pending].map(({ delayMs, task }) => `timer ${sourceOf(task)} of ${delayMs} ms`),
  ];
}
