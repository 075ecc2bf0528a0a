// Sets aside the data of a member that auto-join has evicted, so that the member can join again.
// The data is renamed and never deleted:
//
//   <data-dir>/member   ─►  <data-dir>/member.evicted-N
//   <wal-dir>/*.wal     ─►  <wal-dir>/member.evicted-N/    (--wal-dir may be a mount point)
//
// The running member only writes the target's name to member/quorate-evicted. The next startup does
// the renaming, which it can therefore resume after a crash.

import { KeyedSet } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import type { Disk } from "../../io/io.ts";
import {
  type DataDirOptions,
  localRecordsOf,
  makeDirectoryDurably,
  memberPaths,
} from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { checkUnlocked } from "../../storage/store.ts";
import { readWalMetadata } from "../../storage/wal/log-summary.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";

/** Matches the name of a directory that was set aside. */
export const EVICTED_NAME: RegExp = /^member\.evicted-\d+$/;

/**
 * A member whose files keep getting damaged needs an operator, before its copies fill the disk.
 * @fixed because the member stays down once it is reached
 */
const MAX_COPIES = 5;

export class EvictedData {
  readonly #disk: Disk;
  readonly #options: DataDirOptions;
  readonly #records: LocalRecords;

  constructor(disk: Disk, options: DataDirOptions) {
    this.#disk = disk;
    this.#options = options;
    this.#records = localRecordsOf(disk, options);
  }

  /** Returns the paths of the directories that were set aside. */
  list(): string[] {
    const { dataDir, walDir } = this.#options;
    return [...new KeyedSet([dataDir, walDir ?? dataDir])]
      .filter((parent) => this.#disk.exists(parent))
      .flatMap((parent) =>
        this.#disk
          .list(parent)
          .filter((name) => EVICTED_NAME.test(name))
          .map((name) => `${parent}/${name}`),
      );
  }

  #numbers(): number[] {
    return this.list().map((path) => Number(path.split("-").at(-1)));
  }

  /** @throws Error if there are too many copies to set damaged data aside again */
  checkCopyLimit(): void {
    const { size } = new Set(this.#numbers());
    if (size < MAX_COPIES) return;
    throw new Error(
      `this member has already set its data aside ${size} times; check its disk and its mounts, ` +
        `and then delete ${this.list().join(", ")}`,
    );
  }

  /**
   * Durably decides that the next startup sets the data of `memberId` aside.
   * @throws Error if the disk has no room for a second copy of the data
   */
  mark(memberId: bigint): void {
    const { member, wal } = memberPaths(this.#options);
    for (const directory of [member, wal].filter((path) => this.#disk.exists(path))) {
      const neededBytes = this.#sizeBytes(directory);
      const freeBytes = this.#disk.freeBytes(directory);
      if (freeBytes >= neededBytes) continue;
      throw new Error(
        `a second copy of ${directory} needs ${neededBytes} bytes, but only ${freeBytes} are ` +
          `free; free some space, or stop this member and remove ${this.#options.dataDir}`,
      );
    }
    const directoryName = `member.evicted-${maxOf(this.#numbers(), 0) + 1}`;
    this.#records.write(Records.evicted, { memberId, directoryName });
  }

  /** Withdraws `mark`, because the operator has decided to use the data. */
  unmark(): void {
    this.#records.remove(Records.evicted);
  }

  /**
   * Sets the data aside if `mark` was called, and returns its new path.
   * @throws Error if another process uses the directory, or it cannot be renamed
   */
  setAsideIfMarked(): string | undefined {
    const disk = this.#disk;
    const eviction = this.#records.read(Records.evicted);
    if (eviction === undefined) return undefined;
    const name = eviction.directoryName;
    const { dataDir, walDir } = this.#options;
    const { member, database } = memberPaths(this.#options);
    checkUnlocked(disk, database);
    if (this.#hasWalOfAnotherMember(eviction.memberId)) {
      this.unmark();
      return undefined;
    }
    if (walDir !== undefined) this.#moveSegments(walDir, `${walDir}/${name}`);
    const target = `${dataDir}/${name}`;
    disk.rename(member, target);
    disk.syncDirectory(dataDir);
    disk.remove(`${target}/${Records.evicted.fileName}`);
    return target;
  }

  /** True if an operator has replaced the data since `mark`, for example with a restored backup. */
  #hasWalOfAnotherMember(memberId: bigint): boolean {
    const { wal } = memberPaths(this.#options);
    const metadata = hasWal(this.#disk, wal) ? readWalMetadata(this.#disk, wal) : undefined;
    return metadata !== undefined && decodeMetadata(metadata).nodeID !== memberId;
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
