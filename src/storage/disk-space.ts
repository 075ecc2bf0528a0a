// Checks for free disk space before a large copy. If the copy filled the disk, the next WAL write
// would fail and the member would exit.

import { humanSize } from "../base/human-size.ts";
import type { Disk } from "../io/io.ts";

/** Space reserved for the WAL, which may allocate a new segment at any time. */
export const WAL_RESERVE_BYTES: number = 64 << 20;

export class DiskSpaceError extends Error {
  override name = "DiskSpaceError";
}

/**
 * Checks that the file system of `directory` has `bytes` plus `reservedBytes` free. `what`
 * describes the copy in the error message.
 * @throws DiskSpaceError
 */
export function checkDiskSpace(
  disk: Disk,
  directory: string,
  what: string,
  bytes: number,
  reservedBytes: number,
): void {
  const freeBytes = disk.freeBytes(directory);
  if (bytes + reservedBytes <= freeBytes) return;
  const reserved =
    reservedBytes === 0 ? "" : ` plus ${humanSize(reservedBytes)} reserved for the WAL`;
  throw new DiskSpaceError(
    `not enough disk space for ${what}: it needs ${humanSize(bytes)}${reserved}, ` +
      `but only ${humanSize(freeBytes)} is free in ${directory}`,
  );
}
