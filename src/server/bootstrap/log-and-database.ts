// Checks that the WAL and the database of a data directory belong to the same member and the same
// history. An operator may have deleted one of them, or replaced it with a copy from another day or
// another member. A member that started anyway would serve wrong data and overwrite correct data.
//
// The invariant is:
//
//   index of the newest snapshot record  ≤  the database's applied index  ≤  last index in the WAL
//
// These checks are cheap enough for every startup. repair/plan.ts explains a failure.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { Steps } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { fileSizeBytes } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { Backend } from "../../storage/backend.ts";
import type { BackendOptions } from "../../storage/backend-options.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { wasLastAppliedByQuorate } from "../../storage/schema.ts";
import { DatabaseCorruptedError, readAppliedIndex } from "../../storage/store.ts";
import type { WalContents, WalSnapshot } from "../../storage/wal/read-log.ts";
import type { WalOptions } from "../../storage/wal/wal.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { EntryType } from "../../wire/generated/messages/raft.ts";
import { MAX_STARTUP_READ_BYTES, type MemberOptions } from "../options.ts";
import { skippingBadBlocks } from "../repair/inspect/damaged-reads.ts";
import { inspect, readCommits } from "../repair/inspect/inspection.ts";
import { findLoss } from "../repair/plan.ts";

type DataPaths = Pick<DataDir, "databasePath" | "walDirectory">;

/**
 * Finishes installing a snapshot from the leader if a crash interrupted it after the WAL was reset.
 * Returns false if there is nothing to install. `snapshotRecords` lists the WAL's snapshot records,
 * and is empty if there is no WAL.
 */
export function installReceivedDatabase(
  { disk, log }: WalOptions,
  dataDir: DataDir,
  snapshotRecords: readonly WalSnapshot[],
): boolean {
  const index = snapshotRecords.at(-1)?.index ?? 0;
  if (index === 0 || !disk.exists(dataDir.receivedDatabasePath(index))) return false;
  const path = dataDir.databasePath;
  try {
    if (dataDir.hadDatabase && readAppliedIndex({ disk, path }) >= index) return false;
  } catch (error) {
    // Loading the database runs into the same corruption, and then quarantines the member.
    if (error instanceof CorruptionError || error instanceof DatabaseCorruptedError) return false;
    throw error;
  }
  log.info("Recovering from snapshot backend", { path: dataDir.receivedDatabasePath(index) });
  return dataDir.useReceivedDatabase(index);
}

/**
 * Runs before startup creates a database, which would hide that the file was lost. etcd replays a
 * WAL without a snapshot in that case, but nothing shows that such a WAL is complete, or that
 * it began on an empty database.
 *
 * @throws UnusableDataError if there is a WAL, and the database is missing or empty
 */
export function checkHasDatabase(
  disk: Disk,
  { hasWal, hadDatabase, databasePath }: DataDir,
  remedy?: string,
): void {
  if (!hasWal || (hadDatabase && fileSizeBytes(disk, databasePath) > 0)) return;
  throw new UnusableDataError(`there is no database ${databasePath}`, remedy);
}

/**
 * Compares a quarantined database with the WAL, before new entries take the place of lost ones.
 * Returns the last entry that it has applied, or 0.
 * @throws UnusableDataError if entries are lost, or if the member has no peers that could repair it
 */
export function* checkQuarantined(disk: Disk, options: DataDirOptions): Steps<number> {
  const commits = readCommits(
    skippingBadBlocks(disk, new KeyedMap()),
    memberPaths(options).corrupted,
  );
  const { appliedIndex, membership } = commits[0] ?? {};
  if (commits.length === 2 && appliedIndex && membership?.members[1]) return appliedIndex;
  const inspection = yield* inspect(disk, options);
  const loss = findLoss(inspection);
  if (loss !== undefined || inspection.members.length === 1)
    throw new UnusableDataError(loss?.problem ?? "the only member's database is quarantined");
  return 0;
}

/** @throws UnusableDataError if the database has applied entries although there is no WAL */
export function checkDatabaseIsNew(
  appliedIndex: number,
  { databasePath, walDirectory }: DataPaths,
): void {
  if (appliedIndex === 0) return;
  throw new UnusableDataError(
    `the database ${databasePath} has applied entries up to ${appliedIndex}, but there is no ` +
      `write-ahead log in ${walDirectory}`,
  );
}

/**
 * Returns the WAL's newest snapshot record. Startup reads the entries that follow it.
 *
 * @throws UnusableDataError if there is none, or if the database is older than it
 */
