// The auto-maintenance policy: pure functions from measurements to actions. It is derived from the
// guarantee in docs/guides/database-space.md, which test/simulation/space/ checks.
//
//   expire    Just below etcd's 80% alerts, compact a step of the history that no client needs.
//   evict     Near the tightest budget, compact up to half of the history, needed or not.
//   shrink    Truncate the file's free pages, unless writes would soon refill them.
//   repack    If that is not enough, also merge the pages that compactions have left partly empty.
//   disarm    Clear NOSPACE once live data fits again.
//
// The rules are independent, so that one that is slow or failing does not hold up the others.
// Eviction does not predict the write rate: if it falls behind, writes are delayed.

import { humanSize, percent } from "../../base/human-size.ts";
import type { HistoryCut } from "../../state/mvcc/history-size.ts";
import { MIN_RESERVE_BYTES } from "../../storage/store.ts";
import type { HistoryBudget } from "../admission/space-budget.ts";

/**
 * How long a revision in a response counts as needed, so that a client can fetch the next page of a
 * list, start a watch, or reconnect. Kubernetes keeps as much.
 */
export const HISTORY_WINDOW_MS: number = 5 * 60_000;
/**
 * History expires once the pages in use take this fraction of the quota. Until then, it is what
 * makes a mistake revertible. The gap to `FILE_WATERMARK` covers the writes between two checks.
 */
const EXPIRY_WATERMARK = 0.77;
/** The fraction of the quota that the pages in use take after a step of expiry. */
const EXPIRY_TARGET = 0.72;
/**
 * The fraction of its budget at which the leader evicts history. A follower waits until its own is
 * full, so it acts only if it has less space than the leader, or if the leader runs etcd.
 */
const EVICTION_WATERMARK = 0.9;
/** The fraction of its budget that history takes after an eviction. */
const EVICTION_TARGET = 0.6;
/** The file is kept below this fraction of the quota if possible. etcd's alerts begin here. */
export const FILE_WATERMARK = 0.8;
/** Work other than an eviction must reclaim this fraction of the budget or reserve it serves. */
const MIN_GAIN = 0.05;
/** A file is bloated if it could shrink by this factor, and by `MIN_BLOAT` of the quota. */
const MAX_BLOAT_FACTOR = 1.5;
const MIN_BLOAT = 1 / 256;
/** A defragmentation has made progress if it reduces the pages in use to this fraction. */
const PROGRESS_RATIO = 0.9;

export interface PolicyInputs {
  readonly liveBytes: number;
  readonly historyBytes: number;
  readonly budget: HistoryBudget;
  /** The quota, or etcd's default if there is none. */
  readonly quotaBytes: number;
  readonly fileBytes: number;
  /** The file without its free pages. */
  readonly inUseBytes: number;
  /** An upper bound on what a repack can reclaim from the pages in use. */
  readonly fragmentedBytes: number;
  /** The free space to leave in the file, because writes would refill it within the window. */
  readonly refillBytes: number;
  /** See `mustShrink` in budgets.ts. */
  readonly mustShrink: boolean;
  /** See `DiskBudgets.isReserveShort`. */
  readonly isReserveShort: boolean;
  /** True while a snapshot or another reader keeps pages from being reused. */
  readonly isPinned: boolean;
  /** Queries the disk. See `Backend.canRepack`. */
  readonly canRepack: () => boolean;
  readonly role: "leader" | "follower" | "leaderless";
  /** False on a learner, during a compaction, or if nothing is left to compact. */
  readonly canCompact: boolean;
  /** Reports whether some history is older than this member's clients and retention flags need. */
  readonly hasExpiredHistory: () => boolean;
  /** True if a NOSPACE alarm is active that this member may clear, and live data fits here. */
  readonly canDisarm: boolean;
}

/** The timeout for querying peers, and the bounds of the exponential backoff after a failure. */
const ROUTINE = { peerTimeoutMs: 2000, minRetryMs: 30_000, maxRetryMs: 3600_000 };
/** The same for the rules that writes may be waiting for. */
const URGENT = { peerTimeoutMs: 100, minRetryMs: 200, maxRetryMs: 2000 };

