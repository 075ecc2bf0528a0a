// Records in the data directory which backup was last taken from its database.
//
// The backup destination cannot tell, because a restored, forced or repaired member keeps its IDs,
// and so finds backups under its own prefix that come from another database. A restore loses this
// record, and a repair, --force-new-cluster and an abandoned chain of segments delete it. Without
// the record, the member reports no backup, takes a new one, and starts a new chain of segments.

import { dirname } from "node:path/posix";
import { type Disk, readSmallFile, writeSmallFile } from "../../io/io.ts";
import type { DataDir } from "../../storage/data-dir.ts";

type Directory = Pick<DataDir, "snapDirectory">;

/** Returns the backup's path or URL, or undefined if the record is missing or unreadable. */
export function loadLastBackup(disk: Disk, dataDir: Directory): string | undefined {
  try {
    return readSmallFile(disk, pathOf(dataDir));
  } catch {
    return undefined;
  }
}

/**
 * Replaces the record atomically, because losing it in a crash would leave a gap in the archive.
 * @throws an I/O error
 */
export function saveLastBackup(disk: Disk, dataDir: Directory, backupPath: string): void {
  const path = pathOf(dataDir);
  const temporaryPath = `${path}.tmp`;
  disk.remove(temporaryPath);
  writeSmallFile(disk, temporaryPath, backupPath);
  disk.rename(temporaryPath, path);
  disk.syncDirectory(dirname(path));
}

/** Durably deletes the record. @throws an I/O error */
export function forgetLastBackup(disk: Disk, dataDir: Directory): void {
  const path = pathOf(dataDir);
  if (!disk.exists(path)) return;
  disk.remove(path);
  disk.syncDirectory(dirname(path));
}

function pathOf({ snapDirectory }: Directory): string {
  return `${dirname(snapDirectory)}/quorate-last-backup`;
}
