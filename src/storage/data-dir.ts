// The data directory of a member, with etcd's layout:
//
//   <data-dir>/member/snap/db                      the database
//                         /db.corrupted            the last database found to be corrupted
//                         /<term>-<index>.snap     log snapshots
//                         /<index>.snap.db         databases received from a leader
//                    /wal/<seq>-<index>.wal        the write-ahead log, or in --wal-dir
//
// Directories have mode 0700. A start removes the leftovers of interrupted work (tmp…, db.tmp…) and
// keeps files that were set aside as `.broken`.

import { dirname } from "node:path/posix";
import type { Job } from "../base/job.ts";
import type { Logger } from "../base/log.ts";
import type { Disk, Done } from "../io/io.ts";
import {
  checkSnapshots,
  databaseName,
  type LogSnapshot,
  purgeSnapshots,
  removeDatabasesBefore,
  writeSnapshot,
} from "./snapshot/snapshots.ts";
import type { DumpedMembership } from "./snapshot/v2-store.ts";
import { checkUnlocked } from "./store.ts";
import { hasWal } from "./wal/segment.ts";

export interface DataDirOptions {
  readonly dataDir: string;
  /** Undefined means `<dataDir>/member/wal`. */
  readonly walDir: string | undefined;
}

export function memberPaths({ dataDir, walDir }: DataDirOptions): {
  member: string;
  snap: string;
  database: string;
  wal: string;
} {
  const member = `${dataDir}/member`;
  return {
    member,
    snap: `${member}/snap`,
    database: `${member}/snap/db`,
    wal: walDir ?? `${member}/wal`,
  };
}

export class DataDir {
  readonly snapDirectory: string;
  readonly databasePath: string;
  readonly corruptedPath: string;
  readonly walDirectory: string;
  /** True when this member has run before. */
  readonly hasWal: boolean;
  readonly hadDatabase: boolean;
  readonly #disk: Disk;
  readonly #log: Logger;

  /** @throws Error that says what is in use, or cannot be created or written */
  static open(disk: Disk, log: Logger, options: DataDirOptions): DataDir {
    const { snap, database } = memberPaths(options);
    // Otherwise a second start by mistake would remove files that the running member needs.
    checkUnlocked(disk, database);
    try {
      makeDirectoryDurably(disk, snap);
      removeLeftovers(disk, log, snap);
    } catch (error) {
      const reason = (error as Error).message;
      throw new Error(`cannot access data directory: ${reason}`, { cause: error });
    }
    return new DataDir(disk, log, options);
  }

  private constructor(disk: Disk, log: Logger, options: DataDirOptions) {
    const { snap, database, wal } = memberPaths(options);
    this.#disk = disk;
    this.#log = log;
    this.snapDirectory = snap;
    this.databasePath = database;
    this.corruptedPath = `${database}.corrupted`;
    this.walDirectory = wal;
    this.hasWal = hasWal(disk, wal);
    this.hadDatabase = disk.exists(database);
  }

  /** True from `setDatabaseAside` until there is a database again. */
  get isQuarantined(): boolean {
    const disk = this.#disk;
    return this.hasWal && !disk.exists(this.databasePath) && disk.exists(this.corruptedPath);
  }

  /** Durably renames the database, replacing the one that an earlier call has set aside. */
  setDatabaseAside(): void {
    this.#disk.rename(this.databasePath, this.corruptedPath);
    this.#disk.syncDirectory(this.snapDirectory);
  }

  saveSnapshot(snapshot: LogSnapshot, membership: DumpedMembership | Uint8Array, done: Done): void {
    writeSnapshot(this.#disk, this.snapDirectory, snapshot, membership, done);
  }

  /**
   * @param recorded the snapshots that the log knows of
   * @throws SnapError when one of their files is damaged.
   */
  checkSnapshots(recorded: readonly { readonly index: number; readonly term: number }[]): void {
    checkSnapshots(this.#disk, this.#log, this.snapDirectory, recorded);
  }

  /** Returns a job that removes the files of old snapshots. It ends when one cannot be removed. */
  purgeSnapshots(countMax: number): Job {
    let job: Job | undefined;
    const step = (): boolean => {
      let isDone = true;
      this.#tidy(() => {
        job ??= purgeSnapshots(this.#disk, this.#log, this.snapDirectory, countMax);
        isDone = job.step();
      });
      return isDone;
    };
    return { step };
  }

  /** Returns the path of the database that came, or will come, with the log snapshot at `index`. */
  receivedDatabasePath(index: number): string {
    return `${this.snapDirectory}/${databaseName(index)}`;
  }

  /**
   * Replaces the present database, which must not be open, by the received one. @returns false when
   * none was received for this index
   */
  useReceivedDatabase(index: number): boolean {
    const path = this.receivedDatabasePath(index);
    if (!this.#disk.exists(path)) return false;
    this.#disk.rename(path, this.databasePath);
    this.#disk.syncDirectory(this.snapDirectory);
    return true;
  }

  removeDatabasesBefore(index: number): void {
    this.#tidy(() => removeDatabasesBefore(this.#disk, this.#log, this.snapDirectory, index));
  }

  /**
   * Ignores files that cannot be removed now: nothing reads them, and the next start tries again.
   */
  #tidy(remove: () => void): void {
    try {
      remove();
    } catch (error) {
      this.#log.warn("failed to purge", { path: this.snapDirectory, error });
    }
  }
}

/** Creates a directory and its parents so that they survive a crash. */
export function makeDirectoryDurably(disk: Disk, path: string): void {
  const made: string[] = [];
  for (let at = path; !disk.exists(at) && at !== dirname(at); at = dirname(at)) made.push(at);
  disk.makeDirectory(path);
  for (const directory of made.reverse()) disk.syncDirectory(dirname(directory));
}

function removeLeftovers(disk: Disk, log: Logger, snap: string): void {
  for (const name of disk.list(snap)) {
    if (!name.startsWith("tmp") && !name.startsWith("db.tmp")) continue;
    disk.remove(`${snap}/${name}`);
    log.info("removed temp file", { path: `${snap}/${name}` });
  }
}

// Checks that the member can create files where it will need to. A refusal now is better than a
// failure days later, when the next log segment is needed.

/** The name of the file that etcd tries it with. */
const PROBE_NAME = ".touch";

/** Ignores directories that do not exist. @throws Error with etcd's words */
export function checkWritable(disk: Disk, options: DataDirOptions): void {
  const { member, snap, wal } = memberPaths(options);
  probe(disk, options.dataDir, "cannot access data directory");
  probe(disk, member, "cannot access member directory");
  probe(disk, snap, "failed to create snapshot directory");
  probe(disk, wal, "cannot write to WAL directory");
}

function probe(disk: Disk, directory: string, fault: string): void {
  if (!disk.exists(directory)) return;
  const path = `${directory}/${PROBE_NAME}`;
  try {
    // A start that was killed right here may have left the file.
    if (disk.exists(path)) disk.remove(path);
    disk.open(path, { mode: "create" }).close();
    disk.remove(path);
  } catch (error) {
    const reason = (error as Error).message;
    throw new Error(`${fault}: ${reason}`, { cause: error });
  }
}
