// Responses that have become due together: a round of ReadIndex, a change of leader or the end of
// an election may concern a hundred thousand requests. They are sent in order, some in each turn of
// the event loop.

import type { Job } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";

/** Takes up to half a millisecond. */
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

  /** Calls `respond` for each of `all`, after those added before: usually before this returns. */
  add(all: readonly One[], respond: (one: One) => void): void {
    if (all.length === 0) return;
    this.#groups.push({ all, respond, next: 0 });
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#jobs.run(this, { operation: "responses that became due", peer: null }, () => {
      this.#isRunning = false;
    });
  }

  /** Removes and returns those that have no response yet. */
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
