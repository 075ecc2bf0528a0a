// `etcdutl recover`: turns a stopped member into a single-member cluster, like --force-new-cluster,
// and bumps the revision, like a restore.
//
// A bump is not a log entry, so every entry must be applied first, and no later member may replay
// the old log. The recovery therefore takes the form of a snapshot from a leader:
//
//   plan, in memory    --force-new-cluster ─► start ─► apply the whole log ─► bump the revision
//   carry out          copy the old data ─► write <index>.snap.db and the .snap file
//                        ─► reset the WAL to that snapshot ─► rename <index>.snap.db to db
//
// Resetting the WAL is atomic, and is the commit point. Before it, the directory is the old
// member's. After it, the next startup of Quorate or etcd finishes the installation. There is no
// moment at which the directory looks empty, which would make a startup bootstrap a new cluster.
//
// The cluster keeps its ID, so the old members are told that they were removed, and exit.

import { Job } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { type Clock, type Disk, type File, type Random, removeQuietly } from "../../io/io.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { finish, toPromise } from "../../io/task.ts";
import { encodeConfState, idText, type MemberRecord } from "../../state/members.ts";
import { copyBackup } from "../../storage/backup/backup.ts";
import { startAtRevision } from "../../storage/backup/restore.ts";
import { type DataDirOptions, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { checkDiskSpace } from "../../storage/disk-space.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { snapshotDbFileName, writeSnapshot } from "../../storage/snapshot/snapshots.ts";
import type { V2Membership } from "../../storage/snapshot/v2-store.ts";
import { readLog, validSnapshots, type WalSnapshot } from "../../storage/wal/read-log.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { Wal } from "../../storage/wal/wal.ts";
import { type AlarmMember, AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../../wire/health-report.ts";
import { EvictedData } from "../auto-join/evicted-data.ts";
import { applyOffline } from "../backup/replayer.ts";
import { recordForcedIncarnation } from "../cluster/incarnation.ts";
import { type Booted, boot } from "./boot.ts";
import { DRY_RUN_OPTIONS } from "./dry-run.ts";
import { forceNewCluster } from "./force-new-cluster.ts";
import { copyMemberData, memberDataBytes, oldDataPath } from "./old-data.ts";

/**
 * The old cluster may have held elections that this member missed. Clients such as Patroni reject a
 * member whose term is lower than one that they have seen, and a higher term would depose it.
 */
const TERM_BUMP = 1_000_000;

interface RecoveryDeps {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
}

export interface RecoveryOptions extends DataDirOptions {
  /** 0 leaves the revision and the history unchanged. */
  readonly bumpRevision: number;
}

export interface RecoveryPlan {
  readonly clusterId: bigint;
  /** This member and the others, as of the end of the log. */
  readonly self: MemberRecord;
  readonly others: readonly MemberRecord[];
  /** True if this member is a quorum by itself, whether or not the end of its log is committed. */
  readonly isOnlyVoter: boolean;
  /** The revision after every entry in the log. */
  readonly revision: number;
  readonly newRevision: number;
  readonly alarms: readonly AlarmMember[];
  /** The member's own reasons to distrust its data, as sentences. */
  readonly doubts: readonly string[];
  readonly oldDataPath: string;
  /** True if an earlier run has passed the commit point, and the member has not run since. */
  readonly isRepeat: boolean;
}

/** The state in which the new cluster starts. */
interface Outcome {
  readonly plan: RecoveryPlan;
  /** The newest snapshot record of the old log. */
  readonly oldSnapshot: WalSnapshot;
  readonly index: number;
  readonly term: number;
  readonly membership: V2Membership;
}

export class Recovery {
  readonly #deps: RecoveryDeps;
  readonly #options: RecoveryOptions;
  /** Holds the recovered database until it is written. */
  readonly #overlay = new MemoryDisk();
  /** Keeps the member from starting. */
  #lock: File | undefined;
  #outcome: Outcome | undefined;

  /** The caller must call `close`. */
  constructor(deps: RecoveryDeps, options: RecoveryOptions) {
    this.#deps = deps;
    this.#options = options;
  }

  /** Changes no file. @throws Error if the member is running, or its data is unusable */
  async plan(): Promise<RecoveryPlan> {
    const { disk, clock, random } = this.#deps;
    const { dataDir, walDir } = this.#options;
    const paths = memberPaths(this.#options);
    if (!disk.exists(paths.member) || !hasWal(disk, paths.wal)) {
      throw new Error(`${paths.wal} has no WAL; check --data-dir and --wal-dir`);
    }
    if (disk.exists(paths.database)) this.#lock = disk.open(paths.database, { mode: "read" });
    if (this.#lock?.tryLock("exclusive") === false) {
      throw new Error(`another process has ${paths.database} open; stop the member first`);
    }
    this.#overlay.overlay(disk, paths.member);
    if (walDir !== undefined) this.#overlay.overlay(disk, walDir);

    const io = { disk: this.#overlay, clock, random };
    const options = { ...DRY_RUN_OPTIONS, dataDir, walDir, autoRepair: false };
    const log = silentLogger;
    const lastKeptIndex = await forceNewCluster({ ...io, log, options });
    const booted = Job.runSync(boot({ io, log, options, onFatal: rethrow }));
    try {
      this.#outcome = await this.#recoverInMemory(booted, lastKeptIndex);
      return this.#outcome.plan;
    } catch (error) {
      // An entry may be partially applied.
      booted.backend.freeze();
      throw error;
    } finally {
      booted.wal.close();
      await new Promise<void>((resolve) => booted.backend.close(resolve));
    }
  }

  /** The entries after `lastKeptIndex` are the membership changes of --force-new-cluster. */
  async #recoverInMemory(booted: Booted, lastKeptIndex: number): Promise<Outcome> {
    const { state, backend, dataDir, memberId, clusterId } = booted;
    const [problem] = backend.checkIntegrity();
    if (problem !== undefined) {
      throw new Error(`${dataDir.databasePath} is corrupted: ${problem}; use another member`);
    }
    const oldSnapshot = validSnapshots(this.#overlay, dataDir.walDirectory).at(-1)!;
    const { contents } = readLog(this.#overlay, dataDir.walDirectory, oldSnapshot);
    const applyUpTo = async (lastIndex: number): Promise<void> => {
      for (const entry of contents.entries) {
        if (entry.index <= state.appliedIndex || entry.index > lastIndex) continue;
        await toPromise(applyOffline(state, backend, entry));
      }
    };

    const wasOnlyVoter = state.members.isLastVoter(memberId);
    await applyUpTo(lastKeptIndex);
    const isOnlyVoter = wasOnlyVoter && state.members.isLastVoter(memberId);
    const oldMembers = state.members.all().map((member) => ({ ...member }));
    const self = oldMembers.find(({ id }) => id === memberId);
    if (self === undefined) {
      throw new Error(
        `member ${idText(memberId)} was removed from its cluster, or has never caught up with ` +
          "it; use another member, or restore a backup",
      );
    }
    await applyUpTo(contents.lastIndex);
    const { voters, learners } = state.members.confState();
    if (voters.length !== 1 || voters[0] !== memberId || learners.length > 0) {
      throw new Error(
        "the WAL and the database disagree about the membership; start and stop the member once",
      );
    }

    const { term: oldTerm = 0, vote = 0n } = contents.hardState ?? {};
    // A single voter votes for itself as soon as it starts, and a restore records a vote too.
    const isRepeat = contents.lastIndex === oldSnapshot.index && vote === 0n;
    const index = isRepeat ? oldSnapshot.index : contents.lastIndex + 1;
    const term = isRepeat ? oldTerm : oldTerm + TERM_BUMP;
    const revision = state.mvcc.currentRevision;
    const newRevision = revision + (isRepeat ? 0 : this.#options.bumpRevision);
    if (newRevision > revision) startAtRevision(backend, silentLogger, newRevision);
    backend.setConfState(encodeConfState(confStateOf(memberId)));
    backend.resetApplied(index, term);
    // The saved key index knows neither the bump nor the compactions of the replay.
    backend.setCheckpointId(0);

    const { members, alarms } = state;
    const plan = {
      clusterId,
      self,
      others: oldMembers.filter((member) => member !== self),
      isOnlyVoter,
      revision,
      newRevision,
      // The recovered member disarms the alarms of the members that it has removed.
      alarms: alarms.list(AlarmType.NONE).filter(({ memberID }) => !members.isRemoved(memberID)),
      doubts: findDoubts(localRecordsOf(this.#deps.disk, this.#options), memberId, oldMembers),
      oldDataPath: oldDataPath(this.#options, oldTerm, lastKeptIndex),
      isRepeat,
    };
    const membership = {
      members: members.all(),
      removed: members.removed(),
      version: members.clusterVersion,
    };
    return { plan, oldSnapshot, index, term, membership };
  }

  /** Carries out the plan. It may be interrupted at any point. @throws an I/O error */
  async run(): Promise<void> {
    const { disk } = this.#deps;
    const outcome = this.#outcome!;
    const { plan, index } = outcome;
    const paths = memberPaths(this.#options);
    const records = localRecordsOf(disk, this.#options);
    const receivedPath = `${paths.snap}/${snapshotDbFileName(index)}`;
    if (!plan.isRepeat) {
      await this.#prepareSnapshot(outcome, receivedPath);
      // As after --force-new-cluster, backups need a new timeline, and an eviction is void.
      records.reset("history");
      new EvictedData(disk, this.#options).unmark();
    }
    await this.#resetWal(outcome);

    const attached = { clusterId: plan.clusterId, memberId: plan.self.id, lastIndex: index };
    records.attach({ ...attached, durableIndex: () => index }, silentLogger);
    // No member has to be excluded, because the snapshot already has them as removed.
    recordForcedIncarnation(records, [], index);
    if (disk.exists(receivedPath)) disk.rename(receivedPath, paths.database);
    disk.syncDirectory(paths.snap);
  }

  /** Saves the old data, and writes the files that the member ignores until the WAL names them. */
  async #prepareSnapshot(outcome: Outcome, receivedPath: string): Promise<void> {
    const { disk } = this.#deps;
    const { plan, index, term, membership } = outcome;
    const paths = memberPaths(this.#options);
    // Startup deletes files with this prefix.
    const temporary = `${paths.snap}/db.tmp.recover`;
    const database = this.#overlay.open(paths.database, { mode: "read" });
    try {
      disk.remove(temporary);
      disk.remove(receivedPath);
      const copyBytes = disk.exists(plan.oldDataPath) ? 0 : memberDataBytes(disk, this.#options);
      const neededBytes = copyBytes + database.sizeBytes();
      checkDiskSpace(disk, paths.snap, "the recovery", neededBytes, /* reserved */ 0);
      copyMemberData(disk, this.#options, plan.oldDataPath);
      copyBackup(disk, database, temporary, { skipHashCheck: true });
      disk.rename(temporary, receivedPath);
    } finally {
      database.close();
      removeQuietly(disk, temporary);
    }
    const snapshot = { index, term, confState: confStateOf(plan.self.id) };
    // This also syncs the directory.
    await toPromise(finish((done) => writeSnapshot(disk, paths.snap, snapshot, membership, done)));
  }

  /** A repeat only opens the WAL, which makes an earlier run's reset durable. */
  async #resetWal({ plan, oldSnapshot, index, term }: Outcome): Promise<void> {
    const { disk, clock } = this.#deps;
    const directory = memberPaths(this.#options).wal;
    const { wal } = Wal.open({ disk, clock, log: silentLogger, directory }, oldSnapshot);
    try {
      if (plan.isRepeat) return;
      const snapshot = { index, term, confState: confStateOf(plan.self.id) };
      const hardState = { term, vote: 0n, commit: index };
      await toPromise(finish((done) => wal.resetToSnapshot(snapshot, hardState, done)));
    } finally {
      wal.close();
    }
  }

  close(): void {
    this.#overlay.closeOverlaidFiles();
    this.#lock?.close();
  }
}

function findDoubts(
  records: LocalRecords,
  selfId: bigint,
  members: readonly MemberRecord[],
): string[] {
  const { copies = [], disputes = [], isLost = false } = records.read(Records.provenance) ?? {};
  const doubts = members
    .filter((member) => disputes.some(([id]) => id === member.id))
    .map((member) => `Its data has differed from ${displayName(member)}'s, and may be wrong.`);
  if (isLost) doubts.push("It has lost the record of whether other members dispute its data.");
  else if (copies.some(([id]) => id === selfId)) {
    doubts.push("Its database is a copy of another member's, which no comparison has verified.");
  }
  if (records.read(Records.evicted)?.memberId === selfId) {
    doubts.push("It was evicted, so the cluster has continued without it.");
  }
  return doubts;
}

function confStateOf(voter: bigint) {
  return { voters: [voter], learners: [], votersOutgoing: [], learnersNext: [], autoLeave: false };
}

function rethrow(error: Error): never {
  throw error;
}
