// How much history (old revisions) fits on this member. Only live data counts against the quota
// (state/accounting/quota.ts), so history gets what is left of the tightest of these budgets:
//
//   quota    the quota minus live data
//   disk     a quarter of the space that live data and the WAL leave. History can take twice its
//            size in pages, and a member that catches up needs space for a second database.
//   file     what keeps the pages in use below the quota. It applies only while some member
//            compares its quota with its file, as etcd does.
//   memory   what the key index can hold (memory-admission.ts)
//
// Auto-maintenance compacts before history reaches its budget (maintenance/policy.ts). If it falls
// behind, writes are delayed (write-queue.ts).
//
// One member's disk must not hold up the others. It can make that member compact, down to half a
// WAL segment of history. Anything more, such as delaying or rejecting writes, depends on the disks
// of the best quorum. A member whose disk is full while that quorum has space exits, as in etcd.

import type { Disk } from "../../io/io.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import { requestCostBytes } from "../../state/apply.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { DEFAULT_PAGE_SIZE } from "../../storage/bolt/page.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { SEGMENT_BYTES } from "../../storage/wal/segment.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import { Errors } from "../../wire/errors.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type MemberOptions, requestTimeoutMs } from "../options.ts";
import type { Proposals } from "../replication/proposals.ts";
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
/** History never gets more of the disk space that is left, so that writes continue meanwhile. */
const MAX_DISK_SHARE = 0.75;
/**
 * A record can take this multiple of its size in pages.
 * @fixed It follows from bbolt's page layout.
 */
const PAGE_FACTOR = 2;
/**
 * The bounds of the space that puts must leave in the database, for the pages that deletes and
 * compactions rewrite. Within them, it is a page for each record of history.
 */
const MIN_COMMIT_RESERVE_BYTES = 64 << 10;
const MAX_COMMIT_RESERVE_BYTES = 4 << 20;
/**
 * A leaf grows beyond a page to hold up to this many records.
 * @fixed It follows from bbolt's rule for splitting leaves.
 */
const LARGE_LEAF_RECORDS = 4;
/** The fraction of a segment that puts must leave in the WAL, for about 10,000 deletes. */
const LOG_RESERVE_RATIO = 1 / 64;
/** How long a write may wait for space. etcdctl times out after five seconds. */
export const MAX_SPACE_WAIT_MS = 3000;

export const diskFull: RpcError = new RpcError(
  Code.ResourceExhausted,
  "etcdserver: no space left on device: free up disk space, or delete keys",
);

/** Why a write cannot be proposed now. It fails with `error` once it has waited `maxWaitMs`. */
export interface Shortage {
  readonly error: RpcError;
  readonly maxWaitMs: number;
}

const DISK_SHORTAGE: Shortage = { error: diskFull, maxWaitMs: MAX_SPACE_WAIT_MS };

export interface HistoryBudget {
  readonly kind: "quota" | "disk" | "file" | "memory";
  /** Positive. Infinity if nothing limits history. */
  readonly maxBytes: number;
}

/** What a disk, or the disks of a quorum, can take. */
interface DiskCapacity {
  /** The budget for history. It is positive. */
  readonly historyBytes: number;
  /** The size of the writes that still fit. It can be negative. */
  readonly headroomBytes: number;
}

const UNLIMITED: DiskCapacity = { historyBytes: Infinity, headroomBytes: Infinity };

/** What the peers have reported about their space. Implemented by cluster/peer-status.ts. */
export interface PeerSpace {
  readonly anyPeerCountsFile: boolean;
  bestQuorumValue(own: number, readValue: (report: MemberReport) => number): number;
}

