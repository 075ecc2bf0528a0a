// Sets aside the data of a member that auto-join has evicted, so that the member can join again.
// The data is renamed and never deleted:
//
//   <data-dir>/member   ─►  <data-dir>/member.evicted-N
//   <wal-dir>/*.wal     ─►  <wal-dir>/member.evicted-N/    (--wal-dir may be a mount point)
//
// The running member only writes the target's name to member/quorate-evicted. The next startup does
// the renaming, which it can therefore resume after a crash.

import { maxOf } from "../../base/lists.ts";
import { type Disk, readSmallFile, replaceSmallFile } from "../../io/io.ts";
import { type DataDirOptions, makeDirectoryDurably, memberPaths } from "../../storage/data-dir.ts";
import { checkUnlocked } from "../../storage/store.ts";

const MARKER_NAME = "quorate-evicted";
/** Matches the name of a directory that was set aside. */
export const EVICTED_NAME: RegExp = /^member\.evicted-\d+$/;

export class EvictedData {
  readonly #disk: Disk;
  readonly #options: DataDirOptions;
  readonly #markerPath: string;

  constructor(disk: Disk, options: DataDirOptions) {
    this.#disk = disk;
    this.#options = options;
    this.#markerPath = `${memberPaths(options).member}/${MARKER_NAME}`;
  }

  /** Returns the paths of the directories that were set aside. */
  list(): string[] {
    const { dataDir, walDir } = this.#options;
    return [...new Set([dataDir, walDir ?? dataDir])]
      .filter((parent) => this.#disk.exists(parent))
      .flatMap((parent) =>
        this.#disk
          .list(parent)
          .filter((name) => EVICTED_NAME.test(name))
          .map((name) => `${parent}/${name}`),
      );
  }

  /**
   * Durably decides that the next startup sets the data aside.
   * @throws Error if the disk has no room for a second copy of the data
   */
  mark(): void {
    const { member, wal } = memberPaths(this.#options);
    for (const directory of [member, wal]) {
      const neededBytes = this.#sizeBytes(directory);
      const freeBytes = this.#disk.freeBytes(directory);
      if (freeBytes >= neededBytes) continue;
      throw new Error(
        `a second copy of ${directory} needs ${neededBytes} bytes, but only ${freeBytes} are ` +
          `free; free some space, or stop this member and remove ${this.#options.dataDir}`,
      );
    }
    const numbers = this.list().map((path) => Number(path.split("-").at(-1)));
    replaceSmallFile(this.#disk, this.#markerPath, `member.evicted-${maxOf(numbers, 0) + 1}`);
  }

  /** Withdraws `mark`, because the operator has decided to use the data. */
  unmark(): void {
    if (!this.#disk.exists(this.#markerPath)) return;
    this.#disk.remove(this.#markerPath);
    this.#disk.syncDirectory(memberPaths(this.#options).member);
  }

  /**
   * Sets the data aside if `mark` was called, and returns its new path.
   * @throws Error if another process uses the directory, or it cannot be renamed
   */
  setAsideIfMarked(): string | undefined {
    const disk = this.#disk;
    if (!disk.exists(this.#markerPath)) return undefined;
    const name = readSmallFile(disk, this.#markerPath);
    // If the marker is corrupted, the member starts with its data and learns of its eviction again.
    if (!EVICTED_NAME.test(name)) return undefined;
    const { dataDir, walDir } = this.#options;
    const { member, database } = memberPaths(this.#options);
    checkUnlocked(disk, database);
    if (walDir !== undefined) this.#moveSegments(walDir, `${walDir}/${name}`);
    const target = `${dataDir}/${name}`;
    disk.rename(member, target);
    disk.syncDirectory(dataDir);
    disk.remove(`${target}/${MARKER_NAME}`);
    return target;
  }

  #moveSegments(walDir: string, target: string): void {
    const disk = this.#disk;
    makeDirectoryDurably(disk, target);
    for (const name of disk.list(walDir)) {
      if (name.endsWith(".wal")) disk.rename(`${walDir}/${name}`, `${target}/${name}`);
    }
    disk.syncDirectory(target);
    disk.syncDirectory(walDir);
  }

  /** Returns the size of a file or tree, without the data that was set aside earlier. */
  #sizeBytes(path: string): number {
    const disk = this.#disk;
    if (disk.isDirectory(path)) {
      return disk
        .list(path)
        .filter((name) => !EVICTED_NAME.test(name) && name !== "lost+found")
        .reduce((sum, name) => sum + this.#sizeBytes(`${path}/${name}`), 0);
    }
    const file = disk.open(path, { mode: "read" });
    try {
      return file.sizeBytes();
    } finally {
      file.close();
    }
  }
}