export interface Rule {
  readonly name: "expire" | "evict" | "shrink" | "repack" | "disarm";
  /** What the logs, events and metrics call it. */
  readonly action: "compact" | "defragment" | "disarm";
  /** Returns the reason to act now, or undefined if there is none. */
  readonly evaluate: (inputs: PolicyInputs) => string | undefined;
  readonly timing: typeof ROUTINE;
  /** How long the rule waits after the member's startup. Default: 0. */
  readonly startDelayMs?: number;
  /** How long the rule waits after a success. Default: 0. */
  readonly restMs?: number;
  /** Reports whether an action that has completed should back off like one that has failed. */
  readonly wasFutile?: (before: PolicyInputs, after: PolicyInputs) => boolean;
  /** Reports whether enough has changed since a backoff began to end it early. */
  readonly endsBackoff?: (before: PolicyInputs, now: PolicyInputs) => boolean;
}

export const RULES: readonly Rule[] = [
  {
    name: "disarm",
    action: "disarm",
    evaluate: reasonToDisarm,
    // Every running member has to agree, so slow ones get time to respond.
    timing: { ...URGENT, peerTimeoutMs: ROUTINE.peerTimeoutMs },
  },
  { name: "evict", action: "compact", evaluate: reasonToEvict, timing: URGENT },
  {
    name: "expire",
    action: "compact",
    evaluate: reasonToExpire,
    timing: ROUTINE,
    // While clients need most of the history, it would otherwise keep running, for little gain.
    restMs: ROUTINE.minRetryMs,
  },
  {
    name: "shrink",
    action: "defragment",
    evaluate: reasonToShrink,
    timing: ROUTINE,
    // A file cannot always shrink, for example while a snapshot pins its last pages.
    wasFutile: (_, after) => reasonToShrink(after) !== undefined,
    // The WAL or the reserve may need the pages that have been freed meanwhile. A shrink that
    // writes have outrun can succeed once they end.
    endsBackoff: (before, now) =>
      now.inUseBytes < PROGRESS_RATIO * before.inUseBytes ||
      refillsReserve(now, before.inUseBytes - now.inUseBytes) ||
      hasBurstEnded(before, now),
  },
  {
    name: "repack",
    action: "defragment",
    evaluate: reasonToRepack,
    timing: ROUTINE,
    // A repack reads the whole file, which a member that has just started cannot afford.
    startDelayMs: ROUTINE.minRetryMs,
    restMs: HISTORY_WINDOW_MS,
    wasFutile: (before, after) =>
      reasonToRepack(after) !== undefined || after.inUseBytes > PROGRESS_RATIO * before.inUseBytes,
  },
];

/** Reports whether a defragmentation has met an obstacle that can disappear without a write. */
export function wasObstructed(before: PolicyInputs, after: PolicyInputs): boolean {
  return before.isPinned || after.isPinned || after.isReserveShort || !after.canRepack();
}

/**
 * Reports whether a defragmentation that began at `before` has gained nothing, and would find the
 * same file again now. Free pages can be unusable for good, for example between large values.
 */
export function isStalemate(before: PolicyInputs, now: PolicyInputs): boolean {
  return (
    now.fileBytes === before.fileBytes &&
    now.mustShrink === before.mustShrink &&
    now.liveBytes === before.liveBytes &&
    now.historyBytes === before.historyBytes &&
    now.inUseBytes > PROGRESS_RATIO * before.inUseBytes
  );
}

function reasonToDisarm({ canDisarm, role, liveBytes }: PolicyInputs): string | undefined {
  if (!canDisarm || role === "leaderless") return undefined;
  return `the live data (${humanSize(liveBytes)}) fits in the quota`;
}

function reasonToEvict(inputs: PolicyInputs): string | undefined {
  const { historyBytes, budget, role, canCompact } = inputs;
  const isFull = historyBytes >= (role === "leader" ? EVICTION_WATERMARK : 1) * budget.maxBytes;
  if (!isFull || !canCompact || role === "leaderless") return undefined;
  return `history takes ${humanSize(historyBytes)} of its ${budget.kind} budget of ${humanSize(budget.maxBytes)}`;
}

function reasonToExpire(inputs: PolicyInputs): string | undefined {
  const { historyBytes, budget, quotaBytes, inUseBytes } = inputs;
  if (inputs.role !== "leader" || !inputs.canCompact || reasonToEvict(inputs)) return undefined;
  const isHigh = inUseBytes >= EXPIRY_WATERMARK * quotaBytes;
  const isWorthwhile = historyBytes >= MIN_GAIN * Math.min(quotaBytes, budget.maxBytes);
  if (!isHigh || !isWorthwhile || !inputs.hasExpiredHistory()) return undefined;
  return `${humanSize(inUseBytes)} of the quota of ${humanSize(quotaBytes)} is in use`;
}

