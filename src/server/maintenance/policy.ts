// The auto-maintenance policy: a pure function from measurements to the next action. Because the
// function is pure, every case is one row of a table-driven test, and the simulator can run the
// production code.
//
// The priorities are, in order: accept writes, keep five minutes of history, keep the database file
// small. History means the superseded revisions of keys, and a watermark is a threshold expressed
// as a fraction of the quota.
//
//   bytes in use                                     what happens to history
//   below the low watermark                          kept
//   above the low watermark                          kept for 5 minutes
//   the quota could fill up during a compaction      compacted as far as necessary ("urgent")
//
// The file is defragmented when it is much larger than the bytes in use, or is close to the quota.
// This member's NOSPACE alarm is disarmed when enough space is free again.
//
// Below the low watermark, clients can read all history, as with etcd's defaults. Above it, every
// revision returned in a response stays readable for five minutes, so that a client can fetch the
// next page of a list, start a watch from a list's revision, or reconnect. History that a watcher
// has not received is compacted only as a last resort. The five-minute window is shortened in two
// cases: during a write flood (see `HistoryWindow`), because five minutes of history would not fit
// in the quota, and when memory is nearly full.
//
// History that --auto-compaction-retention covers is kept for as long as it fits. When writes are
// about to be rejected, its oldest part is compacted, because the operator would have to discard
// the same history to end the outage.

import { percent } from "../../base/human-size.ts";

/** Old history is compacted when this fraction of the quota is in use. */
export const LOW_WATERMARK = 0.5;
/** Operators are warned when this fraction of the quota is in use. */
const HIGH_WATERMARK = 0.75;
/**
 * Even history within the five-minute window is compacted when this fraction of the quota is in
 * use, or earlier at high write rates.
 */
export const CRITICAL_WATERMARK = 0.95;
/**
 * The configured retention is cut short when this fraction of the quota is in use, whatever the
 * write rate. It is above `CRITICAL_WATERMARK`, so that all other history is compacted first.
 */
export const RETENTION_WATERMARK = 0.97;
/** The usage that cutting the retention short aims for. It is low enough to disarm NOSPACE. */
const RETENTION_TARGET = 0.85;
/** The fraction of the quota that an urgent compaction frees; more at high write rates. */
const URGENT_RECLAIM_RATIO = 0.2;
/**
 * Until a compaction has been measured, its duration is estimated as this base plus the costs per
 * record and per byte of history below. The base covers the 100 ms between decisions, and asking
 * the peers which history their clients need.
 */
const COMPACTION_BASE_MS = 500;
const COMPACTION_MS_PER_RECORD = 0.01;
/** About 500 MB/s. */
const COMPACTION_MS_PER_BYTE = 2e-6;
/**
 * The safety factor for the space that is reserved for writes during a compaction. The next
 * compaction may take longer than the last, and clients may write faster.
 */
const RESERVE_FACTOR = 2;
/**
 * Space is reserved for at most this much of a compaction's duration. A long compaction frees space
 * from its start, and faster than clients write (io/pacer.ts).
 */
const MAX_CATCH_UP_MS = 5000;
/**
 * How much history to keep above the low watermark. Kubernetes informers reconnect within minutes.
 */
export const HISTORY_WINDOW_MS: number = 5 * 60_000;
/** Minimum duration of a high write rate before it counts as a flood. It excludes short bursts. */
const MIN_FLOOD_MS = 60_000;
/** The fraction of the quota that the history window may occupy during a flood. */
const FLOOD_WINDOW_RATIO = 0.25;
/** A compaction is worthwhile only if it reclaims this fraction of the quota. */
const MIN_COMPACTION_GAIN = 0.05;
/**
 * The ratio of the file size to the bytes in use at which the file is defragmented. Allowing for
 * partially filled pages, this keeps the file below twice the size of its records.
 */
const MAX_BLOAT_FACTOR = 1.5;
/** A defragmentation is worthwhile only if it reclaims this fraction of the quota. */
const MIN_DEFRAGMENTATION_GAIN = 1 / 256;
/**
 * A file above this fraction of the quota is defragmented even if it is below `MAX_BLOAT_FACTOR`.
 */
const FILE_WATERMARK = 0.85;
/** The fraction of the quota that a defragmentation due to `FILE_WATERMARK` must reclaim. */
const MIN_NEAR_QUOTA_GAIN = 0.05;
/** Disarm NOSPACE when less than this fraction of the quota is in use. */
export const DISARM_WATERMARK = 0.9;
/**
 * The quota to assume for the watermarks when none is set: etcd's default.
 * @fixed Tests set the quota with its flag.
 */
