// Decides whether a leader's disk is so much slower than the others' that leadership should move.
// For 10 seconds, its WAL writes must have been several times slower than those of a quorum
// *without the leader*. Otherwise the next leader would have to wait for a slow disk too.

import { assert } from "../../base/assert.ts";
import {
  HISTORY_SECONDS,
  type LatencyHistory,
  measuredLatencies,
  SLOW_WRITE_MS,
  slowLatencies,
} from "../disk/disk-latency.ts";

/** The period over which disks are compared. A new leader is not evaluated until it has passed. */
export const COMPARED_SECONDS = 10;
/** The leader must have been slow within this many seconds of both ends of that period. */
const EDGE_SECONDS = 3;
/** A comparison needs at least this many measured seconds from each member. */
const MIN_MEASURED_SECONDS = 3;
/** A comparison ignores this fraction of the leader's best seconds and of a follower's worst. */
const OUTLIER_RATIO = 0.2;
/** The leader must be this many times slower than a follower, and slower by `SLOW_WRITE_MS`. */
const MIN_SLOWDOWN_FACTOR = 5;

assert(COMPARED_SECONDS <= HISTORY_SECONDS, "the compared period exceeds the latency history");
assert(2 * EDGE_SECONDS <= COMPARED_SECONDS, "the ends of the compared period overlap");
assert(MIN_MEASURED_SECONDS <= COMPARED_SECONDS, "the compared period has too few seconds");

/** Reports whether a disk has been slow throughout the compared period. */
export function isSteadilySlow(history: LatencyHistory): boolean {
  return sustainedLatencyMs(history) > SLOW_WRITE_MS;
}

export function isMuchFaster(follower: LatencyHistory, leader: LatencyHistory): boolean {
  const leaderMs = sustainedLatencyMs(leader);
  const limitMs = Math.min(leaderMs / MIN_SLOWDOWN_FACTOR, leaderMs - SLOW_WRITE_MS);
  return worstLatencyMs(follower) <= limitMs;
}

/**
 * Returns the latency that a disk has reached throughout the compared period, apart from outliers,
 * or 0 if it was not slow at both ends of the period.
 */
function sustainedLatencyMs(history: LatencyHistory): number {
  const period = history.slice(0, COMPARED_SECONDS);
  const edges = [period.slice(0, EDGE_SECONDS), period.slice(COMPARED_SECONDS - EDGE_SECONDS)];
  if (edges.some((edge) => slowLatencies(edge).length === 0)) return 0;
  const latencies = measuredLatencies(period);
  if (latencies.length < MIN_MEASURED_SECONDS) return 0;
  return latencies[Math.floor(OUTLIER_RATIO * latencies.length)]!;
}

/** Returns the compared period's highest latency apart from outliers, or Infinity if unknown. */
export function worstLatencyMs(history: LatencyHistory): number {
  const latencies = measuredLatencies(history.slice(0, COMPARED_SECONDS));
  if (latencies.length < MIN_MEASURED_SECONDS) return Number.POSITIVE_INFINITY;
  return latencies.at(-1 - Math.floor(OUTLIER_RATIO * latencies.length))!;
}
