// Keeps a member's data from before `etcdutl recover`, as a directory that can take the place of
// `member/`. It includes the WAL even if the member has a --wal-dir.

import { type Disk, fileSizeBytes, removeQuietly } from "../../io/io.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";

/** Matches the name of a copy in the data directory. */
export const OLD_DATA_NAME: RegExp = /^member\.before-recovery-\d+-\d+$/;

const CHUNK_BYTES = 1024 * 1024;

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
export function copyMemberData(
  disk: Disk,
  options: DataDirOptions,
  target: string,
  onCopied: (bytes: number) => void,
): void {
  const temporary = partialCopyPath(options);
  const directories = [temporary, `${temporary}/snap`, `${temporary}/wal`];
  try {
    disk.remove(temporary);
    if (!disk.exists(target)) {
      for (const directory of directories) disk.makeDirectory(directory);
      for (const { path, name } of listFiles(disk, options)) {
        copyFile(disk, path, `${temporary}/${name}`, onCopied);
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

/** Leaves holes for zeros, because most of a small member's WAL segment is unused. */
function copyFile(disk: Disk, from: string, to: string, onCopied: (bytes: number) => void): void {
  const source = disk.open(from, { mode: "read" });
  try {
    const target = disk.open(to, { mode: "create" });
    try {
      const sizeBytes = source.sizeBytes();
      const buffer = Buffer.alloc(Math.min(CHUNK_BYTES, sizeBytes));
      const zeros = Buffer.alloc(buffer.length);
      target.truncate(sizeBytes);
      for (let at = 0; at < sizeBytes; at += CHUNK_BYTES) {
        const chunk = buffer.subarray(0, source.read(buffer, at));
        if (!chunk.equals(zeros.subarray(0, chunk.length))) target.writeBlocking(chunk, at);
        onCopied(chunk.length);
      }
      target.syncBlocking();
    } finally {
      target.close();
    }
  } finally {
    source.close();
  }
}