interface SpaceBudgetDeps {
  readonly options: Pick<MemberOptions, "electionMs" | "walSegmentBytes">;
  readonly state: Pick<State, "compaction" | "mvcc" | "quota">;
  readonly backend: Backend;
  readonly wal: Pick<Wal, "segments" | "reservedBytes">;
  readonly disk: Pick<Disk, "freeBytes">;
  readonly dataDir: Pick<DataDir, "snapDirectory" | "walDirectory">;
  readonly memory: Pick<
    MemoryAdmission,
    "maxHistoryBytes" | "isHigh" | "isReclaiming" | "checkGrowth"
  >;
  readonly proposals: Pick<Proposals, "pendingBytes">;
  readonly peerStatus: PeerSpace;
}

export class SpaceBudget {
  /**
   * True if the file's free pages do harm: etcd counts them, or the disk has no space for the WAL
   * and a second database. A snapshot includes them, and peers tend to have disks of the same size.
   */
  mustShrink = false;
  /** False if the disk is so full that the commit of a compaction could make the member exit. */
  canCompact = true;
  readonly #deps: SpaceBudgetDeps;
  readonly #segmentBytes: number;
  /** The disk space that live data and the WAL leave. */
  #usableDiskBytes = Number.POSITIVE_INFINITY;
  /** How large the pages in use can get. */
  #maxFileBytes = Number.POSITIVE_INFINITY;
  #ownDisk = UNLIMITED;
  #quorumDisk = UNLIMITED;
  /** The reserve for commits, when the disk last had space for all of it. */
  #keptReserveBytes = Number.POSITIVE_INFINITY;
  /** `Backend.writtenBytes` at the last measurement. */
  #measuredAtBytes = 0;
  #fileBudgetBytes = Number.POSITIVE_INFINITY;
  #extension: { readonly compactRevision: number; readonly bytes: number } | undefined;

  constructor(deps: SpaceBudgetDeps) {
    this.#deps = deps;
    this.#segmentBytes = deps.options.walSegmentBytes ?? SEGMENT_BYTES;
  }

  /** Updates everything that depends on pages or on the disk. It makes four system calls. */
  measure(): void {
    const { state, backend, wal, disk, dataDir, peerStatus } = this.#deps;
    const { historyBytes } = state.mvcc.spaceUsage;
    const { quotaBytes, countsFile } = state.quota;
    const segmentBytes = this.#segmentBytes;
    const freeBytes = disk.freeBytes(dataDir.snapDirectory, /* usesRootReserve */ true);
    const walFreeBytes = disk.freeBytes(dataDir.walDirectory, /* usesRootReserve */ true);
    const hasSeparateWal = Math.abs(walFreeBytes - freeBytes) > segmentBytes;
    const missingSegments = hasSeparateWal ? 0 : PEAK_WAL_SEGMENTS - wal.segments.length;
    const reservedBytes = Math.max(1, missingSegments) * segmentBytes;
    // History that fills its pages poorly inflates this value, which tightens the budgets.
    const nonHistoryBytes = backend.sizeInUseBytes + backend.uncommittedBytes - historyBytes;
    // Counting the scattered pages takes time, and they matter only if the file cannot grow.
    const scatteredBytes = freeBytes < reservedBytes ? backend.scatteredBytes : 0;
    this.#maxFileBytes = backend.allocatedBytes + freeBytes - backend.pinnedBytes - scatteredBytes;
    this.#usableDiskBytes = this.#maxFileBytes - nonHistoryBytes - reservedBytes;
    this.#measureCapacity(wal.reservedBytes + walFreeBytes);

    const isFileCounted = countsFile || peerStatus.anyPeerCountsFile;
    this.#fileBudgetBytes = isFileCounted
      ? this.#withMinimum(GUARANTEED_QUOTA_RATIO * quotaBytes - nonHistoryBytes)
      : Number.POSITIVE_INFINITY;
    this.mustShrink =
      freeBytes < reservedBytes + backend.sizeBytes ||
      (isFileCounted && backend.sizeBytes > quotaBytes);
  }

