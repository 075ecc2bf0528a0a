// The rebuild that a member makes without its peers. It prepares a temporary file and takes
// effect with a rename, so it can be interrupted at any point. The damaged files are kept.

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import { removeQuietly } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import { type DataDir, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { type MemberOptions, minLeaseTtlSeconds } from "../options.ts";
import type { Inspection } from "./inspect/inspection.ts";
import { mayBeOperatorsFile } from "./judge/plan.ts";
import { judge } from "./judge/verdict.ts";
import { type Rebuilt, rebuild } from "./rebuild/rebuild.ts";
import type { RebuildDeps } from "./rebuild/scratch.ts";

const PROGRESS_LOG_INTERVAL_MS = 5000;
/**
 * A disk that corrupts more rebuilt databases than this needs an operator.
 * @atLeast 2 because an interrupted rebuild may count too
 */
const REBUILDS_PER_HOUR = 3;
const HOUR_MS = 3_600_000;

export interface InPlaceDeps extends RebuildDeps {
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly dataDir: DataDir;
}

/**
 * Builds the database that a member may install by itself, in a file that startup would remove.
 * `lastIndex` must be committed.
 * @throws Error with the reason why it needs an operator
 */
export function* rebuildExactly(
  deps: RebuildDeps,
  inspection: Inspection,
  lastIndex: number = inspection.settledIndex,
): Task<Rebuilt> {
  if (mayBeOperatorsFile(inspection)) {
    throw new Error(
      'an operator may have put it there; to return to a backup, see "etcdctl runbook restore"',
    );
  }
  const { length } = recentRebuilds(deps, inspection);
  if (length >= REBUILDS_PER_HOUR)
    throw new Error(`it was rebuilt ${length} times in the last hour, so check the disk`);
  const path = scratchPath(inspection);
  const rebuilt = yield* rebuild(deps, inspection, { path, lastIndex, mode: "replay" });
  const { verdict, reasons } = judge(rebuilt.facts);
  if (verdict !== "exact") throw new Error([...reasons, ...rebuilt.failures].join("; "));
  assert(
    rebuilt.index >= lastIndex && rebuilt.index <= inspection.wal.lastIndex,
    "an exact rebuild does not fit the log: index, goal",
    rebuilt.index,
    lastIndex,
  );
  return rebuilt;
}

function scratchPath({ options }: Inspection): string {
  return `${memberPaths(options).snap}/tmp-rebuilt.db`;
}

function recentRebuilds({ disk, clock }: RebuildDeps, { options }: Inspection): number[] {
  const times = localRecordsOf(disk, options).read(Records.rebuilds) ?? [];
  return times.filter((timeMs) => Math.abs(clock.wallMs() - timeMs) < HOUR_MS);
}

/**
 * Replaces the database with the result of `rebuildExactly`. The directory must be quarantined once
 * `beforeInstall` has returned.
 */
export function* rebuildInPlace(
  deps: InPlaceDeps,
  inspection: Inspection,
  { lastIndex, beforeInstall }: { lastIndex?: number; beforeInstall: (rebuilt: Rebuilt) => void },
): Task<Rebuilt> {
  const { disk, clock, log, options, dataDir } = deps;
  const settings = { maxLearners: options.maxLearners, minLeaseTtl: minLeaseTtlSeconds(options) };
  let loggedAtMs = clock.monotonicMs();
  const onProgress = (done: number, total: number, step: string): void => {
    if (clock.monotonicMs() - loggedAtMs < PROGRESS_LOG_INTERVAL_MS) return;
    loggedAtMs = clock.monotonicMs();
    log.info("rebuilding the database", { step, done, total });
  };
  // Without its record, a continuous backup cannot be identified, so it counts as unchecked.
  const timeline = inspection.records.timeline ?? (options.backup?.isContinuous ? "" : undefined);
  const lastBackup = inspection.records.lastBackup ?? (options.backup && "");
  const facts = { ...inspection, records: { ...inspection.records, timeline, lastBackup } };
  try {
    const rebuilt = yield* rebuildExactly({ ...deps, settings, onProgress }, facts, lastIndex);
    dataDir.records.write(Records.rebuilds, [
      ...recentRebuilds(deps, inspection),
      Math.round(clock.wallMs()),
    ]);
    beforeInstall(rebuilt);
    assert(dataDir.isQuarantined, "a rebuild would overwrite the database", dataDir.databasePath);
    dataDir.useDatabase(scratchPath(inspection));
    log.warn("rebuilt the database from the WAL", {
      sources: rebuilt.sources,
      "applied-index": rebuilt.index,
    });
    return rebuilt;
  } finally {
    removeQuietly(disk, scratchPath(inspection));
  }
}
