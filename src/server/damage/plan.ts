// Decides what to do about a data directory, from its inspection. The first question is what may
// have been lost:
//
//   provably nothing      the member repairs itself: "trim-wal", "quarantine" or "rebuild"
//   votes or entries      it never votes under its ID again: "replace", which needs a quorum
//   the only copy         only an operator may accept that: "recover"
//
// A WAL that has lost its last writes without a trace in any file looks intact. Only a leader that
// remembers the member's acknowledgments can reveal that (lost-entries.ts).

import type { Steps } from "../../base/job.ts";
import { shellWord } from "../../base/printable.ts";
import type { Disk } from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import { type DataDirOptions, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { parseSnapName, snapshotDbFileName } from "../../storage/snapshot/snapshots.ts";
import { reachFrom, termAt } from "../../storage/wal/scan.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { type Inspection, lastAppliedIndex, readOwnRecord } from "./inspection.ts";
import { type Base, describeBase, findBases, findRebuildObstacle } from "./rebuild.ts";

export interface Damage {
  readonly path: string;
  /** What is wrong and where. It includes etcd's message, because people search for that. */
  readonly problem: string;
}

export type Plan =
  | { readonly action: "start" }
  | (Damage & { readonly action: "rebuild"; readonly bases: readonly Base[] })
  | (Damage & { readonly action: "trim-wal" | "quarantine" | "mount" | "replace" | "recover" });

/** The newest applied index and revision that the pages of a corrupted database show, or 0. */
export interface PageEvidence {
  readonly index: number;
  readonly revision: number;
}

const NO_SNAPSHOT_FILE =
  "failed to find database snapshot file (snap: snapshot file doesn't exist)";
const RUNBOOK = 'see "etcdctl runbook member-does-not-start"';

/** Changes nothing. @throws an I/O error */
export function* planFor(
  disk: Disk,
  inspection: Inspection,
  { pages, unixMs }: { readonly pages: PageEvidence; readonly unixMs: number },
): Steps<Plan> {
  const { wal, database, members } = inspection;
  const giveUp = lastResort(inspection);
  const loss = findLoss(disk, inspection) ?? findLossInPages(disk, inspection, pages);
  const hole = findHole(inspection);
  const unusable = findUnusableDatabase(disk, inspection);
  const damage = loss ?? unusable ?? hole;
  if (damage === undefined) return { action: "start" };
  if (mayBeUnmounted(disk, inspection.options)) return { ...damage, action: "mount" };
  if (loss !== undefined) return { ...loss, action: giveUp };

  const [newest] = database.commits;
  if (unusable === undefined) {
    const appliedIndex = newest?.hasChecksums ? (newest.appliedIndex ?? 0) : 0;
    const isCovered = appliedIndex > 0 && reachFrom(wal, appliedIndex) === wal.lastIndex;
    return { ...damage, action: isCovered ? "trim-wal" : giveUp };
  }
  // Startup finishes the installation of a leader's snapshot.
  if (inspection.received && !hole && !database.corruption) return { action: "start" };

  // Term 1 belongs to the bootstrap or restore, so the peers may never have run.
  const canAskPeers = !hole && members.length > 1 && (wal.hardState?.term ?? 0) > 1;
  if (canAskPeers && database.corruption) return { ...damage, action: "quarantine" };
  const bases = (yield* findBases(disk, inspection)).filter((base) => isProven(inspection, base));
  const obstacle = findRebuildObstacle(disk, inspection, unixMs);
  // A quarantine would disqualify an outdated database as a base, so use it now if it is the best.
  if (canAskPeers && (obstacle || bases[0]?.kind !== "database"))
    return { ...damage, action: "quarantine" };
  // A crash alone does not corrupt a database, so this write may have been acknowledged.
  const isTailInDoubt =
    wal.tornOffset !== undefined && database.corruption && newest?.appliedIndex === undefined;
  if (bases.length === 0 || isTailInDoubt) return { ...damage, action: giveUp };
  if (obstacle) return { ...damage, problem: `${damage.problem}; ${obstacle}`, action: giveUp };
  return { ...damage, action: "rebuild", bases };
}

/** Reports whether a member may use a base by itself. A backup is checked once it is fetched. */
export function isProven(
  { wal }: Inspection,
  base: Base,
  lastIndex: number = wal.lastIndex,
): boolean {
  if (base.kind === "backup") return true;
  const isVerified = base.kind === "empty" || base.commit.hasChecksums;
  return isVerified && reachFrom(wal, base.index) >= lastIndex;
}

/** Returns what is left if the member cannot repair itself. */
export function lastResort({
  members,
  ids,
}: Pick<Inspection, "members" | "ids">): "replace" | "recover" {
  const voters = members.filter(({ isLearner }) => !isLearner);
  // The others can replace a voter only if they are a quorum without it.
  const isVoter = ids === undefined || voters.some(({ id }) => id === ids.memberId);
  return voters.length > (isVoter ? 2 : 0) ? "replace" : "recover";
}

/** Looks for evidence that the WAL has lost its latest vote or its last entries. */
export function findLoss(disk: Disk, inspection: Inspection): Damage | undefined {
  const { options, wal, database, committedIndex } = inspection;
  const path = memberPaths(options).wal;
  const appliedIndex = lastAppliedIndex(database.commits);
  const applied = `the database ${database.path} has applied entries up to ${appliedIndex}`;
  const ends = `the log in ${path} ends with entry ${wal.lastIndex}`;
  if (!hasWal(disk, path)) {
    return {
      path,
      problem: `${applied}, but there is no write-ahead log in ${path} (check --wal-dir)`,
    };
  }
  if (!wal.isEndIntact || wal.metadata === undefined) {
    const error = wal.holes.at(-1)?.error;
    const problem = error?.problem ?? `the log in ${path} has no valid segment`;
    return { path: error?.path ?? path, problem: `${problem}; its last records may be lost` };
  }
  const [newest] = database.commits;
  const term = newest?.hasChecksums && !database.corruption ? newest.term : 0;
  if (appliedIndex > wal.lastIndex || term > (termAt(wal, appliedIndex) ?? term)) {
    return { path, problem: `${applied}, but ${ends}: the log is older than the database` };
  }
  if (committedIndex > wal.lastIndex) {
    return { path, problem: `entries up to ${committedIndex} are committed, but ${ends}` };
  }
  const snapIndex = inspection.members.length === 1 ? lastSnapFileIndex(disk, options) : 0;
  if (snapIndex > wal.lastIndex && (appliedIndex === 0 || findUnusableDatabase(disk, inspection))) {
    return { path, problem: `there is a .snap file for entry ${snapIndex}, but ${ends}` };
  }
  const acknowledged = readOwnRecord(disk, inspection, Records.lostEntries) ?? 0;
  if (acknowledged <= wal.lastIndex) return undefined;
  return { path, problem: lostEntriesProblem(acknowledged, wal.lastIndex) };
}

function findLossInPages(
  disk: Disk,
  inspection: Inspection,
  { index, revision }: PageEvidence,
): Damage | undefined {
  const { lastIndex } = inspection.wal;
  if (index <= lastIndex && revision <= maxRevision(disk, inspection)) return undefined;
  const { path } = inspection.database;
  const has = index > lastIndex ? `has applied entry ${index}` : `has revision ${revision}`;
  const ends = `the log ends with entry ${lastIndex}`;
  return { path, problem: `the corrupted database ${path} ${has}, but ${ends}` };
}

/** Returns an upper bound for the revision at the WAL's end. An entry creates at most one. */
function maxRevision(disk: Disk, inspection: Inspection): number {
  const { wal } = inspection;
  if (!wal.mayBeRestored) return reachFrom(wal, 0) === wal.lastIndex ? wal.lastIndex : Infinity;
  const restored = readOwnRecord(disk, inspection, Records.restored);
  return restored ? restored.revision + wal.lastIndex - restored.index : Infinity;
}

/** Ignores the files that a leader or a recovery may have supplied, which precede their record. */
export function lastSnapFileIndex(disk: Disk, options: DataDirOptions): number {
  const { snap } = memberPaths(options);
  const names = disk.isDirectory(snap) ? disk.list(snap) : [];
  return names
    .map((name) => parseSnapName(name)?.index ?? 0)
    .filter((index) => !names.includes(snapshotDbFileName(index)))
    .reduce((highest, index) => Math.max(highest, index), 0);
}

export function lostEntriesProblem(acknowledgedIndex: number, lastIndex: number): string {
  return (
    "this member has lost log entries that it acknowledged to the leader " +
    `(tocommit(${acknowledgedIndex}) is out of range [lastIndex(${lastIndex})]. ` +
    "Was the raft log corrupted, truncated, or lost?)"
  );
}

/** Looks for damage in the part of the WAL that startup reads. */
function findHole({ wal, options }: Inspection): Damage | undefined {
  const error = wal.holes.find(({ isObsolete }) => !isObsolete)?.error;
  if (error !== undefined) return { path: error.path, problem: error.problem };
  const path = memberPaths(options).wal;
  const snapshot = wal.snapshots.at(-1);
  if (snapshot !== undefined && wal.hasStartSegment) return undefined;
  const what = snapshot ? `segment for entry ${snapshot.index}` : "valid snapshot record";
  return { path, problem: `the log in ${path} has no ${what} (wal: file not found)` };
}

function findUnusableDatabase(disk: Disk, inspection: Inspection): Damage | undefined {
  const { path, commits, corruption } = inspection.database;
  const paths = memberPaths(inspection.options);
  if (corruption !== undefined) {
    const etcdText = /\bpage \d/.test(corruption) ? " (failed to get all reachable pages)" : "";
    return { path, problem: `the database ${path} is corrupted: ${corruption}${etcdText}` };
  }
  if (path === paths.corrupted) return { path, problem: `the database was moved to ${path}` };
  const snapshotIndex = inspection.wal.snapshots.at(-1)?.index ?? 0;
  const appliedIndex = lastAppliedIndex(commits);
  // Before etcd 3.5, a restore produced a database with keys but without an applied index.
  if (appliedIndex >= snapshotIndex || (appliedIndex === 0 && commits[0]?.hasKeys))
    return undefined;
  const expected = `the log in ${paths.wal} has a snapshot at entry ${snapshotIndex}`;
  const problem = disk.exists(path)
    ? `the database ${path} has applied entries only up to ${appliedIndex}, but ${expected}: the ` +
      "database is older than the log"
    : `there is no database ${path}, and ${expected}`;
  return { path, problem: `${problem}; ${NO_SNAPSHOT_FILE}` };
}

/** True if the member has two directories, and one of them is empty. */
function mayBeUnmounted(disk: Disk, options: DataDirOptions): boolean {
  if (options.walDir === undefined) return false;
  const { snap, wal } = memberPaths(options);
  return !hasWal(disk, wal) || !disk.exists(snap) || disk.list(snap).length === 0;
}

/** Returns what a planned rebuild depends on, but the files alone do not show, as clauses. */
export function rebuildConditions(
  disk: Disk,
  { options, database }: Inspection,
  bases: readonly Base[],
): string[] {
  const conditions = ["the disk has space for it"];
  if (bases[0]?.kind === "backup")
    conditions.push("--backup-dir has an unencrypted backup that the WAL continues");
  if (localRecordsOf(disk, options).read(Records.timeline) !== undefined)
    conditions.push("the continuous backup has no entry that the WAL has lost");
  if (database.corruption !== undefined || lastAppliedIndex(database.commits) > 0)
    conditions.push("the result agrees with the old database's checksum and pages");
  return conditions;
}

/** Returns the operator's one next step for a stopped member, as a clause without a period. */
export function nextStep(
  plan: Exclude<Plan, { action: "start" }> | { readonly action: "replace" | "recover" },
  {
    options,
    ids,
    members,
  }: Pick<Inspection, "options" | "members"> & {
    readonly ids: { readonly memberId: bigint } | undefined;
  },
): string {
  const start = "start the member with --auto-repair, which is the default; it then";
  switch (plan.action) {
    case "trim-wal":
      return `${start} drops the damaged part of the WAL, which its database has already applied`;
    case "quarantine":
      return `${start} fetches the database from a peer, or tries to rebuild it if none can help`;
    case "rebuild":
      return `${start} tries to rebuild the database from ${describeBase(plan.bases[0]!)} and the WAL`;
    case "mount":
      return `mount the volume that holds ${plan.path}; ${RUNBOOK}`;
    case "replace": {
      const command = `etcdctl member replace ${ids ? idText(ids.memberId) : "NAME"}`;
      return `run "${command}" against the other members, which need a quorum for it; ${RUNBOOK}`;
    }
    case "recover": {
      const walFlag = options.walDir === undefined ? "" : ` --wal-dir ${shellWord(options.walDir)}`;
      const command = `etcdutl recover --data-dir ${shellWord(options.dataDir)}${walFlag}`;
      // Another member may have the acknowledged writes that this one has lost.
      if (members.length > 1)
        return `run "${command}" on the member with the best data; ${RUNBOOK}`;
      return `run "${command}", which shows what it can save before it changes anything; ${RUNBOOK}`;
    }
  }
}
