import type { CorruptionError } from "../base/corruption-error.ts";
import type { Logger } from "../base/log.ts";
import { exponentialBounds, Gauge, Histogram } from "../base/metrics.ts";
import type { Clock, Disk } from "../io/io.ts";

export interface BackendOptions {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly log: Logger;
  /** The path of the database file. Temporary copies are created in the same directory. */
  readonly path: string;
  /** The commit interval: the time from a batch's first change until it is committed. */
  readonly batchIntervalMs: number;
  /**
   * A longer commit interval for small batches that keep changing. Deferring their commit is safe
   * because the WAL has the changes. It is worthwhile because one commit costs the same as 20 puts.
   * Default: `batchIntervalMs`.
   */
  readonly smallBatchIntervalMs?: number | undefined;
  /** The number of changes that triggers a commit immediately. */
  readonly batchLimit: number;
  /**
   * Once the uncommitted batch reaches this size, the backend reports overload, which slows writes
   * down. Default: as with unlimited memory.
   */
  readonly overloadBytes?: number | undefined;
  /** Makes each commit refill the file's reserve (see `MIN_RESERVE_BYTES`). Default: false. */
  readonly keepsReserve?: boolean | undefined;
  /**
   * If the file has no stored freelist, a scan rebuilds it. For a file of at least this size, the
   * freelist scan runs in the background. See `StoreOptions` in store.ts.
   */
  readonly backgroundScanMinBytes?: number | undefined;
  /**
   * The maximum time that `Backend.open` waits for the freelist scan. After that time, the scan
   * continues in the background. `open` waits only if the file does not record its free page count.
   * Default: no limit.
   */
  readonly freelistScanWaitMs?: number | undefined;
  /**
   * Called after a failed write or sync. The state of the disk is unknown, so the process must
   * exit.
   */
  readonly onFatal: (error: Error) => void;
  /**
   * Called when a read, a commit or a verification finds corruption, possibly more than once. A
   * read that finds corruption also throws the error. If this callback is omitted, corruption in a
   * commit is passed to `onFatal`.
   */
  readonly onCorruption?: ((error: CorruptionError) => void) | undefined;
}

/** 1 ms to 8 s, the same buckets as etcd. */
const COMMIT_BOUNDS = exponentialBounds(0.001, 2, 14);

export class BackendMetrics {
  /** `etcd_disk_backend_commit_duration_seconds`. */
  readonly commitSeconds: Histogram = new Histogram(COMMIT_BOUNDS);
  /** `etcd_debugging_disk_backend_commit_rebalance_duration_seconds`. */
  readonly rebalanceSeconds: Histogram = new Histogram(COMMIT_BOUNDS);
  /** `etcd_debugging_disk_backend_commit_spill_duration_seconds`. */
  readonly spillSeconds: Histogram = new Histogram(COMMIT_BOUNDS);
  /** `etcd_debugging_disk_backend_commit_write_duration_seconds`. */
  readonly writeSeconds: Histogram = new Histogram(COMMIT_BOUNDS);
  /** `etcd_disk_backend_snapshot_duration_seconds`: how long a snapshot was open. */
  readonly snapshotSeconds: Histogram = new Histogram(exponentialBounds(0.01, 2, 17));
  /** `etcd_disk_backend_defrag_duration_seconds`. */
  readonly defragSeconds: Histogram = new Histogram(exponentialBounds(0.1, 2, 13));
  /** `etcd_disk_defrag_inflight`. */
  readonly defragInflight: Gauge = new Gauge();
}
