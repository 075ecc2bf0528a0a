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
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { parseSnapName, snapshotDbFileName } from "../../storage/snapshot/snapshots.ts";
import { reachFrom, termAt } from "../../storage/wal/scan.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { type Inspection, lastAppliedIndex, readOwnRecord } from "./inspection.ts";
import { type Base, describeBase, findBases } from "./rebuild.ts";

export interface Damage {
  readonly path: string;
  /** What is wrong and where. It includes etcd's message, because people search for that. */
  readonly problem: string;
}

export type Plan =
  | { readonly action: "start" }
  | (Damage & { readonly action: "rebuild"; readonly bases: readonly Base[] })
  | (Damage & { readonly action: "trim-wal" | "quarantine" | "mount" | "replace" | "recover" });

const NO_SNAPSHOT_FILE =
  "failed to find database snapshot file (snap: snapshot file doesn't exist)";
const RUNBOOK = 'see "etcdctl runbook member-does-not-start"';

/**
 * Changes nothing. `seenRevision` is the newest revision in the pages of a corrupted database.
 * @throws an I/O error
 */
export function* planFor(disk: Disk, inspection: Inspection, seenRevision = 0): Steps<Plan> {
  const { wal, database, members } = inspection;
  const giveUp = lastResort(inspection);
  const loss = findLoss(disk, inspection) ?? findLostRevision(inspection, seenRevision);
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
  // A quarantine would disqualify an outdated database as a base, so use it now if it is the best.
  if (canAskPeers && bases[0]?.kind !== "database") return { ...damage, action: "quarantine" };
  // A crash alone does not corrupt a database, so this write may have been acknowledged.
  const isTailInDoubt =
    wal.tornOffset !== undefined && database.corruption && newest?.appliedIndex === undefined;
  if (bases.length === 0 || isTailInDoubt) return { ...damage, action: giveUp };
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

/** In a log that began with an empty store, no revision is higher than its entry's index. */
function findLostRevision({ wal, database }: Inspection, revision: number): Damage | undefined {
  const isComplete = !wal.mayBeRestored && reachFrom(wal, 0) === wal.lastIndex;
  if (!isComplete || revision <= wal.lastIndex) return undefined;
  const { path } = database;
  const ends = `the log ends with entry ${wal.lastIndex}`;
  return { path, problem: `the corrupted database ${path} has revision ${revision}, but ${ends}` };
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
  const begins = `the log in ${paths.wal} begins after entry ${snapshotIndex}`;
  const problem = disk.exists(path)
    ? `the database ${path} has applied entries only up to ${appliedIndex}, but ${begins}: the ` +
      "database is older than the log"
    : `there is no database ${path}, and ${begins}`;
  return { path, problem: `${problem}; ${NO_SNAPSHOT_FILE}` };
}

/** True if the member has two directories, and one of them is empty. */
function mayBeUnmounted(disk: Disk, options: DataDirOptions): boolean {
  if (options.walDir === undefined) return false;
  const { snap, wal } = memberPaths(options);
  return !hasWal(disk, wal) || !disk.exists(snap) || disk.list(snap).length === 0;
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
      return `${start} fetches the database from a peer`;
    case "rebuild":
      return `${start} rebuilds the database from ${describeBase(plan.bases[0]!)} and the WAL`;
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
