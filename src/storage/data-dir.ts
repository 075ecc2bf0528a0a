// The data directory of a member, with etcd's layout:
//
//   <data-dir>/member/snap/db                      the database
//                         /db.corrupted            the database of a quarantined member
//                         /db.corrupted.old        the same file, after the repair
//                         /<term>-<index>.snap     Raft snapshots (membership only, no keys)
//                         /<index>.snap.db         databases received from a leader
//                    /quorate-*                    Quorate's own files (local-records.ts)
//                    /wal/<seq>-<index>.wal        the write-ahead log, or in --wal-dir
//
// Directories have mode 0700. Startup removes temporary files (tmp…, db.tmp…) but keeps `.broken`
// files, which are unreadable `.snap` files that were renamed.

import { dirname } from "node:path/posix";
import { isPermissionError } from "../base/file-error.ts";
import type { Steps } from "../base/job.ts";
import type { Logger } from "../base/log.ts";
import type { Disk, Done } from "../io/io.ts";
import { LocalRecords } from "./local-records.ts";
import {
  findBrokenSnapshots,
  type LogSnapshot,
  purgeSnapshots,
  removeReceivedDbsBefore,
  snapshotDbFileName,
  writeSnapshot,
} from "./snapshot/snapshots.ts";
import type { V2Membership } from "./snapshot/v2-store.ts";
import { checkUnlocked } from "./store.ts";
import { hasWal } from "./wal/segment.ts";

/** Matches the name of the copy that `etcdutl recover` leaves in the data directory. */
export const OLD_DATA_NAME: RegExp = /^member\.before-recovery-\d+-\d+$/;

export interface DataDirOptions {
  readonly dataDir: string;
  /** Undefined means `<dataDir>/member/wal`. */
  readonly walDir: string | undefined;
}

export function memberPaths({ dataDir, walDir }: DataDirOptions): {
  member: string;
  snap: string;
  database: string;
  corrupted: string;
  replaced: string;
  wal: string;
} {
  const member = `${dataDir}/member`;
  return {
    member,
    snap: `${member}/snap`,
    database: `${member}/snap/db`,
    corrupted: `${member}/snap/db.corrupted`,
    replaced: `${member}/snap/db.corrupted.old`,
    wal: walDir ?? `${member}/wal`,
  };
}

/** Returns the local records of a data directory that has not been opened. */
export function localRecordsOf(disk: Disk, options: DataDirOptions): LocalRecords {
  return new LocalRecords(disk, memberPaths(options).member);
}

export class DataDir {
  readonly records: LocalRecords;
  readonly snapDirectory: string;
  readonly databasePath: string;
  readonly corruptedPath: string;
  readonly replacedPath: string;
  readonly walDirectory: string;
  /** True when this member has run before. */
  readonly hasWal: boolean;
  /** True if the database file existed when the directory was opened. */
  readonly hadDatabase: boolean;
  readonly #disk: Disk;
  readonly #log: Logger;

  /**
   * @throws Error if the directory is locked by another process, or cannot be created or written
   */
  static open(disk: Disk, log: Logger, options: DataDirOptions): DataDir {
    const { snap, database } = memberPaths(options);
    // Check the lock first, so that an accidental second instance does not delete files in use.
    checkUnlocked(disk, database);
    try {
      makeDirectoryDurably(disk, snap);
      removeTempFiles(disk, log, snap);
    } catch (error) {
      const reason = (error as Error).message;
      throw new Error(`cannot access data directory: ${reason}`, { cause: error });
    }
    return new DataDir(disk, log, options);
  }

  private constructor(disk: Disk, log: Logger, options: DataDirOptions) {
    const { snap, database, corrupted, replaced, wal } = memberPaths(options);
    this.#disk = disk;
    this.#log = log;
    this.records = localRecordsOf(disk, options);
    this.snapDirectory = snap;
    this.databasePath = database;
    this.corruptedPath = corrupted;
    this.replacedPath = replaced;
    this.walDirectory = wal;
    this.hasWal = hasWal(disk, wal);
    this.hadDatabase = disk.exists(database);
  }

  /** True after `quarantineDatabase`, until the database has been replaced. */
  get isQuarantined(): boolean {
    const disk = this.#disk;
    return this.hasWal && !disk.exists(this.databasePath) && disk.exists(this.corruptedPath);
  }

