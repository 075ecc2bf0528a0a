// Decides what to do about a data directory, from its inspection alone:
//
//   the WAL has every vote and entry   "quarantine", or "rebuild" if that is exact
//   it may have lost some              "replace", because the ID must never vote again
//   and no quorum of others is left    "recover", because only an operator may accept a loss
//   an operator's work is unfinished   "mount" or "restore"
//
// A WAL that has lost its last writes without a trace in any file looks intact. Only a leader that
// remembers the member's acknowledgments can reveal that (lost-entries.ts).

import { shellWord } from "../../../base/printable.ts";
import { idText } from "../../../state/members.ts";
import { memberPaths } from "../../../storage/data-dir.ts";
import { reachFrom, termAt } from "../../../storage/wal/scan.ts";
import { ConfChangeType, EntryType } from "../../../wire/generated/messages/raft.ts";
import { confChangeOf } from "../../conf-change.ts";
import { type Commit, type Inspection, lastAppliedIndex } from "../inspect/inspection.ts";
import { pageEvidence } from "../inspect/leaf-merge.ts";

interface Damage {
  readonly path: string;
  /** What is wrong and where. It includes etcd's message, because people search for that. */
  readonly problem: string;
}

type Action = "quarantine" | "rebuild" | "replace" | "recover" | "mount" | "restore";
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
  if (loss !== undefined || unusable === undefined) return { ...damage, action: giveUp };
  // Term 1 belongs to the bootstrap or restore, so the peers may never have run.
  const canAskPeers = !hole && members.length > 1 && (wal.hardState?.term ?? 0) > 1;
  return { ...damage, action: canAskPeers ? "quarantine" : "rebuild" };
}

/** An intact file is in quarantine because the peers or an operator have rejected its contents. */
export function isRejected({ database, members }: Inspection): boolean {
  return database.isSetAside && database.corruption === undefined && members.length > 1;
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

/**
 * Returns the member removals after the commit index, oldest first. The peers may never have seen
 * them, for example after a failed --force-new-cluster.
 */
export function uncommittedRemovals(inspection: Inspection): { index: number; id: bigint }[] {
  return inspection.entries.flatMap((entry) => {
    if (entry.type === EntryType.EntryNormal || entry.index <= inspection.committedIndex) return [];
    const { type, nodeId: id } = confChangeOf(entry);
    return type === ConfChangeType.ConfChangeRemoveNode ? { index: entry.index, id } : [];
  });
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
export function findLoss(inspection: Inspection): Damage | undefined {
  const { options, wal, database, committedIndex, pages, records } = inspection;
  const path = memberPaths(options).wal;
  const appliedIndex = lastAppliedIndex(database.commits);
  const applied = `the database ${database.path} has applied entries up to ${appliedIndex}`;
  const ends = `the log in ${path} ends with entry ${wal.lastIndex}`;
  if (!inspection.hasWal) {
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
  if (records.acknowledgedIndex > wal.lastIndex)
    return { path, problem: lostEntriesProblem(records.acknowledgedIndex, wal.lastIndex) };
  // A usable database is a better witness than the rest, which may be left over from another log.
  if (pages === undefined && appliedIndex > 0) return undefined;
  const { index, term: pageTerm, revision } = pageEvidence(pages);
  const { snapFile, dropped } = inspection;
  const stamp = records.stamps.find((one) => one.index > wal.lastIndex);
  const witness = [
    index > wal.lastIndex && `a page of ${database.path} has applied entry ${index}`,
    pageTerm > (termAt(wal, index) ?? pageTerm) &&
      `a page of ${database.path} has a later leader's entry ${index}`,
    revision > maxRevision(inspection) && `a page of ${database.path} has revision ${revision}`,
    snapFile.index > wal.lastIndex && `there is a .snap file for entry ${snapFile.index}`,
    pages && stamp && `a local record was written at entry ${stamp.index}`,
    dropped.index > wal.lastIndex && `a *.wal.broken file has entry ${dropped.index}`,
  ].find(Boolean);
  return witness ? { path, problem: `${witness}, but ${ends}` } : undefined;
}

/** Names a file that seems to have been written beside another WAL. */
export function findStrayFile({ wal, hasOtherWal, snapFile, records }: Inspection): string | false {
  if (hasOtherWal) return "a second WAL, besides the one in --wal-dir";
  if (records.hasForeign || (records.restored && !wal.mayBeRestored && reachFrom(wal, 0) > 0))
    return "the local records of another history";
  // The WAL records each .snap file, unless a crash has intervened. Only a restore's has term 1.
  const { index, term } = snapFile;
  const next = wal.snapshots.find((snapshot) => snapshot.index >= index);
  const fits = term === termAt(wal, index) && (next ? next.index === index : term > 1);
  return !fits && Boolean(termAt(wal, index)) && "a .snap file of another history";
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
  if (inspection.database.isLeftover)
    return { path: paths.database, problem: `the database ${paths.database} is missing or empty` };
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

/** Returns the operator's one next step for a stopped member, as a clause without a period. */
export function nextStep(
  action: Action,
  {
    options,
    ids,
    members,
  }: Pick<Inspection, "options" | "members"> & {
    readonly ids: { readonly memberId: bigint } | undefined;
  },
): string {
  const start = "start the member with --auto-repair, which is the default; it then";
  const walFlag = options.walDir === undefined ? "" : ` --wal-dir ${shellWord(options.walDir)}`;
  const recover = `run "etcdutl recover --data-dir ${shellWord(options.dataDir)}${walFlag}"`;
  // Another member may have the acknowledged writes that this one has lost.
  const recoverBest = `stop all members and ${recover} on the member with the best data; ${RUNBOOK}`;
  return {
    quarantine: `${start} fetches the database from a peer`,
    rebuild: `${start} rebuilds the database from the WAL`,
    mount: `mount the volumes that hold ${options.dataDir} and ${options.walDir}; ${RUNBOOK}`,
    restore: `move both away and repeat the restore${walFlag && ` with${walFlag}`}; see "etcdctl runbook restore"`,
    replace: `run "etcdctl member replace ${ids ? idText(ids.memberId) : "NAME"}" against the other members; if they have no leader, ${recoverBest}`,
    recover:
      members.length > 1
        ? recoverBest
        : `${recover}, which shows what it can save before it changes anything; ${RUNBOOK}`,
  }[action];
}
