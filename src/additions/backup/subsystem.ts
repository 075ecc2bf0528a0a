// Builds the backup services that a member's options ask for.

import { dirname } from "node:path/posix";
import { memoryPlan } from "../../base/memory-plan.ts";
import type { Disk, Random } from "../../io/io.ts";
import { Condition } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { State } from "../../state/state.ts";
import { Archiver, type ArchiverDeps } from "./archiver.ts";
import { ownerName } from "./backup-files.ts";
import { BackupSource, type BackupSourceDeps } from "./backup-source.ts";
import {
  type BackupStore,
  catchError,
  directoryStore,
  type ListDirectory,
  type MeasureFiles,
  needsStaging,
} from "./backup-store.ts";
import { Backups, type BackupsDeps } from "./backups.ts";
import { DiskReserve } from "./disk-reserve.ts";
import { PlaintextGuard } from "./encryption.ts";
import { MemberTimeline } from "./timeline.ts";

/** What backups need from the process that runs the member. */
export interface BackupHost {
  /** Default: a synchronous listing, which suits a disk that cannot hang. */
  readonly listDirectory?: ListDirectory;
  /** Required for continuous backup, S3 and encryption. */
  readonly backupStore?: BackupStore | undefined;
  /** Without it, a backup that is truncated at the destination goes unnoticed. */
  readonly measureBackups?: MeasureFiles | undefined;
}

export interface BackupSubsystem {
  /** Undefined if automatic backups are off. */
  readonly backups: Backups | undefined;
  /** Undefined if continuous backup is off. */
  readonly archiver: Archiver | undefined;
}

type BackupSubsystemDeps = BackupSourceDeps &
  Pick<ArchiverDeps, "tasks" | "disk" | "dataDir" | "log"> &
  Pick<BackupsDeps, "clusterId" | "events"> & {
    readonly random: Random;
    readonly peerStatus: Pick<PeerStatus, "poll" | "lastContact">;
    readonly raft: Raft;
    readonly state: State;
    readonly options: MemberOptions;
  };

export function createBackup(deps: BackupSubsystemDeps, host: BackupHost): BackupSubsystem {
  const { disk, dataDir, state } = deps;
  const options = deps.options.backup;
  if (options === undefined) return { backups: undefined, archiver: undefined };
  const store = (): BackupStore => {
    if (host.backupStore !== undefined) return host.backupStore;
    throw new Error("this member supports only unencrypted full backups to a directory");
  };
  const source = new BackupSource(deps);
  const listDirectory = host.listDirectory ?? listSynchronously(disk);
  const isStaged = needsStaging(options);
  const common = {
    ...deps,
    options,
    source,
    owner: ownerName(deps.clusterId, deps.memberId),
    mvcc: state.mvcc,
    members: state.members,
    store: isStaged ? store() : directoryStore(disk, listDirectory, options.directory),
    reserve: new DiskReserve({ ...deps, maxWals: deps.options.maxWals, quota: state.quota }),
    changed: new Condition(),
  };
  const shared = {
    ...common,
    timeline: new MemberTimeline(common),
    plaintext: new PlaintextGuard(common),
  };
  const maxQueueBytes = memoryPlan(deps.options.memoryBytes).archiveQueue;
  const archiver = options.isContinuous
    ? new Archiver({ ...shared, store: store(), maxQueueBytes })
    : undefined;
  const backups = new Backups({
    ...shared,
    archiver,
    workDirectory: isStaged
      ? `${dirname(dataDir.snapDirectory)}/quorate-backup`
      : options.directory,
    measureBackups: host.measureBackups ?? ((_, done) => done([])),
  });
  return { backups, archiver };
}

export function listSynchronously(disk: Disk): ListDirectory {
  return (path, done) => {
    let names: string[] = [];
    const error = catchError(() => {
      if (disk.exists(path)) names = disk.list(path);
    });
    done(error ?? names);
  };
}
