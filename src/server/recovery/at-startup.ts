// Carries out the plan for a data directory that has failed to load (judge/plan.ts). A rebuild
// prepares a temporary file and takes effect with a rename, so it can be interrupted at any point.

import { assert } from "../../base/assert.ts";
import { listOf } from "../../base/english.ts";
import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import { type Io, type RequestNetwork, removeQuietly } from "../../io/io.ts";
import { attempt, runInSlices, sleep, type Task } from "../../io/task.ts";
import { DataDir, memberPaths } from "../../storage/data-dir.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { lockWal } from "../../storage/wal/wal.ts";
import { markOnceReplaceable } from "../auto-join/damaged-member.ts";
import { IdentityFile } from "../auto-join/identity-file.ts";
import { type MemberOptions, minLeaseTtlSeconds } from "../options.ts";
import { checkV2Keys } from "../snapshots/v2-data.ts";
import { type Inspection, inspect } from "./inspect/inspection.ts";
import { isRejected, lastResort, nextStep, planFor } from "./judge/plan.ts";
import { judge } from "./judge/verdict.ts";
import { type Rebuilt, rebuild } from "./rebuild/rebuild.ts";
import type { RebuildDeps } from "./rebuild/scratch.ts";

const UNLOCK_POLL_MS = 5;
const UNLOCK_TIMEOUT_MS = 60_000;
const PROGRESS_LOG_INTERVAL_MS = 5000;

interface StartupRepairDeps extends Pick<RebuildDeps, "openBackups"> {
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly io: Pick<Io, "clock" | "disk" | "random"> & { readonly network: RequestNetwork };
  readonly onWaiting?: (reason: string | undefined) => void;
}

/**
 * Takes one step, after which startup should try again. Returns the text of its event, except for a
 * quarantine, which has its own events. With --auto-join, this can take indefinitely.
 *
 * @throws UnusableDataError with the operator's next step, or an I/O error
 */
export function* repairAtStartup(
  deps: StartupRepairDeps,
  failure: Error,
): Task<string | undefined> {
  const { disk } = deps.io;
  const { wal } = memberPaths(deps.options);
  yield* awaitUnlocked(deps);
  const lock = disk.isDirectory(wal) ? lockWal(disk, wal) : undefined;
  try {
    return yield* repair(deps, failure);
  } finally {
    lock?.close();
  }
}

/** The failed startup keeps the database locked until its last read or write has completed. */
function* awaitUnlocked({ io: { disk, clock }, options }: StartupRepairDeps): Task {
  for (const untilMs = clock.monotonicMs() + UNLOCK_TIMEOUT_MS; ; ) {
    try {
      return checkUnlocked(disk, memberPaths(options).database);
    } catch (error) {
      if (!(error instanceof DatabaseLockedError) || clock.monotonicMs() > untilMs) throw error;
    }
    yield* sleep(clock, UNLOCK_POLL_MS);
  }
}