  /** `logBytes` is how much the WAL can still take. */
  #measureCapacity(logBytes: number): void {
    const { state, backend, peerStatus } = this.#deps;
    const { historyBytes, historyRecords } = state.mvcc.spaceUsage;
    const { sizeInUseBytes, uncommittedBytes } = backend;
    const commitBytes =
      MIN_COMMIT_RESERVE_BYTES +
      Math.min(MAX_COMMIT_RESERVE_BYTES, sizeInUseBytes, DEFAULT_PAGE_SIZE * historyRecords);
    const spareBytes = this.#maxFileBytes - sizeInUseBytes;
    if (spareBytes >= commitBytes) this.#keptReserveBytes = commitBytes;
    // Deletes raise the reserve after puts have stopped, and must still lead to a compaction.
    this.canCompact = spareBytes >= Math.min(commitBytes, this.#keptReserveBytes) / 2;
    const recordBytes = (spareBytes - commitBytes) / PAGE_FACTOR - uncommittedBytes;
    const own = {
      historyBytes: Math.max(
        1,
        Math.min(this.#diskBudgetBytes, MAX_DISK_SHARE * (historyBytes + recordBytes)),
      ),
      headroomBytes: Math.min(recordBytes, logBytes - LOG_RESERVE_RATIO * this.#segmentBytes),
    };
    this.#ownDisk = own;
    this.#measuredAtBytes = backend.writtenBytes;
    this.#quorumDisk = {
      historyBytes: peerStatus.bestQuorumValue(
        own.historyBytes,
        (peer) => peer.diskBudgetBytes || Infinity,
      ),
      headroomBytes: peerStatus.bestQuorumValue(own.headroomBytes, (peer) =>
        peer.diskFull ? 0 : Infinity,
      ),
    };
  }

  report(): Pick<MemberReport, "diskBudgetBytes" | "diskFull"> {
    const { historyBytes, headroomBytes } = this.#ownDisk;
    return {
      diskBudgetBytes: Number.isFinite(historyBytes) ? Math.ceil(historyBytes) : 0,
      diskFull: headroomBytes <= 0,
    };
  }

  /**
   * How many records one commit of a compaction may delete, at least 1. A commit needs new pages
   * for those that it changes, and frees the old ones only afterward.
   */
  get maxDeletionsPerCommit(): number {
    const { sizeInUseBytes, uncommittedBytes } = this.#deps.backend;
    const { historyBytes, historyRecords } = this.#deps.state.mvcc.spaceUsage;
    const spareBytes = this.#maxFileBytes - sizeInUseBytes - PAGE_FACTOR * uncommittedBytes;
    const recordBytes = historyBytes / Math.max(1, historyRecords);
    const leafBytes = DEFAULT_PAGE_SIZE + LARGE_LEAF_RECORDS * recordBytes;
    // A deletion rewrites its leaf, and a neighbor if the two are merged.
    return Math.max(1, Math.floor(spareBytes / (2 * leafBytes)));
  }

  /** True if writes may be waiting for a compaction, or for the next measurement. */
  get isShort(): boolean {
    return this.pressure >= 1 || this.#quorumDisk.headroomBytes < MAX_COMMIT_RESERVE_BYTES;
  }

  /**
   * Returns why memory or the disks cannot take a request now, or undefined if they can. `field` is
   * its field in InternalRaftRequest, and `entryBytes` the size of its log entry.
   */
  shortageFor(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    entryBytes: number,
  ): Shortage | undefined {
    const { state, backend, memory, proposals, options } = this.#deps;
    const error = memory.checkGrowth(field, bytes, start, end);
    if (error !== null && !memory.isReclaiming) return { error, maxWaitMs: 0 };
    if (error !== null && !this.#needsNewRevision)
      return { error: Errors.Timeout, maxWaitMs: requestTimeoutMs(options) };
    const admittedBytes = backend.writtenBytes - this.#measuredAtBytes + proposals.pendingBytes;
    const fits =
      state.quota.countsFile || admittedBytes + entryBytes <= this.#quorumDisk.headroomBytes;
    return fits || requestCostBytes(field, bytes, start, end) === 0 ? undefined : DISK_SHORTAGE;
  }

  /**
   * True if only another write lets compaction continue, because it cannot remove the keys that the
   * current revision has deleted.
   */
  get #needsNewRevision(): boolean {
    const { state, proposals } = this.#deps;
    const { compactRevision, currentRevision } = state.mvcc;
    const isIdle = state.compaction.current === undefined && proposals.pendingBytes === 0;
    return isIdle && compactRevision === currentRevision;
  }

  /**
   * Extends the budgets beyond the current history, until the next compaction. A mass delete turns
   * live data into history without needing much space, and compacting it would make a mistake
   * irreversible. Returns false if the budgets have been extended already.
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
      { kind: "disk", maxBytes: Math.min(this.#diskBudgetBytes, this.#quorumBudgetBytes) },
      { kind: "file", maxBytes: this.#fileBudgetBytes },
      { kind: "memory", maxBytes: this.#memoryBudgetBytes },
    ];
    return budgets.reduce((left, right) => (right.maxBytes < left.maxBytes ? right : left));
  }

  /**
   * History as a multiple of its tightest budget, or 0 if auto-maintenance will not reduce it. It
   * includes the writes that are not applied yet, because each can turn as much into history.
   */
  get pressure(): number {
    const { state, proposals } = this.#deps;
    if (state.quota.countsFile) return 0;
    const maxBytes = Math.min(
      this.#quotaBudgetBytes,
      this.#quorumBudgetBytes,
      this.#fileBudgetBytes,
      this.#memoryBudgetBytes,
    );
    return (state.mvcc.spaceUsage.historyBytes + proposals.pendingBytes) / maxBytes;
  }

  /** The live data below which this member does not need a NOSPACE alarm; 0 if it always does. */
  get disarmBelowBytes(): number {
    const { countsFile, quotaBytes } = this.#deps.state.quota;
    if (countsFile) return 0;
    return Math.min(Math.ceil(GUARANTEED_QUOTA_RATIO * quotaBytes), Number.MAX_SAFE_INTEGER);
  }

  get #quotaBudgetBytes(): number {
    const { state } = this.#deps;
    const leftBytes = state.quota.quotaBytes - state.mvcc.spaceUsage.liveBytes;
    return this.#withMinimum(Math.max(leftBytes, this.#extendedBytes));
  }

