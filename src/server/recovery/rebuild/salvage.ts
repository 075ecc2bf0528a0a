// Builds a database when no replay can. It takes the records that a scan of the old
// file's pages has found, and fills the remaining gaps from the WAL (redo.ts).
//
// Heuristics may choose between the possible states of a key, but then the key is listed, or the
// revisions in question are reported as a gap. The result is never exact.

import { dirname } from "node:path/posix";
import { assert } from "../../../base/assert.ts";
import { countOf } from "../../../base/english.ts";
import { fileSizeBytes } from "../../../io/io.ts";
import { runInSlices, type Task } from "../../../io/task.ts";
import type { Backend } from "../../../storage/backend.ts";
import { checkDiskSpace } from "../../../storage/disk-space.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../../storage/wal/scan.ts";
import type { Inspection } from "../inspect/inspection.ts";
import type { Leaf, PageScan } from "../inspect/page-scan.ts";
import { verifiedRecordsChecksum } from "../inspect/roots.ts";
import { CONFIRMED, contradictedIf, type Facts, unknownIf } from "../judge/verdict.ts";
import { copyAccess, settleAccess } from "./access.ts";
import { copyRecords, copySmallBuckets, surveyRecords } from "./copy-pages.ts";
import { Doubts } from "./doubts.ts";
import { LogEvidence } from "./log-evidence.ts";
import { redo } from "./redo.ts";
import { compareWithLog, replay } from "./replay.ts";
import { commit, loadOffline, type RebuildDeps } from "./scratch.ts";

/** A scratch database, and what is known about it. */
export interface Draft {
  /** The last entry in it, and the last revision that has kept its number. */
  readonly index: number;
  readonly revision: number;
  readonly facts: Omit<Facts, "backup">;
  /** What it was built from, in order. */
  readonly sources: readonly string[];
  readonly doubts: Doubts;
  /** True if the files show authentication in use, whatever the draft's own setting is. */
  readonly needsAuth?: boolean;
  /** True if only the entries after the latest database were replayed. */
  readonly hasCurrentBase?: boolean;
}

interface SalvageOptions {
  /** A new database, and its path. */
  readonly backend: Backend;
  readonly path: string;
  readonly lastIndex: number;
  /** Its leaves are released, because the key index needs their memory. */
  readonly scan: PageScan;
  /** Further records of the same history. */
  readonly donated: readonly Leaf[];
}

/** Returns the error for a database that must not be combined with the WAL. */
export function otherHistoryError({ database }: Inspection): Error {
  return new Error(
    `${database.path} and the WAL seem to have different histories; to use that file, move it away ` +
      'and see "etcdctl runbook restore"; to use the WAL, move the file away and repeat this command',
  );
}

