// Builds a database from the pages of a damaged one, or of one that the WAL does not continue.
//
//   1. Copy every readable record, and the newest users, leases and members (copy-pages.ts).
//   2. Repeat the logged writes whose records are missing or damaged (redo.ts).
//   3. Apply the entries after the database's last commit. If nothing was missing, that is a
//      normal replay (replay.ts). Otherwise it continues like step 2.
//
// Heuristics may choose between the possible states of a key, but then the key is listed, or the
// revisions in question are reported as a gap.

import { dirname } from "node:path/posix";
import { assert } from "../base/assert.ts";
import { countOf } from "../base/english.ts";
import { fileSizeBytes } from "../io/io.ts";
import { runInSlices, type Task } from "../io/task.ts";
import { loadState, type OfflineDeps } from "../server/offline.ts";
import type { Leaf, PageScan } from "../server/repair/inspect/page-scan.ts";
import { type Root, verifiedRecordsChecksum } from "../server/repair/inspect/roots.ts";
import type { Backend } from "../storage/backend.ts";
import { checkDiskSpace } from "../storage/disk-space.ts";
import { reachFrom, termAt, type WalScan } from "../storage/wal/scan.ts";
import { checksumOf, copyUsers, knownUsers, restrictAccess } from "./access.ts";
import { type CopiedRecords, copyRecords, copySmallBuckets, surveyRecords } from "./copy-pages.ts";
import { beginsAtCreation, entriesOf, LogSummary } from "./log-summary.ts";
import { Losses } from "./losses.ts";
import { redo } from "./redo.ts";
import { replay } from "./replay.ts";
import { commit, type Scratch, withBackend } from "./scratch.ts";
import { checkFitsLog, type Rebuilt, type Sources, scanFile } from "./sources.ts";

const NO_DATA =
  'there is no data left, or the member has never caught up with its cluster; use another member, or see "etcdctl runbook restore". If this member was recovered before, its old data is in member.before-recovery-*';

const NO_USERS =
  "The authentication setting is lost, and no file shows a user. If the cluster had any, set them up before clients connect.";

/** What step 1 has put into the new database. */
interface Copied extends CopiedRecords {
  readonly scan: PageScan;
  /** The newest commit that has a root page, and its last entry, which is 0 without one. */
  readonly root: Root | undefined;
  readonly index: number;
  /** The root that had the newest complete users and roles. */
  readonly usersRoot: Root | undefined;
  /** True if the records are exactly those that the commit's checksum covers. */
  readonly matchesChecksum: boolean;
  /** True if the commit has a checksum, and neither its tree nor the copied records match it. */
  readonly failsChecksum: boolean;
  readonly log: LogSummary;
  readonly losses: Losses;
}

/** @throws Error if nothing is left or the pages belong to another WAL, or after an I/O error */
export function* salvage(deps: OfflineDeps, sources: Sources): Task<Rebuilt> {
  const { disk } = deps;
  const { inspection, path, databasePath } = sources;
  const scan = yield* pagesWithSnapshot(deps, sources);
  const hasPages = Boolean(scan.roots[0]?.index) || scan.leaves.some(({ page }) => page);
  if (!hasPages && inspection.wal.runs.length === 0) throw new Error(NO_DATA);
  assert(path !== databasePath, "salvage into the damaged file", path);
  disk.remove(path);
  const neededBytes = disk.exists(databasePath) ? fileSizeBytes(disk, databasePath) : 0;
  checkDiskSpace(disk, dirname(path), "the recovery", neededBytes, /* reserved */ 0);
  return yield* withBackend(deps, path, function* (backend) {
    const copied = yield* copyPages(deps, sources, scan, backend);
    const scratch = { path, backend, state: yield* loadState(deps, backend) };
    return yield* applyLog(deps, sources, scratch, copied);
  });
}