const QUOTA_ASSUMED_BYTES: number = 2 * 1024 ** 3;
/** Bytes that a record takes in a page besides its key and value. */
const RECORD_OVERHEAD_BYTES = 16;
/**
 * A defragmented copy of the database is larger than its records by this factor plus
 * `COPY_BASE_BYTES`, because pages are not quite full, and there are meta pages, the freelist and
 * small buckets.
 */
const COPY_OVERHEAD = 1.05;
const COPY_BASE_BYTES: number = 32 * 1024;

export interface PolicyInputs {
  readonly fileBytes: number;
  /** The size of the database without free pages, plus pending writes. */
  readonly inUseBytes: number;
  /** The write rate over the last two seconds. */
  readonly writtenBytesPerMs: number;
  /** Bytes written in the last minute. */
  readonly lastMinuteBytes: number;
  /** How long recent compactions took to free their pages; 0 if none has run. */
  readonly compactionMs: number;
  /** Infinity if there is no quota. */
  readonly quotaBytes: number;
  readonly liveBytes: number;
  readonly historyBytes: number;
  readonly recordCount: number;
  /** The number of superseded revisions, and the maximum that fits in memory. */
  readonly historyRecords: number;
  readonly maxHistoryRecords: number;
  /** True while new keys are rejected for lack of memory. */
  readonly isMemoryExhausted: boolean;
  readonly currentRevision: number;
  /** -1 before the first compaction. */
  readonly compactRevision: number;
  /** The revision that was current when the history window began, normally 5 minutes ago. */
  readonly windowRevision: number;
  /** The oldest revision that a watcher has not received yet; Infinity if there is none. */
  readonly watchedRevision: number;
  /** The oldest revision that a client has read within the window; Infinity if there is none. */
  readonly oldestReadRevision: number;
  /** Lists the prefixes with the most live data, for a warning. */
  readonly largestPrefixes: () => string;
  /** The oldest revision that --auto-compaction-retention keeps; Infinity without the flag. */
  readonly retainedRevision: number;
  readonly isLeader: boolean;
  /** `isNoSpace` is true if any member has raised NOSPACE, `isNoSpaceLocal` if this member has. */
  readonly isNoSpace: boolean;
  readonly isNoSpaceLocal: boolean;
  /**
   * Each `is…Blocked` field is true during the backoff after that action has failed. Other actions
   * are still considered.
   */
  readonly isCompactionBlocked: boolean;
  readonly isUrgentCompactionBlocked: boolean;
  readonly isDefragmentationBlocked: boolean;
  /** True while a compaction runs or its freed space is not visible yet. */
  readonly isCompacting: boolean;
  /**
   * True while a defragmentation runs. Compactions continue in the meantime, so that history cannot
   * fill the quota.
   */
  readonly isDefragmenting: boolean;
}

export type Decision =
  | { readonly action: "none" }
  /** Auto-maintenance cannot act, and operators should know why. */
  | { readonly action: "warn"; readonly reason: string }
  | {
      readonly action: "compact";
      readonly reason: string;
      readonly revision: number;
      /** Compacting to an earlier revision than this would not reclaim enough. */
      readonly minRevision: number;
      /** True if the compaction removes revisions that clients may still need. */
      readonly isUrgent: boolean;
    }
  | { readonly action: "defragment"; readonly reason: string }
  | { readonly action: "disarm"; readonly reason: string };

const NO_ACTION: Decision = { action: "none" };

export function decide(inputs: PolicyInputs): Decision {
  if (inputs.isCompacting) return NO_ACTION;
  const disarm = decideDisarm(inputs);
  if (disarm.action !== "none") return disarm;
  const compaction = decideCompaction(inputs);
  if (compaction.action === "compact" || inputs.isDefragmenting) return compaction;
  const defragmentation = decideDefragmentation(inputs);
  return defragmentation.action === "none" ? compaction : defragmentation;
}

/** Estimates the size of the database file after a defragmentation. */
export function estimateDefragmentedBytes(
  inputs: Pick<PolicyInputs, "liveBytes" | "historyBytes" | "recordCount">,
): number {
  const { liveBytes, historyBytes, recordCount } = inputs;
  const recordBytes = liveBytes + historyBytes + RECORD_OVERHEAD_BYTES * recordCount;
  return Math.ceil(COPY_OVERHEAD * recordBytes + COPY_BASE_BYTES);
}

