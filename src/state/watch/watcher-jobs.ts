// Runs a job for each of several unsynced watchers, one after another. Running them concurrently
// would multiply their memory, and watchers of the same range could not reuse each other's results.

import { GeneratorJob, STEP_US, type Steps } from "../../base/job.ts";
import type { Watcher } from "./watcher.ts";

/** The cost of starting and ending a job. */
const JOB_COST_US = 10;

export class WatcherJobs {
  /** In order of arrival. `#job` belongs to the first. */
  readonly #watchers = new Set<Watcher>();
  readonly #start: (watcher: Watcher) => Steps;
  #job: GeneratorJob | undefined;

  constructor(start: (watcher: Watcher) => Steps) {
    this.#start = start;
  }

  get isEmpty(): boolean {
    return this.#watchers.size === 0;
  }

  has(watcher: Watcher): boolean {
    return this.#watchers.has(watcher);
  }

  add(watcher: Watcher): void {
    this.#watchers.add(watcher);
  }

  /** Does about 0.5 ms of work. The job of a watcher that is gone is abandoned. */
  step(): void {
    let remainingUs = STEP_US;
    for (const watcher of this.#watchers) {
      if (remainingUs <= 0) return;
      if (watcher.state === "unsynced" && !watcher.stream.isClosed) {
        this.#job ??= new GeneratorJob(this.#start(watcher));
        remainingUs = this.#job.advance(remainingUs);
        if (!this.#job.isDone) return;
      }
      this.closeJob();
      this.#watchers.delete(watcher);
      remainingUs -= JOB_COST_US;
    }
  }

  /** Releases what the current job holds. */
  closeJob(): void {
    this.#job?.close();
    this.#job = undefined;
  }
}
