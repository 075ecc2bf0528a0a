// Keeps backups from using the disk space that the WAL and the database need, because a member
// exits if it cannot write them. Every write of a backup file is checked first, and fails if it
// would use the reserve. No backup is deleted to make space: it may be the only copy of its data.

import { humanSize } from "../../base/human-size.ts";
import type { Disk } from "../../io/io.ts";
import type { Quota } from "../../state/accounting/quota.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { checkDiskSpace, DiskSpaceError, WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { SEGMENT_BYTES } from "../../storage/wal/segment.ts";

/** The WAL keeps at least the 256 MiB between two Raft snapshots, whatever --max-wals is. */
const MIN_RETAINED_WAL_SEGMENTS = 5;
/** The WAL also has a preallocated segment, and one that awaits the periodic purge. */
const EXTRA_WAL_SEGMENTS = 2;
/** The reserve lets the database double, or grow by this amount if it is smaller. */
const MIN_DATABASE_GROWTH_BYTES = 128 << 20;
/** How much two consecutive measurements of one file system's free space may differ. */
const MEASUREMENT_TOLERANCE_BYTES = 64 << 20;

export interface DiskReserveDeps {
  readonly disk: Disk;
  readonly dataDir: Pick<DataDir, "snapDirectory" | "walDirectory">;
  readonly backend: Pick<Backend, "sizeBytes">;
  readonly maxWals: number;
  readonly quota: Pick<Quota, "quotaBytes">;
}

export class DiskReserve {
  readonly #deps: DiskReserveDeps;

  constructor(deps: DiskReserveDeps) {
    this.#deps = deps;
  }

  /** The space that the WAL and the database may still grow into. */
  get sizeBytes(): number {
    const { backend, maxWals, quota } = this.#deps;
    const maxSegments = Math.max(maxWals, MIN_RETAINED_WAL_SEGMENTS) + EXTRA_WAL_SEGMENTS;
    const walGrowth = (maxSegments - this.#countWalSegments()) * SEGMENT_BYTES;
    const databaseGrowth = Math.min(
      Math.max(backend.sizeBytes, MIN_DATABASE_GROWTH_BYTES),
      quota.quotaBytes - backend.sizeBytes,
    );
    return Math.max(0, walGrowth) + Math.max(0, databaseGrowth) + WAL_RESERVE_BYTES;
  }

  /** Reports whether writing `bytes` to the member's own disks would use the reserve. */
  isAtRisk(bytes: number): boolean {
    return this.#lowFreeBytes(bytes).length > 0;
  }

  /**
   * Checks that `bytes` fit in `directory`, which must exist, without using the reserve.
   * @throws DiskSpaceError
   */
  check(directory: string, what: string, bytes: number): void {
    const { disk } = this.#deps;
    const freeBytes = disk.freeBytes(directory);
    // A directory with more free space than the member's disk must be on another one. Device
    // numbers would not tell, because ZFS datasets and Btrfs subvolumes share their space.
    const mayShareDisk = (memberFreeBytes: number): boolean =>
      freeBytes <= memberFreeBytes + MEASUREMENT_TOLERANCE_BYTES;
    if (this.#lowFreeBytes(bytes).some(mayShareDisk)) {
      throw new DiskSpaceError(
        `not enough disk space for ${what}: it needs ${humanSize(bytes)} plus ` +
          `${humanSize(this.sizeBytes)} reserved for the WAL and the database, ` +
          `but only ${humanSize(freeBytes)} is free in ${directory}`,
      );
    }
    checkDiskSpace(disk, directory, what, bytes, /* reservedBytes */ 0);
  }

  #countWalSegments(): number {
    const { disk, dataDir } = this.#deps;
    try {
      return disk.list(dataDir.walDirectory).length;
    } catch {
      // Assume the largest reserve. The WAL reports its own errors.
      return 0;
    }
  }

  /** Returns the free space of each of the member's disks that cannot spare `bytes`. */
  #lowFreeBytes(bytes: number): number[] {
    const { disk, dataDir } = this.#deps;
    const neededBytes = bytes + this.sizeBytes;
    return [dataDir.snapDirectory, dataDir.walDirectory]
      .map((directory) => disk.freeBytes(directory))
      .filter((freeBytes) => freeBytes < neededBytes);
  }
}
