// `etcdutl recover`: turns a stopped member, whose files may be damaged, into a single-member
// cluster, like --force-new-cluster, and bumps the revision, like a restore.
//
// A bump is not a log entry, so every entry must be applied first, and no later member may replay
// the old log. The recovery therefore takes the form of a snapshot from a leader:
//
//   plan         inspect ─► build a scratch database (rebuild.ts) ─► remove the others ─► bump
//   carry out    copy the old data ─► write <index>.snap.db and the .snap file
//                  ─► replace the WAL with that snapshot ─► rename <index>.snap.db to db
//
// Replacing the WAL is atomic, and is the commit point. Before it, the directory is the old
// member's. After it, a repeated command finishes the installation. There is no moment at which
// the directory looks empty, which would make a startup bootstrap a new cluster.
//
// Planning writes only scratch files, and asserts the invariants of the result. An error or a
// failed assertion there leaves the member's files as they were.
//
// The cluster keeps its ID, so the old members are told that they were removed, and exit.

import { EvictedData } from "../additions/auto-join/evicted-data.ts";
import { catchError } from "../additions/backup/backup-store.ts";
import { saveSnapshot } from "../additions/backup/replayer.ts";
import { assert } from "../base/assert.ts";
import { countOf, listOf } from "../base/english.ts";
import { ETCD_VERSION } from "../base/etcd-version.ts";
import { silentLogger } from "../base/log.ts";
import { type File, removeQuietly } from "../io/io.ts";
import { finish, runInSlices, type Task } from "../io/task.ts";
import { settleForced } from "../server/bootstrap/directory-facts.ts";
import { BUMPED_WATCH_LEAD } from "../server/bootstrap/restored.ts";
import { clusterIdOf, memberIdOf } from "../server/cluster/identity.ts";
import { recordForcedIncarnation } from "../server/cluster/incarnation.ts";
import { confChangeOf, NO_CONF_STATE } from "../server/conf-change.ts";
import type { OfflineDeps } from "../server/offline.ts";
import { unlessDamaged } from "../server/repair/inspect/damaged-reads.ts";
import { type Inspection, inspect } from "../server/repair/inspect/inspection.ts";
import { type Plan, planFor } from "../server/repair/plan.ts";
import { membersFromWal } from "../server/snapshots/logged-members.ts";
import { V2DataError } from "../server/snapshots/v2-data.ts";
import { Alarms } from "../state/alarms.ts";
import { encodeConfState, idText, type MemberRecord, Members } from "../state/members.ts";
import type { Backend } from "../storage/backend.ts";
import { copyBackup, hasBackupHash } from "../storage/backup/backup.ts";
import { startAtRevision } from "../storage/backup/restore.ts";
import { addBump, bumpByClock, clockRevision } from "../storage/backup/revision-bump.ts";
import {
  type DataDirOptions,
  localRecordsOf,
  makeDirectoryDurably,
  memberPaths,
} from "../storage/data-dir.ts";
import { Records } from "../storage/local-record-table.ts";
import type { LocalRecords } from "../storage/local-records.ts";
import { Bucket, MetaKey, uint64Bytes } from "../storage/schema.ts";
import { parseSnapName, snapshotDbFileName, writeSnapshot } from "../storage/snapshot/snapshots.ts";
import type { V2Membership } from "../storage/snapshot/v2-store.ts";
import { replaceWal } from "../storage/wal/replace.ts";
import { reachFrom } from "../storage/wal/scan.ts";
import { encodeMetadata } from "../wire/generated/messages/etcdserver.ts";
import { ConfChangeType, EntryType } from "../wire/generated/messages/raft.ts";
import { type AlarmMember, AlarmType } from "../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../wire/health-report.ts";
import { copyMemberData, oldDataPath, partialCopyPath } from "./old-data.ts";
import { findPossibleOthers, type OldCluster } from "./quorum-probe.ts";
import { rebuild } from "./rebuild.ts";
import { hasLosses, type RecoveryReport, reportOn } from "./report.ts";
import { commit, currentRevision, withBackend } from "./scratch.ts";

