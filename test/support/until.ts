// Waits of tests. A condition that never becomes true fails its test with the condition's own text,
// instead of holding up all others.

import { setTimeout as sleep } from "node:timers/promises";

/** More than any condition needs on a busy machine, less than the runner gives a file. */
const WAIT_MS = 180_000;

const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

interface Wait {
  /** Resolves when it is worth checking again; by default in the next turn. */
  readonly next?: () => Promise<void>;
  /** Describes the condition; by default its source. */
  readonly what?: string;
  readonly waitMs?: number;
}

/** For conditions outside this process, which need not be checked in every turn. */
export const atIntervals: Pick<Wait, "next"> = {
  next: () => sleep(20),
};

/** Waits until `isTrue` returns true. @throws Error that names the condition after some minutes */
export async function until(
  isTrue: () => boolean | Promise<boolean>,
  { next = nextTurn, what = `${isTrue}`, waitMs = WAIT_MS }: Wait = {},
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

/** Returns the result of a promise. @throws Error that names `what` after some minutes */
export async function within<Result>(
  promise: Promise<Result>,
  what: string,
  waitMs: number = WAIT_MS,
): Promise<Result> {
  let timer: NodeJS.Timeout | undefined;
  const late = new Promise<never>((_resolve, reject) => {
    const fail = (): void => reject(new Error(`waited ${waitMs} ms without success for ${what}`));
    timer = setTimeout(fail, waitMs);
  });
  try {
    return await Promise.race([promise, late]);
  } finally {
    clearTimeout(timer);
  }
}
