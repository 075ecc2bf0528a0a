// The arithmetic of the space guarantee: pure functions from measurements to budgets.
// space-budget.ts takes the measurements, and docs/internals/admission.md says what follows.
//
// Only live data counts against the quota, so history (old revisions) gets what is left of the
// tightest of three budgets:
//
//   quota    what keeps the pages in use below etcd's alert for the quota
//   disk     40% of what the disk could hold, or nearly all of it if a retention is set
//   memory   what the key index can hold (memory-admission.ts)
//
// Auto-maintenance compacts before history reaches its budget (maintenance/policy.ts).
//
// A write is admitted only if it is sure to fit. Free pages do not count for that, because they may
// be too scattered for it. What counts is the database's reserve, which is allocated after its last
// page (storage/store.ts), and the free disk space for as long as that reserve can be refilled:
//
//   │ pages, in use or free │ reserve for puts │ reserve for deletes │ free disk space │
//
// A put that does fit into free pages leaves the reserve alone, so on a full disk, puts continue
// for as long as compactions free pages for them. Shrinking turns free pages back into reserve.

import { memoryPlan } from "../../base/memory-plan.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import { DEFAULT_PAGE_SIZE } from "../../storage/bolt/page.ts";
import { MIN_RESERVE_BYTES } from "../../storage/store.ts";

/** The share of the quota that history gets in any case, so that paged lists keep working. */
const MIN_HISTORY_RATIO = 0.05;
/** etcd's alert etcdDatabaseQuotaLowSpace fires if the file stays above this share of the quota. */
const QUOTA_ALERT_RATIO = 0.95;
/**
 * History can take this multiple of its size in a file that does not shrink, such as etcd's,
 * because the pages that compactions have freed may be too scattered for the next values.
 */
const COUNTED_FILE_FACTOR = 2;
/**
 * A record can take this multiple of its size in pages.
 * @fixed It follows from bbolt's page layout.
 */
const PAGE_FACTOR = 2;
/**
 * A leaf grows beyond a page to hold up to this many records.
 * @fixed It follows from bbolt's rule for splitting leaves.
 */
const LARGE_LEAF_RECORDS = 4;
/**
 * Without a retention, history may take this share of what the disk could hold. Because it counts
 * twice in pages, three times its size then stays free, for a second database and a longer WAL.
 */
const COMFORTABLE_DISK_RATIO = 0.4;
/**
 * A disk is about to run out if it has less space than this many WAL segments, which is 320 MB.
 * @atLeast 4 A follower that catches up needs that much until its WAL and history are trimmed.
 */
const LOW_DISK_SEGMENTS = 5;
/** The fraction of a segment that puts must leave in the WAL, for about 10,000 deletes. */
const LOG_RESERVE_RATIO = 1 / 64;

export interface DiskMeasurements {
  /** The free space that the file system reports for the database. */
  readonly freeBytes: number;
  /** The same for the WAL. It can differ even on one disk, because of a directory's quota. */
  readonly walFreeBytes: number;
  /** See `haveSeparateSpace`. */
  readonly hasSeparateWal: boolean;
  /** The space that is allocated after the database's last page. */
  readonly reserveBytes: number;
  /** True if the file system has refused to refill the reserve, whatever it reports as free. */
  readonly isRefillRefused: boolean;
  /** The space that is allocated after the WAL's last record. */
  readonly walReserveBytes: number;
  readonly segmentBytes: number;
  readonly fileBytes: number;
  /** The free pages that no reader has pinned. */
  readonly freePageBytes: number;
  /** The changes that are applied, but not in the file yet. */
  readonly uncommittedBytes: number;
  readonly historyBytes: number;
}

