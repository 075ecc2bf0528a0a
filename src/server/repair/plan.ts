// Decides what to do about a data directory, from its inspection alone:
//
//   start        the files are usable
//   reset WAL    the only member's database is intact and ahead of its WAL, as in a live copy
//   quarantine   the database is unusable, but the WAL is intact and peers can send a snapshot
//   replace      votes or entries may be lost, so the ID must never vote again
//   recover      the same, but the others are no quorum, and only an operator may accept a loss
//   mount        a volume seems to be missing
//   restore      a restore has replaced the database, but not the WAL
//
// A WAL that has lost its last writes without a trace in any file looks intact. Only a leader that
// remembers the member's acknowledgments can reveal that (lost-entries.ts).

import { shellWord } from "../../base/printable.ts";
import { idText } from "../../state/members.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { reachFrom, termAt } from "../../storage/wal/scan.ts";
import { type Commit, type Inspection, lastAppliedIndex } from "./inspect/inspection.ts";

export interface Damage {
  readonly path: string;
  /** What is wrong and where. It includes etcd's message, because people search for that. */
  readonly problem: string;
  /** True if the files are consistent, and only a leader has shown that they are outdated. */
  readonly isReverted?: boolean;
}

type Action = "reset WAL" | "quarantine" | "replace" | "recover" | "mount" | "restore";
export type Plan = { readonly action: "start" } | (Damage & { readonly action: Action });

const NO_SNAPSHOT_FILE =
  "failed to find database snapshot file (snap: snapshot file doesn't exist)";
const RUNBOOK = 'see "etcdctl runbook member-does-not-start"';

export function planFor(inspection: Inspection): Plan {
  const { wal, database, members } = inspection;
  const { path, corruption } = database;
  const giveUp = lastResort(inspection);
  const loss = findLoss(inspection);
  const hole = findHole(inspection);
  const unusable = findUnusableDatabase(inspection);
  // Startup finishes the installation of a leader's snapshot.
  if (inspection.received && !loss && !hole && !corruption) return { action: "start" };
  if (inspection.isHalfRestored && !inspection.received) {
    const problem = `the database ${path} was restored from a backup, but the log in ${memberPaths(inspection.options).wal} was not`;
    return { path, problem, action: "restore" };
  }
  const damage = loss ?? unusable ?? hole;
  if (damage === undefined) return { action: "start" };
  if (inspection.mayBeUnmounted) return { ...damage, action: "mount" };
  if (loss !== undefined && database.isBackup)
    return {
      path,
      problem: `the database ${path} is a backup that was copied there without a restore`,
      action: "restore",
    };
  if (isOnlyWalBehind(inspection)) return { ...damage, action: "reset WAL" };
  if (loss !== undefined || unusable === undefined) return { ...damage, action: giveUp };
  // Term 1 belongs to the bootstrap or restore, so the peers may never have run.
  const canAskPeers = !hole && members.length > 1 && (wal.hardState?.term ?? 0) > 1;
  return { ...damage, action: canAskPeers ? "quarantine" : giveUp };
}

/**
 * Reports whether the only member's database is intact and ahead of its WAL. No other member can
 * depend on the entries that the WAL lacks, so they are not needed.
 */
function isOnlyWalBehind(inspection: Inspection): boolean {
  const { wal, database, ids, records } = inspection;
  const [commit] = database.commits;
  if (commit?.appliedIndex === undefined || database.corruption || database.isSetAside)
    return false;
  const members = commit.membership?.members ?? [];
  // The database may be from another time, so the WAL must know of no other member either.
  const isOnlyMember =
    members.length === 1 &&
    [...members, ...inspection.loggedMembers].every(({ id }) => id === ids?.memberId);
  const isWalIntact = wal.isEndIntact && findHole(inspection) === undefined;
  const isAhead =
    commit.appliedIndex > wal.lastIndex && commit.appliedIndex >= records.acknowledgedIndex;
  // Terms never decrease within one history. etcd 3.4 stores none.
  const isLater = commit.term === 0 || commit.term >= (termAt(wal, wal.lastIndex) ?? 0);
  return isOnlyMember && isWalIntact && isAhead && isLater;
}