function quotaOf({ quotaBytes }: Pick<PolicyInputs, "quotaBytes">): number {
  return Number.isFinite(quotaBytes) ? quotaBytes : QUOTA_ASSUMED_BYTES;
}

function decideDisarm(inputs: PolicyInputs): Decision {
  const { inUseBytes, isNoSpaceLocal } = inputs;
  const limit = DISARM_WATERMARK * quotaOf(inputs);
  if (!isNoSpaceLocal || inUseBytes >= limit) return NO_ACTION;
  const reason = `usage has dropped below ${percent(DISARM_WATERMARK)} of the quota`;
  return { action: "disarm", reason };
}

function decideCompaction(inputs: PolicyInputs): Decision {
  const forQuota = decideRetentionCut(inputs) ?? decideForQuota(inputs);
  return forQuota.action === "compact" ? forQuota : (decideForMemory(inputs) ?? forQuota);
}

/** Compacts the oldest part of the configured retention if nothing else can prevent NOSPACE. */
function decideRetentionCut(inputs: PolicyInputs): Decision | undefined {
  // This does not use `quotaOf`, because any retention fits if there is no quota.
  const { inUseBytes, quotaBytes, historyBytes, retainedRevision } = inputs;
  const usage = inUseBytes / quotaBytes;
  const isFull = usage >= (inputs.isNoSpace ? DISARM_WATERMARK : RETENTION_WATERMARK);
  if (!isFull || !inputs.isLeader || inputs.isUrgentCompactionBlocked) return undefined;
  const minGainBytes = MIN_COMPACTION_GAIN * quotaBytes;
  const minRevision = revisionToReclaim(inputs, minGainBytes);
  if (historyBytes < minGainBytes || retainedRevision >= minRevision) return undefined;
  // Unless NOSPACE is already active, aim to reclaim only half of the history at a time. If live
  // data alone is near `RETENTION_TARGET`, reaching that target would discard all history.
  const maxBytes = inputs.isNoSpace ? historyBytes : Math.max(minGainBytes, historyBytes / 2);
  const excessBytes = inUseBytes - RETENTION_TARGET * quotaBytes;
  const target = revisionToReclaim(inputs, Math.min(excessBytes, maxBytes));
  const cause = `${percent(usage)} of the quota is in use`;
  const decision = urgentCompaction(inputs, cause, target, minRevision);
  return decision.revision > inputs.compactRevision ? decision : undefined;
}

/** Under memory pressure, compacts history down to half of what fits in memory. */
function decideForMemory(inputs: PolicyInputs): Decision | undefined {
  const { historyRecords, maxHistoryRecords, historyBytes, isLeader, retainedRevision } = inputs;
  const mayCompact = isLeader && !inputs.isUrgentCompactionBlocked;
  if (!mayCompact || historyRecords <= maxHistoryRecords) return undefined;
  const reclaimBytes = historyBytes * (1 - maxHistoryRecords / 2 / historyRecords);
  const minRevision = revisionToReclaim(inputs, reclaimBytes / 2);
  if (retainedRevision < minRevision && !inputs.isMemoryExhausted) return undefined;
  const maxRevision = Math.max(retainedRevision, minRevision);
  const target = Math.min(maxRevision, revisionToReclaim(inputs, reclaimBytes));
  const decision = urgentCompaction(inputs, "memory is nearly full", target, minRevision);
  return decision.revision > inputs.compactRevision ? decision : undefined;
}

/**
 * Returns the decision to compact to `target`. The compaction stops earlier to keep history that a
 * watcher has not received, unless it would then fall short of `minRevision`.
 */
function urgentCompaction(
  { watchedRevision, retainedRevision }: PolicyInputs,
  cause: string,
  target: number,
  minRevision: number,
): Extract<Decision, { action: "compact" }> {
  const isWatcherSpared = watchedRevision >= minRevision;
  const revision = isWatcherSpared ? Math.min(target, watchedRevision) : target;
  const what = isWatcherSpared ? "recent history" : "history that a watcher has not received";
  const cut = revision > retainedRevision ? ", which cuts --auto-compaction-retention short" : "";
  const reason = `${cause}; compacting ${what}${cut}`;
  return { action: "compact", reason, revision, minRevision, isUrgent: true };
}