  get #diskBudgetBytes(): number {
    // Discarding less than half a segment would not save a disk that something else is filling.
    return Math.max(this.#segmentBytes / 2, this.#usableDiskBytes / 4, this.#extendedDiskBytes);
  }

  get #quorumBudgetBytes(): number {
    return Math.max(this.#quorumDisk.historyBytes, this.#extendedDiskBytes);
  }

  get #extendedDiskBytes(): number {
    return Math.min(this.#extendedBytes, MAX_DISK_SHARE * this.#usableDiskBytes);
  }

  get #extendedBytes(): number {
    const { compactRevision } = this.#deps.state.mvcc;
    return this.#extension?.compactRevision === compactRevision ? this.#extension.bytes : 0;
  }

  /** Converts memory to the size of records, at the ratio that the current history has. */
  get #memoryBudgetBytes(): number {
    const { state, memory } = this.#deps;
    const { historyMemoryBytes, spaceUsage } = state.mvcc;
    if (spaceUsage.historyBytes === 0) return Number.POSITIVE_INFINITY;
    const maxBytes = (spaceUsage.historyBytes * memory.maxHistoryBytes) / historyMemoryBytes;
    return Math.max(maxBytes, memory.isHigh ? 0 : this.#extendedBytes);
  }

  #withMinimum(historyBytes: number): number {
    return Math.max(historyBytes, MIN_HISTORY_RATIO * this.#deps.state.quota.quotaBytes);
  }
}
