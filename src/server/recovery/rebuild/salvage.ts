// Completes a database that no replay could rebuild. It adds the records that a scan of the old
// file's pages has found, and fills the remaining gaps from the WAL, key by key.
//
// Heuristics may choose between the possible states of a key, but then the key is listed, or the
// revisions in question are reported as a gap. Only the stored checksum can lift those doubts.

import { dirname } from "node:path/posix";
import { assert } from "../../../base/assert.ts";
import { countOf } from "../../../base/english.ts";
import { fileSizeBytes } from "../../../io/io.ts";
import { runInSlices, type Task } from "../../../io/task.ts";
import type { Backend } from "../../../storage/backend.ts";
import { checkDiskSpace } from "../../../storage/disk-space.ts";
import type { WalEntry } from "../../../storage/wal/record.ts";
import { reachFrom, readEntries, termAt } from "../../../storage/wal/scan.ts";
import type { Sources } from "../inspect/inspection.ts";
import type { Leaf, PageScan } from "../inspect/page-scan.ts";
import { verifiedRecordsChecksum } from "../inspect/roots.ts";
import { CONFIRMED, contradictedIf, type Facts, unknownIf, weakest } from "../judge/verdict.ts";
import { copyAccess, settleAccess } from "./access.ts";
import { copyRecords, copySmallBuckets, surveyRecords } from "./copy-pages.ts";
import { Doubts } from "./doubts.ts";
import { LenientReplay } from "./lenient-replay.ts";
import { LogEvidence } from "./log-evidence.ts";
import { compareWithLog, type Replayed, replay } from "./replay.ts";
import { commit, commitIfLarge, loadOffline, type RebuildDeps, withBackend } from "./scratch.ts";

/** A lost record costs a key, whereas few of the revisions after an old base are deletes. */
const LOST_RECORD_WEIGHT = 10;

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
}

interface SalvageOptions {
  readonly path: string;
  readonly lastIndex: number;
  readonly scan: PageScan;
  /** The database at `path`, if there is one. */
  readonly base?: Draft | undefined;
  /** Further records of the same history. */
  readonly donated: readonly Leaf[];
}

/** Returns the error for a database that must not be combined with the WAL. */
export function otherHistoryError({ database }: Sources): Error {
  return new Error(
    `${database.path} and the WAL seem to have different histories; to use that file, move it away ` +
      'and see "etcdctl runbook restore"; to use the WAL, move the file away and repeat this command',
  );
}

/** @throws Error if nothing is left, or after an I/O error */
export function* salvage(
  deps: RebuildDeps,
  sources: Sources,
  options: SalvageOptions,
): Task<Draft> {
  const { disk, clock, onProgress } = deps;
  const { path, lastIndex, scan: own } = options;
  const [root] = own.roots;
  let { base } = options;
  if (
    !base &&
    sources.wal.runs.length === 0 &&
    !root?.index &&
    own.leaves.every(({ page }) => page === undefined)
  ) {
    throw new Error(
      'there is no data left, or the member has never caught up with its cluster; use another member, or see "etcdctl runbook restore"',
    );
  }
  const evidence = new LogEvidence(sources.wal);
  yield* runInSlices(clock, evidence.read(entriesOf(deps, sources, 0, lastIndex)));
  const scan = { ...own, leaves: [...own.leaves, ...options.donated] };
  const { index, revision } = base ?? { index: 0, revision: 1 };
  const survey = surveyRecords({ scan, evidence, onProgress }, { revision });
  const { lostRevisions, treeChecksum } = yield* runInSlices(clock, survey);
  if (root && root.index > index && treeChecksum === verifiedRecordsChecksum(root)) {
    // The tree is complete, so an older state or a free page could only add doubts.
    base = undefined;
    scan.leaves = own.leaves.filter(
      (leaf) => leaf.standing === "current" || leaf.lastMain > (scan.treeRevision ?? 0),
    );
  } else if ((root?.compactRevision ?? 0) - revision > LOST_RECORD_WEIGHT * lostRevisions) {
    // Compaction has removed the tombstones that follow an old base, so the pages alone are the
    // smaller loss.
    base = undefined;
  }
  if (base === undefined) {
    disk.remove(path);
    const neededBytes = sources.database.exists ? fileSizeBytes(disk, sources.database.path) : 0;
    checkDiskSpace(disk, dirname(path), "the recovery", neededBytes, /* reserved */ 0);
  }
  return yield* withBackend(deps, path, (backend) =>
    fill(deps, sources, { ...options, scan, base, backend, evidence }),
  );
}

function* entriesOf(
  { onProgress }: RebuildDeps,
  { disk, wal }: Sources,
  after: number,
  last: number,
): Generator<WalEntry, void> {
  const first = Math.max(after, wal.runs[0]?.firstIndex ?? 0);
  for (const entry of readEntries(disk, wal, { after, last })) {
    if (entry.index % 64 === 0) onProgress?.(entry.index - first, last - first, "reading the WAL");
    yield entry;
  }
}

