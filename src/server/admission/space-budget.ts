// Measures this member's disk and history for the formulas in budgets.ts, and combines the results
// with what the peers have reported.
//
// One member's disk must neither hold up the others nor cost them their history, which a compaction
// removes on all members. So a member compacts, and delays or rejects writes, only for the disks of
// the best quorum. A member whose disk is full while that quorum has space exits, as in etcd.

import type { Disk } from "../../io/io.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import { requestCostBytes } from "../../state/apply.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { MIN_RESERVE_BYTES } from "../../storage/store.ts";
import { SEGMENT_BYTES } from "../../storage/wal/segment.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import { Errors } from "../../wire/errors.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type MemberOptions, requestTimeoutMs } from "../options.ts";
import type { Proposals } from "../replication/proposals.ts";
import {
  type DiskBudgets,
  diskBudgets,
  type HistoryBudgets,
  haveSeparateSpace,
  historyBudgets,
  maxDeletionsPerCommit,
  mustShrink,
} from "./budgets.ts";
import type { MemoryAdmission } from "./memory-admission.ts";

/** `tryExtend` raises the budgets to this multiple of the current history. */
const EXTENSION_FACTOR = 1.25;
/**
 * The peers' reports decide when to compact. Their budgets change as the WAL grows, so the reports
 * are renewed after this fraction of a segment has been written (16 MB).
 */
const REPORT_SEGMENT_RATIO = 1 / 4;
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

const FULL_DISK: Shortage = { error: diskFull, maxWaitMs: MAX_SPACE_WAIT_MS };

export interface HistoryBudget {
  readonly kind: keyof HistoryBudgets;
  /** Positive. Infinity if nothing limits history. */
  readonly maxBytes: number;
}

const UNMEASURED: DiskBudgets = {
  commitBytes: Infinity,
  headroomBytes: Infinity,
  comfortableHistoryBytes: Infinity,
  maxHistoryBytes: Infinity,
  isTight: false,
  isReserveShort: false,
  isFull: false,
};

/** What the peers have reported about their space. Implemented by cluster/peer-status.ts. */
export interface PeerSpace {
  readonly anyPeerCountsFile: boolean;
  bestQuorumValue(own: number, readValue: (report: MemberReport) => number): number;
  refresh(): void;
}

interface SpaceBudgetDeps {
  readonly options: Pick<
    MemberOptions,
    "autoCompaction" | "electionMs" | "memoryBytes" | "walSegmentBytes"
  >;
  readonly state: Pick<State, "compaction" | "mvcc" | "quota">;
  readonly backend: Backend;
  readonly wal: Pick<Wal, "reservedBytes">;
  readonly disk: Pick<Disk, "freeBytes" | "spacePool">;
  readonly dataDir: Pick<DataDir, "snapDirectory" | "walDirectory">;
  readonly memory: Pick<
    MemoryAdmission,
    "maxHistoryBytes" | "isHigh" | "isReclaiming" | "checkGrowth"
  >;
  readonly proposals: Pick<Proposals, "pendingBytes">;
  readonly peerStatus: PeerSpace;
}

export class SpaceBudget {
  readonly #deps: SpaceBudgetDeps;
  readonly #segmentBytes: number;
  readonly #hasSeparateWal: boolean;
  /** A shortage that auto-maintenance is about to end. The write waits for as long as it may. */
  readonly #temporary: Shortage;
  #disk = UNMEASURED;
  #isFileCounted = false;
  /** The disks of the best quorum, and `Backend.writtenBytes` when they were measured. */
  #quorum = { historyBytes: Infinity, headroomBytes: Infinity, measuredAtBytes: 0 };
  /** `Backend.writtenBytes` when the peers were last asked for their reports. */
  #refreshedAtBytes = 0;
  /** The history above which writes are delayed, as of the last `update`. */
  #delayAboveBytes = Infinity;
  #extension: { readonly compactRevision: number; readonly bytes: number } | undefined;

