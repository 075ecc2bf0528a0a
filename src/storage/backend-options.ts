import type { CorruptionError } from "../base/corruption-error.ts";
import type { Logger } from "../base/log.ts";
import { exponentialBounds, Gauge, Histogram } from "../base/metrics.ts";
import type { Clock, Disk } from "../io/io.ts";

export interface BackendOptions {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly log: Logger;
  /** Path of the database. Temporary copies lie beside it. */
  readonly path: string;
  /** Changes are committed after this time at the latest … */
  readonly batchIntervalMs: number;
  /**
   * … but a few small ones may wait this long: the log has them, and a commit costs as much as
   * twenty puts. If left out: `batchIntervalMs`.
   */
  readonly calmIntervalMs?: number | undefined;
  /** … or when there are this many. */
  readonly batchLimit: number;
  /** How large the open batch may become during a commit. If left out: `OVERLOAD_BYTES`. */
  readonly overloadBytes?: number | undefined;
  /** See `StoreOptions`. */
  readonly findsFreeBelowBytes?: number | undefined;
  /**
   * How long the opening waits for the free pages of a file that does not tell their number. Then
   * the search goes on while the file is in use. If left out, it waits to the end.
   */
  readonly waitsForFreeMs?: number | undefined;
  /** Called after a failed write or sync: the disk's content is unknown, the process must end. */
  readonly onFatal: (error: Error) => void;
  /**
   * Called when a read, a commit or a verification finds corruption, possibly more than once. A
   * read also throws the error. If left out, corruption in a commit is passed to `onFatal`.
   */
  readonly onCorruption?: ((error: CorruptionError) => void) | undefined;
}

/** 1 ms to 8 s, as etcd's. */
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
