// Creates the backup services that a member's options ask for.

import { dirname } from "node:path/posix";
import type { Raft } from "../../raft/raft.ts";
import { type MemberOptions, scaleToMemory } from "../options.ts";
import { Archiver, type ArchiverDeps } from "./archiver.ts";
import { BackupSource, type BackupSourceDeps } from "./backup-source.ts";
import { type BackupStore, needsStaging } from "./backup-store.ts";
import {
  Backups,
  type BackupsDeps,
  type TestRestore,
  testRestoreInProcess,
  type WhenReachable,
} from "./backups.ts";

/**
 * Continuous backup uploads committed Raft entries in files called segments. This is the maximum
 * total size of the segments that are waiting for upload. The limit is scaled down on members with
 * little memory.
 */
const MAX_ARCHIVE_QUEUE_BYTES = 64 << 20;

/** What backups need from the process that runs the member. */
export interface BackupHost {
  /** Verifies a backup. Default: a test restore on this thread. */
  readonly testRestore?: TestRestore;
  /**
   * Checks that the backup directory responds before it is used. By default, it is assumed to
   * respond.
   */
  readonly whenReachable?: WhenReachable;
  /** Required for continuous backup, S3 and encryption. */
  readonly backupStore?: BackupStore | undefined;
}

type BackupServicesDeps = BackupSourceDeps &
  Pick<ArchiverDeps, "disk" | "dataDir" | "log" | "random" | "clusterId" | "requestPeerTimelines"> &
  Pick<BackupsDeps, "events"> & { readonly raft: Raft; readonly options: MemberOptions };

export function createBackupServices(
  deps: BackupServicesDeps,
  host: BackupHost,
): { readonly backups: Backups | undefined; readonly archiver: Archiver | undefined } {
  const { disk, dataDir, state } = deps;
  const options = deps.options.backup;
  if (options === undefined) return { backups: undefined, archiver: undefined };
  const store = (): BackupStore => {
    if (host.backupStore !== undefined) return host.backupStore;
    throw new Error("this member supports only unencrypted full backups to a directory");
  };
  const source = new BackupSource(deps);
  const archiver: Archiver | undefined = options.isContinuous
    ? new Archiver({
        ...deps,
        options,
        mvcc: state.mvcc,
        store: store(),
        maxQueueBytes:
          deps.options.archiveQueueBytes ?? scaleToMemory(deps.options, MAX_ARCHIVE_QUEUE_BYTES),
        awaitCaughtUp: (done) => source.awaitCaughtUp(done),
        latestBackup: () => backups.latest,
      })
    : undefined;
  // A full backup for S3, or an encrypted one, is first written and verified in this directory.
  const stagingDirectory = `${dirname(dataDir.snapDirectory)}/quorate-backup`;
  const backups = new Backups({
    ...deps,
    options,
    source,
    archiver,
    staging: needsStaging(options) ? { directory: stagingDirectory, store: store() } : undefined,
    testRestore: host.testRestore ?? ((path, done) => done(testRestoreInProcess(disk, path))),
    whenReachable: host.whenReachable ?? ((_, done) => done()),
  });
  return { backups, archiver };
}