function reasonToShrink(inputs: PolicyInputs): string | undefined {
  const { fileBytes, inUseBytes, historyBytes, refillBytes, quotaBytes } = inputs;
  // If the history that clients need fits below the watermark, expiry keeps writes from refilling.
  const peakBytes = Math.max(inUseBytes, inUseBytes - historyBytes + refillBytes);
  if (fileBytes >= FILE_WATERMARK * quotaBytes && peakBytes < EXPIRY_WATERMARK * quotaBytes)
    return `the file takes ${percent(fileBytes / quotaBytes)} of the quota, and needs less`;
  if (refillsReserve(inputs, fileBytes - inUseBytes))
    return `the disk is full, and ${humanSize(fileBytes - inUseBytes)} of the file is free`;
  return reasonToDefragment(inputs, inUseBytes, "free");
}

function refillsReserve({ isReserveShort }: PolicyInputs, freedBytes: number): boolean {
  return isReserveShort && freedBytes >= MIN_GAIN * MIN_RESERVE_BYTES;
}

/** Reports whether writes that could refill the file as fast as it shrank have slowed by half. */
function hasBurstEnded(before: PolicyInputs, now: PolicyInputs): boolean {
  const wasBurst = before.refillBytes >= MIN_GAIN * before.quotaBytes;
  return wasBurst && now.refillBytes <= before.refillBytes / 2;
}

function reasonToRepack(inputs: PolicyInputs): string | undefined {
  // Free pages do not count, because a repack reads the whole file, and shrinking does not.
  const { inUseBytes, fragmentedBytes, fileBytes, quotaBytes } = inputs;
  // The exception is a file above the quota that shrinking alone may not bring below it.
  const mayStayOverQuota = fileBytes > quotaBytes && inUseBytes > (1 - MIN_GAIN) * quotaBytes;
  const shrunk = { ...inputs, fileBytes: mayStayOverQuota ? fileBytes : inUseBytes };
  return reasonToDefragment(shrunk, inUseBytes - fragmentedBytes, "possibly fragmented");
}

function reasonToDefragment(
  inputs: PolicyInputs,
  minBytes: number,
  waste: string,
): string | undefined {
  const { fileBytes, quotaBytes, mustShrink } = inputs;
  const targetBytes = minBytes + (mustShrink ? 0 : inputs.refillBytes);
  const gain = (fileBytes - targetBytes) / quotaBytes;
  const isBloated =
    (mustShrink || fileBytes >= MAX_BLOAT_FACTOR * targetBytes) && gain >= MIN_BLOAT;
  const isNearQuota = fileBytes >= FILE_WATERMARK * quotaBytes && gain >= MIN_GAIN;
  const wouldFit = fileBytes > quotaBytes && targetBytes <= quotaBytes;
  if (!isBloated && !isNearQuota && !wouldFit) return undefined;
  return `${percent(1 - minBytes / fileBytes)} of the file is ${waste}`;
}

/** Returns how much history a step of expiry should free, as the size of records. */
export function bytesToExpire(inputs: PolicyInputs): number {
  const { liveBytes, historyBytes, inUseBytes, quotaBytes } = inputs;
  return (liveBytes + historyBytes) * (1 - (EXPIRY_TARGET * quotaBytes) / inUseBytes);
}

/** Returns how much history an eviction should free. If that is too little, another one follows. */
export function bytesToEvict({ historyBytes, budget }: PolicyInputs): number {
  return Math.min(historyBytes / 2, historyBytes - EVICTION_TARGET * budget.maxBytes);
}

/** How far history can be compacted without affecting clients. Infinity means all the way. */
export interface HistoryNeeds {
  /** For all clients, and for the retention flags. */
  readonly revision: number;
  /** For lagging watchers only. */
  readonly watched: number;
  /** False if some member could not report its needs. */
  readonly isComplete: boolean;
}

/** Returns the revision of an eviction. It spares clients if it can still free a useful amount. */
export function revisionToEvict(cut: HistoryCut, needs: HistoryNeeds): number {
  const spared = [needs.revision, needs.watched].find((needed) => needed >= cut.minRevision);
  return Math.min(cut.revision, spared ?? Infinity);
}