function decideForQuota(inputs: PolicyInputs): Decision {
  const { inUseBytes, historyBytes, watchedRevision, retainedRevision, isNoSpace } = inputs;
  const quota = quotaOf(inputs);
  const usage = inUseBytes / quota;
  if (!inputs.isLeader || (usage < LOW_WATERMARK && !isNoSpace)) return NO_ACTION;
  const isHigh = isNoSpace || usage >= HIGH_WATERMARK;
  const usageReason = isNoSpace ? "NOSPACE is raised" : `${percent(usage)} of the quota is in use`;
  const minGainBytes = MIN_COMPACTION_GAIN * quota;
  const oldestRecentRevision = Math.min(
    inputs.windowRevision,
    inputs.oldestReadRevision,
    retainedRevision,
  );
  const reserve = reserveRatioOf(inputs);
  const isUrgent = usage >= (isNoSpace ? HIGH_WATERMARK : 1 - reserve);
  // An urgent compaction aims to bring usage below the urgent threshold, `1 - reserve`, by a margin
  // of `URGENT_RECLAIM_RATIO` or `reserve`, whichever is larger.
  const urgentReclaimBytes = Math.max(
    minGainBytes,
    inUseBytes - (1 - reserve - Math.max(URGENT_RECLAIM_RATIO, reserve)) * quota,
  );
  const urgentRevision = Math.min(retainedRevision, revisionToReclaim(inputs, urgentReclaimBytes));
  const target = isUrgent ? Math.max(oldestRecentRevision, urgentRevision) : oldestRecentRevision;
  // The reclaimable space is only an estimate, so just before writes are rejected, compact
  // everything that --auto-compaction-retention allows.
  const isLastResort = usage >= CRITICAL_WATERMARK;
  const minRevision = Math.min(
    revisionToReclaim(inputs, minGainBytes),
    isLastResort ? retainedRevision : Infinity,
  );
  const isWorthIt = (revision: number): boolean =>
    historyBytes >= minGainBytes &&
    revision >= minRevision &&
    revision > Math.max(0, inputs.compactRevision);
  if (isUrgent && !inputs.isUrgentCompactionBlocked && isWorthIt(target)) {
    return urgentCompaction(inputs, usageReason, target, minRevision);
  }
  const revision = Math.min(oldestRecentRevision, watchedRevision);
  if (!inputs.isCompactionBlocked && isWorthIt(revision)) {
    return { action: "compact", reason: usageReason, revision, minRevision, isUrgent: false };
  }
  if (
    isHigh &&
    historyBytes >= minGainBytes &&
    retainedRevision < revisionToReclaim(inputs, minGainBytes)
  ) {
    return warning(`${usageReason}; history is kept by --auto-compaction-retention while it fits`);
  }
  if (isHigh && historyBytes >= minGainBytes && watchedRevision < target) {
    return warning(
      `${usageReason}; a watcher still needs history from revision ${watchedRevision}`,
    );
  }
  return isHigh && inputs.liveBytes >= HIGH_WATERMARK * quota
    ? warning(
        `${usageReason} by live data, which compaction cannot reclaim: ${inputs.largestPrefixes()}`,
      )
    : NO_ACTION;
}

/** Returns the fraction of the quota that must still be free when an urgent compaction starts. */
function reserveRatioOf(inputs: PolicyInputs): number {
  const { compactionMs, historyRecords, historyBytes, writtenBytesPerMs } = inputs;
  const deleteMs =
    COMPACTION_MS_PER_RECORD * historyRecords + COMPACTION_MS_PER_BYTE * historyBytes;
  const expectedMs = Math.min(compactionMs || COMPACTION_BASE_MS + deleteMs, MAX_CATCH_UP_MS);
  const share = (RESERVE_FACTOR * writtenBytesPerMs * expectedMs) / quotaOf(inputs);
  return Math.min(1 - LOW_WATERMARK, Math.max(1 - CRITICAL_WATERMARK, share));
}

/**
 * Returns the revision to compact to in order to free about `bytes`, assuming that history is
 * spread evenly over the revisions. Returns the current revision if there is less history than
 * that.
 */
function revisionToReclaim(inputs: PolicyInputs, bytes: number): number {
  const { historyBytes, currentRevision, compactRevision } = inputs;
  if (bytes >= historyBytes) return currentRevision;
  const from = Math.max(0, compactRevision);
  return from + Math.ceil(((currentRevision - from) * bytes) / historyBytes);
}

