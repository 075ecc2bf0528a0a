// Measures the recent latency of this member's WAL writes, and decides what counts as a slow disk.
// Members exchange the measurements in `MemberReport.wal_sync_ms`. The health report and leadership
// transfers both use them.
//
// A history has one value per second, so that an intermittent problem is visible and two members
// can be compared over the same period. Three choices keep the values meaningful:
//
// - Each write is weighted by its duration, because that is how likely a request is to wait for it.
//   In a plain mean or median, a hundred fast writes would hide one that blocked the WAL for most
//   of the second.
// - A write counts in the second in which it ends, so one long hang is a single value.
// - A write seems slow if the event loop is late to see its completion. A slow second is therefore
//   discarded if the member's ticks were late too.
//
// An idle member has no measurements. It makes no writes just to measure them, because a failed WAL
// write stops the member, and a slow disk does no harm while nothing is written.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Clock } from "../../io/io.ts";
import type { WalMetrics } from "../../storage/wal/wal.ts";
import type { PauseMeter } from "../pause-meter.ts";

/** WAL write latency in milliseconds for each recent second, newest first. 0 means not measured. */
export type LatencyHistory = readonly number[];

/**
 * The length of a history, and therefore the longest time for which a recovered disk is reported.
 */
export const HISTORY_SECONDS = 30;
/** A second is slow if its latency exceeds this. */
export const SLOW_WRITE_MS: number = 1000 * THRESHOLDS.walFsyncWarningSeconds;
/** A disk is slow after this many slow seconds in its history, which ignores a short burst. */
const SLOW_SECONDS = 8;
/**
 * If writes are rare, this many slow seconds suffice, provided that they are half of the measured.
 */
const SLOW_SECONDS_WITH_RARE_WRITES = 4;
/**
 * A slow second is discarded if a tick was late by more than this fraction of the latency. It is
 * well below 1, because a tick notices only the part of an event-loop stall that follows its due
 * time.
 */
const MAX_TICK_DELAY_RATIO = 0.25;

interface DiskLatencyDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly pauses: Pick<PauseMeter, "tickDelayMs">;
  readonly walMetrics: Pick<WalMetrics, "totalMs" | "totalSquaredMs">;
}

export class DiskLatency {
  readonly #deps: DiskLatencyDeps;
  /** The seconds before the current one. */
  readonly #past: number[] = [];
  /** The current second of the monotonic clock, as of the last tick. */
  #second: number | undefined;
  /** The WAL's totals at the start of the current second. */
  #startTotals = { totalMs: 0, totalSquaredMs: 0 };
  /** The longest delay of a tick in the current second, and in the previous one. */
  #tickDelayMs = 0;
  #previousTickDelayMs = 0;

  constructor(deps: DiskLatencyDeps) {
    this.#deps = deps;
  }

  /** Returns the `LatencyHistory`. Its first second is still in progress. */
  history(): number[] {
    return [this.#currentLatencyMs(), ...this.#past];
  }

  tick(): void {
    const { clock, pauses, walMetrics } = this.#deps;
    this.#tickDelayMs = Math.max(this.#tickDelayMs, pauses.tickDelayMs);
    const second = Math.floor(clock.monotonicMs() / 1000);
    const endedSeconds = second - (this.#second ?? second);
    this.#second = second;
    if (endedSeconds === 0) return;

    const past = this.#past;
    past.unshift(this.#currentLatencyMs());
    for (let skipped = 1; skipped < Math.min(endedSeconds, HISTORY_SECONDS); skipped++) {
      past.unshift(0);
    }
    past.length = Math.min(past.length, HISTORY_SECONDS - 1);
    this.#startTotals = { totalMs: walMetrics.totalMs, totalSquaredMs: walMetrics.totalSquaredMs };
    this.#previousTickDelayMs = this.#tickDelayMs;
    this.#tickDelayMs = 0;
  }

  #currentLatencyMs(): number {
    const { totalMs, totalSquaredMs } = this.#deps.walMetrics;
    const busyMs = totalMs - this.#startTotals.totalMs;
    if (busyMs === 0) return 0;
    const latencyMs = (totalSquaredMs - this.#startTotals.totalSquaredMs) / busyMs;
    // After a stall, the late tick may begin a new second before the write's callback runs.
    const delayMs = Math.max(this.#tickDelayMs, this.#previousTickDelayMs);
    if (latencyMs > SLOW_WRITE_MS && delayMs > MAX_TICK_DELAY_RATIO * latencyMs) return 0;
    return Math.max(1, Math.round(latencyMs));
  }
}

/** Returns the latencies of the seconds that were measured, in ascending order. */
export function measuredLatencies(history: LatencyHistory): number[] {
  return history.filter((latencyMs) => latencyMs > 0).sort((a, b) => a - b);
}

/** Returns the latencies of the slow seconds, in ascending order. */
export function slowLatencies(history: LatencyHistory): number[] {
  return measuredLatencies(history).filter((latencyMs) => latencyMs > SLOW_WRITE_MS);
}

/** Reports whether a disk has been slow for a while, continuously or intermittently. */
export function isDiskSlow(history: LatencyHistory): boolean {
  const slowCount = slowLatencies(history).length;
  if (slowCount >= SLOW_SECONDS) return true;
  const isMostlySlow = 2 * slowCount >= measuredLatencies(history).length;
  return isMostlySlow && slowCount >= SLOW_SECONDS_WITH_RARE_WRITES;
}
