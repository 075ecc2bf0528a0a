// Admission control based on memory. Every key and lease stays in memory, so a member that has too
// many would be OOM-killed and then crash-loop. New keys and leases are rejected before that:
//
//   0 ──────────── used ──────── 80% ───────── 90% ───── limit
//                                warning,      new keys and leases are rejected
//                                new watchers are rejected
//
// Watchers are stopped first, so that they cannot cause writes to be rejected. A deletion is never
// rejected, because a lease's expiry cannot be. New keys are therefore also rejected once the index
// could no longer record the deletion of all keys, which comes first if the keys are short.
//
// The two thresholds are called watermarks. History (old revisions and deleted keys) uses memory
// too. It gets half of what everything else leaves below the warning watermark, and
// auto-maintenance keeps it within that budget (space-budget.ts). At the rejection watermark, the
// budget drops to its minimum, and new keys wait for that compaction instead of being rejected.
// Without auto-maintenance, updates are rejected as well if history keeps growing.
//
// The same watermarks apply to V8's heap limit. Garbage can be half of a small member's memory, so
// a full GC (about 30 ms) runs before the member acts on a crossed watermark. If the memory limit
// is above about 1 GB, garbage matters less and a collection takes longer, so the GC runs only
// after client buffers have been evicted.
//
// Client buffers (partial requests and unread responses) may use only the memory that is left below
// the warning watermark. Clients that hold such buffers are therefore evicted before any new key is
// rejected.
//
// The check runs before a request is proposed, never at apply time, because members differ in their
// memory and apply must be deterministic.

import { humanSize } from "../../base/human-size.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, viewPut } from "../../wire/kv-requests.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor } from "../../wire/txn-cursor.ts";

const WARNING_WATERMARK = 0.8;
const REJECTION_WATERMARK = 0.9;
/**
 * The warning and the rejections end only when usage has fallen this far below their watermark, to
 * avoid flapping and log spam.
 */
const HYSTERESIS = 0.05;
/**
 * Memory that is reserved for unreferenced buffers, which V8 collects only after they have grown by
 * 64 MiB. In small containers, the reserve is capped at a quarter of the memory.
 */
const RESERVED_BYTES: number = 64 << 20;
/**
 * History's share of the memory that is left for it. The rest is for the work of compaction, and
 * for the keys that are created meanwhile.
 */
const HISTORY_SHARE = 0.5;
/**
 * The fraction of memory that history gets in any case, so that watches keep working. It is less
 * than `HYSTERESIS`, so giving it up would not end the rejections.
 */
const MIN_HISTORY_RATIO = 0.025;
/**
 * The fraction of memory that watchers get in any case, so that clients can resume their watches on
 * a member that is full of keys.
 */
const MIN_WATCHER_RATIO = 0.05;
/** How fast memory fills when clients create keys at peak throughput. */
const PEAK_GROWTH_BYTES_PER_MS = 20_000;
/**
 * The growth of the key index or of the watchers that forces an early measurement, because both can
 * fill memory faster than `PEAK_GROWTH_BYTES_PER_MS`.
 */
const REMEASURE_GROWTH_BYTES: number = 2 << 20;
const MIN_MEASUREMENT_INTERVAL_MS = 500;
const MAX_MEASUREMENT_INTERVAL_MS = 10_000;
/** The time to allow for evicted client buffers to become garbage. */
const EVICTION_DELAY_MS = 200;

/** The requests that add a lease, a user, a role or a permission, all of which stay in memory. */
const ALWAYS_GROWING_FIELDS: ReadonlySet<number> = new Set([
  RequestField.LeaseGrant,
  RequestField.AuthUserAdd,
  RequestField.AuthUserGrantRole,
  RequestField.AuthRoleAdd,
  RequestField.AuthRoleGrantPermission,
]);

/** Measures the process's memory. Implemented by the daemon. */
export interface ProcessMemory {
  read(): MemoryUsage;
  /** Runs a full GC, and returns once the memory has been released to the kernel. */
  collectGarbage(): void;
  /**
   * Sets the budget for client buffers (partial requests and unread responses) to their current
   * size plus `bytes`, which may be negative. Returns true if any buffers are evicted as a result.
   */
  adjustClientBudget?(bytes: number): boolean;
}

