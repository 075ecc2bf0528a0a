// Carries out the plan for a data directory that has failed to load (damage/plan.ts).

import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Io, RequestNetwork } from "../../io/io.ts";
import { attempt, runInSlices, sleep, type Task } from "../../io/task.ts";
import { DataDir, memberPaths } from "../../storage/data-dir.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { lockWal } from "../../storage/wal/wal.ts";
import { markOnceReplaceable } from "../auto-join/damaged-member.ts";
import { IdentityFile } from "../auto-join/identity-file.ts";
import type { Inspection } from "../damage/inspection.ts";
import { isProven, lastResort, nextStep } from "../damage/plan.ts";
import { type Base, describeBase, findBases } from "../damage/rebuild.ts";
import { rebuildInPlace, type SelfRepairDeps, trimWal } from "../damage/self-repair.ts";
import { quarantineDataDir } from "../integrity/quarantine.ts";
import type { MemberDeps } from "./create-member.ts";
import { diagnose } from "./diagnosis.ts";
import { checkV2Keys } from "./v2-data.ts";

const UNLOCK_POLL_MS = 5;
const UNLOCK_TIMEOUT_MS = 60_000;

interface StartupRepairDeps extends Pick<MemberDeps, "log" | "options" | "openBackups"> {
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
  failure: UnusableDataError,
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

function* repair(deps: StartupRepairDeps, failure: UnusableDataError): Task<string | undefined> {
  const { io, log, options } = deps;
  const { disk, clock } = io;
  log.warn("failed to load the data directory; inspecting it", { error: failure.problem });
  const { inspection, pages, plan, v2Keys } = yield* runInSlices(clock, diagnose(io, options));
  if (plan.action === "start") {
    // Each file is intact, but they may not belong together. It is unknown which one is right.
    // A database from another cluster does not list this member, which does not make it a learner.
    const action = lastResort({ members: inspection.members, ids: undefined });
    throw new UnusableDataError(failure.problem, nextStep({ action }, inspection));
  }
  const { problem } = plan;
  if (plan.action === "mount" || options.autoRepair === false) {
    throw new UnusableDataError(problem, nextStep(plan, inspection));
  }
  if (plan.action === "replace" || plan.action === "recover") {
    return yield* rejoinOrGiveUp(deps, inspection, problem);
  }
  checkV2Keys(v2Keys, deps);
  const dataDir = DataDir.open(disk, log, options);
  const repairDeps = { ...deps, ...io, dataDir };
  if (plan.action === "trim-wal") {
    yield* trimWal(repairDeps, inspection);
    log.warn("dropped a damaged part of the WAL, which the database had already applied", {
      error: problem,
      "moved-to": `${dataDir.walDirectory}/*.broken`,
    });
    return "a damaged part of the WAL was dropped, which the database had already applied";
  }
  if (plan.action === "quarantine" && !dataDir.isQuarantined) {
    setDatabaseAside(repairDeps, inspection, problem);
    return undefined;
  }
  // A quarantined member gets here if it cannot tell who its peers are.
  const bases =
    plan.action === "rebuild" ? plan.bases : yield* runInSlices(clock, findBases(disk, inspection));
  const base = yield* attempt(
    rebuild(repairDeps, inspection, { bases, problem, seenRevision: pages.revision }),
  );
  if (!(base instanceof Error))
    return `the database was rebuilt from ${describeBase(base)} and the WAL`;
  return yield* rejoinOrGiveUp(
    deps,
    inspection,
    `${problem}; failed to rebuild it (${base.message})`,
  );
}

function* rebuild(
  deps: SelfRepairDeps,
  inspection: Inspection,
  {
    bases,
    problem,
    seenRevision,
  }: { bases: readonly Base[]; problem: string; seenRevision: number },
): Task<Base> {
  const { wal, members, committedIndex } = inspection;
  return yield* rebuildInPlace(deps, inspection, {
    seenRevision,
    bases: bases.filter((base) => isProven(inspection, base)),
    // With peers, a damaged file is too weak a proof that an entry in this log is committed.
    index: members.length > 1 ? (wal.hardState?.commit ?? 0) : committedIndex,
    beforeInstall: () => setDatabaseAside(deps, inspection, problem),
  });
}

function setDatabaseAside(
  { disk, log, dataDir }: SelfRepairDeps,
  { database }: Inspection,
  problem: string,
): void {
  // In this case, `db` is missing or empty, and must not replace the file that has the data.
  if (database.path === dataDir.corruptedPath) disk.remove(dataDir.databasePath);
  quarantineDataDir(dataDir, log, new Error(problem));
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
    throw new UnusableDataError(problem, nextStep({ action }, { options, ids: named, members }));
  }
  log.warn("this member cannot vote under its ID again, and will join under a new one", {
    error: problem,
  });
  const waitReason =
    `${problem}; the other members have no quorum with usable data; if they cannot regain it, ` +
    `stop them all and ${nextStep({ action: "recover" }, inspection)}`;
  yield* markOnceReplaceable(deps, { memberId, clusterId: ids?.clusterId, members, waitReason });
  return "the damaged data was set aside, and the member joined under a new ID";
}
