// Interprets --auto-compaction-retention. A plain number means hours or revisions, depending on the
// mode; anything else is a duration. 0 disables compaction.

import { ParseError, parseDuration, quote } from "../../cli/go-text.ts";
import type { AutoCompaction } from "../../server/options.ts";

const HOUR_NS = 3600e9;
const MAX_INT64 = 2n ** 63n - 1n;

/**
 * Returns the retention in etcd's unit: nanoseconds or revisions. A duration is returned in
 * nanoseconds regardless of the mode.
 *
 * @throws ParseError
 */
export function parseRetention(mode: string, retention: string): number {
  // Match the non-negative integers that Go's strconv.Atoi accepts, which include "+5" and "-0".
  if (/^(\+?\d+|-0+)$/.test(retention) && BigInt(retention.replace(/^[+-]/, "")) <= MAX_INT64) {
    return Math.abs(Number(retention)) * (mode === "periodic" ? HOUR_NS : 1);
  }
  if (retention === "") return 0;
  try {
    const ns = parseDuration(retention);
    // etcd accepts a negative duration and then compacts continuously. We reject it instead.
    if (ns < 0) throw new ParseError(`time: negative duration ${quote(retention)}`);
    return ns;
  } catch (error) {
    throw new ParseError(`error parsing CompactionRetention: ${(error as Error).message}`);
  }
}

/** @throws ParseError */
export function autoCompaction(mode: string, retention: string): AutoCompaction | undefined {
  const number = parseRetention(mode, retention);
  if (number === 0) return undefined;
  if (mode === "revision") return { mode, retention: number };
  return { mode: "periodic", periodMs: number / 1e6 };
}