/** Adds the snapshot's pages to the database's. The newer of the two supplies the tree. */
function* pagesWithSnapshot(
  deps: OfflineDeps,
  { inspection, pages, snapshot }: Sources,
): Task<PageScan> {
  if (snapshot === undefined) return pages;
  const scan = yield* scanFile(deps, inspection, snapshot.path, /* isWellFormed */ true);
  const tree = scan.leaves.filter(({ reachability }) => reachability === "current");
  const intact = { ...scan, leaves: tree.map((leaf) => ({ ...leaf, isVerified: true })) };
  const root = scan.roots[0]!;
  const laterRoots = pages.roots.filter(({ index }) => index > root.index);
  const [newer, older] = laterRoots.length > 0 ? [pages, intact] : [intact, pages];
  const others = older.leaves.map((leaf): Leaf => ({ ...leaf, reachability: "free" }));
  const merged = { ...newer, roots: [...laterRoots, root], leaves: [...newer.leaves, ...others] };
  // A scan has checked only the tree of its first root, which need not be its latest.
  const isChecked = merged.roots[0] === newer.roots[0];
  return isChecked ? merged : { ...merged, isWellFormed: false, treeRevision: undefined };
}

/** Step 1. It releases the scan's leaves, because the key index needs their memory. */
function* copyPages(
  deps: OfflineDeps,
  { inspection, lastIndex }: Sources,
  scan: PageScan,
  backend: Backend,
): Task<Copied> {
  const { clock, onProgress } = deps;
  const [root] = scan.roots;
  const storedChecksum = root && verifiedRecordsChecksum(root);
  const log = new LogSummary(inspection.wal);
  yield* runInSlices(clock, log.read(entriesOf(deps, inspection, { after: 0, last: lastIndex })));
  const treeChecksum = yield* runInSlices(clock, surveyRecords({ scan, log, onProgress }));
  if (treeChecksum === storedChecksum) {
    // The tree is complete, so only the pages of a later, unfinished commit can add anything.
    scan.leaves = scan.leaves.filter(
      (leaf) => leaf.reachability === "current" || leaf.lastMain > (scan.treeRevision ?? 0),
    );
  }
  // The checksum shows that an unreadable bucket was empty, so no older root may stand in for it.
  const roots = storedChecksum === undefined ? scan.roots : [root!];
  const losses = new Losses();
  copySmallBuckets(backend, roots, losses);
  const usersRoot = copyUsers(backend, roots);
  const records = yield* copyRecords({ scan, log, onProgress }, { backend, losses });
  scan.leaves = [];
  const matchesChecksum = records.checksum === storedChecksum;
  if (matchesChecksum) losses.clear();
  return {
    ...records,
    scan,
    root,
    index: root?.index ?? 0,
    usersRoot,
    matchesChecksum,
    failsChecksum:
      storedChecksum !== undefined && !matchesChecksum && treeChecksum !== storedChecksum,
    log,
    losses,
  };
}

/** Steps 2 and 3. */
function* applyLog(
  deps: OfflineDeps,
  sources: Sources,
  scratch: Scratch,
  copied: Copied,
): Task<Rebuilt> {
  const { inspection, lastIndex } = sources;
  const { wal } = inspection;
  const { index, log, losses, usersRoot, scan } = copied;
  const isSameLog = yield* checkPagesFitLog(deps, sources, scratch, copied);
  const users = knownUsers(wal, log, { root: copied.root, usersRoot, isSameLog, lastIndex });
  const restrict = () =>
    restrictAccess(scratch.state, log, {
      index: users.index,
      checksum: checksumOf(usersRoot),
      laterRoots: scan.roots.filter((root) => root.index > users.index),
      lastIndex,
    });
  // If the users cannot follow the WAL, authentication must be on before any write is repeated.
  const fixedAccess = users.mayChange ? undefined : restrict();
  const canReplay =
    endsAtRoot(copied) &&
    users.index >= lastIndex &&
    reachFrom(wal, index) >= lastIndex &&
    !losses.hasAny;

  const range = { after: copied.matchesChecksum ? index : 0, last: canReplay ? index : lastIndex };
  const hasLastRecord = scan.treeRevision !== undefined;
  const target = { scratch, log, losses, index, hasLastRecord, users };
  yield* redo(target, entriesOf(deps, inspection, range));
  checkLostLeases(scratch, copied);
  addUnlocatedLosses(sources, copied);
  scratch.backend.resetApplied(index, /* term */ 0);
  const isFromQuorate = copied.root?.hasChecksums === true;
  const replayed = canReplay
    ? yield* replay(deps, inspection, scratch, { lastIndex, isFromQuorate })
    : undefined;
  const access = fixedAccess ?? restrict();
  if (usersRoot === undefined && access.problem === undefined) losses.sentences.push(NO_USERS);
  yield* commit(scratch.backend);
  return {
    start: "pages",
    sources: describeSources(sources, copied),
    index: Math.max(index, lastIndex),
    revision: replayed?.revision ?? copied.lastWholeRevision,
    fitsWal: isSameLog || isFromTimeOf(wal, copied),
    hasOlderRules: replayed?.hasOlderRules ?? false,
    losses,
    access,
  };
}