interface MemoryUsage {
  /** Memory that the kernel cannot reclaim, which excludes the page cache. */
  readonly usedBytes: number;
  /** The memory of the host, or the cgroup's limit if that is lower. */
  readonly limitBytes: number;
  readonly heapUsedBytes: number;
  readonly heapLimitBytes: number;
}

interface Measurement extends MemoryUsage {
  /** See `KeyIndex.deletionBytes`. */
  readonly deletionBytes: number;
}

export interface MemoryStats {
  /** The limit of the cgroup, or the memory of the host if that is less. */
  readonly limitBytes: number;
  /** How much more the process can allocate before new keys are rejected. */
  readonly headroomBytes: number;
  /** "high" is above the warning watermark. "exhausted" means that new keys are being rejected. */
  readonly pressure: "normal" | "high" | "exhausted";
}

export const memoryExhausted: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: not enough memory for new keys and leases: delete keys and compact, or give the member more memory",
);

export const historyTooLong: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: not enough memory for more revisions: compact, or give the member more memory",
);

export const tooManyWatchers: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: not enough memory for new watchers: cancel some, or give the member more memory",
);

interface MemoryAdmissionDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly log: Logger;
  readonly mvcc: Pick<Mvcc, "index" | "indexBytes" | "historyMemoryBytes" | "currentRevision">;
  readonly watch: { readonly memoryBytes: number };
  /** Auto-maintenance is on unless the quota counts the file. */
  readonly quota: { readonly countsFile: boolean };
  /** See `Proposals.pendingBytes`. */
  readonly pendingBytes: () => number;
  /** If undefined, memory is unlimited. */
  readonly memory: ProcessMemory | undefined;
}

export class MemoryAdmission {
  /** True above the warning watermark. */
  isHigh = false;
  /** True above the rejection watermark, where new keys and leases wait or are rejected. */
  isExhausted = false;
  /** The budget for `Mvcc.historyMemoryBytes`. */
  maxHistoryBytes: number = Number.POSITIVE_INFINITY;
  /** The memory of history at which all puts are rejected while memory is exhausted. */
  #rejectAtHistoryBytes = 0;
  readonly #deps: MemoryAdmissionDeps;
  readonly #putView = new PutView();
  /** True if the last measurement found exhaustion that a compaction or a lull may end. */
  #mayRecover = false;
  /** True from when memory is exhausted without that prospect, until it has recovered. */
  #isRejecting = false;
  /** The memory outside the key index, at the last reliable measurement or any lower one since. */
  #otherBytes = Number.POSITIVE_INFINITY;
  #usableBytes = Number.POSITIVE_INFINITY;
  /** True if the previous measurement evicted client buffers. */
  #hasEvicted = false;
  #nextMeasurementMs = Number.NEGATIVE_INFINITY;
  /** The size of the index at the last measurement. */
  #measuredIndexBytes = 0;
  /** The lowest memory of the watchers since the last measurement. */
  #measuredWatcherBytes = 0;
  /** The revision at which the size of the index was last checked. */
  #checkedRevision = 0;

