// Keeps a member's data from before `etcdutl recover`, as a directory that can take the place of
// `member/`. It includes the WAL even if the member has a --wal-dir.

import { type Disk, fileSizeBytes } from "../io/io.ts";
import type { Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import { type DataDirOptions, memberPaths } from "../storage/data-dir.ts";
import { checkDiskSpace } from "../storage/disk-space.ts";
import { copyFile } from "./scratch.ts";

/** The name identifies the end of the log, so that an intact member is copied only once. */
export function oldDataPath(options: DataDirOptions, term: number, lastIndex: number): string {
  return `${memberPaths(options).member}.before-recovery-${term}-${lastIndex}`;
}

/** Returns the directory that the caller must remove before and after `copyMemberData`. */
export function partialCopyPath(options: DataDirOptions): string {
  return `${memberPaths(options).member}.before-recovery.tmp`;
}

/** Creates `target` atomically and durably, unless it exists. @throws an I/O error */
export function* copyMemberData(
  disk: Disk,
  options: DataDirOptions,
  target: string,
  onProgress: OfflineDeps["onProgress"],
): Task {
  const temporary = partialCopyPath(options);
  const directories = [temporary, `${temporary}/snap`, `${temporary}/wal`];
  if (!disk.exists(target)) {
    const files = listFiles(disk, options);
    const totalBytes = files.reduce((sum, { path }) => sum + fileSizeBytes(disk, path), 0);
    checkDiskSpace(disk, options.dataDir, "the recovery", totalBytes, /* reserved */ 0);
    let doneBytes = 0;
    const onCopied = (bytes: number) =>
      onProgress?.((doneBytes += bytes), totalBytes, "copying the old data");
    for (const directory of directories) disk.makeDirectory(directory);
    for (const { path, name } of files) {
      yield* copyFile(disk, path, `${temporary}/${name}`, { onCopied });
    }
    for (const directory of directories) disk.syncDirectory(directory);
    disk.rename(temporary, target);
  }
  disk.syncDirectory(options.dataDir);
}

/** `name` is the file's path within the copy. */
function listFiles(disk: Disk, options: DataDirOptions): { path: string; name: string }[] {
  const { member, snap, wal } = memberPaths(options);
  const segments = disk.list(wal).filter((name) => /\.(wal|broken)$/.test(name));
  return [
    ...disk.list(member).map((name) => ({ path: `${member}/${name}`, name })),
    ...disk.list(snap).map((name) => ({ path: `${snap}/${name}`, name: `snap/${name}` })),
    ...segments.map((name) => ({ path: `${wal}/${name}`, name: `wal/${name}` })),
  ].filter(({ path, name }) => !name.startsWith("snap/db.tmp.recover") && !disk.isDirectory(path));
}
