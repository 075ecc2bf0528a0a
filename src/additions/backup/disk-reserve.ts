// Keeps backups from using the disk space and the inodes that the WAL and the database need,
// because a member exits if it cannot write them. Every write of a backup file is checked first,
// and fails if it would use the reserve. No backup is deleted to make space: it may be the only
// copy of its data.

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
/** Several times the number of WAL segments, snapshots and local records that a member keeps. */
const RESERVED_INODES = 100;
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
    const { disk, dataDir } = this.#deps;
    const neededBytes = bytes + this.sizeBytes;
    return [dataDir.snapDirectory, dataDir.walDirectory].some(
      (directory) =>
        disk.freeBytes(directory) < neededBytes || disk.freeInodes(directory) < RESERVED_INODES,
    );
  }

  /**
   * Checks that `bytes` fit in `directory`, which must exist, without using the reserve. Returns a
   * function that repeats the check for the bytes that are left to write. That function does not
   * access `directory`, because a network file system that has stopped responding would block it.
   * @throws DiskSpaceError, as does the returned function
   */
  check(directory: string, what: string, bytes: number): (leftBytes: number) => void {
    const { disk, dataDir } = this.#deps;
    const freeBytes = disk.freeBytes(directory);
    // Find out whether `directory` shares its space with the database or the WAL. Device numbers
    // would not show that, because ZFS datasets and Btrfs subvolumes share space. Instead, compare
    // its free space with that of each of the member's disks:
    // - If it has more, it is on another disk, and the reserve does not apply.
    // - If it has about the same, the disk is shared, and must fit the backup and the reserve.
    // - If it has less, it is on another disk or has a quota. Only the reserve must then be free.
    const candidates = [dataDir.snapDirectory, dataDir.walDirectory].flatMap((path) => {
      const memberFreeBytes = disk.freeBytes(path);
      if (freeBytes > memberFreeBytes + MEASUREMENT_TOLERANCE_BYTES) return [];
      return { path, isShared: memberFreeBytes <= freeBytes + MEASUREMENT_TOLERANCE_BYTES };
    });
    const checkReserve = (subject: string, leftBytes: number): void => {
      for (const { path, isShared } of candidates) {
        const memberFreeBytes = disk.freeBytes(path);
        if (memberFreeBytes >= this.sizeBytes + (isShared ? leftBytes : 0)) continue;
        throw new DiskSpaceError(
          `not enough disk space for ${subject}: it needs ${humanSize(leftBytes)} plus ` +
            `${humanSize(this.sizeBytes)} reserved for the WAL and the database, ` +
            `but only ${humanSize(memberFreeBytes)} is free in ${isShared ? directory : path}`,
        );
      }
    };
    checkReserve(what, bytes);
    for (const { path } of candidates) {
      const freeInodes = disk.freeInodes(path);
      if (freeInodes >= RESERVED_INODES) continue;
      throw new DiskSpaceError(
        `not enough inodes for ${what}: ${RESERVED_INODES} are reserved for the WAL and the ` +
          `database, but only ${freeInodes} are free in ${path}`,
      );
    }
    checkDiskSpace(disk, directory, what, bytes, /* reservedBytes */ 0);
    return (leftBytes) => checkReserve(`the rest of ${what}`, leftBytes);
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
}
