// The repairs that a member makes without its peers. Each one prepares a temporary file and takes
// effect with a rename, so it can be interrupted at any point. The damaged files are kept.

import { assert } from "../../base/assert.ts";
import { maxOf } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import { removeQuietly } from "../../io/io.ts";
import { attempt, finish, race, runInSlices, sleep, type Task, waitFor } from "../../io/task.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { replaceWal } from "../../storage/wal/replace.ts";
import { readEntries } from "../../storage/wal/scan.ts";
import { readCatalog, type Timeline } from "../backup/archive-catalog.ts";
import { NO_CONF_STATE } from "../backup/replayer.ts";
import { type MemberOptions, minLeaseTtlSeconds } from "../options.ts";
import type { Inspection } from "./inspection.ts";
import {
  type Base,
  describeBase,
  expectedChecksum,
  findRebuildObstacle,
  type RebuildDeps,
  rebuildDatabase,
  recentRebuilds,
} from "./rebuild.ts";

const LISTING_TIMEOUT_MS = 20_000;
const PROGRESS_LOG_INTERVAL_MS = 5000;

export interface SelfRepairDeps
  extends Pick<RebuildDeps, "disk" | "clock" | "random" | "openBackups"> {
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly dataDir: DataDir;
}

interface RebuildGoal {
  /** They are tried in this order. */
  readonly bases: readonly Base[];
  /** A committed index that is not before the WAL's newest snapshot. */
  readonly index: number;
  /** A revision that the member is known to have reached, and that the WAL must account for. */
  readonly seenRevision: number;
  /** Called just before the result becomes the database. The directory must then be quarantined. */
  readonly beforeInstall: (base: Base) => void;
}

/**
 * Replaces the database with a rebuilt one, and returns the base that it has used.
 * @throws Error with the reason why each base has failed
 */
export function* rebuildInPlace(
  deps: SelfRepairDeps,
  inspection: Inspection,
  { bases, index, seenRevision, beforeInstall }: RebuildGoal,
): Task<Base> {
  const { disk, clock, log, options, dataDir } = deps;
  if (bases.length === 0)
    throw new Error("the WAL does not reach back to an intact state or backup");
  const obstacle = findRebuildObstacle(disk, inspection, clock.wallMs());
  if (obstacle !== undefined) throw new Error(obstacle);
  // The WAL's commit index can lag behind the entry at which the result can be verified.
  const lastIndex = Math.max(index, expectedChecksum(disk, inspection)?.index ?? 0);
  const archivedIndex = yield* lastArchivedIndex(deps, inspection);
  if (archivedIndex > inspection.wal.lastIndex) {
    throw new Error(
      `the WAL has lost entry ${archivedIndex}, which a restore from the continuous backup would keep`,
    );
  }
  let loggedAtMs = clock.monotonicMs();
  const rebuildDeps: RebuildDeps = {
    ...deps,
    settings: { maxLearners: options.maxLearners, minLeaseTtl: minLeaseTtlSeconds(options) },
    onReplayed(replayed) {
      if (clock.monotonicMs() - loggedAtMs < PROGRESS_LOG_INTERVAL_MS) return;
      loggedAtMs = clock.monotonicMs();
      log.info("replaying the WAL", { index: replayed, "last-index": lastIndex });
    },
  };
  // Startup removes the files with this prefix.
  const path = `${dataDir.snapDirectory}/tmp-rebuilt.db`;
  const failures: string[] = [];
  try {
    for (const base of bases) {
      const name = describeBase(base);
      log.info("rebuilding the database", { base: name });
      const result = yield* attempt(
        rebuildDatabase(rebuildDeps, inspection, { base, lastIndex, path }),
      );
      if (result instanceof Error) failures.push(`${name}: ${result.message}`);
      else if (result.index < lastIndex)
        failures.push(`${name}: the WAL lacks entry ${result.index + 1}`);
      // Another base cannot settle whether the WAL or the old database is the wrong one.
      else if (result.checksum === "mismatch")
        throw new Error(`replaying the WAL on ${name} does not reproduce the database's checksum`);
      // Each remaining entry creates at most one revision.
      else if (
        result.revision + Math.max(0, inspection.wal.lastIndex - result.index) <
        seenRevision
      )
        throw new Error(`its pages have revision ${seenRevision}, which the WAL has lost`);
      else {
        const recent = recentRebuilds(disk, inspection, clock.wallMs());
        dataDir.records.write(Records.rebuilds, [...recent, Math.round(clock.wallMs())]);
        beforeInstall(base);
        dataDir.useDatabase(path);
        log.warn("rebuilt the database from the WAL", {
          base: name,
          "applied-index": result.index,
          "confirmed-by-stored-checksum": result.checksum === "match",
        });
        return base;
      }
    }
  } finally {
    removeQuietly(disk, path);
  }
  throw new Error(failures.join("; "));
}

/** Returns the last entry that this member has archived, or 0 if that cannot be found out. */
function* lastArchivedIndex(deps: SelfRepairDeps, { ids, wal }: Inspection): Task<number> {
  const { clock, dataDir, openBackups } = deps;
  // The record's stamp is not checked, because it may be among the lost entries too.
  const id = dataDir.records.read(Records.timeline);
  if (id === undefined || openBackups === undefined || wal.hardState?.term === 1) return 0;
  const listing = waitFor<Timeline[]>((resume) => {
    const settle = (found: Timeline[]): void => clock.setImmediate(() => resume(found));
    openBackups()
      .then(readCatalog)
      .then(settle, () => settle([]));
  });
  // An unreachable destination must not keep the member down.
  function* timeout(): Task<Timeline[]> {
    yield* sleep(clock, LISTING_TIMEOUT_MS);
    return [];
  }
  const { runs = [] } = (yield* race([listing, timeout()])).find((one) => one.id === id) ?? {};
  const own = runs.filter(({ memberId }) => memberId === ids?.memberId.toString(16));
  return maxOf(
    own.map(({ toIndex }) => toIndex),
    0,
  );
}

/** Carries out the plan "trim-wal", which is a log snapshot at the applied index. */
export function* trimWal(
  { disk, clock, dataDir }: SelfRepairDeps,
  { wal, database }: Inspection,
): Task {
  const { appliedIndex: index, term, membership } = database.commits[0]!;
  const { metadata, hardState, lastIndex } = wal;
  assert(index !== undefined && membership !== undefined, "a verified database is unreadable");
  assert(metadata !== undefined && hardState !== undefined, "the WAL's end is not intact");
  // A killed process may have left the commit only in the page cache.
  const file = disk.open(database.path, { mode: "write" });
  try {
    file.syncBlocking();
  } finally {
    file.close();
  }
  const idsOf = (isLearner: boolean): bigint[] =>
    membership.members.filter((member) => member.isLearner === isLearner).map(({ id }) => id);
  const confState = { ...NO_CONF_STATE, voters: idsOf(false), learners: idsOf(true) };
  const snapshot = { index, term, confState };
  yield* finish((done) => dataDir.saveSnapshot(snapshot, membership, done));
  // The WAL will no longer reach back to the last backup, so have the member take a new one.
  dataDir.records.reset("database");
  const entries = readEntries(disk, wal, { after: index, last: lastIndex });
  const log = { metadata, hardState, snapshot, entries };
  yield* runInSlices(clock, replaceWal(disk, dataDir.walDirectory, log));
}
