// Distinguishes timeouts, which a busy host can cause, from differences in behavior. Only a
// timeout justifies running a transcript again.

import type { Difference } from "./compare.ts";

/** The harness gave up waiting for a server or a setup command. */
export class TimeoutError extends Error {}

/** Matches client and server deadlines, and the harness's own command and HTTP timeouts. */
const TIMEOUT_LINE =
  /context deadline exceeded|etcdserver: request timed out|^exit: killed by SIGKILL$|^status: none \(timeout\)$/;

/** Returns whether the output of a step reports a timeout. */
export function reportsTimeout(output: readonly string[]): boolean {
  return output.some((line) => TIMEOUT_LINE.test(line));
}

/**
 * Returns whether a transcript's first difference is an unexpected timeout. Later differences are
 * then meaningless, because their steps may depend on the one that timed out.
 */
export function startsWithTimeout([first]: readonly Difference[]): boolean {
  return first !== undefined && reportsTimeout(first.actual) && !reportsTimeout(first.expected);
}