function* checkPagesFitLog(
  deps: OfflineDeps,
  sources: Sources,
  scratch: Scratch,
  { root, index, scan, log }: Copied,
): Task<boolean> {
  // A damaged term or request ID must not pass for another WAL's.
  const { term = 0, requestId = 0 } = checksumOf(root) === "valid" ? root! : {};
  const { isWellFormed } = scan;
  return yield* checkFitsLog(deps, sources, scratch, {
    source: "database",
    index,
    term,
    requestId,
    isWellFormed,
    matchingRecords: log.matchCount,
  });
}

/** Reports whether the pages were written beside this WAL. Every restore looks alike in term 1. */
function isFromTimeOf(wal: WalScan, { index, log }: Copied): boolean {
  if (wal.runs.length === 0) return index > 0;
  return (termAt(wal, index) ?? 0) > 1 && log.lastMatchedIndex > 0;
}

/** Reports whether the last record is from the same commit as the users, leases and members. */
function endsAtRoot({ matchesChecksum, scan, log, index, lastRevision }: Copied): boolean {
  const hasNoLaterRecord =
    log.lastMatchedIndex <= index && lastRevision <= (scan.treeRevision ?? 0);
  return matchesChecksum || (scan.isWellFormed && hasNoLaterRecord);
}

/** Removes the leases that were created only for old records, and lists the keys of the others. */
function checkLostLeases({ state }: Scratch, { lostLeases, log, losses }: Copied): void {
  for (const id of lostLeases) {
    const lease = state.leases.find(id);
    if (lease === undefined || log.leaseTtls.has(id)) continue;
    if (lease.keySlots.size === 0) state.leases.remove(lease);
    for (const key of state.keysOf(lease)) losses.addKeyIfNew(key, "lease");
  }
}

/** Adds the losses that cannot be traced to single records. */
function addUnlocatedLosses({ inspection, lastIndex }: Sources, copied: Copied): void {
  const { losses, index, count, lastRevision, lastWholeRevision, matchesChecksum, scan } = copied;
  const { wal, database } = inspection;
  const hasFailedChecksum =
    lastRevision === scan.treeRevision && database.corruption?.includes("checksum mismatch");
  if (!matchesChecksum) {
    if (hasFailedChecksum && losses.gaps.ranges.length === 0) losses.gaps.add(2, lastRevision);
    losses.gaps.add(copied.firstUncheckedRevision, lastRevision);
  }
  if (copied.failsChecksum) {
    losses.sentences.push(
      "The readable records do not match the database's checksum, so unlisted keys can be missing, stale or resurrected too.",
    );
  }
  if (index === 0 && count === 0) {
    losses.sentences.unshift(
      beginsAtCreation(wal)
        ? "Only the writes in the WAL are left. If the cluster had keys before that WAL began, they are lost."
        : "ALL OTHER KEYS ARE LOST, and their number is unknown, because only the writes in the WAL are left.",
    );
    losses.gaps.add(2, Infinity);
  } else if (reachFrom(wal, index) < lastIndex)
    losses.addMissingEntries(wal, { index, revision: lastWholeRevision, lastIndex });
  else if (lastRevision !== scan.treeRevision && !matchesChecksum) {
    losses.sentences.push(
      "The database's last records could not be identified, so some may be missing.",
    );
    losses.gaps.add(lastWholeRevision + 1, Infinity);
  }
}

function describeSources(
  { inspection, databasePath, snapshot, lastIndex }: Sources,
  copied: Copied,
): string[] {
  const files = snapshot ? `${databasePath} and the snapshot` : databasePath;
  const checked = copied.matchesChecksum
    ? ", which match its checksum"
    : ", which no checksum confirms";
  const after = copied.matchesChecksum ? copied.index : 0;
  const first = Math.max(after + 1, inspection.wal.runs[0]?.firstIndex ?? Infinity);
  return [
    ...(copied.count > 0
      ? [`${countOf(copied.count, "record")} in the pages of ${files}${checked}`]
      : []),
    ...(first <= lastIndex
      ? [`WAL entries ${first} to ${lastIndex}, for the writes that the pages lack`]
      : []),
  ];
}
