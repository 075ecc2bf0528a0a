// Long work is a `Job`, which is done in steps so that other work can run in between: a `JobQueue`
// (io/job-queue.ts) runs it in slices. The start of a member is one long story with a result, so
// its parts are generators instead, in which each `yield` ends a step.

export abstract class Job {
  /** Works for about half a millisecond. Returns true when the job is done. */
  abstract step(): boolean;

  /** For a job that may wait, as for the disk: calls `task`, perhaps at once, when it can go on. */
  whenReady?(task: () => void): void;

  /** Joins phases to one job. Each takes a step, and another for as long as it returns false. */
  static of(phases: readonly (() => boolean | undefined)[]): Job {
    let at = 0;
    const step = (): boolean => {
      if (at < phases.length && phases[at]!() !== false) at++;
      return at === phases.length;
    };
    return { step };
  }

  /** Runs all steps without pauses: for tools and tests, where no other work is waiting. */
  static finish(job: Job): void;
  static finish<Result>(job: Generator<unknown, Result>): Result;
  static finish(job: Job | Generator<unknown, unknown>): unknown {
    for (;;) {
      const { done, value } = "step" in job ? { done: job.step(), value: undefined } : job.next();
      if (done === true) return value;
    }
  }
}
