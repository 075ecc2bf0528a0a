/** Work that is done in steps, so that other work can run in between. */
export interface Job {
  /** Works for about half a millisecond. Returns true when the job is done. */
  step(): boolean;
  /** For a job that may wait for the disk: calls `task`, perhaps at once, when it can go on. */
  whenReady?(task: () => void): void;
}

/** Joins phases to one job: each is repeated until it returns true. */
export function jobOf(...phases: readonly (() => boolean)[]): Job {
  let at = 0;
  const step = (): boolean => {
    if (at < phases.length && phases[at]!()) at++;
    return at === phases.length;
  };
  return { step };
}

/** Returns a job that calls `act` for one of them in each step. */
export function jobForEach<One>(all: Iterable<One>, act: (one: One) => void): Job {
  const left = all[Symbol.iterator]();
  const step = (): boolean => {
    const next = left.next();
    if (next.done !== true) act(next.value);
    return next.done === true;
  };
  return { step };
}

/**
 * Runs the job to its end without pauses: for tools, tests and starts, where no other work is
 * waiting.
 */
export function finish(job: Job): void {
  while (!job.step());
}

// Long work that can be paused: a generator that yields where other work may run. A member starts
// this way, so that it handles signals and probes while it reads a large database. Tools and tests
// run the same code without pauses.

export type Steps<T> = Generator<undefined, T, undefined>;

/** Longest time to run steps before other work gets a turn. */
const TURN_MS = 10;

export function runSteps<T>(steps: Steps<T>): T {
  for (;;) {
    const { done, value } = steps.next();
    if (done === true) return value;
  }
}

/**
 * Runs the steps, interleaved with the other work of this process. Rejects with what they throw.
 */
export async function runStepsWithPauses<T>(
  steps: Steps<T>,
  clock: { monotonicMs(): number; endOfTurn(task: () => void): void },
): Promise<T> {
  for (;;) {
    const endMs = clock.monotonicMs() + TURN_MS;
    do {
      const { done, value } = steps.next();
      if (done === true) return value;
    } while (clock.monotonicMs() < endMs);
    await new Promise<void>((resolve) => clock.endOfTurn(resolve));
  }
}
