// Cooperative scheduling of long-running work. A `Job` advances in short steps so that it does not
// block the event loop, and a `JobQueue` (io/job-queue.ts) runs those steps in time slices. Startup
// code is sequential and returns results, so it uses generators instead, where each `yield` ends a
// step.

export abstract class Job {
  /** Does about 0.5 ms of work. Returns true when the job is done. */
  abstract step(): boolean;

  /**
   * Implemented by jobs that can block, for example on I/O. Calls `task`, possibly synchronously,
   * when the job can take its next step.
   */
  whenReady?(task: () => void): void;

  /**
   * Chains phases into one job. Each step calls the current phase once. If the phase returns false,
   * the next step calls it again. Otherwise the job moves on to the next phase.
   */
  static fromPhases(phases: readonly (() => boolean | undefined)[]): Job {
    let at = 0;
    const step = (): boolean => {
      if (at < phases.length && phases[at]!() !== false) at++;
      return at === phases.length;
    };
    return { step };
  }

  /**
   * Runs a job to completion synchronously. For tools and tests, which can block the event loop.
   */
  static runSync(job: Job): void;
  static runSync<Result>(job: Generator<unknown, Result>): Result;
  static runSync(job: Job | Generator<unknown, unknown>): unknown {
    for (;;) {
      const { done, value } = "step" in job ? { done: job.step(), value: undefined } : job.next();
      if (done === true) return value;
    }
  }
}