/** @throws Error if the sources have different histories, or after an I/O error */
export function* salvage(
  deps: RebuildDeps,
  sources: Inspection,
  { path, backend, lastIndex, scan: own, donated }: SalvageOptions,
): Task<Draft> {
  const { disk, clock, onProgress } = deps;
  const { wal, database } = sources;
  const neededBytes = database.exists ? fileSizeBytes(disk, database.path) : 0;
  checkDiskSpace(disk, dirname(path), "the recovery", neededBytes, /* reserved */ 0);
  const { treeRevision, isWellFormed } = own;
  const [root] = own.roots;
  const checksum = root && verifiedRecordsChecksum(root);
  const evidence = new LogEvidence(wal);
  yield* runInSlices(clock, evidence.read(entriesOf(deps, sources, 0, lastIndex)));
  const scan = { ...own, leaves: [...own.leaves, ...donated] };
  const treeChecksum = yield* runInSlices(clock, surveyRecords({ scan, evidence, onProgress }));
  if (treeChecksum === checksum) {
    // The tree is complete, so an older state or a free page could only add doubts.
    scan.leaves = own.leaves.filter(
      (leaf) => leaf.standing === "current" || leaf.lastMain > (treeRevision ?? 0),
    );
  }
  own.leaves = [];
  // The checksum shows that an unreadable bucket was empty, so no older root may stand in for it.
  const roots = checksum === undefined ? scan.roots : [root!];
  const index = root?.index ?? 0;
  const doubts = new Doubts();

  // Copy the pages.
  copySmallBuckets(backend, roots, doubts);
  const source = copyAccess(backend, roots);
  assert((source?.index ?? 0) <= index, "the users are ahead of the keys", source?.index, index);
  const copied = yield* copyRecords({ scan, evidence, onProgress }, { backend, doubts });
  scan.leaves = [];
  const isMatch = copied.checksum === checksum;
  if (isMatch) doubts.clear();
  const state = yield* loadOffline(deps, backend);
  const revision = state.mvcc.currentRevision;
  /** True if the last record belongs to the same commit as the other buckets. */
  const isAligned =
    isMatch ||
    (isWellFormed &&
      evidence.lastAnchorIndex <= index &&
      copied.lastRevision <= (treeRevision ?? 0));
  backend.resetApplied(index, root?.term ?? 0);
  const position = { index, requestId: isMatch ? root!.requestId : 0 };
  const tie = yield* runInSlices(clock, compareWithLog(sources, state, backend, position));
  const agrees = tie === "proven" || tie === "agrees";
  // An intact file that shares no record with the WAL was probably put there by an operator.
  const isUnrelated = isWellFormed && copied.count > 0 && evidence.lastAnchorIndex === 0 && !agrees;
  if (
    tie === "differs"
      ? isMatch || (isUnrelated && wal.mayBeRestored)
      : isUnrelated && database.isOutdated
  )
    throw otherHistoryError(sources);

  // An intact tree has no record of an entry after its root, so a match may be a repeated write.
  const isAheadOfRoot = isWellFormed && (treeRevision ?? 0) > evidence.revisionsOf(index).to;
  const fitsLog =
    (isAligned ? agrees : evidence.lastAnchorIndex > 0 && !isAheadOfRoot) ||
    (tie === "unknown" && !wal.mayBeRestored && root?.term === termAt(wal, index));
  const mayBePlaced = isWellFormed && database.isOutdated;
  const isTied = index === 0 || wal.runs.length === 0 || (fitsLog && !mayBePlaced);
  const isUnbroken = reachFrom(wal, index) >= lastIndex;
  const usersIndex = source?.index ?? 0;
  // Only a state that a checksum confirms, and that the WAL continues, may authorize new users.
  const isProven = isMatch && isTied && tie === "proven" && isUnbroken && source === root;
  const nextChange = evidence.authChangeIndexes.find((at) => at > usersIndex && !isProven);
  const usersUntil =
    usersIndex && Math.min(reachFrom(wal, usersIndex), (nextChange ?? Infinity) - 1);
  const settle = () =>
    settleAccess(state, { roots, evidence, source, index: usersUntil, lastIndex });

  // Check the pages against the entries that they should contain, and add the later ones.
  const unproven = isProven ? undefined : settle();
  const hasUsersOf = (at: number): boolean =>
    (!unproven?.needsAuth && state.authStore.revision <= 1) ||
    (unproven?.access === CONFIRMED && at > (evidence.authChangeIndexes.at(-1) ?? 0));
  const hasLastRecord = treeRevision !== undefined;
  const target = { state, backend, evidence, doubts, index, hasLastRecord, hasUsersOf };
  const canReplay = isAligned && isUnbroken && usersUntil >= lastIndex && !doubts.hasSignOfLoss;
  const after = isMatch ? index : 0;
  yield* redo(target, entriesOf(deps, sources, after, canReplay ? index : lastIndex));
  for (const id of copied.standInLeases) {
    const lease = state.leases.find(id);
    if (lease === undefined || evidence.leaseTtls.has(id)) continue;
    if (lease.keySlots.size === 0) state.leases.remove(lease);
    for (const key of state.keysOf(lease)) doubts.addKeyIfNew(key, "lease");
  }
  const hasFailedChecksum =
    !isMatch &&
    copied.lastRevision === treeRevision &&
    database.corruption?.includes("checksum mismatch");
  if (doubts.gaps.ranges.length === 0 && (hasFailedChecksum || (isAligned && tie === "differs")))
    doubts.gaps.add(2, revision);
  if (!isMatch) doubts.gaps.add(copied.firstUncheckedRevision, revision);
  backend.resetApplied(index, /* term */ 0);
  const replayed = canReplay
    ? yield* replay(deps, sources, { path, backend, state, lastIndex, base: root })
    : undefined;
  const isEndKnown = replayed || (index >= lastIndex && copied.lastRevision === treeRevision);
  const { access, needsAuth } = unproven ?? settle();
  yield* commit(backend);

  const first = Math.max((replayed ? index : after) + 1, wal.runs[0]?.firstIndex ?? Infinity);
  return {
    index: Math.max(index, lastIndex),
    revision: replayed?.revision ?? copied.lastWholeRevision,
    needsAuth,
    doubts,
    sources: [
      `${countOf(copied.count, "record")} in the pages of the database${isMatch ? ", which match its checksum" : ""}`,
      ...(first > lastIndex
        ? []
        : [`WAL entries ${first} to ${lastIndex}${replayed ? "" : ", where records are missing"}`]),
    ],
    facts: {
      access,
      integrity: {
        status: "unknown",
        reason: isMatch
          ? "the pages match their checksum, but no replay confirms them"
          : "no checksum confirms the database's pages, so a changed byte could go unnoticed",
      },
      history: unknownIf(!isTied, "nothing proves that the WAL continues this database"),
      rules: replayed?.rules ?? CONFIRMED,
      continuity: contradictedIf(
        !replayed || doubts.hasSignOfLoss,
        "the data was pieced together from incomplete sources",
      ),
      end: contradictedIf(!isEndKnown, "the last writes could not be confirmed"),
    },
  };
}

function* entriesOf(
  { onProgress }: RebuildDeps,
  { disk, wal }: Inspection,
  after: number,
  last: number,
): Generator<WalEntry, void> {
  const first = Math.max(after, wal.runs[0]?.firstIndex ?? 0);
  for (const entry of readEntries(disk, wal, { after, last })) {
    if (entry.index % 64 === 0) onProgress?.(entry.index - first, last - first, "reading the WAL");
    yield entry;
  }
}