function decideDefragmentation(inputs: PolicyInputs): Decision {
  const { fileBytes, inUseBytes } = inputs;
  if (inputs.isDefragmentationBlocked) return NO_ACTION;
  const quota = quotaOf(inputs);
  // At a high write rate, the file would soon grow back.
  const isGrowing = inputs.lastMinuteBytes > (1 - CRITICAL_WATERMARK) * quota;
  if ((isGrowing || reserveRatioOf(inputs) > 1 - CRITICAL_WATERMARK) && fileBytes < quota)
    return NO_ACTION;
  const freeBytes = fileBytes - inUseBytes;
  // Kubernetes compacts every five minutes, and its writes refill the freed pages until the next
  // compaction. Moving data out of their way would cost I/O in every period and gain nothing.
  const refillBytes = fileBytes < quota ? (inputs.lastMinuteBytes * HISTORY_WINDOW_MS) / 60_000 : 0;
  const gainBytes = freeBytes - refillBytes;
  const isBloated =
    fileBytes >= MAX_BLOAT_FACTOR * (inUseBytes + refillBytes) &&
    gainBytes >= MIN_DEFRAGMENTATION_GAIN * quota;
  const isNearQuota =
    fileBytes >= FILE_WATERMARK * quota && gainBytes >= MIN_NEAR_QUOTA_GAIN * quota;
  if (!isBloated && !isNearQuota) return NO_ACTION;
  const free = `${percent(freeBytes / fileBytes)} of the file is reclaimable`;
  const near = `and the file is at ${percent(fileBytes / quota)} of the quota`;
  return { action: "defragment", reason: isBloated ? free : `${free} ${near}` };
}

function warning(reason: string): Decision {
  return { action: "warn", reason };
}

interface Sample {
  readonly atMs: number;
  readonly revision: number;
  readonly writtenBytes: number;
}

/**
 * Tracks which history counts as recent: the last five minutes, or less during a write flood. A
 * flood is a period that meets three conditions: it lasts at least `MIN_FLOOD_MS`, five minutes of
 * history would not fit in the quota at its write rate, and its writes total at least half of the
 * quota. The window then shrinks to `FLOOD_WINDOW_RATIO` of the quota. Keeping as much history as
 * fits would gain only a few seconds, and would hold the store so close to its quota that any delay
 * in compaction stalls writes.
 */
export class HistoryWindow {
  readonly #quotaBytes: number;
  /**
   * Oldest first. The first sample predates the window, unless the process started within the
   * window.
   */
  readonly #samples: Sample[] = [];
  /**
   * The sample at which the write rate became too high, or the latest sample if the rate is normal.
   */
  #floodStart: Sample | undefined;

  constructor(quotaBytes: number) {
    this.#quotaBytes = quotaOf({ quotaBytes });
  }

  /** Takes a sample. Call it every few seconds. */
  record(now: Sample): void {
    const samples = this.#samples;
    const last = samples.at(-1) ?? now;
    // The most that clients can write between the two samples without it being a flood rate.
    const maxNormalBytes = (this.#quotaBytes * (now.atMs - last.atMs)) / HISTORY_WINDOW_MS;
    if (now.writtenBytes - last.writtenBytes <= maxNormalBytes) this.#floodStart = now;
    samples.push(now);
    while (samples.length > 1 && now.atMs - samples[1]!.atMs >= HISTORY_WINDOW_MS) samples.shift();
  }

  /**
   * Returns the revision that was current when the window began. All responses sent since then
   * carry newer revisions. Returns undefined if this process has not run for that long.
   */
  startRevision(nowMs: number): number | undefined {
    const last = this.#samples.at(-1);
    const floodStart = this.#floodStart;
    if (last === undefined || floodStart === undefined) return undefined;
    const isFlood =
      last.atMs - floodStart.atMs >= MIN_FLOOD_MS &&
      last.writtenBytes - floodStart.writtenBytes >= LOW_WATERMARK * this.#quotaBytes;
    const keptBytes = isFlood ? FLOOD_WINDOW_RATIO * this.#quotaBytes : Number.POSITIVE_INFINITY;
    const isBeforeWindow = ({ atMs, writtenBytes }: Sample): boolean =>
      nowMs - atMs >= HISTORY_WINDOW_MS || last.writtenBytes - writtenBytes >= keptBytes;
    return this.#samples.findLast(isBeforeWindow)?.revision;
  }
}
