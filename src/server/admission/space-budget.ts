// How much history (old revisions) fits on this member. Only live data counts against the quota
// (state/accounting/quota.ts), so history gets what is left of the tightest of these budgets:
//
//   quota    the quota minus live data
//   disk     a quarter of the space that live data and the WAL leave. History can take twice its
//            size in pages, and a member that catches up needs space for a second database.
//   file     what keeps the pages in use below the quota. It applies only while some member
//            compares its quota with its file, as etcd does.
//   memory   the old revisions that the key index can hold
//
// Auto-maintenance compacts before history reaches its budget (maintenance/policy.ts). If it falls
// behind, writes are delayed (write-queue.ts). They never fail for lack of space.

import type { Disk } from "../../io/io.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { SEGMENT_BYTES } from "../../storage/wal/segment.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { MemberOptions } from "../options.ts";
import type { MemoryAdmission } from "./memory-admission.ts";

/** The share of the quota that history gets in any case, so that paged lists keep working. */
const MIN_HISTORY_RATIO = 0.05;
/**
 * The files of a busy WAL with the default --max-wals, including the preallocated one.
 * @fixed It follows from the interval between log snapshots.
 */
const PEAK_WAL_SEGMENTS = 7;
/** `tryExtend` raises the budgets to this multiple of the current history. */
const EXTENSION_FACTOR = 1.25;

export interface HistoryBudget {
  readonly kind: "quota" | "disk" | "file" | "memory";
  /** Positive. Infinity if nothing limits history. */
  readonly maxBytes: number;
}

/**
 * Whether live data is filling the disk with pages that etcd's quota would have rejected. Operators
 * size their disks by the quota, so at "full" the member rejects writes instead of exiting.
 */
export type Overflow = "none" | "nearly full" | "full";

interface SpaceBudgetDeps {
  readonly options: Pick<MemberOptions, "autoCompaction" | "walSegmentBytes">;
  readonly state: Pick<State, "mvcc" | "quota">;
  readonly backend: Backend;
  readonly wal: Pick<Wal, "segments">;
  readonly disk: Pick<Disk, "freeBytes">;
  readonly dataDir: Pick<DataDir, "snapDirectory" | "walDirectory">;
  readonly memory: Pick<MemoryAdmission, "maxHistoryRecords" | "isExhausted">;
  readonly anyPeerCountsFile: () => boolean;
}

export class SpaceBudget {
  overflow: Overflow = "none";
  /**
   * True if the file's free pages do harm: etcd counts them, or the disk has no space for the WAL
   * and a second database. A snapshot includes them, and peers tend to have disks of the same size.
   */
  mustShrink = false;
  readonly #deps: SpaceBudgetDeps;
  readonly #segmentBytes: number;
  /** The disk space that live data and the WAL leave. */
  #usableDiskBytes = Number.POSITIVE_INFINITY;
  #fileBudgetBytes = Number.POSITIVE_INFINITY;
  #extension: { readonly compactRevision: number; readonly bytes: number } | undefined;

  constructor(deps: SpaceBudgetDeps) {
    this.#deps = deps;
    this.#segmentBytes = deps.options.walSegmentBytes ?? SEGMENT_BYTES;
  }

  /** Updates everything that depends on pages or on the disk. It makes two system calls. */
  measure(): void {
    const { state, backend, wal, disk, dataDir, anyPeerCountsFile } = this.#deps;
    const { historyBytes } = state.mvcc.spaceUsage;
    const { quotaBytes, countsFile } = state.quota;
    const segmentBytes = this.#segmentBytes;
    const freeBytes = disk.freeBytes(dataDir.snapDirectory);
    const hasSeparateWal =
      Math.abs(disk.freeBytes(dataDir.walDirectory) - freeBytes) > segmentBytes;
    const missingSegments = hasSeparateWal ? 0 : PEAK_WAL_SEGMENTS - wal.segments.length;
    const reservedBytes = Math.max(1, missingSegments) * segmentBytes;
    // History that fills its pages poorly inflates this value, which tightens the budgets.
    const nonHistoryBytes = backend.sizeInUseBytes + backend.uncommittedBytes - historyBytes;
    const availableBytes = backend.sizeBytes + freeBytes - nonHistoryBytes;
    this.#usableDiskBytes = availableBytes - backend.pinnedBytes - reservedBytes;

    const isFileCounted = countsFile || anyPeerCountsFile();
    this.#fileBudgetBytes = isFileCounted
      ? this.#withMinimum(GUARANTEED_QUOTA_RATIO * quotaBytes - nonHistoryBytes)
      : Number.POSITIVE_INFINITY;
    this.mustShrink =
      freeBytes < reservedBytes + backend.sizeBytes ||
      (isFileCounted && backend.sizeBytes > quotaBytes);

    if (nonHistoryBytes > quotaBytes && availableBytes < 2 * segmentBytes) this.overflow = "full";
    else if (
      nonHistoryBytes > GUARANTEED_QUOTA_RATIO * quotaBytes &&
      availableBytes < 4 * segmentBytes
    ) {
      this.overflow = "nearly full";
    } else this.overflow = "none";
  }