/**
 * The old cluster may have held elections that this member missed. Clients such as Patroni reject a
 * member whose term is lower than one that they have seen, and a higher term would depose it.
 */
const TERM_BUMP = 1_000_000;
const DEFAULT_PEER_URL = "http://localhost:2380";

export interface RecoveryOptions extends DataDirOptions {
  /**
   * The least amount to add, if the clock's revision is not enough. 0 leaves the revision and the
   * history unchanged, unless the history has gaps.
   */
  readonly bumpRevision?: number | undefined;
  /** Identifies the member if the WAL no longer does. */
  readonly name?: string | undefined;
  /** A backup of this cluster, for what the database has lost. The caller closes it. */
  readonly snapshot?: File | undefined;
  readonly disablesAuth?: boolean;
}

export interface RecoveryPlan extends OldCluster {
  readonly report: RecoveryReport;
  /** The revision after every entry in the log. */
  readonly revision: number;
  readonly newRevision: number;
  readonly alarms: readonly AlarmMember[];
  /** Sentences about the member's identity, and its reasons to distrust its data. */
  readonly warnings: readonly string[];
  readonly oldDataPath: string;
  /** True if an earlier run has passed the commit point, and the member has not run since. */
  readonly isRepeat: boolean;
}

/** The state in which the new cluster starts. */
interface Outcome {
  readonly plan: RecoveryPlan;
  readonly inspection: Inspection;
  readonly clusterId: bigint;
  readonly index: number;
  readonly term: number;
  readonly membership: V2Membership;
}

interface Findings extends Pick<RecoveryPlan, "diagnosis" | "report" | "isRepeat"> {
  readonly inspection: Inspection;
}

export class Recovery {
  readonly #deps: OfflineDeps;
  readonly #options: RecoveryOptions;
  readonly #paths: ReturnType<typeof memberPaths>;
  /** Holds the recovered database until it is installed. */
  readonly #scratchPath: string;
  /** They keep the member from starting. */
  readonly #locks: File[] = [];
  #isLocked = false;
  #outcome: Outcome | undefined;

  /** The caller must call `close`. */
  constructor(deps: OfflineDeps, options: RecoveryOptions) {
    this.#deps = deps;
    this.#options = options;
    this.#paths = memberPaths(options);
    // Startup deletes files with this prefix, in etcd too.
    this.#scratchPath = `${this.#paths.snap}/db.tmp.recover`;
  }

  /** Changes no existing file. @throws Error if the member is running, or cannot be recovered */
  *plan(): Task<RecoveryPlan> {
    const { disk, clock, onProgress } = this.#deps;
    this.#lock();
    this.#removeScratchFiles();
    makeDirectoryDurably(disk, this.#paths.snap);
    onProgress?.(0, 0, "verifying the files");
    const inspection = yield* runInSlices(clock, inspect(disk, this.#options));
    const diagnosis = planFor(inspection);
    const isRepeat = isJustRecovered(inspection);
    const path = this.#scratchPath;
    const snapshotPath = isRepeat ? undefined : this.#copySnapshot();
    const isDamaged = !isRepeat && mayBeDamaged(inspection, diagnosis);
    const lastIndex = lastUsableIndex(inspection);
    const options = { path, lastIndex, isDamaged, snapshotPath };
    const rebuilt = yield* rebuild(this.#deps, inspection, options);
    // Saving the old data may need the disk space.
    if (snapshotPath !== undefined) disk.remove(snapshotPath);
    const report = yield* reportOn(this.#deps, inspection, rebuilt, {
      disablesAuth: !isRepeat && this.#options.disablesAuth === true,
      path,
      isDamaged,
      hasSnapshot: snapshotPath !== undefined,
      expectsWal: true,
      hasOthers: inspection.members.length > 1 || uncommittedRemovals(inspection).length > 0,
    });
    const findings = { inspection, diagnosis, report, isRepeat };
    this.#outcome = yield* withBackend(this.#deps, this.#scratchPath, (backend) =>
      this.#startNewCluster(backend, findings),
    );
    return this.#outcome.plan;
  }

  #lock(): void {
    const { disk } = this.#deps;
    const { member, database, wal } = this.#paths;
    if (!disk.isDirectory(wal) || !disk.isDirectory(member)) {
      const missing = disk.isDirectory(member) ? wal : member;
      throw new Error(
        `${missing} does not exist; check --data-dir and --wal-dir. If the directory is lost, create it empty`,
      );
    }
    // A quarantined member has no database to lock.
    for (const path of [database, wal].filter((one) => disk.exists(one))) {
      const file = disk.open(path, { mode: path === database ? "write" : "read" });
      this.#locks.push(file);
      if (!file.tryLock("exclusive"))
        throw new Error(`another process has ${path} open; stop the member first`);
    }
    this.#isLocked = true;
  }

  #copySnapshot(): string | undefined {
    const { disk, onProgress } = this.#deps;
    const { snapshot } = this.#options;
    if (snapshot === undefined) return undefined;
    const path = `${this.#scratchPath}-snapshot`;
    copyBackup(disk, snapshot, path, {
      skipHashCheck: !hasBackupHash(snapshot),
      onCopied: (done, total) => onProgress?.(done, total, "copying the snapshot"),
    });
    return path;
  }