  constructor(deps: SpaceBudgetDeps) {
    this.#deps = deps;
    this.#segmentBytes = deps.options.walSegmentBytes ?? SEGMENT_BYTES;
    const { disk, dataDir } = deps;
    this.#hasSeparateWal = haveSeparateSpace(
      disk.spacePool(dataDir.walDirectory),
      disk.spacePool(dataDir.snapDirectory),
    );
    this.#temporary = { error: Errors.Timeout, maxWaitMs: requestTimeoutMs(deps.options) };
  }

  /** Measures the disk, with four system calls, and then calls `update`. */
  measure(): void {
    const { state, backend, wal, disk, dataDir, peerStatus } = this.#deps;
    this.#disk = diskBudgets({
      freeBytes: disk.freeBytes(dataDir.snapDirectory, /* usesRootReserve */ true),
      walFreeBytes: disk.freeBytes(dataDir.walDirectory, /* usesRootReserve */ true),
      hasSeparateWal: this.#hasSeparateWal,
      reserveBytes: backend.reserveBytes,
      isRefillRefused: backend.isRefillRefused,
      walReserveBytes: wal.reservedBytes,
      segmentBytes: this.#segmentBytes,
      fileBytes: backend.sizeBytes,
      freePageBytes: backend.sizeBytes - backend.sizeInUseBytes - backend.pinnedBytes,
      uncommittedBytes: backend.uncommittedBytes,
      historyBytes: state.mvcc.spaceUsage.historyBytes,
    });
    this.#isFileCounted = state.quota.countsFile || peerStatus.anyPeerCountsFile;
    this.#quorum = {
      historyBytes: peerStatus.bestQuorumValue(
        this.#budgets.disk,
        (peer) => peer.diskBudgetBytes || Infinity,
      ),
      headroomBytes: peerStatus.bestQuorumValue(this.#disk.headroomBytes, (peer) =>
        peer.diskFull ? 0 : Infinity,
      ),
      measuredAtBytes: backend.writtenBytes,
    };
    this.update();
    this.#refreshReports();
  }

  #refreshReports(): void {
    const { backend, peerStatus } = this.#deps;
    const writtenBytes = backend.writtenBytes - this.#refreshedAtBytes;
    if (writtenBytes < REPORT_SEGMENT_RATIO * this.#segmentBytes) return;
    this.#refreshedAtBytes = backend.writtenBytes;
    peerStatus.refresh();
  }

  /** Updates the budget behind `historyRatio`, which is too much work to do for each request. */
  update(): void {
    const { quota, memory } = this.#budgets;
    const diskBytes = Math.max(this.#quorum.historyBytes, this.#extendedBytes);
    this.#delayAboveBytes = Math.min(quota, memory, diskBytes);
  }

  report(): Pick<MemberReport, "diskBudgetBytes" | "diskFull"> {
    const { disk } = this.#budgets;
    // Peers must not wait for a compaction that this member will not start.
    const isEnforced = Number.isFinite(disk) && !this.#deps.state.quota.countsFile;
    return {
      diskBudgetBytes: isEnforced ? Math.ceil(disk) : 0,
      diskFull: this.#disk.headroomBytes <= 0,
    };
  }

  get tightest(): HistoryBudget {
    const own = this.#budgets;
    const budgets = { ...own, disk: Math.max(own.disk, this.#quorum.historyBytes) };
    const kind = (["quota", "disk", "memory"] as const).reduce((left, right) =>
      budgets[right] < budgets[left] ? right : left,
    );
    return { kind, maxBytes: budgets[kind] };
  }

  /**
   * History as a multiple of its budget, or 0 if auto-maintenance will not reduce it. It includes
   * the writes that are not applied yet, because each can turn as much into history.
   */
  get historyRatio(): number {
    const { state, proposals } = this.#deps;
    if (state.quota.countsFile) return 0;
    return (state.mvcc.spaceUsage.historyBytes + proposals.pendingBytes) / this.#delayAboveBytes;
  }

  /** True if writes may be waiting for a compaction, or for the next measurement. */
  get isShort(): boolean {
    return this.historyRatio >= 1 || this.#headroomBytes < MIN_RESERVE_BYTES / 4;
  }

  get mustShrink(): boolean {
    const { backend, state } = this.#deps;
    const { quotaBytes } = state.quota;
    return mustShrink({
      fileBytes: backend.sizeBytes,
      quotaBytes,
      isDiskTight: this.#disk.isTight,
    });
  }

  get isReserveShort(): boolean {
    return this.#disk.isReserveShort;
  }

  get maxDeletionsPerCommit(): number {
    const { options, state } = this.#deps;
    const { historyBytes, historyRecords } = state.mvcc.spaceUsage;
    return maxDeletionsPerCommit({
      commitBytes: this.#disk.commitBytes,
      memoryLimitBytes: options.memoryBytes ?? Infinity,
      recordBytes: historyBytes / Math.max(1, historyRecords),
    });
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
    const { state, memory } = this.#deps;
    const error = memory.checkGrowth(field, bytes, start, end);
    const shortage = error === null ? undefined : this.#memoryShortage(error);
    if (shortage !== undefined) return shortage;
    if (state.quota.countsFile || entryBytes <= this.#headroomBytes) return undefined;
    return requestCostBytes(field, bytes, start, end) === 0 ? undefined : this.#diskShortage;
  }

  #memoryShortage(error: RpcError): Shortage | undefined {
    if (!this.#deps.memory.isReclaiming) return { error, maxWaitMs: 0 };
    // The write is admitted if the compaction that it would wait for needs a new revision.
    return this.#needsNewRevision ? undefined : this.#temporary;
  }

  /**
   * If the disks have room for a WAL segment's worth of history, a compaction ends the shortage.
   */
  get #diskShortage(): Shortage {
    const isTemporary = this.#quorum.historyBytes >= this.#segmentBytes && !this.#disk.isFull;
    return isTemporary ? this.#temporary : FULL_DISK;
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
    this.update();
    return true;
  }

  /** The live data below which this member does not need a NOSPACE alarm; 0 if it always does. */
  get disarmBelowBytes(): number {
    const { countsFile, quotaBytes } = this.#deps.state.quota;
    if (countsFile) return 0;
    return Math.min(Math.ceil(GUARANTEED_QUOTA_RATIO * quotaBytes), Number.MAX_SAFE_INTEGER);
  }

  get #budgets(): HistoryBudgets {
    const { options, state, backend, memory } = this.#deps;
    return historyBudgets({
      quotaBytes: state.quota.quotaBytes,
      isFileCounted: this.#isFileCounted,
      inUseBytes: backend.sizeInUseBytes + backend.uncommittedBytes,
      historyBytes: state.mvcc.spaceUsage.historyBytes,
      historyMemoryBytes: state.mvcc.historyMemoryBytes,
      maxHistoryMemoryBytes: memory.maxHistoryBytes,
      isMemoryHigh: memory.isHigh,
      disk: this.#disk,
      hasRetention: options.autoCompaction !== undefined,
      extendedBytes: this.#extendedBytes,
    });
  }

  /** What the quorum's disks can take beyond the writes admitted since the measurement. */
  get #headroomBytes(): number {
    const { backend, proposals } = this.#deps;
    const { headroomBytes, measuredAtBytes } = this.#quorum;
    return headroomBytes - (backend.writtenBytes - measuredAtBytes) - proposals.pendingBytes;
  }

  get #extendedBytes(): number {
    const { compactRevision } = this.#deps.state.mvcc;
    return this.#extension?.compactRevision === compactRevision ? this.#extension.bytes : 0;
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
}
