// Builds a database from what the operator has: the database or its pages, the WAL, and a snapshot.
//
//   1. Read the sources, and refuse if they visibly do not belong together.
//   2. Choose what to start from (`chooseStart` in rules.ts).
//   3. From an intact state, replay the WAL (replay.ts). If the WAL has a gap, repeat the writes
//      after the gap, without changing any user (redo.ts).
//   4. If no intact state has every write that the pages may have, salvage those (from-pages.ts).

import { dirname } from "node:path/posix";
import { runInSlices, type Task } from "../io/task.ts";
import type { OfflineDeps } from "../server/offline.ts";
import type { Commit, Inspection } from "../server/repair/inspect/inspection.ts";
import { checkDiskSpace } from "../storage/disk-space.ts";
import { reachFrom } from "../storage/wal/scan.ts";
import { restrictAccess } from "./access.ts";
import { salvage } from "./from-pages.ts";
import { beginsAtCreation, entriesOf, LogSummary } from "./log-summary.ts";
import { Losses } from "./losses.ts";
import { redo } from "./redo.ts";
import { type Replayed, replay } from "./replay.ts";
import {
  type Continuation,
  chooseStart,
  mayKeepReplay,
  type Start,
  type StartFacts,
} from "./rules.ts";
import { commit, copyFile, type Scratch, withScratch } from "./scratch.ts";
import {
  checkFitsLog,
  positionOf,
  type RebuildOptions,
  type RebuildResult,
  type Rebuilt,
  readSources,
  type Sources,
  verifyFile,
} from "./sources.ts";

/**
 * Creates the database at `options.path`, and changes no other file.
 * @throws Error if the sources do not belong together, nothing is left, or the disk fails
 */
export function* rebuild(
  deps: OfflineDeps,
  inspection: Inspection,
  options: RebuildOptions,
): Task<RebuildResult> {
  const sources = yield* readSources(deps, inspection, options);
  const start = chooseStart(startFactsOf(sources));
  const replayed = start === "pages" ? undefined : yield* replayFrom(deps, sources, start);
  const rebuilt = replayed ?? (yield* salvage(deps, sources));
  yield* verifyFile(deps, options.path, "the recovered database");
  const { walLoss, isSnapshotOfLog } = sources;
  return { ...rebuilt, walLoss, isSnapshotOfLog, hasDiscardedReplay: rebuilt.start !== start };
}

function startFactsOf(sources: Sources): StartFacts {
  const { inspection, isDamaged, database, snapshot, pages, walLoss, lastIndex } = sources;
  const { wal } = inspection;
  const from = (index: number): Continuation =>
    walLoss === undefined && reachFrom(wal, index) >= lastIndex ? "complete" : "incomplete";
  // A member that has never had an entry has nothing to lose.
  const isUnused = wal.isEndIntact && wal.lastIndex === 0;
  const hasRecords = pages.leaves.some(({ page }) => page !== undefined);
  return {
    isDamaged,
    database:
      database?.hasChecksums && database.appliedIndex ? from(database.appliedIndex) : "unavailable",
    snapshot: snapshot ? from(snapshot.appliedIndex ?? 0) : "unavailable",
    emptyStore: beginsAtCreation(wal) || isUnused ? from(0) : "unavailable",
    pages: pages.roots[0]?.index ? "root page" : hasRecords ? "only records" : "none",
  };
}

/** Step 3. Returns undefined if the replay may have permitted requests that were denied. */
function* replayFrom(
  deps: OfflineDeps,
  sources: Sources,
  start: Exclude<Start, "pages">,
): Task<Rebuilt | undefined> {
  const { inspection, path, lastIndex } = sources;
  const file = start === "empty store" ? undefined : sources[start];
  if (file !== undefined) yield* copyCommit(deps, sources, file);
  return yield* withScratch(deps, path, function* (scratch) {
    const index = scratch.backend.appliedIndex;
    const isSameLog = yield* checkStart(deps, sources, scratch, start);
    const isFromQuorate = file?.hasChecksums === true;
    const replayed = yield* replay(deps, inspection, scratch, { lastIndex, isFromQuorate });
    if (!mayKeepReplay(isSameLog, replayed)) return undefined;
    const afterGap =
      replayed.index < lastIndex
        ? yield* redoAfterGap(deps, sources, scratch, replayed)
        : undefined;
    return {
      start,
      sources: [
        file
          ? `${start === "snapshot" ? "the snapshot" : file.path}, as of entry ${index}`
          : "an empty store",
        ...(replayed.index > index ? [`WAL entries ${index + 1} to ${replayed.index}`] : []),
        ...(afterGap ? ["the readable WAL entries after that, for their writes to keys"] : []),
      ],
      index: Math.max(index, lastIndex),
      revision: replayed.revision,
      fitsWal: isSameLog || start === "empty store",
      hasOlderRules: replayed.hasOlderRules,
      losses: afterGap?.losses ?? new Losses(),
      access: afterGap?.access ?? { needsAuth: false, problem: undefined },
    };
  });
}

/**
 * Returns true if the WAL is known to continue the state in `scratch`.
 * @throws Error if it visibly does not
 */
function* checkStart(
  deps: OfflineDeps,
  sources: Sources,
  scratch: Scratch,
  start: Exclude<Start, "pages">,
): Task<boolean> {
  if (start === "empty store") return false;
  if (start === "snapshot") return sources.isSnapshotOfLog;
  // A startup would run on this database, so there is no better one.
  if (!sources.isDamaged) return true;
  const position = positionOf(sources.database!, scratch);
  return yield* checkFitsLog(deps, sources, scratch, { source: start, ...position });
}

function* copyCommit({ disk }: OfflineDeps, { inspection, path }: Sources, file: Commit): Task {
  const { pageCount, pageSize } = file.meta;
  checkDiskSpace(disk, dirname(path), "the recovery", pageCount * pageSize, /* reserved */ 0);
  yield* copyFile(inspection.disk, file.path, path, file);
}

/** The missing entries may have changed the users, so these stay as they were before the gap. */
function* redoAfterGap(
  deps: OfflineDeps,
  { inspection, lastIndex }: Sources,
  scratch: Scratch,
  { index, revision }: Replayed,
): Task<Pick<Rebuilt, "losses" | "access">> {
  const entries = () => entriesOf(deps, inspection, { after: index, last: lastIndex });
  const log = new LogSummary(inspection.wal);
  yield* runInSlices(deps.clock, log.read(entries()));
  const access = restrictAccess(scratch.state, log, {
    index,
    checksum: "valid",
    laterRoots: [],
    lastIndex,
  });
  const losses = new Losses();
  losses.addMissingEntries(inspection.wal, { index, revision, lastIndex });
  const users = { knownFrom: Infinity, knownUntil: 0, mayChange: false };
  yield* redo({ scratch, log, losses, index, hasLastRecord: true, users }, entries());
  yield* commit(scratch.backend);
  return { losses, access };
}
