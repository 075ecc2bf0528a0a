// Sends a large batch of responses without blocking the event loop. One ReadIndex round, leader
// change or election can complete 100,000 requests together, so the responses are sent in order, in
// time slices.

import type { Job } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";

/** One step takes up to 0.5 ms. */
export const RESPONSES_PER_STEP = 256;

interface Group<One> {
  readonly all: readonly One[];
  readonly respond: (one: One) => void;
  next: number;
}

export class DueResponses<One> implements Job {
  readonly #jobs: JobQueue;
  readonly #groups: Group<One>[] = [];
  #isRunning = false;

  constructor(clock: Pick<Clock, "monotonicMs" | "endOfTurn">) {
    this.#jobs = new JobQueue(clock);
  }

  /** Calls `respond` for each item, after all earlier items. This usually happens synchronously. */
  add(all: readonly One[], respond: (one: One) => void): void {
    if (all.length === 0) return;
    this.#groups.push({ all, respond, next: 0 });
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#jobs.run(this, { operation: "queued responses", peer: null }, () => {
      this.#isRunning = false;
    });
  }

  /** Removes and returns the items that have not been responded to. */
  takeRest(): One[] {
    return this.#groups.splice(0).flatMap(({ all, next }) => all.slice(next));
  }

  step(): boolean {
    for (let left = RESPONSES_PER_STEP; left > 0; left--) {
      const group = this.#groups[0];
      if (group === undefined) return true;
      const one = group.all[group.next++]!;
      if (group.next === group.all.length) this.#groups.shift();
      group.respond(one);
    }
    return this.#groups.length === 0;
  }
}
