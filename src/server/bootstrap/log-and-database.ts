// Checks that the log and the database of a data directory belong to the same member and the same
// history. An operator may have deleted one of them, or replaced one by a backup from another day
// or another member. A member that started on that would return wrong data and then overwrite the
// right ones.
//
//   log        ├── newest snapshot record ──────────────┤ last entry
//   database            applied index: must be here ────┘ … or between the two

import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import { Backend } from "../../storage/backend.ts";
import type { BackendOptions } from "../../storage/backend-options.ts";
import { OVERLOAD_BYTES } from "../../storage/batch.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { appliedIndexOf } from "../../storage/store.ts";
import type { WalContents, WalSnapshot } from "../../storage/wal/read-log.ts";
import type { WalOptions } from "../../storage/wal/wal.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { EntryType } from "../../wire/generated/messages/raft.ts";
import { fitMemory, type MemberOptions, READ_AT_START_BYTES } from "../options.ts";

type Places = Pick<DataDir, "databasePath" | "walDirectory">;

/**
 * Installs a database received from the leader if a crash interrupted that: the log already begins
 * after the snapshot. Returns false if there is nothing to install. `recorded` are the snapshot
 * records of the log, empty if there is no log.
 */
export function takeReceivedDatabase(
  { disk, log }: WalOptions,
  dataDir: DataDir,
  recorded: readonly WalSnapshot[],
): boolean {
  const index = recorded.at(-1)?.index ?? 0;
  if (index === 0 || !disk.exists(dataDir.receivedDatabasePath(index))) return false;
  const path = dataDir.databasePath;
  const has = dataDir.hadDatabase ? appliedIndexOf({ disk, path }) : 0;
  if (has >= index) return false;
  log.info("Recovering from snapshot backend", { path: dataDir.receivedDatabasePath(index) });
  return dataDir.useReceivedDatabase(index);
}

/** etcd's error text for a database that is too old for its log. Tools search for it. */
const ETCD_WORDS = "failed to find database snapshot file (snap: snapshot file doesn't exist)";

/**
 * Checks that a database exists if the log cannot rebuild it. Called before an empty one is
 * created, so that an operator can still see that it was missing. @throws Error if the database is
 * missing and the log does not start at its first entry
 */
export function checkHasDatabase(dataDir: DataDir, recorded: readonly WalSnapshot[]): void {
  if (!dataDir.hasWal || dataDir.hadDatabase) return;
  const snapshot = recorded.at(-1);
  if (snapshot === undefined || snapshot.index === 0) return;
  throw new UnusableDataError(
    `there is no database ${dataDir.databasePath}, and the log in ${dataDir.walDirectory} begins ` +
      `behind entry ${snapshot.index}; ${ETCD_WORDS}`,
    "put the database back",
  );
}

/** Checks that the database is empty when there is no log. @throws Error */
export function checkIsNew(appliedIndex: number, { databasePath, walDirectory }: Places): void {
  if (appliedIndex === 0) return;
  throw new UnusableDataError(
    `the database ${databasePath} has applied entries up to ${appliedIndex}, but there is no ` +
      `write-ahead log in ${walDirectory}`,
    "put the log back",
  );
}

/**
 * Returns the newest snapshot record of the log. The entries to read follow it. @throws Error if
 * there is none, or if the database is older
 */
export function checkBeginning(
  recorded: readonly WalSnapshot[],
  appliedIndex: number,
  state: State,
  { databasePath, walDirectory }: Places,
): WalSnapshot {
  const snapshot = recorded.at(-1);
  if (snapshot === undefined) {
    throw new UnusableDataError(
      `the log in ${walDirectory} holds no valid snapshot record, not even that of its beginning`,
      "put the log back",
    );
  }
  // Versions of etcd before 3.5 restored databases that have keys but no applied index.
  const isRestored = appliedIndex === 0 && state.mvcc.currentRevision > 1;
  if (appliedIndex < snapshot.index && !isRestored) {
    throw new UnusableDataError(
      `the database ${databasePath} has applied entries up to ${appliedIndex} only, but the log ` +
        `in ${walDirectory} begins behind entry ${snapshot.index}: the database is older than ` +
        `the log; ${ETCD_WORDS}`,
      "put back the one that belongs to it",
    );
  }
  return snapshot;
}

/**
 * Checks that the log is not older than the database, and that both belong to the same cluster.
 * @throws Error
 */
export function checkRest(
  contents: WalContents,
  appliedIndex: number,
  state: State,
  places: Places,
): void {
  checkEnd(contents.lastIndex, appliedIndex, places);
  const { databasePath, walDirectory } = places;
  const { nodeID, clusterID } = decodeMetadata(contents.metadata);
  if (isChanging(contents, appliedIndex) || !isForeign(state, nodeID)) return;
  throw new UnusableDataError(
    `the log in ${walDirectory} is of member ${idText(nodeID)} of cluster ${idText(clusterID)}, ` +
      `which is not in the database ${databasePath}: they belong to different clusters`,
    "put back the matching log or database",
  );
}

/** @throws Error if the database has applied more than the log contains */
export function checkEnd(
  lastIndex: number,
  appliedIndex: number,
  { databasePath, walDirectory }: Places,
): void {
  if (appliedIndex <= lastIndex) return;
  throw new UnusableDataError(
    `the database ${databasePath} has applied entries up to ${appliedIndex}, but the log in ` +
      `${walDirectory} ends with entry ${lastIndex}: the log is older than the database`,
    "put back the one that belongs to it",
  );
}

/**
 * Reports whether configuration changes are still to be applied: one of them may add this member.
 */
function isChanging({ entries }: WalContents, appliedIndex: number): boolean {
  return entries.some(({ index, type }) => index > appliedIndex && type !== EntryType.EntryNormal);
}

/**
 * Reports whether the database has members, but this one is neither a current nor a removed one.
 */
function isForeign({ members }: State, id: bigint): boolean {
  const isKnown = members.find(id) !== undefined || members.removed().includes(id);
  return !isKnown && members.all().length > 0;
}

/**
 * A start that is killed loses its search for free pages, so it must not depend on a long one.
 * Until its end, the size of the records stands for that of the pages in use.
 */
const WAITS_FOR_FREE_MS = 5000;

export type BackendOptionName =
  | "bootstrapDefragThresholdBytes"
  | "backendBatchIntervalMs"
  | "backendCalmIntervalMs"
  | "backendBatchLimit"
  | "memoryBytes"
  | "readAtStartBytes";

/** @throws DatabaseLockedError, DatabaseCorruptedError, or what the disk throws */
export function openingBackend(parts: {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly options: Pick<MemberOptions, BackendOptionName>;
  readonly path: string;
  readonly onFatal: (error: Error) => void;
  readonly onCorruption?: BackendOptions["onCorruption"];
}): Generator<undefined, Backend> {
  const { clock, disk, log, options, path, onFatal, onCorruption } = parts;
  return Backend.openSteps({
    clock,
    disk,
    path,
    onFatal,
    onCorruption,
    log: log.named("bbolt"),
    batchIntervalMs: options.backendBatchIntervalMs,
    smallBatchIntervalMs: options.backendCalmIntervalMs,
    batchLimit: options.backendBatchLimit,
    overloadBytes: fitMemory(options, OVERLOAD_BYTES),
    backgroundScanMinBytes: options.readAtStartBytes ?? READ_AT_START_BYTES,
    // With a threshold, the number of free pages decides whether the start defragments.
    freelistScanWaitMs: options.bootstrapDefragThresholdBytes > 0 ? Infinity : WAITS_FOR_FREE_MS,
  });
}
