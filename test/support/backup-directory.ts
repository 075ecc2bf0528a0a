// Reads a member's `--backup-dir` with the server's own parser, so that tests and benchmarks keep
// finding the backups when their names change.

import { readdirSync } from "node:fs";
import { type BackupFile, parseBackupName } from "../../src/additions/backup/backup-files.ts";

/** Returns the completed full backups of all clusters and members in a directory. */
export function listBackups(directory: string): BackupFile[] {
  return readdirSync(directory).flatMap((name) => {
    const [clusterId, memberId] = name.split("-");
    return parseBackupName(`${clusterId}-${memberId}-`, name) ?? [];
  });
}
