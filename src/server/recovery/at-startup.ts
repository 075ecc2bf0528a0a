// Carries out the plan for a data directory that has failed to load (recovery/judge/plan.ts).

import { listOf } from "../../base/english.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Io, RequestNetwork } from "../../io/io.ts";
import { attempt, runInSlices, sleep, type Task } from "../../io/task.ts";
import { DataDir, memberPaths } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { lockWal } from "../../storage/wal/wal.ts";
import { markOnceReplaceable } from "../auto-join/damaged-member.ts";
import { IdentityFile } from "../auto-join/identity-file.ts";
import { checkV2Keys } from "../snapshots/v2-data.ts";
import { type InPlaceDeps, rebuildInPlace } from "./in-place.ts";
import { type Inspection, inspect } from "./inspect/inspection.ts";
import { lastResort, nextStep, planFor } from "./judge/plan.ts";

const UNLOCK_POLL_MS = 5;
const UNLOCK_TIMEOUT_MS = 60_000;

interface StartupRepairDeps extends Pick<InPlaceDeps, "log" | "options" | "openBackups"> {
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
  const repairDeps = { ...deps, ...io, dataDir };
  const setAside = (): void => {
    // In this case, `db` is missing or empty, and must not replace the file that has the data.
    if (inspection.database.isSetAside) disk.remove(dataDir.databasePath);
    dataDir.quarantineDatabase(problem);
  };
  if (plan.action === "quarantine" && !dataDir.isQuarantined) {
    if (inspection.setAsidePaths.length > 0 || inspection.database.isLeftover)
      dataDir.records.write(Records.doubt, "a deleted database may have had later writes");
    return void setAside();
  }
  // A quarantined member gets here if it cannot tell who its peers are.
  const rebuilt = yield* attempt(
    rebuildInPlace(repairDeps, inspection, { beforeInstall: setAside }),
  );
  if (!(rebuilt instanceof Error))
    return `the database was rebuilt from ${listOf(rebuilt.sources)}`;
  const why = `${problem}; it cannot be rebuilt automatically (${rebuilt.message})`;
  return yield* rejoinOrGiveUp(deps, inspection, why);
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
