// Checks for free disk space before a large copy. If the copy filled the disk, the next WAL write
// would fail and the member would exit.

import { humanSize } from "../base/human-size.ts";
import type { Disk } from "../io/io.ts";

/** Space reserved for the WAL, which may allocate a new segment at any time. */
export const KEPT_FOR_LOG_BYTES: number = 64 << 20;

export class DiskRoomError extends Error {
  override name = "DiskRoomError";
}

/**
 * Checks that the file system of `directory` has `bytes` plus `reservedBytes` free. `what`
 * describes the copy in the error message.
 * @throws DiskSpaceError
 */
export function checkDiskRoom(
  disk: Disk,
  directory: string,
  what: string,
  bytes: number,
  keptBytes: number,
): void {
  const freeBytes = disk.freeBytes(directory);
  if (bytes + keptBytes <= freeBytes) return;
  const kept = keptBytes === 0 ? "" : ` plus ${humanSize(keptBytes)} reserved for the WAL`;
  throw new DiskRoomError(
    `not enough disk space for ${what}: it needs ${humanSize(bytes)}${kept}, ` +
      `but only ${humanSize(freeBytes)} is free in ${directory}`,
  );
}
