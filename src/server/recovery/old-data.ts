// Keeps a member's data from before `etcdutl recover`, as a directory that can take the place of
// `member/`. It includes the WAL even if the member has a --wal-dir.

import { type Disk, fileSizeBytes, removeQuietly } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { copyFile } from "./rebuild/scratch.ts";

/** Matches the name of a copy in the data directory. */
export const OLD_DATA_NAME: RegExp = /^member\.before-recovery-\d+-\d+$/;

/** The name identifies the end of the log, so that a repeated recovery makes no second copy. */
export function oldDataPath(options: DataDirOptions, term: number, lastIndex: number): string {
  return `${memberPaths(options).member}.before-recovery-${term}-${lastIndex}`;
}

/** Returns the directory that an interrupted `copyMemberData` leaves behind. */
export function partialCopyPath(options: DataDirOptions): string {
  return `${memberPaths(options).member}.before-recovery.tmp`;
}

/** Returns an upper bound of the space that `copyMemberData` needs. */
export function memberDataBytes(disk: Disk, options: DataDirOptions): number {
  return listFiles(disk, options).reduce((sum, { path }) => sum + fileSizeBytes(disk, path), 0);
}

/** Creates `target` atomically and durably, unless it exists. @throws an I/O error */
export function* copyMemberData(
  disk: Disk,
  options: DataDirOptions,
  target: string,
  onCopied: (bytes: number) => void,
): Task {
  const temporary = partialCopyPath(options);
  const directories = [temporary, `${temporary}/snap`, `${temporary}/wal`];
  try {
    disk.remove(temporary);
    if (!disk.exists(target)) {
      for (const directory of directories) disk.makeDirectory(directory);
      for (const { path, name } of listFiles(disk, options)) {
        yield* copyFile(disk, path, `${temporary}/${name}`, { onCopied });
      }
      for (const directory of directories) disk.syncDirectory(directory);
      disk.rename(temporary, target);
    }
    disk.syncDirectory(options.dataDir);
  } catch (error) {
    removeQuietly(disk, temporary);
    throw error;
  }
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
