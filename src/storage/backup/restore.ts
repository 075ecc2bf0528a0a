// `etcdutl snapshot restore`: creates the data directory for one member of a new cluster from a
// backup. The keys are kept, the membership is replaced, and a new WAL starts with the entries that
// add the members. All members must be restored from the same backup with the same member list.
//
// The files written for a cluster of n members:
//
//   member/snap/db         the backup, with new members, the bumped revision and applied index n
//   member/wal             committed conf changes at indexes 1 … n, and a snapshot record at n
//   member/snap/1-n.snap   the snapshot at term 1 and index n, for etcd 3.6

import { dirname } from "node:path/posix";
import { latin1Bytes } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Disk, Done, File } from "../../io/io.ts";
import { finish, type Task } from "../../io/task.ts";
import { encodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { ConfChangeType, EntryType, encodeConfChange } from "../../wire/generated/messages/raft.ts";
import { Backend } from "../backend.ts";
import { type DataDirOptions, makeDirectoryDurably, memberPaths } from "../data-dir.ts";
import { Bucket, MetaKey, revisionBytes, storedTombstoneSummaryKeys } from "../schema.ts";
import { RESTORED_PERMISSIONS, writeSnapshot } from "../snapshot/snapshots.ts";
import type { V2Membership } from "../snapshot/v2-store.ts";
import type { WalEntry } from "../wal/record.ts";
import { Wal } from "../wal/wal.ts";
import { BackupError, copyBackup, verifyDatabase } from "./backup.ts";
import { addBump, bumpByClock } from "./revision-bump.ts";

/** Directory entries that a file system creates in the root of an empty volume. */
const VOLUME_ENTRIES: ReadonlySet<string> = new Set(["lost+found"]);
/** The first term of the new cluster's log. */
const TERM = 1;
/** Batch limits high enough that all edits go into one commit. */
const BATCH = { batchIntervalMs: 60_000, batchLimit: 1_000_000 };

export interface RestoredMember {
  readonly id: bigint;
  readonly name: string;
  readonly peerUrls: readonly string[];
  /** The member's record as it is written into the log and the database. */
  readonly json: Uint8Array;
}

/** A database file of at least this size may be opened without waiting for the freelist scan. */
const BACKGROUND_SCAN_MIN_BYTES = 64 << 20;

export interface RestoreOptions {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly log: Logger;
  /** The name of the backup, for messages. */
  readonly path: string;
  /** Its uncompressed content. The caller closes this file. */
  readonly source: File;
  readonly dataDir: string;
  readonly walDir: string | undefined;
  readonly skipHashCheck: boolean;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** Sorted by ascending id. */
  readonly members: readonly RestoredMember[];
  /**
   * The amount to add to the backup's latest revision. All revisions before the resulting revision
   * are then compacted. 0 leaves the revision unchanged. "clock" suits only a single member,
   * because each member would get another revision.
   */
  readonly bumpRevision: number | "clock";
  /** Reports the progress of the copy, which dominates the restore time. */
  readonly onCopied?: (bytes: number, totalBytes: number) => void;
}

/**
 * Restores a backup, and cleans up on failure.
 * @throws BackupError, DatabaseCorruptedError, or an I/O error
 */
export function* restoreDataDir(options: RestoreOptions): Task {
  const { disk, dataDir, path, log } = options;
  const paths = memberPaths(options);
  checkRestoreTarget(disk, options);
  const walExists = disk.exists(paths.wal);
  const fields = { path, "wal-dir": paths.wal, "data-dir": dataDir, "snap-dir": paths.snap };
  log.info("restoring snapshot", fields);
  try {
    copyDatabase(options, paths.database);
    yield* finish((done) => editDatabase(options, paths.database, done));
    yield* writeLog(options, paths.wal, paths.snap);
  } catch (error) {
    // The files belong to a member or another restore that has created the database first.
    const { code, path: failedPath } = error as NodeJS.ErrnoException;
    if (code === "EEXIST" && failedPath === paths.database) throw error;
    const walPaths = walExists ? filesIn(disk, paths.wal) : [paths.wal];
    for (const leftover of [paths.member, ...walPaths]) disk.remove(leftover);
    throw error;
  }
  log.info("restored snapshot", fields);
}

function copyDatabase(options: RestoreOptions, target: string): void {
  const { disk, source, path } = options;
  makeDirectoryDurably(disk, dirname(target));
  copyBackup(disk, source, target, options);
  disk.syncDirectory(dirname(target));
  if (!options.skipHashCheck) return;
  // Every plain copy of `db` needs the flag, so it cannot mean that corruption is acceptable.
  const copy = disk.open(target, { mode: "read" });
  try {
    verifyDatabase(copy, path);
  } finally {
    copy.close();
  }
}

/** @throws BackupError unless the data directory and the WAL directory are absent or empty */
export function checkRestoreTarget(disk: Disk, directories: DataDirOptions): void {
  const { dataDir } = directories;
  if (!isAbsentOrEmpty(disk, dataDir))
    throw new BackupError(`data-dir "${dataDir}" not empty or could not be read`);
  const { wal } = memberPaths(directories);
  if (!isAbsentOrEmpty(disk, wal)) throw new BackupError(`wal-dir "${wal}" exists`);
}

/** Reports whether `path` is absent or an empty directory, which may be the root of a volume. */
function isAbsentOrEmpty(disk: Disk, path: string): boolean {
  if (!disk.exists(path)) return true;
  return disk.isDirectory(path) && filesIn(disk, path).length === 0;
}

function filesIn(disk: Disk, directory: string): string[] {
  const names = disk.list(directory).filter((name) => !VOLUME_ENTRIES.has(name));
  return names.map((name) => `${directory}/${name}`);
}

function editDatabase(options: RestoreOptions, path: string, done: Done): void {
  const { disk, clock, log } = options;
  const common = { disk, clock, log, path };
  // Skip the freelist scan for a large file, because it would read the whole file again.
  const tuning = { ...BATCH, backgroundScanMinBytes: BACKGROUND_SCAN_MIN_BYTES };
  const backend = Backend.open({ ...common, ...tuning, onFatal: done });
  try {
    startNewCluster(backend, options);
  } catch (error) {
    backend.freeze();
    backend.close(() => done(error as Error));
    return;
  }
  backend.close(() => done(null));
}

function startNewCluster(backend: Backend, options: RestoreOptions): void {
  const { log, members } = options;
  log.info("Trimming membership information from the backend...");
  for (const bucket of [Bucket.members, Bucket.membersRemoved]) {
    const keys: Uint8Array[] = [];
    backend.forEach(bucket, (key) => {
      keys.push(key.slice());
    });
    for (const key of keys) backend.delete(bucket, key);
  }
  if (options.bumpRevision !== 0) bumpRevision(backend, options);
  for (const { id, json, peerUrls } of members) {
    backend.put(Bucket.members, latin1Bytes(id.toString(16)), json);
    log.info("added member", {
      "cluster-id": options.clusterId.toString(16),
      "local-member-id": "0",
      "added-peer-id": id.toString(16),
      "added-peer-peer-urls": peerUrls,
      "added-peer-is-learner": false,
    });
  }
  backend.resetApplied(members.length, TERM);
  // The new data directory has no index checkpoint (a saved copy of the key index).
  backend.setCheckpointId(0);
}

function bumpRevision(backend: Backend, { clock, log, bumpRevision: bump }: RestoreOptions): void {
  let latest = 0;
  backend.scanRecords(/* fromMain */ 0, /* fromSub */ 0, (main) => {
    latest = main;
    return true;
  });
  const amount = bump === "clock" ? bumpByClock(latest, clock.wallMs()) : bump;
  const revision = addBump(latest, amount);
  log.info("bumping latest revision", {
    "latest-revision": latest,
    "bump-amount": amount,
    "new-latest-revision": revision,
  });
  startAtRevision(backend, log, revision);
}

/**
 * Writes an empty record at `revision`, which must be higher than the current one, and schedules
 * the compaction of everything up to it.
 */
export function startAtRevision(backend: Backend, log: Logger, revision: number): void {
  backend.reserveRecord(revision, /* sub */ 0, /* tombstone */ false, /* valueBytes */ 0);
  log.info("marking revision compacted", { revision });
  backend.put(Bucket.meta, MetaKey.scheduledCompactRev, revisionBytes(revision, 0));
  // Delete these keys, so that the new compact revision is treated as if a client had requested it.
  const summaryKeys = storedTombstoneSummaryKeys((key) => backend.get(Bucket.meta, key));
  for (const key of [MetaKey.clientCompactRev, ...summaryKeys]) backend.delete(Bucket.meta, key);
}

/** Writes the WAL and the `.snap` file. */
function* writeLog(options: RestoreOptions, walDir: string, snapDir: string): Task {
  const { disk, clock, log, members } = options;
  const entries = members.map(({ id, json }, at): WalEntry => {
    const data = encodeConfChange({
      type: ConfChangeType.ConfChangeAddNode,
      nodeId: id,
      context: json,
    });
    return { type: EntryType.EntryConfChange, term: TERM, index: at + 1, data };
  });
  const index = members.length;
  const hardState = { term: TERM, vote: members[0]!.id, commit: index };
  const snapshot = { index, term: TERM, confState: { voters: members.map(({ id }) => id) } };
  const membership: V2Membership = {
    members: members.map(({ id, name, peerUrls }) => {
      return { id, name, peerUrls, isLearner: false, clientUrls: [] };
    }),
    removed: [],
    version: undefined,
  };
  const metadata = encodeMetadata({ nodeID: options.memberId, clusterID: options.clusterId });
  makeDirectoryDurably(disk, dirname(walDir));
  const wal = Wal.create({ disk, clock, log, directory: walDir }, metadata);
  yield* finish((done) => wal.append(entries, hardState, /* mustSync */ true, done));
  yield* finish((done) =>
    writeSnapshot(disk, snapDir, snapshot, membership, done, RESTORED_PERMISSIONS),
  );
  yield* finish((done) => wal.saveSnapshot(snapshot, done));
  wal.close();
}