  /** Removes the other members from the recovered database, and bumps its revision. */
  *#startNewCluster(backend: Backend, findings: Findings): Task<Outcome> {
    const { disk } = this.#deps;
    const { inspection, diagnosis, report, isRepeat } = findings;
    const { wal, ids, database, entries, committedIndex } = inspection;
    const warnings: string[] = [];
    const members = this.#loadMembers(backend, findings, warnings);
    const oldMembers = members.all();
    const self = this.#identify(members, findings, warnings);
    const others = oldMembers.filter(({ id }) => id !== self.id);
    const possibleOthers = findPossibleOthers(entries, { self, others }).filter(
      ({ id }) => !members.isRemoved(id),
    );
    members.correct([
      { id: self.id, description: "", expected: { ...self, isLearner: false } },
      ...[...others, ...possibleOthers].map(({ id }) => ({
        id,
        description: "",
        expected: undefined,
      })),
    ]);
    const { voters, learners } = members.confState();
    const isAlone = voters.length === 1 && voters[0] === self.id && learners.length === 0;
    assert(isAlone && !members.isRemoved(self.id), "the survivor is not the only member", voters);

    const oldTerm = Math.max(
      wal.hardState?.term ?? 0,
      wal.runs.at(-1)?.term ?? 0,
      backend.term,
      // A damaged term may be too large to count from.
      (database.commits[0]?.term ?? 0) % 2 ** 40,
    );
    const oldIndex = Math.max(report.index, wal.lastIndex);
    const [index, term] = isRepeat ? [oldIndex, oldTerm] : [oldIndex + 1, oldTerm + TERM_BUMP];
    const revision = currentRevision(backend);
    const newRevision = isRepeat ? revision : this.#bump(findings, revision);
    if (newRevision > revision) startAtRevision(backend, silentLogger, newRevision);
    // As after a restore, clients may have seen revisions that the new cluster has not reached.
    const watchLead = this.#options.bumpRevision === 0 ? 1 : BUMPED_WATCH_LEAD;
    if (!isRepeat) backend.put(Bucket.meta, MetaKey.watchLead, uint64Bytes(watchLead));
    backend.setConfState(encodeConfState({ ...NO_CONF_STATE, voters: [self.id] }));
    backend.resetApplied(index, term);
    yield* commit(backend);
    const stored = currentRevision(backend);
    assert(stored === newRevision, "the plan has another revision", newRevision, stored);