function* repair(deps: StartupRepairDeps, failure: Error): Task<string | undefined> {
  const { io, log, options } = deps;
  const { disk, clock } = io;
  const reason = failure instanceof UnusableDataError ? failure.problem : failure.message;
  log.warn("failed to load the data directory; inspecting it", { error: reason });
  const inspection = yield* runInSlices(clock, inspect(disk, options));
  const plan = planFor(inspection);
  if (plan.action === "start") {
    // A read error that does not repeat is no damage.
    if (!(failure instanceof UnusableDataError)) throw failure;
    // Each file is intact, but they may not belong together. It is unknown which one is right.
    // A database from another cluster does not list this member, which does not make it a learner.
    const action = lastResort({ members: inspection.members, ids: undefined });
    throw new UnusableDataError(failure.problem, nextStep(action, inspection));
  }
  const { problem } = plan;
  if (plan.action === "mount" || plan.action === "restore" || options.autoRepair === false) {
    throw new UnusableDataError(problem, nextStep(plan.action, inspection));
  }
  if (plan.action === "replace" || plan.action === "recover") {
    return yield* rejoinOrGiveUp(deps, inspection, problem);
  }
  checkV2Keys(inspection.v2Keys, deps);
  const dataDir = DataDir.open(disk, log, options);
  const setAside = (): void => {
    // In this case, `db` is missing or empty, and must not replace the file that has the data.
    if (inspection.database.isSetAside) disk.remove(dataDir.databasePath);
    dataDir.quarantineDatabase(problem);
  };
  if (plan.action === "quarantine" && !dataDir.isQuarantined) return void setAside();
  // A quarantined member gets here if it cannot tell who its peers are.
  if (plan.action === "quarantine") return yield* rejoinOrGiveUp(deps, inspection, problem);
  const rebuilt = yield* attempt(rebuildWithFlags(deps, inspection));
  if (rebuilt instanceof Error) {
    removeQuietly(disk, scratchPath(inspection));
    const why = `${problem}; it cannot be rebuilt automatically (${rebuilt.message})`;
    return yield* rejoinOrGiveUp(deps, inspection, why);
  }
  const { sources, index } = rebuilt;
  setAside();
  assert(dataDir.isQuarantined, "a rebuild would overwrite the database", dataDir.databasePath);
  dataDir.useDatabase(scratchPath(inspection));
  log.warn("rebuilt the database from the WAL", { sources, "applied-index": index });
  return `the database was rebuilt from ${listOf(sources)}`;
}

/**
 * Builds the database that a member may install by itself, in a file that startup would remove.
 * @throws Error with the reason why it needs an operator
 */
export function* rebuildExactly(deps: RebuildDeps, inspection: Inspection): Task<Rebuilt> {
  const { isOutdated, commits } = inspection.database;
  if (isRejected(inspection) || (isOutdated && commits[0]?.hasRoot && !inspection.received)) {
    throw new Error(
      'an operator may have put it there; to return to a backup, see "etcdctl runbook restore"',
    );
  }
  const [path, lastIndex] = [scratchPath(inspection), inspection.settledIndex];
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

function rebuildWithFlags(deps: StartupRepairDeps, inspection: Inspection): Task<Rebuilt> {
  const { io, log, options } = deps;
  const { clock } = io;
  const settings = { maxLearners: options.maxLearners, minLeaseTtl: minLeaseTtlSeconds(options) };
  let loggedAtMs = clock.monotonicMs();
  const onProgress = (done: number, total: number, step: string): void => {
    if (clock.monotonicMs() - loggedAtMs < PROGRESS_LOG_INTERVAL_MS) return;
    loggedAtMs = clock.monotonicMs();
    log.info("rebuilding the database", { step, done, total });
  };
  // Configured backups must be checked even if startup has failed to record them.
  const lastBackup = inspection.records.lastBackup ?? (options.backup && "");
  const facts = { ...inspection, records: { ...inspection.records, lastBackup } };
  return rebuildExactly({ ...deps, ...io, settings, onProgress }, facts);
}

function* rejoinOrGiveUp(
  deps: StartupRepairDeps,
  inspection: Inspection,
  problem: string,
): Task<string> {
  const { io, log, options } = deps;
  const { ids, members } = inspection;
  const isUnknown = members.length === 0;
  const action = isUnknown && options.initialCluster.size > 2 ? "replace" : lastResort(inspection);
  const memberId =
    ids?.memberId ??
    members.find(({ name }) => name === options.name)?.id ??
    new IdentityFile(io.disk, options).read()?.id;
  if (action === "recover" || options.autoJoin === undefined || memberId === undefined) {
    const named = memberId === undefined ? undefined : { memberId };
    throw new UnusableDataError(problem, nextStep(action, { options, ids: named, members }));
  }
  log.warn("this member cannot vote under its ID again, and will join under a new one", {
    error: problem,
  });
  const waitReason =
    `${problem}; the other members have no quorum with usable data; if they cannot regain it, ` +
    nextStep("recover", inspection);
  yield* markOnceReplaceable(deps, { memberId, clusterId: ids?.clusterId, members, waitReason });
  return "the damaged data was set aside, and the member joined under a new ID";
}