function* fill(
  deps: RebuildDeps,
  sources: Sources,
  options: SalvageOptions & { readonly backend: Backend; readonly evidence: LogEvidence },
): Task<Draft> {
  const { clock, onProgress } = deps;
  const { wal, database } = sources;
  const { path, lastIndex, scan, base, backend, evidence } = options;
  const { roots, treeRevision } = scan;
  const [root] = roots;
  const start = base ?? { index: 0, revision: 1 };
  const doubts = new Doubts();

  // Copy the pages.
  const index = copySmallBuckets(backend, roots, start.index, doubts);
  assert(index >= start.index, "the pages have set the base back: index, base", index, start.index);
  const access = copyAccess(backend, roots, start.index, wal);
  const copied = yield* copyRecords(
    { scan, evidence, onProgress },
    { backend, doubts, after: start.revision },
  );
  const isMatch = !base && root !== undefined && copied.checksum === verifiedRecordsChecksum(root);
  if (isMatch) doubts.clear();
  const state = yield* loadOffline(deps, backend);
  const revision = state.mvcc.currentRevision;
  const isWellFormed = !base && scan.isWellFormed;
  /** True if the last record belongs to the same commit as the other buckets. */
  const isAligned =
    isMatch ||
    (isWellFormed &&
      evidence.lastAnchorIndex <= index &&
      copied.lastRevision <= (treeRevision ?? 0));
  backend.resetApplied(index, root?.term ?? 0);
  const tie = yield* runInSlices(clock, compareWithLog(sources, state, backend, index));
  // An intact file that shares no record with the WAL was probably put there by an operator.
  const isUnrelated =
    isWellFormed && copied.count > 0 && evidence.lastAnchorIndex === 0 && tie !== "agrees";
  if (
    tie === "differs"
      ? isMatch || (isUnrelated && wal.mayBeRestored)
      : isUnrelated && database.isOutdated
  )
    throw otherHistoryError(sources);

  // Check them against the entries that they should contain, and add the later ones.
  const lenient = new LenientReplay({
    ...copied,
    state,
    backend,
    evidence,
    doubts,
    access,
    index,
    revision: index === start.index ? start.revision : (treeRevision ?? root?.compactRevision ?? 0),
    hasLastRecord: treeRevision !== undefined,
  });
  function* replayLeniently(after: number, last: number): Task {
    for (const entry of entriesOf(deps, sources, after, last)) {
      lenient.apply(entry);
      yield* commitIfLarge(backend);
    }
    lenient.settleLeases();
  }
  yield* replayLeniently(isMatch ? index : start.index, index);
  const hasFailedChecksum =
    !base &&
    !isMatch &&
    copied.lastRevision === treeRevision &&
    database.corruption?.includes("checksum mismatch");
  if (!doubts.hasSignOfLoss && (hasFailedChecksum || (isAligned && tie === "differs")))
    doubts.gaps.add(2, revision);
  const isUnbroken = reachFrom(wal, index) >= lastIndex;
  let replayed: Replayed | undefined;
  if (isAligned && isUnbroken && access.from === index && !doubts.hasSignOfLoss) {
    backend.resetApplied(index, /* term */ 0);
    replayed = yield* replay(deps, sources, {
      path,
      backend,
      state,
      lastIndex,
      isByQuorate: isMatch,
    });
  } else yield* replayLeniently(index, lastIndex);
  const isEndKnown =
    replayed || (isUnbroken && !lenient.hasGuessedAtEnd && copied.lastRevision === treeRevision);
  // A put without a record may simply have failed, so list it only if the result is inexact.
  if (!replayed || !wal.isEndIntact || index > lastIndex) lenient.reportUnrecordedPuts();
  yield* commit(backend);

  const settled = settleAccess(state, access, { roots, evidence, lastIndex });
  const first = Math.max((replayed ? index : start.index) + 1, wal.runs[0]?.firstIndex ?? Infinity);
  const isTied =
    index === start.index ||
    (isAligned
      ? tie === "agrees" && !(isWellFormed && database.isOutdated)
      : evidence.lastAnchorIndex > 0) ||
    wal.runs.length === 0 ||
    (tie === "unknown" && !wal.mayBeRestored && root?.term === termAt(wal, index));
  return {
    index: Math.max(index, lastIndex),
    revision: replayed?.revision ?? copied.lastWholeRevision,
    needsAuth: settled.needsAuth,
    doubts,
    sources: [
      ...(base?.sources ?? []),
      `${countOf(copied.count, "record")} in the pages of ${database.path}${isMatch ? ", which match its checksum" : ""}`,
      ...(first > lastIndex
        ? []
        : [`WAL entries ${first} to ${lastIndex}${replayed ? "" : ", key by key"}`]),
    ],
    facts: {
      access: settled.access,
      integrity: unknownIf(
        !isMatch,
        "no checksum confirms the database's pages, so a changed byte could go unnoticed",
      ),
      history: weakest(
        base?.facts.history ?? CONFIRMED,
        unknownIf(!isTied, "nothing proves that the WAL continues this database"),
      ),
      rules: replayed?.rules ?? base?.facts.rules ?? CONFIRMED,
      continuity: contradictedIf(
        !replayed || doubts.hasSignOfLoss,
        "the data was pieced together from incomplete sources",
      ),
      end: contradictedIf(!isEndKnown, "the last writes could not be confirmed"),
    },
  };
}
