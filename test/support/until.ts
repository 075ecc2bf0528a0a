// Waits with a timeout. A condition that never becomes true fails its own test with a descriptive
// error, instead of hanging the whole test file.

import { setTimeout as sleep } from "node:timers/promises";

/** Long enough for a heavily loaded host, but shorter than the runner's timeout per file. */
export const WAIT_MS = 180_000;
/** Covers several elections. */
const RETRY_WAIT_MS = 60_000;
const RETRY_INTERVAL_MS = 50;

const nextIteration = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

interface Wait {
  /** Resolves when the condition should be polled again. Default: the next event-loop iteration. */
  readonly next?: () => Promise<void>;
  /** Describes the condition in the timeout error. Default: its source code. */
  readonly what?: string;
  readonly waitMs?: number;
}

/** Options for `until` that poll every 20 ms, for conditions that depend on another process. */
export const atIntervals: Pick<Wait, "next"> = {
  next: () => sleep(20),
};

/** Polls until `isTrue` returns true. Rejects after `waitMs`, three minutes by default. */
export async function until(
  isTrue: () => boolean | Promise<boolean>,
  { next = nextIteration, what = `${isTrue}`, waitMs = WAIT_MS }: Wait = {},
): Promise<void> {
  let isLate = false;
  const check = async (): Promise<void> => {
    while (!isLate && !(await isTrue())) await next();
  };
  try {
    await within(check(), what, waitMs);
  } finally {
    isLate = true;
  }
}

/** Calls `attempt` until it resolves, and returns its result. Throws its error after `waitMs`. */
export async function eventually<Result>(
  attempt: (attemptIndex: number) => Promise<Result>,
  waitMs: number = RETRY_WAIT_MS,
): Promise<Result> {
  const deadline = performance.now() + waitMs;
  for (let index = 0; ; index++) {
    try {
      return await attempt(index);
    } catch (error) {
      if (performance.now() > deadline) throw error;
    }
    await sleep(RETRY_INTERVAL_MS);
  }
}

/** Returns the result of `promise`. Rejects after `waitMs`, with an error that includes `what`. */
export async function within<Result>(
  promise: Promise<Result>,
  what: string,
  waitMs: number = WAIT_MS,
): Promise<Result> {
  let timer: NodeJS.Timeout | undefined;
  const late = new Promise<never>((_resolve, reject) => {
    const fail = (): void => reject(new Error(`timed out after ${waitMs} ms waiting for ${what}`));
    timer = setTimeout(fail, waitMs);
  });
  try {
    return await Promise.race([promise, late]);
  } finally {
    clearTimeout(timer);
  }
}