  constructor(deps: MemoryAdmissionDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the memory usage, or undefined if it is not measured. Space in the key index that is
   * free for reuse does not count as used.
   */
  measure(): Measurement | undefined {
    const { memory, mvcc } = this.#deps;
    const usage = memory?.read();
    const spareBytes = mvcc.index.freeSlotBytes;
    if (usage === undefined) return undefined;
    const usedBytes = Math.max(0, usage.usedBytes - spareBytes);
    return { ...usage, usedBytes, deletionBytes: mvcc.index.deletionBytes };
  }

  /** Returns undefined if memory is not measured. */
  stats(): MemoryStats | undefined {
    const usage = this.measure();
    if (usage === undefined) return undefined;
    const headroomBytes = Math.min(
      REJECTION_WATERMARK * usableBytesOf(usage.limitBytes) - usage.usedBytes,
      usableBytesOf(usage.limitBytes) - usage.usedBytes - usage.deletionBytes,
      REJECTION_WATERMARK * usage.heapLimitBytes - usage.heapUsedBytes,
    );
    const pressure = this.#isRejecting ? "exhausted" : this.isHigh ? "high" : "normal";
    return { limitBytes: usage.limitBytes, headroomBytes, pressure };
  }

  /** Sets the budgets now, because a follower can apply many entries before the first tick. */
  start(): void {
    this.update();
  }

  /** Called on every tick. */
  update(): void {
    const { clock, memory, mvcc } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (this.isReclaiming) {
      // Writes wait until a measurement shows the effect of the compaction.
      const dueMs = nowMs + MIN_MEASUREMENT_INTERVAL_MS;
      this.#nextMeasurementMs = Math.min(this.#nextMeasurementMs, dueMs);
    }
    const watcherBytes = this.#deps.watch.memoryBytes;
    this.#measuredWatcherBytes = Math.min(this.#measuredWatcherBytes, watcherBytes);
    if (watcherBytes - this.#measuredWatcherBytes >= REMEASURE_GROWTH_BYTES)
      this.#nextMeasurementMs = nowMs;
    // Only writes make the index grow.
    if (nowMs < this.#nextMeasurementMs && mvcc.currentRevision === this.#checkedRevision) return;
    this.#checkedRevision = mvcc.currentRevision;
    const indexBytes = this.#indexBytes;
    // Index growth triggers an early measurement, unless new keys are already being rejected. In
    // that case, it comes from writes that other members admitted, and measuring would not help.
    const hasGrown =
      !this.isExhausted && indexBytes - this.#measuredIndexBytes >= REMEASURE_GROWTH_BYTES;
    // Growth counts from the lowest size, because a compaction may have come in between.
    if (!this.isExhausted)
      this.#measuredIndexBytes = Math.min(this.#measuredIndexBytes, indexBytes);
    if (memory === undefined || (nowMs < this.#nextMeasurementMs && !hasGrown)) return;
    this.#measuredIndexBytes = indexBytes;
    this.#measuredWatcherBytes = watcherBytes;
    let usage = this.measure()!;
    const usableBytes = usableBytesOf(usage.limitBytes);
    // With a small limit, uncollected garbage alone can exceed the hysteresis margin.
    const isSmallLimit = RESERVED_BYTES > HYSTERESIS * usableBytes;
    const isDecisive = this.#mayChangePressure(usage);
    if (isDecisive && (isSmallLimit || this.#hasEvicted)) {
      // Measure right after the GC, because writes can recreate as much garbage within 100 ms.
      memory.collectGarbage();
      usage = this.measure()!;
    }
    const headroomBytes = WARNING_WATERMARK * usableBytes - usage.usedBytes;
    // A negative change evicts client buffers. Allow that only if the pressure might change.
    const budgetChangeBytes = this.#mayChangePressure(usage)
      ? headroomBytes
      : Math.max(0, headroomBytes);
    if (!this.#hasEvicted && memory.adjustClientBudget?.(budgetChangeBytes)) {
      this.#hasEvicted = true;
      this.#nextMeasurementMs = nowMs + EVICTION_DELAY_MS;
      return;
    }
    this.#hasEvicted = false;
    const ratio = utilizationOf(usage);
    this.#updateState(usage, /* isReliable */ isDecisive);
    const untilRejectionMs =
      ((REJECTION_WATERMARK - ratio) * usableBytes) / PEAK_GROWTH_BYTES_PER_MS;
    const periodMs = this.isExhausted
      ? MAX_MEASUREMENT_INTERVAL_MS
      : Math.max(MIN_MEASUREMENT_INTERVAL_MS, untilRejectionMs);
    this.#nextMeasurementMs = nowMs + Math.min(MAX_MEASUREMENT_INTERVAL_MS, periodMs);
  }

  /**
   * Reports whether acting on `usage` could change `MemoryStats.pressure`: either the next
   * watermark is crossed, or memory is exhausted and might have recovered.
   */
  #mayChangePressure(usage: Measurement): boolean {
    return (
      this.isExhausted ||
      utilizationOf(usage) >= (this.isHigh ? REJECTION_WATERMARK : WARNING_WATERMARK)
    );
  }

  /** `isReliable` is false if `usage` may include a lot of garbage. */
  #updateBudgets(usage: Measurement, isReliable: boolean): void {
    const { mvcc } = this.#deps;
    const { index } = mvcc;
    const indexBytes = this.#indexBytes;
    const otherBytes = usage.usedBytes - indexBytes;
    this.#otherBytes = isReliable ? otherBytes : Math.min(this.#otherBytes, otherBytes);
    this.#usableBytes = usableBytesOf(usage.limitBytes);
    const liveBytes = indexBytes - index.history.nodeMemoryBytes - index.deletedKeyBytes;
    const leftBytes = WARNING_WATERMARK * this.#usableBytes - this.#otherBytes - liveBytes;
    const minBytes = MIN_HISTORY_RATIO * usage.limitBytes;
    this.maxHistoryBytes = Math.max(minBytes, this.isExhausted ? 0 : HISTORY_SHARE * leftBytes);
  }

  #updateState(usage: Measurement, isReliable: boolean): void {
    const { log, mvcc, quota, pendingBytes } = this.#deps;
    const isAbove = (limit: number, wasAbove: boolean): boolean =>
      utilizationOf(usage) >= (wasAbove ? limit - HYSTERESIS : limit);
    const fields = {
      used: humanSize(usage.usedBytes),
      limit: humanSize(usage.limitBytes),
      "heap-used": humanSize(usage.heapUsedBytes),
      "heap-limit": humanSize(usage.heapLimitBytes),
    };
    const wasHigh = this.isHigh;
    this.isHigh = isAbove(WARNING_WATERMARK, wasHigh);
    if (this.isHigh && !wasHigh) log.warn("memory is nearly full", fields);
    const wasRejecting = this.#isRejecting;
    this.isExhausted = isAbove(REJECTION_WATERMARK, wasRejecting);
    this.#updateBudgets(usage, isReliable);
    const { historyMemoryBytes } = mvcc;
    this.#mayRecover =
      this.isExhausted &&
      !quota.countsFile &&
      historyMemoryBytes + pendingBytes() > this.maxHistoryBytes;
    this.#isRejecting = this.isExhausted && (wasRejecting || !this.#mayRecover);
    if (!wasRejecting) {
      // Let history grow by its budget before updates are rejected too.
      this.#rejectAtHistoryBytes =
        Math.max(historyMemoryBytes, this.maxHistoryBytes) + this.maxHistoryBytes;
    }
    if (this.#isRejecting && !wasRejecting) {
      log.warn("memory is full: new keys and leases are rejected", fields);
    } else if (wasRejecting && !this.#isRejecting) {
      log.info("memory has recovered: new keys and leases are accepted", fields);
    }
  }

  /** The memory of the key index, without the slots that new keys can reuse. */
  get #indexBytes(): number {
    const { indexBytes, index } = this.#deps.mvcc;
    return indexBytes + index.longKeyBytes - index.freeSlotBytes;
  }

  /** Reports whether background work can use `bytes` for a while without risking an OOM kill. */
  canSpare(bytes: number): boolean {
    const { memory } = this.#deps;
    return memory === undefined || this.#otherBytes + this.#indexBytes + bytes <= this.#usableBytes;
  }

  /** True if memory is exhausted, and compaction could free some. */
  get needsCompaction(): boolean {
    return this.isExhausted && this.#deps.mvcc.historyMemoryBytes > this.maxHistoryBytes;
  }

  /** True if the exhaustion may end without an operator's help, so that writes should wait. */
  get isReclaiming(): boolean {
    const { quota, mvcc } = this.#deps;
    if (!this.isExhausted || quota.countsFile) return false;
    const freedBytes = Math.max(0, this.#measuredIndexBytes - this.#indexBytes);
    return this.#mayRecover || mvcc.historyMemoryBytes + freedBytes > this.maxHistoryBytes;
  }

  /** Returns an error if memory does not allow another watcher. */
  checkWatcher(): RpcError | null {
    // One client can create watchers faster than the ticks would notice.
    this.update();
    const hasItsShare = this.#deps.watch.memoryBytes > MIN_WATCHER_RATIO * this.#usableBytes;
    return this.isHigh && hasItsShare ? tooManyWatchers : null;
  }

  /** Returns an error if memory is exhausted, and the request would take more of it. */
  checkGrowth(field: number, bytes: Uint8Array, start: number, end: number): RpcError | null {
    if (!this.isExhausted) return null;
    if (ALWAYS_GROWING_FIELDS.has(field)) return memoryExhausted;
    if (field === RequestField.Put) return this.#checkPut(bytes, start, end);
    if (field !== RequestField.Txn) return null;
    const txn = new TxnCursor(bytes, start, end);
    while (txn.nextLeaf()) {
      const error = txn.field === OpField.Put ? this.#checkPut(bytes, txn.start, txn.end) : null;
      if (error !== null) return error;
    }
    return null;
  }

  #checkPut(bytes: Uint8Array, start: number, end: number): RpcError | null {
    const put = this.#putView;
    viewPut(bytes, start, end, put);
    const { mvcc } = this.#deps;
    if (mvcc.index.find(bytes, put.keyStart, put.keyEnd) < 0) return memoryExhausted;
    return mvcc.historyMemoryBytes >= this.#rejectAtHistoryBytes ? historyTooLong : null;
  }
}

/**
 * Returns the utilization of the process's memory or of its heap, whichever is higher. It also
 * reaches the rejection watermark when deleting all keys would take all usable memory.
 */
function utilizationOf(usage: Measurement): number {
  const { usedBytes, deletionBytes, limitBytes, heapUsedBytes, heapLimitBytes } = usage;
  const neededBytes = Math.max(usedBytes, REJECTION_WATERMARK * (usedBytes + deletionBytes));
  return Math.max(neededBytes / usableBytesOf(limitBytes), heapUsedBytes / heapLimitBytes);
}

function usableBytesOf(limitBytes: number): number {
  return limitBytes - reservedBytesOf(limitBytes);
}

/** Returns the part of a memory limit that is reserved for garbage. */
export function reservedBytesOf(limitBytes: number): number {
  return Math.min(RESERVED_BYTES, limitBytes / 4);
}

// Startup diagnostics. An OOM kill leaves no message, so memory usage is logged in advance.

/** Logs the memory that the key index uses. */
export function logMemory(memory: ProcessMemory, mvcc: Mvcc, log: Logger): void {
  const { usedBytes, limitBytes } = memory.read();
  log.info("key index memory usage", {
    keys: mvcc.index.keyCount,
    size: humanSize(mvcc.indexBytes),
    used: humanSize(usedBytes),
    limit: humanSize(limitBytes),
  });
}

/** Warns during startup as soon as the key index is projected to exceed the memory limit. */
export class MemoryForecast {
  readonly #memory: ProcessMemory;
  readonly #log: Logger;
  readonly #initialBytes: number;
  #isWarned = false;

  constructor(memory: ProcessMemory, log: Logger) {
    this.#memory = memory;
    this.#log = log;
    this.#initialBytes = memory.read().usedBytes;
  }

  /** `ratio` is the fraction of the database's records that startup has read so far. */
  update(ratio: number): void {
    const { usedBytes, limitBytes } = this.#memory.read();
    const neededBytes = this.#initialBytes + (usedBytes - this.#initialBytes) / ratio;
    // Warn only near the limit, because before that, uncollected buffers would dominate the
    // projection.
    const isNear = usedBytes >= WARNING_WATERMARK * limitBytes;
    if (this.#isWarned || !isNear || neededBytes < limitBytes) return;
    this.#isWarned = true;
    this.#log.warn(
      "the key index is projected to exceed the memory limit: give the member more memory",
      {
        needed: humanSize(neededBytes),
        limit: humanSize(limitBytes),
      },
    );
  }
}