export function requireWalSnapshot(
  snapshotRecords: readonly WalSnapshot[],
  appliedIndex: number,
  state: State,
  { databasePath, walDirectory }: DataPaths,
): WalSnapshot {
  const snapshot = snapshotRecords.at(-1);
  if (snapshot === undefined) {
    throw new UnusableDataError(
      `the log in ${walDirectory} has no valid snapshot record, not even the initial one`,
    );
  }
  // Before etcd 3.5, restoring a backup produced a database with keys but without an applied index.
  // A missing applied index therefore does not mean that the database is too old for its log.
  const isRestored = appliedIndex === 0 && state.mvcc.currentRevision > 1;
  if (appliedIndex < snapshot.index && !isRestored) {
    throw new UnusableDataError(`the database ${databasePath} is older than the log`);
  }
  return snapshot;
}

/** @throws UnusableDataError if the WAL is older than the database or belongs to another cluster */
export function checkWalMatches(
  contents: WalContents,
  backend: Backend,
  state: State,
  paths: DataPaths,
): void {
  const { appliedIndex } = backend;
  checkWalEnd(contents.lastIndex, appliedIndex, paths);
  const { databasePath, walDirectory } = paths;
  // The WAL may also have lost a write that replaced uncommitted entries.
  const { base, entries } = contents;
  const logged = appliedIndex === base.index ? base : entries[appliedIndex - base.index - 1];
  if (logged !== undefined && logged.term < backend.term && wasLastAppliedByQuorate(backend)) {
    throw new UnusableDataError(`the log in ${walDirectory} has an outdated entry ${appliedIndex}`);
  }
  const { nodeID, clusterID } = decodeMetadata(contents.metadata);
  if (hasUnappliedConfChange(contents, appliedIndex) || !isForeign(state, nodeID)) return;
  throw new UnusableDataError(
    `the log in ${walDirectory} belongs to member ${idText(nodeID)} of cluster ${idText(clusterID)}, ` +
      `which is not in the database ${databasePath}: they belong to different clusters`,
  );
}

/** @throws UnusableDataError if the database has applied more than the log contains */
export function checkWalEnd(
  lastIndex: number,
  appliedIndex: number,
  { databasePath, walDirectory }: DataPaths,
): void {
  if (appliedIndex <= lastIndex) return;
  throw new UnusableDataError(
    `the database ${databasePath} has applied entries up to ${appliedIndex}, but the log in ` +
      `${walDirectory} ends with entry ${lastIndex}: the log is older than the database`,
  );
}

/** Reports whether there are unapplied conf changes, one of which may add this member. */
function hasUnappliedConfChange({ entries }: WalContents, appliedIndex: number): boolean {
  return entries.some(({ index, type }) => index > appliedIndex && type !== EntryType.EntryNormal);
}

/**
 * Reports whether the database has members, but `id` is neither a current nor a removed member.
 */
function isForeign({ members }: State, id: bigint): boolean {
  const isKnown = members.find(id) !== undefined || members.removed().includes(id);
  return !isKnown && members.all().length > 0;
}

/**
 * How long startup waits for the scan that finds the database's free pages. A longer scan continues
 * in the background, because a member that is killed for starting too slowly would otherwise lose
 * the scan's progress each time. Until the scan ends, the number of bytes in use is estimated from
 * the size of the stored records.
 */
const FREELIST_SCAN_WAIT_MS = 5000;

export type BackendOptionName =
  | "autoMaintenance"
  | "bootstrapDefragThresholdBytes"
  | "backendBatchIntervalMs"
  | "backendSmallBatchIntervalMs"
  | "backendBatchLimit"
  | "memoryBytes";

/**
 * Returns a generator that opens the backend in short steps.
 *
 * @throws DatabaseLockedError, DatabaseCorruptedError, or an I/O error
 */
export function openBackendSteps(deps: {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly options: Pick<MemberOptions, BackendOptionName>;
  readonly path: string;
  readonly onFatal: (error: Error) => void;
  readonly onCorruption?: BackendOptions["onCorruption"];
}): Steps<Backend> {
  const { clock, disk, log, options, path, onFatal, onCorruption } = deps;
  return Backend.openSteps({
    clock,
    disk,
    path,
    onFatal,
    onCorruption,
    log: log.named("bbolt"),
    batchIntervalMs: options.backendBatchIntervalMs,
    smallBatchIntervalMs: options.backendSmallBatchIntervalMs,
    batchLimit: options.backendBatchLimit,
    overloadBytes: memoryPlan(options.memoryBytes).openBatch,
    keepsReserve: options.autoMaintenance === "on",
    backgroundScanMinBytes: MAX_STARTUP_READ_BYTES,
    // If a threshold for defragmenting at startup is set, wait for the whole scan, because the
    // decision depends on the number of free pages.
    freelistScanWaitMs:
      options.bootstrapDefragThresholdBytes > 0 ? Infinity : FREELIST_SCAN_WAIT_MS,
  });
}
