// Writes one full backup.
//
// A well-formed file is not necessarily a good backup, because a diverged member has a valid but
// wrong database. So the file gets its final name (backup-files.ts) only after these steps:
//
//   1. Pin a database snapshot. Compare the member's checksum with its peers' both before and after
//      the snapshot's log index, because they have no checksum at exactly that index.
//   2. Write and sync a temporary file.
//   3. Read the file back and verify it (snapshot-file.ts).
//   4. Compress the file, unless it does not shrink enough. Verification needs random access, so it
//      has to come first.
//   5. Rename the file. For S3 or encrypted backups, the file was written in the data directory
//      ("staged", see backup-store.ts), and is uploaded instead.

import { shortDurationText } from "../../base/duration-text.ts";
import type { Logger } from "../../base/log.ts";
import { type Clock, type Disk, removeQuietly } from "../../io/io.ts";
import { attempt, race, sleep, type Task, waitFor } from "../../io/task.ts";
import type { BackupOptions } from "../../server/options.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { COMPRESSED_SUFFIX } from "../../storage/backup/compression.ts";
import { makeDirectoryDurably } from "../../storage/data-dir.ts";
import { type BackupFile, backupName } from "./backup-files.ts";
import type { BackupSource } from "./backup-source.ts";
import {
  type BackupStore,
  DIRECTORY_TIMEOUT_MS,
  fileSuffix,
  isS3Location,
} from "./backup-store.ts";
import type { DiskReserve } from "./disk-reserve.ts";
import { keyLabelOf } from "./encryption.ts";
import { compressSnapshot, verifySnapshot, writeSnapshot } from "./snapshot-file.ts";

const WATCHDOG_INTERVAL_MS = 10_000;

export interface FullBackupDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly options: BackupOptions;
  readonly mvcc: Mvcc;
  /** See `ownerName`. */
  readonly owner: string;
  readonly source: BackupSource;
  readonly reserve: DiskReserve;
  readonly store: BackupStore;
  /** Where a backup is written and verified. */
  readonly workDirectory: string;
}

/** The step that an attempt is in. */
export interface BackupProgress {
  readonly step: "waiting" | "copying" | "verifying" | "compressing" | "storing";
  /** Absent if the step's progress is not measured. */
  readonly doneBytes?: number;
  readonly totalBytes?: number;
}

interface Attempt extends FullBackupDeps {
  readonly timeline: string;
  /** Changes when a snapshot from the leader replaces the database. */
  readonly databaseGeneration: () => number;
  /** Runs before step 5. It must fail unless the destination has just responded. */
  readonly beforeStore: () => Task;
  readonly onProgress: (progress: BackupProgress) => void;
  readonly onStuck: (reason: string) => void;
}

interface WrittenBackup {
  readonly file: BackupFile;
  /** When the snapshot was taken, on the monotonic clock. */
  readonly takenMs: number;
  /** The number of other voters that had the same data. */
  readonly peerCount: number;
}

