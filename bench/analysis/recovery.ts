// Defines recovery from a fault, as one client sees it. RESULTS.md explains it for readers.

import { maxOf } from "../../src/base/lists.ts";
import { median } from "../harness/loads.ts";

/** One request of load/paced.go. */
export interface Put {
  readonly sentUnixMs: number;
  readonly latencyMs: number;
  /** The ID of the member that responded, or "" if the request failed. */
  readonly member: string;
  readonly error: string;
}

export interface FaultPeriod {
  readonly startUnixMs: number;
  readonly endUnixMs: number;
  /** The ID of the faulty member, in decimal. */
  readonly member: string;
}

/**
 * Times are counted from the start of the fault. They are 0 if the client noticed nothing, and
 * Infinity if the cluster did not recover while the fault lasted.
 */
export interface Recovery {
  /** Includes failures after the fault has ended. */
  readonly failed: number;
  /** When the last request that was sent during the fault returned an error. */
  readonly errorsEndSeconds: number;
  /** The middle of the last window in which latency through the healthy members was not normal. */
  readonly latencyNormalSeconds: number;
  /** Of all requests that were sent during the fault, including failed ones. */
  readonly meanLatencyMs: number;
}

/** Normal latency is measured over this time before the fault. */
export const BASELINE_MS = 2000;
/** A recovery counts only if it holds for this long before the fault ends. */
const CONFIRMATION_MS = 3000;
const WINDOW_MS = 1000;
const WINDOW_STEP_MS = 100;
/** Latency is normal up to twice the baseline plus this margin for the noise of a shared host. */
const LATENCY_MARGIN_MS = 10;
/**
 * The healthy members receive two thirds of the requests, and must serve at least half of those.
 */
const MIN_HEALTHY_SHARE = 1 / 3;

/** @throws Error if the cluster was not healthy before the fault */
export function evaluateRecovery(puts: readonly Put[], fault: FaultPeriod): Recovery {
  /** The times are relative to the start of the fault. */
  const sentBetween = (fromMs: number, toMs: number): Put[] =>
    puts.filter(({ sentUnixMs }) => {
      const sentMs = sentUnixMs - fault.startUnixMs;
      return sentMs >= fromMs && sentMs < toMs;
    });
  const healthyLatencies = (window: readonly Put[]): number[] =>
    window
      .filter(({ member }) => member !== "" && member !== fault.member)
      .map(({ latencyMs }) => latencyMs);

  const baselineMs = median(healthyLatencies(sentBetween(-BASELINE_MS, 0)));
  if (Number.isNaN(baselineMs)) throw new Error("no request succeeded before the fault");
  const isNormal = (window: readonly Put[]): boolean => {
    const latencies = healthyLatencies(window);
    if (latencies.length < MIN_HEALTHY_SHARE * window.length) return false;
    return median(latencies) <= 2 * baselineMs + LATENCY_MARGIN_MS;
  };

  const durationMs = fault.endUnixMs - fault.startUnixMs;
  let latencyNormalMs = 0;
  for (let fromMs = 0; fromMs + WINDOW_MS <= durationMs; fromMs += WINDOW_STEP_MS) {
    if (isNormal(sentBetween(fromMs, fromMs + WINDOW_MS))) continue;
    latencyNormalMs = fromMs + WINDOW_MS / 2;
  }
  const failures = puts.filter(({ error }) => error !== "");
  const failedAtMs = failures
    .filter(({ sentUnixMs }) => sentUnixMs < fault.endUnixMs)
    .map(({ sentUnixMs, latencyMs }) => sentUnixMs + latencyMs - fault.startUnixMs);
  const confirmedSeconds = (ms: number): number =>
    ms <= durationMs - CONFIRMATION_MS ? ms / 1000 : Number.POSITIVE_INFINITY;
  const during = sentBetween(0, durationMs);
  return {
    failed: failures.length,
    errorsEndSeconds: confirmedSeconds(maxOf(failedAtMs, 0)),
    latencyNormalSeconds: confirmedSeconds(latencyNormalMs),
    meanLatencyMs: during.reduce((sum, { latencyMs }) => sum + latencyMs, 0) / during.length,
  };
}