  /**
   * Extends the quota and disk budgets beyond the current history, until the next compaction. A
   * mass delete turns live data into history without needing much space, and compacting it would
   * make a mistake irreversible. Returns false if the budgets have been extended already.
   */
  tryExtend(): boolean {
    if (this.#extendedBytes > 0) return false;
    const { compactRevision, spaceUsage } = this.#deps.state.mvcc;
    this.#extension = { compactRevision, bytes: EXTENSION_FACTOR * spaceUsage.historyBytes };
    return true;
  }

  get tightest(): HistoryBudget {
    const budgets: HistoryBudget[] = [
      { kind: "quota", maxBytes: this.#quotaBudgetBytes },
      { kind: "disk", maxBytes: this.#diskBudgetBytes },
      { kind: "file", maxBytes: this.#fileBudgetBytes },
      { kind: "memory", maxBytes: this.#memoryBudgetBytes },
    ];
    return budgets.reduce((left, right) => (right.maxBytes < left.maxBytes ? right : left));
  }

  /**
   * History as a multiple of its tightest budget, or 0 if auto-maintenance will not reduce it. The
   * memory budget is left out, because memory has its own admission control.
   */
  get pressure(): number {
    const { mvcc, quota } = this.#deps.state;
    if (quota.countsFile) return 0;
    const maxBytes = Math.min(this.#quotaBudgetBytes, this.#diskBudgetBytes, this.#fileBudgetBytes);
    return mvcc.spaceUsage.historyBytes / maxBytes;
  }

  /** The live data below which this member does not need a NOSPACE alarm; 0 if it always does. */
  get disarmBelowBytes(): number {
    const { countsFile, quotaBytes } = this.#deps.state.quota;
    if (countsFile || this.overflow === "full") return 0;
    return Math.min(Math.ceil(GUARANTEED_QUOTA_RATIO * quotaBytes), Number.MAX_SAFE_INTEGER);
  }

  get #quotaBudgetBytes(): number {
    const { state } = this.#deps;
    const leftBytes = state.quota.quotaBytes - state.mvcc.spaceUsage.liveBytes;
    return this.#withMinimum(Math.max(leftBytes, this.#extendedBytes));
  }

  get #diskBudgetBytes(): number {
    const usableBytes = this.#usableDiskBytes;
    const extendedBytes = Math.min(this.#extendedBytes, (3 * usableBytes) / 4);
    // Discarding less than half a segment would not save a disk that something else is filling.
    return Math.max(this.#segmentBytes / 2, usableBytes / 4, extendedBytes);
  }

  get #extendedBytes(): number {
    const { compactRevision } = this.#deps.state.mvcc;
    return this.#extension?.compactRevision === compactRevision ? this.#extension.bytes : 0;
  }

  get #memoryBudgetBytes(): number {
    const { state, memory, options } = this.#deps;
    const { historyBytes, historyRecords } = state.mvcc.spaceUsage;
    // Memory that is merely high is no reason to override the operator's retention.
    const isRetained = options.autoCompaction !== undefined && !memory.isExhausted;
    if (isRetained || historyRecords === 0) return Number.POSITIVE_INFINITY;
    return (historyBytes * memory.maxHistoryRecords) / historyRecords;
  }

  #withMinimum(historyBytes: number): number {
    return Math.max(historyBytes, MIN_HISTORY_RATIO * this.#deps.state.quota.quotaBytes);
  }
}
