// Sends a large batch of responses without blocking the event loop. A single event, such as the
// end of a ReadIndex round or a leader change, can complete 100,000 requests. Their responses are
// sent in order, in short steps between which the event loop can do other work.

import type { Job } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";

/** The number of responses to send per step, which takes up to 0.5 ms. */
export const RESPONSES_PER_STEP = 256;

interface Group<Item> {
  readonly items: readonly Item[];
  readonly respond: (item: Item) => void;
  next: number;
}

export class ResponseQueue<Item> implements Job {
  readonly #jobs: JobQueue;
  readonly #groups: Group<Item>[] = [];
  #isRunning = false;

  constructor(clock: Pick<Clock, "monotonicMs" | "setImmediate">) {
    this.#jobs = new JobQueue(clock);
  }

  /**
   * Calls `respond` for each item, after all items that were added earlier. The calls usually
   * happen before this method returns.
   */
  add(items: readonly Item[], respond: (item: Item) => void): void {
    if (items.length === 0) return;
    this.#groups.push({ items, respond, next: 0 });
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#jobs.run(this, { operation: "queued responses", peer: null }, () => {
      this.#isRunning = false;
    });
  }

  /** Removes and returns the items that have not been responded to. */
  drain(): Item[] {
    return this.#groups.splice(0).flatMap(({ items, next }) => items.slice(next));
  }

  step(): boolean {
    for (let remaining = RESPONSES_PER_STEP; remaining > 0; remaining--) {
      const group = this.#groups[0];
      if (group === undefined) return true;
      const item = group.items[group.next++]!;
      if (group.next === group.items.length) this.#groups.shift();
      group.respond(item);
    }
    return this.#groups.length === 0;
  }
}