    const alarms = new Alarms(backend);
    alarms.restore();
    const isIntact = diagnosis.action === "start" && database.commits[0]?.hasChecksums === true;
    const isSettled = entries.every((entry) => entry.index <= committedIndex);
    // Damaged files with the same last entry can still differ, so they never share a copy.
    let copyNumber = oldIndex;
    while (!isIntact && disk.exists(oldDataPath(this.#options, oldTerm, copyNumber))) copyNumber++;
    const plan = {
      clusterId: ids?.clusterId,
      self,
      others,
      possibleOthers,
      diagnosis,
      report,
      isNeedless:
        isIntact &&
        isSettled &&
        !self.isLearner &&
        hasOneVoter(oldMembers) &&
        !this.#options.disablesAuth,
      revision,
      newRevision,
      // The recovered member disarms the alarms of the members that it has removed.
      alarms: alarms.list(AlarmType.NONE).filter(({ memberID }) => !members.isRemoved(memberID)),
      warnings: [
        ...warnings,
        ...findWarnings(localRecordsOf(disk, this.#options), self.id, others),
      ],
      oldDataPath: oldDataPath(this.#options, oldTerm, copyNumber),
      isRepeat,
    };
    // The ID is derived from the initial members, so this gives the old one if they never changed.
    const clusterId = ids?.clusterId ?? clusterIdOf([self, ...others].map(({ id }) => id));
    const membership = {
      members: members.all(),
      removed: members.removed(),
      version: members.clusterVersion,
    };
    return { plan, inspection, clusterId, index, term, membership };
  }

  /** Returns the revision at which the new cluster starts. */
  #bump({ inspection, report }: Findings, revision: number): number {
    const { bumpRevision } = this.#options;
    // A history with gaps must not be readable.
    const hasGaps = report.keys.size > 0 || (report.gaps[0]?.from ?? Infinity) <= revision;
    if (bumpRevision === 0) return revision + Number(hasGaps);
    const known = Math.max(revision, inspection.records.restored?.revision ?? 0);
    const wallMs = this.#deps.clock.wallMs();
    const bump = bumpRevision ?? bumpByClock(known, wallMs);
    return Math.max(addBump(known, bump), clockRevision(wallMs));
  }

  /** Prefers the `.snap` file and the WAL to a database that is damaged, or that etcd wrote. */
  #loadMembers(backend: Backend, findings: Findings, warnings: string[]): Members {
    const { inspection, diagnosis, report } = findings;
    const { v2Keys } = inspection;
    const members = new Members(backend, { maxLearners: Infinity, serverVersion: ETCD_VERSION });
    members.restore();
    const isVerified = report.start === "database" && inspection.database.commits[0]?.hasChecksums;
    if (isVerified && !hasLosses(report)) return members;
    const snapDirectory = this.#paths.snap;
    const snapshot = inspection.wal.snapshots.at(-1) ?? { index: 0 };
    const replay = { snapDirectory, snapshot, appliedIndex: report.index, maxLearners: Infinity };
    const logged = unlessDamaged(() => membersFromWal({ ...inspection, ...replay }));
    if (logged !== undefined && reachFrom(inspection.wal, snapshot.index) >= report.index) {
      members.correct(members.findCorrections(logged));
    } else if (members.all().length === 0) {
      members.correct(
        inspection.members.map((expected) => ({ id: expected.id, description: "", expected })),
      );
    }
    if (v2Keys.length > 0) {
      if (diagnosis.action === "start") throw new V2DataError(v2Keys);
      warnings.push(
        `The v2 store is not recovered, so ${countOf(v2Keys.length, "v2 key")} will be lost.`,
      );
    }
    return members;
  }

  #identify(
    members: Members,
    { inspection: { ids }, report }: Findings,
    warnings: string[],
  ): MemberRecord {
    const { name } = this.#options;
    const all = members.all();
    const matches = all.filter((one) =>
      ids ? one.id === ids.memberId : name === undefined || one.name === name,
    );
    if (ids === undefined) {
      if (all.length > 0 && matches.length !== 1) {
        throw new Error(
          `the WAL no longer says which member this is; pass --name with ${listOf(all.map(displayName), "or")}`,
        );
      }
      warnings.push("The cluster ID is lost, so it may change.");
    } else if (members.isRemoved(ids.memberId) || (matches.length === 0 && !hasLosses(report))) {
      throw new Error(
        `member ${idText(ids.memberId)} was removed from its cluster, or has never caught up with ` +
          "it; use another member, or restore a backup",
      );
    }
    if (matches[0]?.peerUrls.length) return matches[0];
    warnings.push(
      'The peer URL is lost. Set it with "etcdctl member update" before you add members.',
    );
    const peerUrls = [DEFAULT_PEER_URL];
    const id = ids?.memberId ?? matches[0]?.id ?? memberIdOf(peerUrls, "etcd-cluster");
    return { id, name: name ?? "", peerUrls, clientUrls: [], isLearner: false };
  }

  /** Carries out the plan. It may be interrupted at any point. @throws an I/O error */
  *run(): Task {
    const { disk, onProgress } = this.#deps;
    assert(this.#outcome !== undefined, "a recovery without a finished plan");
    const { plan, inspection, clusterId, index, term, membership } = this.#outcome;
    const { snap, wal, database } = this.#paths;
    const memberId = plan.self.id;
    const records = localRecordsOf(disk, this.#options);
    const snapshot = { index, term, confState: { ...NO_CONF_STATE, voters: [memberId] } };
    if (!plan.isRepeat)
      yield* copyMemberData(inspection.disk, this.#options, plan.oldDataPath, onProgress);
    // The member ignores these two files until the WAL names them.
    const receivedPath = `${snap}/${snapshotDbFileName(index)}`;
    disk.rename(this.#scratchPath, receivedPath);
    // The lock stays with the file, so that no member starts once it has become the database.
    this.#locks.push(disk.open(receivedPath, { mode: "write" }));
    this.#locks.at(-1)!.tryLock("exclusive");
    // A .snap file without its database would pass for a sign of lost entries.
    disk.syncDirectory(snap);
    yield* finish((done) => writeSnapshot(disk, snap, snapshot, membership, done));
    // As after --force-new-cluster, backups need a new timeline, and an eviction is void.
    for (const record of [Records.lastBackup, Records.timeline]) records.remove(record);
    new EvictedData(disk, this.#options).unmark();
    const metadata = encodeMetadata({ nodeID: memberId, clusterID: clusterId });
    const hardState = { term, vote: 0n, commit: index };
    replaceWal(disk, wal, { metadata, hardState, snapshot });

    const forced = { clusterId, memberId, lastIndex: index, durableIndex: () => index };
    settleForced(records, forced, silentLogger);
    // No member has to be excluded, because the snapshot already has them as removed.
    recordForcedIncarnation(records, [], index);
    disk.rename(receivedPath, database);
    disk.syncDirectory(snap);
    // The copy has these files. Here, they would pass for signs of lost entries.
    for (const directory of [snap, wal]) {
      for (const name of disk.list(directory)) {
        const isOld =
          /\.(snap|snap\.db|corrupted(\.old)?|broken)$/.test(name) &&
          parseSnapName(name)?.term !== term;
        if (isOld) disk.remove(`${directory}/${name}`);
      }
      disk.syncDirectory(directory);
    }
  }

  /** Includes those of a killed run, which may take the space that this one needs. */
  #removeScratchFiles(): void {
    const { disk } = this.#deps;
    const { snap } = this.#paths;
    for (const name of disk.isDirectory(snap) ? disk.list(snap) : []) {
      if (`${snap}/${name}`.startsWith(this.#scratchPath)) disk.remove(`${snap}/${name}`);
    }
    disk.remove(partialCopyPath(this.#options));
  }

  close(): void {
    // Without the locks, the files may be those of another recovery.
    if (this.#isLocked) catchError(() => this.#removeScratchFiles());
    for (const file of this.#locks) file.close();
  }
}

/**
 * Salvages a lone snapshot or database file into a new snapshot at `outputPath`.
 * @throws Error if nothing is left, if the root user is lost, or after an I/O error
 */
export function* recoverFile(
  deps: OfflineDeps,
  options: {
    readonly inputPath: string;
    readonly outputPath: string;
    readonly disablesAuth: boolean;
  },
): Task<RecoveryReport> {
  const { disk, clock } = deps;
  const { inputPath: file, outputPath } = options;
  const path = `${outputPath}.part`;
  // An interrupted `etcdctl snapshot save` leaves a file of this name, which may even be the input.
  if (disk.exists(path)) throw new Error(`${path} already exists; choose another --output`);
  // The file counts as the only one in a data directory.
  const inspection = yield* runInSlices(
    clock,
    inspect(disk, { dataDir: path, walDir: undefined }, { file }),
  );
  try {
    const rebuilt = yield* rebuild(deps, inspection, { path, lastIndex: 0, isDamaged: true });
    const report = yield* reportOn(deps, inspection, rebuilt, {
      ...options,
      path,
      isDamaged: true,
      hasSnapshot: false,
      expectsWal: false,
      hasOthers: false,
    });
    yield* withBackend(deps, path, function* (backend) {
      // A history with gaps must not be readable, and must not pass for a state of the old log.
      startAtRevision(backend, silentLogger, currentRevision(backend) + 1);
      backend.resetApplied(0, 0);
      yield* commit(backend);
      yield* saveSnapshot(disk, backend, outputPath);
    });
    return report;
  } finally {
    removeQuietly(disk, path);
  }
}

/** Reports whether an earlier run has passed the commit point, and the member has not run since. */
function isJustRecovered({ wal, database, received, members }: Inspection): boolean {
  const snapshot = wal.snapshots.at(-1);
  const installed = received ?? (database.corruption ? undefined : database.commits[0]);
  // A single voter votes for itself as soon as it starts, and a restore records a vote too.
  return (
    wal.isEndIntact &&
    wal.hardState?.vote === 0n &&
    snapshot?.index === wal.lastIndex &&
    snapshot.term >= TERM_BUMP &&
    installed?.appliedIndex === snapshot.index &&
    members.length === 1
  );
}

/**
 * A database that etcd wrote has no checksums, and a lost write can leave it well-formed but wrong.
 * The only reason to recover its only voter is that it does not work, so it counts as damaged.
 */
function mayBeDamaged({ database, members }: Inspection, { action }: Plan): boolean {
  return action !== "start" || (!database.commits[0]?.hasChecksums && hasOneVoter(members));
}

/**
 * Returns the member removals after the commit index, oldest first. The peers may never have seen
 * them, for example after a failed --force-new-cluster.
 */
function uncommittedRemovals(inspection: Inspection): { index: number; id: bigint }[] {
  return inspection.entries.flatMap((entry) => {
    if (entry.type === EntryType.EntryNormal || entry.index <= inspection.committedIndex) return [];
    const { type, nodeId: id } = confChangeOf(entry);
    return type === ConfChangeType.ConfChangeRemoveNode ? { index: entry.index, id } : [];
  });
}

/**
 * The log ends before this member's uncommitted removal, because its ID could never return. It also
 * ends before trailing uncommitted removals of others, so that those members are probed.
 */
function lastUsableIndex(inspection: Inspection): number {
  let last = inspection.wal.lastIndex;
  for (const { index, id } of uncommittedRemovals(inspection).reverse()) {
    if (id === inspection.ids?.memberId || index === last) last = index - 1;
  }
  return last;
}

function hasOneVoter(members: V2Membership["members"]): boolean {
  return members.filter(({ isLearner }) => !isLearner).length === 1;
}

function findWarnings(
  records: LocalRecords,
  selfId: bigint,
  members: readonly MemberRecord[],
): string[] {
  const { copies = [], disputes = [], isLost = false } = records.read(Records.provenance) ?? {};
  const warnings = members
    .filter((member) => disputes.some(([id]) => id === member.id))
    .map((member) => `Its data has differed from ${displayName(member)}'s, and may be wrong.`);
  if (isLost) warnings.push("It has lost the record of whether other members dispute its data.");
  else if (copies.some(([id]) => id === selfId)) {
    warnings.push("Its database is a copy of another member's, which no comparison has verified.");
  }
  if (records.read(Records.evicted)?.memberId === selfId) {
    warnings.push("It was evicted, so the cluster has continued without it.");
  }
  return warnings;
}