/** A member that is still catching up is not in its database yet, but its peers are. */
export function isForeign({ ids, wal, members }: Inspection, { membership }: Commit): boolean {
  if (ids === undefined || membership === undefined || membership.members.length === 0)
    return false;
  const listed = [...membership.members.map(({ id }) => id), ...membership.removed];
  const logged = wal.snapshots.flatMap(({ confState }) => confState?.voters ?? []);
  const mayJoinLater = members.some(({ id }) => id === ids.memberId) && logged.length === 0;
  return !mayJoinLater && ![ids.memberId, ...logged].some((id) => listed.includes(id));
}

/** Returns what is left if the member cannot repair itself. */
export function lastResort({
  members,
  ids,
}: Pick<StoppedMember, "members" | "ids">): "replace" | "recover" {
  const voters = members.filter(({ isLearner }) => !isLearner);
  // The others can replace a voter only if they are a quorum without it.
  const isVoter = ids === undefined || voters.some(({ id }) => id === ids.memberId);
  return voters.length > (isVoter ? 2 : 0) ? "replace" : "recover";
}

/** Looks for evidence that the WAL has lost its latest vote or its last entries. */
export function findLoss(inspection: Inspection): Damage | undefined {
  const { options, wal, database, committedIndex, pages, records } = inspection;
  const path = memberPaths(options).wal;
  const appliedIndex = lastAppliedIndex(database.commits);
  const applied = `the database ${database.path} has applied entries up to ${appliedIndex}`;
  const ends = `the log in ${path} ends with entry ${wal.lastIndex}`;
  if (!inspection.hasWal) {
    const missing = `there is no write-ahead log in ${path} (check --wal-dir)`;
    return { path, problem: appliedIndex > 0 ? `${applied}, but ${missing}` : missing };
  }
  if (!wal.isEndIntact || wal.metadata === undefined) {
    const error = wal.holes.at(-1)?.error;
    const problem = error?.problem ?? `the log in ${path} has no valid segment`;
    return { path: error?.path ?? path, problem: `${problem}; its last records may be lost` };
  }
  const [newest] = database.commits;
  const term = newest?.hasChecksums && !database.corruption ? newest.term : 0;
  const isOlder = "the log is older than the database";
  if (appliedIndex > wal.lastIndex) return { path, problem: `${applied}, but ${ends}: ${isOlder}` };
  if (term > (termAt(wal, appliedIndex) ?? term)) {
    const outdated = `entry ${appliedIndex} in ${path} is from an earlier term`;
    return { path, problem: `${applied}, but ${outdated}: ${isOlder}` };
  }
  if (committedIndex > wal.lastIndex) {
    return { path, problem: `entries up to ${committedIndex} are committed, but ${ends}` };
  }
  if (records.acknowledgedIndex > wal.lastIndex) {
    const problem = lostEntriesProblem(records.acknowledgedIndex, wal.lastIndex);
    return { path, problem, isReverted: pages === undefined };
  }
  // A usable database is more reliable than the other files, which may be from another log.
  if (pages === undefined && appliedIndex > 0) return undefined;
  const { index, term: pageTerm, revision } = pages ?? { index: 0, term: 0, revision: 0 };
  const { snapFile, droppedIndex } = inspection;
  const evidence = [
    index > wal.lastIndex && `a page of ${database.path} has applied entry ${index}`,
    pageTerm > (termAt(wal, index) ?? pageTerm) &&
      `a page of ${database.path} has a later leader's entry ${index}`,
    revision > maxRevision(inspection) && `a page of ${database.path} has revision ${revision}`,
    snapFile.index > wal.lastIndex && `there is a .snap file for entry ${snapFile.index}`,
    pages &&
      records.appliedIndex > wal.lastIndex &&
      `a local record was written at entry ${records.appliedIndex}`,
    droppedIndex > wal.lastIndex && `a *.wal.broken file has entry ${droppedIndex}`,
  ].find(Boolean);
  return evidence ? { path, problem: `${evidence}, but ${ends}` } : undefined;
}

/** Returns an upper bound for the revision at the WAL's end. An entry creates at most one. */
function maxRevision({ wal, records: { restored } }: Inspection): number {
  if (!wal.mayBeRestored) return reachFrom(wal, 0) === wal.lastIndex ? wal.lastIndex : Infinity;
  return restored ? restored.revision + wal.lastIndex - restored.index : Infinity;
}

