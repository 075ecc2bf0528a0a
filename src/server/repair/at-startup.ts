// Carries out the plan for a data directory that has failed to load (plan.ts). A member repairs
// itself only from a peer. Rebuilding a database from the member's own files can lose writes
// without a trace, so that is left to an operator and `etcdutl recover` (src/salvage/).
//
// `resetWal` is the one exception. It applies if the only member's database is intact and ahead of
// its WAL, as in a copy of a running member. It discards nothing that the files contain.

import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Io } from "../../io/io.ts";
import { finish, runInSlices, sleep, type Task } from "../../io/task.ts";
import type { MemberRecord } from "../../state/members.ts";
import { DataDir, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { writeSnapshot } from "../../storage/snapshot/snapshots.ts";
import { checkUnlocked, DatabaseLockedError } from "../../storage/store.ts";
import { replaceWal } from "../../storage/wal/replace.ts";
import { lockWal } from "../../storage/wal/wal.ts";
import { IdentityFile } from "../cluster/identity-file.ts";
import { NO_CONF_STATE } from "../conf-change.ts";
import type { MemberOptions } from "../options.ts";
import { checkV2Keys } from "../snapshots/v2-data.ts";
import { type Inspection, inspect } from "./inspect/inspection.ts";
import { type Damage, lastResort, nextStep, planFor, stepAfterRevert } from "./plan.ts";

const UNLOCK_POLL_MS = 5;
const UNLOCK_TIMEOUT_MS = 60_000;
/** Term 1 belongs to a bootstrap or a restore. */
const FIRST_ELECTED_TERM = 2;

interface StartupRepairDeps {
  readonly log: Logger;
  readonly options: MemberOptions;
  readonly io: Pick<Io, "clock" | "disk">;
  /** Undefined without --auto-join. */
  readonly markOnceReplaceable: ((self: DamagedMember) => Task) | undefined;
}

/** A member that may have lost votes or entries, and so cannot vote under its ID again. */
export interface DamagedMember {
  readonly memberId: bigint;
  /** Undefined if it was lost with the WAL. */
  readonly clusterId: bigint | undefined;
  readonly members: readonly Pick<MemberRecord, "id" | "peerUrls">[];
  /** What to tell the operator while no quorum responds. */
  readonly waitReason: string;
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
  const { action, problem } = plan;
  if (action === "mount" || action === "restore" || options.autoRepair === false) {
    const step = plan.isReverted ? stepAfterRevert(inspection) : nextStep(action, inspection);
    throw new UnusableDataError(problem, step);
  }
  if (action === "reset WAL") return yield* resetWal(deps, inspection, plan);
  if (action !== "quarantine") return yield* rejoinOrGiveUp(deps, inspection, plan);
  checkV2Keys(inspection.v2Keys, deps);
  const dataDir = DataDir.open(disk, log, options);
  // A quarantined member gets here if it cannot tell who its peers are.
  if (dataDir.isQuarantined) return yield* rejoinOrGiveUp(deps, inspection, plan);
  // In this case, `db` is empty, and must not replace the file that has the data.
  if (inspection.database.isSetAside) disk.remove(dataDir.databasePath);
  dataDir.quarantineDatabase(problem);
  return undefined;
}

/**
 * Replaces the WAL with a snapshot at the database's last entry. The database is not changed, and
 * the replacement is atomic, so this can be interrupted at any point.
 */
function* resetWal(
  deps: StartupRepairDeps,
  { wal, database, ids, v2Keys }: Inspection,
  { problem }: Damage,
): Task<string> {
  const {
    io: { disk },
    log,
    options,
  } = deps;
  checkV2Keys(v2Keys, deps);
  const paths = memberPaths(options);
  const { appliedIndex: index = 0, term: appliedTerm, membership } = database.commits[0]!;
  const { memberId } = ids!;
  const term = Math.max(appliedTerm, wal.hardState?.term ?? 0, FIRST_ELECTED_TERM);
  const snapshot = { index, term, confState: { ...NO_CONF_STATE, voters: [memberId] } };
  log.warn("continuing from the database, because this is the only member", {
    error: problem,
    hint: "any later writes are lost. If this is not a copy of a running member, stop it and check --wal-dir and the disk; the old WAL is kept as *.wal.broken",
  });
  // A continuous backup cannot get the missing entries, so it needs a new timeline.
  localRecordsOf(disk, options).reset("history");
  yield* finish((done) => writeSnapshot(disk, paths.snap, snapshot, membership!, done));
  const hardState = { term, vote: memberId, commit: index };
  replaceWal(disk, paths.wal, { metadata: wal.metadata!, hardState, snapshot });
  return `the WAL ended before the database's entry ${index} and was reset, so any later writes are lost`;
}

function* rejoinOrGiveUp(
  deps: StartupRepairDeps,
  inspection: Inspection,
  { problem, isReverted }: Damage,
): Task<string> {
  const { io, log, options, markOnceReplaceable } = deps;
  const { ids, members } = inspection;
  const isUnknown = members.length === 0;
  const action = isUnknown && options.initialCluster.size > 2 ? "replace" : lastResort(inspection);
  const memberId =
    ids?.memberId ??
    members.find(({ name }) => name === options.name)?.id ??
    new IdentityFile(io.disk, options).read()?.id;
  if (action === "recover" || markOnceReplaceable === undefined || memberId === undefined) {
    const named = memberId === undefined ? undefined : { memberId };
    const member = { options, ids: named, members };
    throw new UnusableDataError(
      problem,
      isReverted ? stepAfterRevert(member) : nextStep(action, member),
    );
  }
  log.warn("this member cannot vote under its ID again, and will join under a new one", {
    error: problem,
  });
  const waitReason =
    `${problem}; the other members have no quorum with usable data; if they cannot regain it, ` +
    (isReverted ? stepAfterRevert(inspection) : nextStep("recover", inspection));
  yield* markOnceReplaceable({ memberId, clusterId: ids?.clusterId, members, waitReason });
  return "the damaged data was set aside, and the member joined under a new ID";
}