  /** Durably renames the database to db.corrupted, and deletes the file of an earlier repair. */
  quarantineDatabase(problem: string): void {
    this.#log.error("database is corrupted; quarantining this member", {
      path: this.databasePath,
      "moved-to": this.corruptedPath,
      error: problem,
    });
    const disk = this.#disk;
    if (disk.exists(this.databasePath)) {
      disk.rename(this.databasePath, this.corruptedPath);
      disk.remove(this.replacedPath);
    }
    // An empty file stands in for a missing database, because the name marks the quarantine.
    if (!disk.exists(this.corruptedPath)) disk.open(this.corruptedPath, { mode: "create" }).close();
    this.#disk.syncDirectory(this.snapDirectory);
  }

  /** Renames db.corrupted after a repair, so that it is not mistaken for the latest database. */
  retireCorruptedDatabase(): void {
    if (!this.#disk.exists(this.corruptedPath)) return;
    this.#disk.rename(this.corruptedPath, this.replacedPath);
    this.#disk.syncDirectory(this.snapDirectory);
  }

  saveSnapshot(snapshot: LogSnapshot, membership: V2Membership | Uint8Array, done: Done): void {
    writeSnapshot(this.#disk, this.snapDirectory, snapshot, membership, done);
  }

  /** Logs the corrupted `.snap` files. Returns how many it has renamed to `.broken`. */
  checkSnapshots({ renames }: { readonly renames: boolean }): number {
    const errors = findBrokenSnapshots(this.#disk, this.snapDirectory);
    for (const error of errors) {
      const { path } = error;
      this.#log.warn("failed to read a snap file", { path, error });
      if (!renames) continue;
      this.#disk.rename(path, `${path}.broken`);
      this.#log.warn("renamed to a broken snap file", { path: `${path}.broken` });
    }
    return renames ? errors.length : 0;
  }

  /** Deletes old snapshot files. Throws at the first failure. */
  purgeSnapshots(maxCount: number): Steps {
    return purgeSnapshots(this.#disk, this.#log, this.snapDirectory, maxCount);
  }

  /** Returns the path for the database that accompanies the leader's snapshot at `index`. */
  receivedDatabasePath(index: number): string {
    return `${this.snapDirectory}/${snapshotDbFileName(index)}`;
  }

  /**
   * Replaces the database, which must be closed, with the database received for `index`. This
   * ends a quarantine.
   * @returns false if there is no received database for that index
   */
  useReceivedDatabase(index: number): boolean {
    const path = this.receivedDatabasePath(index);
    if (!this.#disk.exists(path)) return false;
    if (this.isQuarantined) this.records.reset("database");
    this.#disk.rename(path, this.databasePath);
    this.#disk.syncDirectory(this.snapDirectory);
    return true;
  }

  removeReceivedDbsBefore(index: number): void {
    removeReceivedDbsBefore(this.#disk, this.#log, this.snapDirectory, index);
  }
}

/** Creates a directory and its parents so that they survive a crash. */
export function makeDirectoryDurably(disk: Disk, path: string): void {
  const created: string[] = [];
  for (let at = path; !disk.exists(at) && at !== dirname(at); at = dirname(at)) created.push(at);
  disk.makeDirectory(path);
  for (const directory of created.reverse()) disk.syncDirectory(dirname(directory));
}

function removeTempFiles(disk: Disk, log: Logger, snap: string): void {
  for (const name of disk.list(snap)) {
    if (!name.startsWith("tmp") && !name.startsWith("db.tmp")) continue;
    const path = `${snap}/${name}`;
    try {
      disk.remove(path);
      log.info("removed temp file", { path });
    } catch (error) {
      // Another user's directory is not one of ours, and does no harm.
      if (!isPermissionError(error)) throw error;
      log.warn("failed to remove temp file", { path, error });
    }
  }
}

/** The probe file name that etcd uses. */
const PROBE_NAME = ".touch";

/**
 * Checks that the member can create files in all its directories that exist. Failing at startup is
 * better than failing days later, when the next WAL segment is needed.
 * @throws Error with etcd's message
 */
export function checkWritable(disk: Disk, options: DataDirOptions): void {
  const { member, snap, wal } = memberPaths(options);
  probe(disk, options.dataDir, "cannot access data directory");
  probe(disk, member, "cannot access member directory");
  probe(disk, snap, "failed to create snapshot directory");
  probe(disk, wal, "cannot write to WAL directory");
}

function probe(disk: Disk, directory: string, errorPrefix: string): void {
  if (!disk.exists(directory)) return;
  const path = `${directory}/${PROBE_NAME}`;
  try {
    // A process that was killed during the probe may have left the file behind.
    if (disk.exists(path)) disk.remove(path);
    disk.open(path, { mode: "create" }).close();
    disk.remove(path);
  } catch (error) {
    const reason = (error as Error).message;
    throw new Error(`${errorPrefix}: ${reason}`, { cause: error });
  }
}