export interface DiskBudgets {
  /** The space that the next commit is sure to find. */
  readonly commitBytes: number;
  /** The size of the writes that are sure to fit. It can be negative. */
  readonly headroomBytes: number;
  /** The history that leaves space for a second database, which a member needs to catch up. */
  readonly comfortableHistoryBytes: number;
  /** The history at which the disk is about to run out. */
  readonly maxHistoryBytes: number;
  /** True if the disk has no space for another WAL segment and a second database. */
  readonly isTight: boolean;
  /** True if only shrinking the file can refill the reserve. */
  readonly isReserveShort: boolean;
  /** True if compacting and shrinking would not free much space either. */
  readonly isFull: boolean;
}

/**
 * Reports whether two results of `Disk.spacePool` prove that the WAL and the database do not
 * compete for space. Assuming that they do only lowers the headroom, whereas the opposite error
 * would promise the same bytes to both.
 */
export function haveSeparateSpace(walPool: string | undefined, pool: string | undefined): boolean {
  return walPool !== undefined && pool !== undefined && walPool !== pool;
}

export function diskBudgets(measured: DiskMeasurements): DiskBudgets {
  const { hasSeparateWal, isRefillRefused, segmentBytes } = measured;
  const freeBytes = isRefillRefused ? 0 : measured.freeBytes;
  const walFreeBytes = hasSeparateWal || !isRefillRefused ? measured.walFreeBytes : 0;
  const disk = { ...measured, freeBytes, walFreeBytes };
  const reclaimableBytes = disk.freePageBytes + disk.historyBytes;
  const walLimitBytes = walFreeBytes + (hasSeparateWal ? 0 : reclaimableBytes);
  return {
    commitBytes: reserveLeftBytes(disk) + freeBytes,
    headroomBytes: headroomBytes(disk),
    ...historyLimits(disk),
    isTight: freeBytes < segmentBytes + disk.fileBytes,
    isReserveShort: disk.reserveBytes + freeBytes < MIN_RESERVE_BYTES,
    isFull: Math.min(freeBytes + reclaimableBytes, walLimitBytes) < 2 * segmentBytes,
  };
}

/** What is left of the database's reserve once the applied changes have been committed. */
function reserveLeftBytes(disk: DiskMeasurements): number {
  return disk.reserveBytes - PAGE_FACTOR * disk.uncommittedBytes;
}

/**
 * The same, without the last 8 MiB, which are for deletes and compactions. A small database keeps
 * only 1 MiB more than its size, because they cannot rewrite more pages than it has.
 */
function reserveForPutsBytes(disk: DiskMeasurements): number {
  const forDeletesBytes = Math.min(MIN_RESERVE_BYTES / 2, MIN_RESERVE_BYTES / 16 + disk.fileBytes);
  return reserveLeftBytes(disk) - forDeletesBytes;
}

/** Returns the size of the writes that fit into both the database and the WAL. */
function headroomBytes(disk: DiskMeasurements): number {
  const { freeBytes, walFreeBytes, hasSeparateWal, segmentBytes } = disk;
  // On a shared disk, the WAL gets a third of the free space and the pages get two thirds, each
  // after subtracting what the other may preallocate.
  const third = (bytes: number): number => Math.max(0, bytes) / (1 + PAGE_FACTOR);
  const refillBytes = Math.max(0, 2 * MIN_RESERVE_BYTES - disk.reserveBytes);
  const freeForWalBytes = hasSeparateWal ? walFreeBytes : third(walFreeBytes - refillBytes);
  const freeForPagesBytes = hasSeparateWal
    ? freeBytes
    : PAGE_FACTOR * third(freeBytes - segmentBytes);
  return Math.min(
    (reserveForPutsBytes(disk) + freeForPagesBytes) / PAGE_FACTOR,
    disk.walReserveBytes + freeForWalBytes - LOG_RESERVE_RATIO * segmentBytes,
  );
}