export function lostEntriesProblem(acknowledgedIndex: number, lastIndex: number): string {
  return (
    "this member has lost log entries that it acknowledged to the leader " +
    `(tocommit(${acknowledgedIndex}) is out of range [lastIndex(${lastIndex})]. ` +
    "Was the raft log corrupted, truncated, or lost?)"
  );
}

/** Looks for damage in the part of the WAL that startup reads. */
export function findHole({ wal, options }: Inspection): Damage | undefined {
  const error = wal.holes.find(({ isObsolete }) => !isObsolete)?.error;
  if (error !== undefined) return { path: error.path, problem: error.problem };
  const path = memberPaths(options).wal;
  const snapshot = wal.snapshots.at(-1);
  if (snapshot !== undefined && wal.hasStartSegment) return undefined;
  const what = snapshot ? `segment for entry ${snapshot.index}` : "valid snapshot record";
  return { path, problem: `the log in ${path} has no ${what} (wal: file not found)` };
}

function findUnusableDatabase(inspection: Inspection): Damage | undefined {
  const { path, commits, corruption, exists, isSetAside, isOutdated } = inspection.database;
  const paths = memberPaths(inspection.options);
  if (corruption !== undefined) {
    const etcdText = /\bpage \d/.test(corruption) ? " (failed to get all reachable pages)" : "";
    return { path, problem: `the database ${path} is corrupted: ${corruption}${etcdText}` };
  }
  if (isSetAside) return { path, problem: `the database was moved to ${path}` };
  const snapshotIndex = inspection.wal.snapshots.at(-1)?.index ?? 0;
  const appliedIndex = lastAppliedIndex(commits);
  if (!isOutdated)
    return commits.length > 0
      ? undefined
      : { path, problem: `the database ${path} is missing or empty` };
  const expected = `the log in ${paths.wal} has a snapshot at entry ${snapshotIndex}`;
  const problem = exists
    ? `the database ${path} has applied entries only up to ${appliedIndex}, but ${expected}: the ` +
      "database is older than the log"
    : `there is no database ${path}, and ${expected}`;
  return { path, problem: `${problem}; ${NO_SNAPSHOT_FILE}` };
}

interface StoppedMember extends Pick<Inspection, "options" | "members"> {
  readonly ids: { readonly memberId: bigint } | undefined;
}

/**
 * Like `nextStep`, for a member whose disk has gone back in time. A leader has shown that, so there
 * are other members, whatever the old files say. The member cannot tell whether those were reverted
 * later, in which case no member misses its entries.
 */
export function stepAfterRevert(member: StoppedMember): string {
  const path = `${memberPaths(member.options).member}/${Records.lostEntries.fileName}`;
  return (
    `${nextStep("replace", member)}. If you have reverted every member on purpose, run ` +
    `"rm ${shellWord(path)}" instead, once all are reverted, and start this member again`
  );
}

/** Returns the operator's one next step for a stopped member, as a clause without a period. */
export function nextStep(action: Action, { options, ids, members }: StoppedMember): string {
  const walFlag = options.walDir === undefined ? "" : ` --wal-dir ${shellWord(options.walDir)}`;
  const recover = `run "etcdutl recover --data-dir ${shellWord(options.dataDir)}${walFlag}"`;
  // Another member may have the acknowledged writes that this one has lost.
  const recoverBest = `stop all members and ${recover} on the member with the best data; ${RUNBOOK}`;
  return {
    "reset WAL":
      "start the member with --auto-repair, which is the default; it then continues from the database",
    quarantine:
      "start the member with --auto-repair, which is the default; it then fetches the database from a peer",
    mount: `mount the volumes that hold ${options.dataDir} and ${options.walDir}; ${RUNBOOK}`,
    restore: `move both away and repeat the restore${walFlag && ` with${walFlag}`}; see "etcdctl runbook restore"`,
    replace: `run "etcdctl member replace ${ids ? idText(ids.memberId) : "NAME"}" against the other members; if they have no leader, ${recoverBest}`,
    recover:
      members.length > 1
        ? recoverBest
        : `${recover}, which shows what it can save before it changes anything; ${RUNBOOK}`,
  }[action];
}
