// Sends a large batch of responses without blocking the event loop. A single event, such as the
// end of a ReadIndex round or a leader change, can complete 100,000 requests. Their responses are
// sent in order, in short steps between which the event loop can do other work.

import type { Steps } from "../../base/job.ts";
import type { Clock } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";

/** The cost of sending one response. */
export const RESPONSE_COST_US = 2;

interface Group<Item> {
  readonly items: readonly Item[];
  readonly respond: (item: Item) => void;
  next: number;
}

export class ResponseQueue<Item> {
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
    this.#jobs.runSteps(this.#respondToAll(), { operation: "queued responses", peer: null }, () => {
      this.#isRunning = false;
    });
  }

  /** Removes and returns the items that have not been responded to. */
  drain(): Item[] {
    return this.#groups.splice(0).flatMap(({ items, next }) => items.slice(next));
  }

  *#respondToAll(): Steps {
    while (this.#groups.length > 0) {
      const group = this.#groups[0]!;
      const item = group.items[group.next++]!;
      if (group.next === group.items.length) this.#groups.shift();
      group.respond(item);
      if (this.#groups.length > 0) yield RESPONSE_COST_US;
    }
  }
}