/** Returns the limits on history, as sizes of records rather than of pages. */
function historyLimits(
  disk: DiskMeasurements,
): Pick<DiskBudgets, "comfortableHistoryBytes" | "maxHistoryBytes"> {
  const availablePageBytes = reserveForPutsBytes(disk) + disk.freeBytes + disk.freePageBytes;
  const capacityBytes = disk.historyBytes + availablePageBytes / PAGE_FACTOR;
  const marginBytes = (LOW_DISK_SEGMENTS * disk.segmentBytes) / PAGE_FACTOR;
  const comfortableHistoryBytes = Math.max(1, COMFORTABLE_DISK_RATIO * capacityBytes);
  return {
    comfortableHistoryBytes,
    maxHistoryBytes: Math.max(comfortableHistoryBytes, capacityBytes - marginBytes),
  };
}

export interface HistoryMeasurements {
  /** Infinity if there is no quota. */
  readonly quotaBytes: number;
  /** True if some member rejects writes once its file reaches the quota, as etcd does. */
  readonly isFileCounted: boolean;
  /** The pages in use, and the changes that are not in the file yet. */
  readonly inUseBytes: number;
  readonly historyBytes: number;
  /** The memory that history takes in the key index, and the most that it may take. */
  readonly historyMemoryBytes: number;
  readonly maxHistoryMemoryBytes: number;
  /** True above the warning watermark. */
  readonly isMemoryHigh: boolean;
  readonly disk: Pick<DiskBudgets, "comfortableHistoryBytes" | "maxHistoryBytes">;
  /** True if --auto-compaction-retention is set. */
  readonly hasRetention: boolean;
  /** The history that is kept so that a mass delete can be reverted, or 0. */
  readonly extendedBytes: number;
}

/** How much history fits. Each value is positive, and Infinity means no limit. */
export type HistoryBudgets = Readonly<Record<"quota" | "disk" | "memory", number>>;

export function historyBudgets(measured: HistoryMeasurements): HistoryBudgets {
  const { quotaBytes, historyBytes, historyMemoryBytes, disk, extendedBytes } = measured;
  // History that fills its pages poorly inflates this value, which tightens the budget.
  const otherBytes = measured.inUseBytes - historyBytes;
  const leftBytes = measured.isFileCounted
    ? (GUARANTEED_QUOTA_RATIO * quotaBytes - otherBytes) / COUNTED_FILE_FACTOR
    : QUOTA_ALERT_RATIO * quotaBytes - otherBytes;
  const wantedBytes = measured.hasRetention ? Infinity : extendedBytes;
  // Memory is converted to the size of records at the ratio that the current history has.
  const memoryBytes =
    historyBytes === 0
      ? Infinity
      : (historyBytes * measured.maxHistoryMemoryBytes) / historyMemoryBytes;
  return {
    quota: Math.max(leftBytes, MIN_HISTORY_RATIO * quotaBytes, extendedBytes),
    disk: Math.max(disk.comfortableHistoryBytes, Math.min(wantedBytes, disk.maxHistoryBytes)),
    memory: Math.max(memoryBytes, measured.isMemoryHigh ? 0 : extendedBytes),
  };
}

/** Reports whether the file's free pages do harm, even if writes would soon refill them. */
export function mustShrink(measured: {
  readonly fileBytes: number;
  readonly quotaBytes: number;
  readonly isDiskTight: boolean;
}): boolean {
  return measured.isDiskTight || measured.fileBytes > QUOTA_ALERT_RATIO * measured.quotaBytes;
}

/**
 * Returns how many records one commit of a compaction may delete, at least 1. A commit holds the
 * pages that it changes in memory, and frees their old versions only after it has written them.
 */
export function maxDeletionsPerCommit(measured: {
  /** See `DiskBudgets.commitBytes`. */
  readonly commitBytes: number;
  readonly memoryLimitBytes: number;
  /** The average size of a record of history. */
  readonly recordBytes: number;
}): number {
  const maxBytes = Math.min(
    measured.commitBytes,
    memoryPlan(measured.memoryLimitBytes).compactionPages,
  );
  const leafBytes = DEFAULT_PAGE_SIZE + LARGE_LEAF_RECORDS * measured.recordBytes;
  // A deletion rewrites its leaf, and a neighbor if the two are merged.
  return Math.max(1, Math.floor(maxBytes / (2 * leafBytes)));
}