/** @throws Error if no backup was stored */
export function* writeFullBackup(deps: Attempt): Task<WrittenBackup> {
  const { clock, disk, options, owner, source, reserve, store, timeline, workDirectory } = deps;
  if (!disk.exists(workDirectory)) makeDirectoryDurably(disk, workDirectory);
  reserve.check(workDirectory, "a backup", source.sizeBytes);
  yield* source.confirmWithPeers();
  const generation = deps.databaseGeneration();
  const { snapshot, content } = yield* source.openSnapshot();
  const takenMs = clock.monotonicMs();
  const { appliedIndex } = snapshot;
  const { revision, keyCount, checksum } = content;
  const base = { timeline, index: appliedIndex, checksum };
  const position = { unixMs: clock.wallMs(), revision, keyCount, base };
  const stem = `${workDirectory}/${backupName(`${owner}-`, position)}`;
  const [path, compressedPath] = [`${stem}.part`, `${stem}${COMPRESSED_SUFFIX}.part`];
  try {
    const { isConfirmed, peerCount } = yield* source.confirmWithPeers(appliedIndex);
    const plainBytes = yield* copy(deps, snapshot, path);
    // Let the database reuse the snapshot's pages during the remaining steps.
    snapshot.close();
    deps.onProgress({ step: "verifying" });
    const error = yield* attempt(verifySnapshot(deps, path, { appliedIndex, revision }));
    if (generation !== deps.databaseGeneration()) {
      throw new Error("a snapshot from the leader replaced the database during the backup");
    }
    if (error instanceof Error) throw new Error(`verification failed: ${error.message}`);
    const compressedBytes = yield* compress(deps, { path, compressedPath }, plainBytes);
    const isCompressed = compressedBytes !== undefined;
    const key = keyLabelOf(options);
    const described = {
      ...position,
      sizeBytes: compressedBytes ?? plainBytes,
      ...(key === undefined ? {} : { key }),
      ...(options.isContinuous ? {} : { isStandalone: true as const }),
      ...(isConfirmed ? {} : { isUncompared: true as const }),
    };
    const suffix = (isCompressed ? COMPRESSED_SUFFIX : "") + fileSuffix(options);
    const name = backupName(`${owner}-`, described) + suffix;
    removeQuietly(disk, isCompressed ? path : compressedPath);
    deps.onProgress({ step: "storing" });
    yield* deps.beforeStore();
    if (source.suspicion !== undefined) throw new Error(source.suspicion);
    // Encryption makes a second copy, which may be on the member's disk too.
    if (workDirectory !== options.directory && !isS3Location(options.directory)) {
      disk.makeDirectory(options.directory);
      reserve.check(options.directory, "an encrypted backup", described.sizeBytes);
    }
    yield* waitFor<null>((done) => store.putFile(name, isCompressed ? compressedPath : path, done));
    return { file: { ...described, name }, takenMs, peerCount };
  } finally {
    snapshot.close();
    removeQuietly(disk, path);
    removeQuietly(disk, compressedPath);
  }
}

/**
 * Copies the snapshot to `path`, and returns the file's size. Closes the snapshot if a write hangs,
 * because its pages can be neither reused nor reclaimed by a defragmentation.
 * @throws Error, but only once that write has ended
 */
function copy(deps: Attempt, snapshot: BackendSnapshot, path: string): Task<number> {
  const { clock, disk, reserve, workDirectory } = deps;
  const totalBytes = snapshot.sizeBytes;
  const checkReserve = reserve.check(workDirectory, "a backup", totalBytes);
  let deadlineMs = clock.monotonicMs() + DIRECTORY_TIMEOUT_MS;
  const beforeWrite = (leftBytes: number): void => {
    deadlineMs = clock.monotonicMs() + DIRECTORY_TIMEOUT_MS;
    checkReserve(leftBytes);
    deps.onProgress({ step: "copying", doneBytes: totalBytes - leftBytes, totalBytes });
  };
  function* watchdog(): Task<never> {
    while (clock.monotonicMs() < deadlineMs) yield* sleep(clock, WATCHDOG_INTERVAL_MS);
    const timeout = shortDurationText(DIRECTORY_TIMEOUT_MS);
    const failure = `${workDirectory} has not responded within ${timeout}`;
    snapshot.close();
    deps.onStuck(failure);
    throw new Error(failure);
  }
  return race([writeSnapshot(disk, snapshot, { path, beforeWrite }), watchdog()]);
}

/**
 * Returns the size of the compressed copy, or undefined if there is none. A failure, such as a lack
 * of space for the copy, is no reason to discard a verified backup.
 */
function* compress(
  deps: Attempt,
  paths: { readonly path: string; readonly compressedPath: string },
  totalBytes: number,
): Task<number | undefined> {
  const begin = (estimatedBytes: number) => {
    const checkReserve = deps.reserve.check(
      deps.workDirectory,
      "a compressed copy",
      estimatedBytes,
    );
    return (doneRatio: number): void => {
      checkReserve((1 - doneRatio) * estimatedBytes);
      const doneBytes = Math.round(doneRatio * totalBytes);
      deps.onProgress({ step: "compressing", doneBytes, totalBytes });
    };
  };
  const result = yield* attempt(compressSnapshot(deps, { ...paths, begin }));
  if (!(result instanceof Error)) return result;
  deps.log.warn("failed to compress the backup; storing it uncompressed", {
    error: result.message,
  });
  return undefined;
}
