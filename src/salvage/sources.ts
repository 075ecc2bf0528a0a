// Reads what the operator has given to a recovery, and refuses files that visibly do not belong
// together. It looks for no other source.

import { runInSlices, type Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import {
  type Commit,
  type Inspection,
  readCommits,
  verifyCommit,
} from "../server/repair/inspect/inspection.ts";
import { pageEvidence } from "../server/repair/inspect/leaf-merge.ts";
import { type PageScan, scanPages } from "../server/repair/inspect/page-scan.ts";
import { findLoss, isForeign } from "../server/repair/plan.ts";
import { memberPaths } from "../storage/data-dir.ts";
import { termAt } from "../storage/wal/scan.ts";
import type { Access } from "./access.ts";
import { compareWithLog, countDifferingLastRecords, type Position } from "./compare.ts";
import type { Losses } from "./losses.ts";
import { findLogMismatch, findSnapshotMismatch, type Start } from "./rules.ts";
import { type Scratch, withScratch } from "./scratch.ts";

export interface RebuildOptions {
  /** The database to create. The caller removes it. */
  readonly path: string;
  /** Later entries are not applied. */
  readonly lastIndex: number;
  /** False if the files are usable as they are, and only the other members have failed. */
  readonly isDamaged: boolean;
  /** A scratch copy of the operator's snapshot. */
  readonly snapshotPath?: string | undefined;
}

export interface Sources extends Omit<RebuildOptions, "snapshotPath"> {
  readonly inspection: Inspection;
  readonly databasePath: string;
  /** The database's last commit, if it passes verification. */
  readonly database: Commit | undefined;
  readonly pages: PageScan;
  /** The operator's snapshot, which has passed verification. */
  readonly snapshot: Commit | undefined;
  /** True if it has the ID of the WAL's request at its index. */
  readonly isSnapshotOfLog: boolean;
  /** What shows that the WAL has lost its last entries, if anything does. */
  readonly walLoss: string | undefined;
}

/** The database that was built from the sources. */
export interface Rebuilt {
  readonly start: Start;
  /** What it was built from, in order. */
  readonly sources: readonly string[];
  /** Its last entry, and the last revision that has kept its number. */
  readonly index: number;
  readonly revision: number;
  /** False if nothing shows that the WAL continues its source, which may then predate a restore. */
  readonly fitsWal: boolean;
  /** See `Replayed`. */
  readonly hasOlderRules: boolean;
  readonly losses: Losses;
  readonly access: Access;
}

/** What `rebuild` returns: the database, and what was learned about its sources. */
export interface RebuildResult extends Rebuilt, Pick<Sources, "walLoss" | "isSnapshotOfLog"> {
  /** True if a replay was tried first, and `mayKeepReplay` has rejected it. */
  readonly hasDiscardedReplay: boolean;
}

/** @throws Error if the files do not belong together, or the snapshot is corrupted */
export function* readSources(
  deps: OfflineDeps,
  inspection: Inspection,
  { snapshotPath, ...options }: RebuildOptions,
): Task<Sources> {
  const { databasePath, database } = yield* findDatabase(deps, inspection);
  if (inspection.isHalfRestored && !inspection.received)
    throw mismatchError({ inspection, databasePath }, "database", "it is fresh from a restore");
  if (database && isForeign(inspection, database))
    throw mismatchError({ inspection, databasePath }, "database", "it lists other members");
  const pages = yield* scanFile(deps, inspection, databasePath, database !== undefined);
  const snapshot =
    snapshotPath === undefined ? undefined : yield* verifyFile(deps, snapshotPath, "the snapshot");
  const walLoss = findLoss({ ...inspection, pages: pageEvidence(pages) })?.problem;
  const lastIndex = Math.min(options.lastIndex, lastCurrentIndex(inspection, pages));
  const sources = {
    ...options,
    inspection,
    databasePath,
    database,
    pages,
    snapshot,
    walLoss,
    lastIndex,
  };
  const isSnapshotOfLog = snapshot !== undefined && (yield* checkSnapshot(deps, sources, snapshot));
  return { ...sources, isSnapshotOfLog };
}

/** As at startup, a snapshot that was received but not installed takes the database's place. */
function* findDatabase(
  { clock }: OfflineDeps,
  { disk, database, received }: Inspection,
): Task<Pick<Sources, "databasePath" | "database">> {
  if (received !== undefined && (database.isOutdated || database.corruption)) {
    const problem = yield* runInSlices(clock, verifyCommit(disk, received));
    return { databasePath: received.path, database: problem ? undefined : received };
  }
  const intact = database.corruption ? undefined : database.commits[0];
  return { databasePath: database.path, database: intact };
}

/** If the database knows a later leader than the WAL, that leader has replaced the WAL's end. */
function lastCurrentIndex({ wal }: Inspection, { roots: [root] }: PageScan): number {
  const lastTerm = wal.runs.at(-1)?.term ?? Infinity;
  return root && root.term > lastTerm ? Math.min(root.index, wal.lastIndex) : wal.lastIndex;
}

/** Returns and throws like `checkFitsLog`. */
function* checkSnapshot(
  deps: OfflineDeps,
  sources: Omit<Sources, "isSnapshotOfLog">,
  snapshot: Commit,
): Task<boolean> {
  const { inspection, pages, walLoss } = sources;
  const { wal } = inspection;
  const rootIndex = pages.roots[0]?.index ?? 0;
  return yield* withScratch(deps, snapshot.path, function* (scratch) {
    const { backend, state } = scratch;
    const { appliedIndex, term } = backend;
    const mismatch = findSnapshotMismatch({
      hasOtherMembers: isForeign(inspection, snapshot) || sharesNoMember(inspection, snapshot),
      predatesRestore: predatesRestore(inspection, snapshot, state.mvcc.currentRevision),
      hasLaterTerm: term > (termAt(wal, appliedIndex + 1) ?? term),
      isAhead: appliedIndex > Math.max(wal.lastIndex, rootIndex),
      areFilesLost: walLoss !== undefined && rootIndex === 0,
      differingLastRecords: yield* runInSlices(
        deps.clock,
        countDifferingLastRecords(pages, backend),
      ),
    });
    if (mismatch !== undefined) throw mismatchError(sources, "snapshot", mismatch);
    return yield* checkFitsLog(deps, sources, scratch, {
      source: "snapshot",
      ...positionOf(snapshot, scratch),
    });
  });
}

/** Unlike `isForeign`, this works without a WAL, because the database lists the members too. */
function sharesNoMember({ members }: Inspection, { membership }: Commit): boolean {
  const listed = membership?.members ?? [];
  const isShared = members.some(({ id }) => listed.some((other) => other.id === id));
  return members.length > 0 && listed.length > 0 && !isShared;
}

/** A restore starts the index again, so an earlier snapshot's index means nothing in this WAL. */
function predatesRestore(
  { records: { restored } }: Inspection,
  snapshot: Commit,
  revision: number,
): boolean {
  if (restored === undefined) return false;
  // Quorate has run since the restore, so its own snapshots have checksums.
  return revision < restored.revision || (revision === restored.revision && !snapshot.hasChecksums);
}

/** Returns the position of an intact file that has been opened as `scratch`. */
export function positionOf(
  { hasChecksums }: Commit,
  { backend }: Scratch,
): Position & { readonly isWellFormed: true } {
  // etcd leaves the request ID of an earlier commit in place, and etcd 3.4 also the term.
  const [term, requestId] = hasChecksums ? [backend.term, backend.requestId] : [0, 0];
  return { index: backend.appliedIndex, term, requestId, isWellFormed: true };
}

/**
 * Compares the state in `scratch` with the entries that should have led to it.
 * @returns true if it has the ID of their last request, which identifies this WAL
 * @throws Error if it visibly belongs to another WAL
 */
export function* checkFitsLog(
  { clock }: OfflineDeps,
  sources: Pick<Sources, "inspection" | "databasePath">,
  scratch: Scratch,
  file: Position & {
    readonly source: "database" | "snapshot";
    readonly isWellFormed: boolean;
    /** See `LogComparison`. Default: 0. */
    readonly matchingRecords?: number;
  },
): Task<boolean> {
  const comparison = yield* runInSlices(clock, compareWithLog(sources.inspection, scratch, file));
  const mismatch = findLogMismatch({ ...comparison, matchingRecords: file.matchingRecords ?? 0 });
  if (mismatch !== undefined) throw mismatchError(sources, file.source, mismatch);
  return comparison.lastRequest === "same";
}

function mismatchError(
  { inspection, databasePath }: Pick<Sources, "inspection" | "databasePath">,
  source: "database" | "snapshot",
  reason: string,
): Error {
  if (source === "snapshot") {
    return new Error(
      `the snapshot does not belong to this member's files, because ${reason}. To use only those ` +
        'files, repeat this command without --snapshot. To use only the snapshot, see "etcdctl runbook restore"',
    );
  }
  const { wal } = memberPaths(inspection.options);
  return new Error(
    `${databasePath} does not belong to the WAL, because ${reason}. To use only the WAL, move that ` +
      `file away. To use only the database, move the files in ${wal} away. Then repeat this command`,
  );
}

/** Returns the last commit of a database file. @throws Error if it is corrupted */
export function* verifyFile(
  { disk, clock }: OfflineDeps,
  path: string,
  name: string,
): Task<Commit> {
  const [commit] = readCommits(disk, path);
  if (commit === undefined) throw new Error(`${name} is not a database`);
  const problem = yield* runInSlices(clock, verifyCommit(disk, commit));
  if (problem !== undefined) throw new Error(`${name} is corrupted: ${problem}`);
  return commit;
}

export function* scanFile(
  { clock, onProgress }: OfflineDeps,
  { disk, wal }: Inspection,
  path: string,
  isWellFormed: boolean,
): Task<PageScan> {
  return yield* runInSlices(clock, scanPages(path, { disk, isWellFormed, wal, onProgress }));
}
