// Checks that the disk has room for a large copy before it begins. A copy that fills the disk makes
// the next write of the log fail, and that ends the member.

import { humanSize } from "../base/human-size.ts";
import type { Disk } from "../io/io.ts";

/** A running member may open a new segment of its log at any moment. */
export const KEPT_FOR_LOG_BYTES: number = 64 << 20;

export class DiskRoomError extends Error {
  override name = "DiskRoomError";
}

/**
 * Checks that the disk of `directory` has room for `bytes`, and for `keptBytes` that stay free.
 * `what` names the copy in the error. @throws DiskRoomError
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
  const kept = keptBytes === 0 ? "" : ` and ${humanSize(keptBytes)} are kept free for the log`;
  throw new DiskRoomError(
    `the disk has no room for ${what}: it takes ${humanSize(bytes)}${kept}, ` +
      `but ${humanSize(freeBytes)} are free in ${directory}`,
  );
}
