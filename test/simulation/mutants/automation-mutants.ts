// Mutants that bring back bugs in which an automatic action made an incident worse. Many use
// no plan overrides, so the number of seeds that they survive measures the swarm itself. Each names
// the violation that must detect it. The regression tests are next to the fixes.

import { JoinService } from "../../../src/additions/auto-join/join-service.ts";
import { Backups } from "../../../src/additions/backup/backups.ts";
import { DiskReserve } from "../../../src/additions/backup/disk-reserve.ts";
import { Revert } from "../../../src/client/revert.ts";
import type { Task } from "../../../src/io/task.ts";
import { ControlKeys } from "../../../src/server/admission/control-keys.ts";
import { Ownership } from "../../../src/server/bootstrap/ownership.ts";
import { IncarnationGuard } from "../../../src/server/cluster/incarnation.ts";
import { PeerStatus } from "../../../src/server/cluster/peer-status.ts";
import { ReconfigCheck } from "../../../src/server/cluster/reconfig-check.ts";
import { ConsistencyCheck } from "../../../src/server/integrity/consistency-check.ts";
import { Provenance } from "../../../src/server/integrity/provenance.ts";
import { LeaderPlacement } from "../../../src/server/leader/placement.ts";
import { Compactor } from "../../../src/server/maintenance/compactor.ts";
import { Members } from "../../../src/state/members.ts";
import { RevisionPins } from "../../../src/state/mvcc/pins.ts";
import { Store } from "../../../src/storage/store.ts";
import type { FaultKind, PlanOverrides } from "../cluster/swarm.ts";
import type { Mutant } from "./mutants.ts";
import { combine, replace, replaceGetter } from "./replace.ts";
import { loadUnverified } from "./unverified-load.ts";

/** Returns a task that ends immediately. */
function* returning<T>(value: T): Task<T> {
  yield* [];
  return value;
}

/** For a fault whose preconditions the swarm meets only once in hundreds of seeds. */
const onlyFault = (kind: FaultKind): PlanOverrides => ({
  members: 3,
  without: ["members", "long"],
  faults: [kind],
});

const forgetCopies = (): (() => void) =>
  replace(Provenance.prototype, "recordCopy", () => () => {});

export const automationMutants: readonly Mutant[] = [
  {
    name: "defragments before the compaction has finished",
    violates: /^a defragmentation after a compaction frees the space/,
    inject: () => replace(Compactor.prototype, "expedite", () => () => returning(undefined)),
  },
  {
    name: "compacts the revision of a streamed response",
    overrides: { members: 1, faults: [], without: ["long"] },
    inject: () =>
      replace(RevisionPins.prototype, "oldest", (oldest) => {
        return function (this: RevisionPins) {
          return this.isDrained ? Number.POSITIVE_INFINITY : oldest.call(this);
        };
      }),
  },
  {
    name: "keeps the compaction debt after the compaction has finished",
    overrides: {
      options: { debtAllowanceBytes: 10, compactionBatchLimit: 1, compactionSleepMs: 10 },
    },
    violates: /^compaction and flow control end/,
    inject: () => {
      const peaks = new WeakMap<Compactor, number>();
      return replace(Compactor.prototype, "measureDebt", (measureDebt) => {
        return function (this: Compactor) {
          peaks.set(this, Math.max(peaks.get(this) ?? 0, measureDebt.call(this)));
          return peaks.get(this)!;
        };
      });
    },
  },
  {
    name: "sends a snapshot although it may have diverged",
    overrides: {
      members: 3,
      faults: ["divergence", "isolate"],
      without: ["members", "restore", "long"],
    },
    violates: /sends a snapshot after it has reported its divergence/,
    inject: () =>
      combine(
        replaceGetter(ConsistencyCheck.prototype, "mayHaveDiverged", () => () => false),
        replace(
          ConsistencyCheck.prototype,
          "checkSnapshotSource",
          () => () => returning("unknown" as const),
        ),
      ),
  },
  {
    name: "lets a copy and its source outvote the correct member",
    violates: /is intact, but was quarantined/,
    // About one run in 20 injects a divergence, and few of those copy it to a majority.
    overrides: { members: 3, faults: ["divergence"], without: ["long"] },
    inject: () =>
      combine(
        forgetCopies(),
        replace(
          ConsistencyCheck.prototype,
          "checkSnapshotSource",
          () => () => returning("unknown" as const),
        ),
      ),
  },
  {
    name: "reverts to unverified values",
    violates: /^a revert writes the original values/,
    overrides: onlyFault("historyRot"),
    // The member's own check would reject the read before the revert's check is needed.
    inject: () =>
      combine(
        loadUnverified(),
        replace(Revert.prototype, "verifyTarget", () => async () => {}),
      ),
  },
  {
    name: "counts a quarantined member as a copy in a removal",
    violates: /^a removal leaves a majority of usable copies/,
    overrides: onlyFault("removalDuringRepair"),
    inject: () =>
      replace(ReconfigCheck.prototype, "checkRemovalCopies", () => () => returning(undefined)),
  },
  {
    name: "starts on a cloned disk",
    violates: /^a data directory belongs to one host/,
    overrides: onlyFault("clone"),
    inject: () => replace(Ownership.prototype, "confirmedBy", () => () => "unchanged"),
  },
  {
    name: "stays down after a late mount",
    violates: /has stopped permanently, but no operator has removed it/,
    overrides: onlyFault("lateMount"),
    inject: () => replace(Members.prototype, "isEvicted", () => () => false),
  },
  {
    name: "lets a dead learner block later joins",
    violates: /^every host joins without an operator.*max-learners/,
    overrides: onlyFault("deadLearner"),
    inject: () => replace(JoinService.prototype, "isDeadLearner", () => () => false),
  },
  {
    name: "rejects a restored peer that started while it was down",
    violates: /^the cluster recovers with a majority: there is no leader/,
    inject: () => replace(IncarnationGuard.prototype, "sharesToken", () => () => false),
  },
  {
    name: "archives to a nearly full data disk",
    violates: /^backups leave space for the WAL/,
    overrides: onlyFault("targetFull"),
    inject: () => replace(DiskReserve.prototype, "isAtRisk", () => () => false),
  },
  {
    name: "responds to a backup request with the previous backup",
    violates: /^a requested backup is current/,
    inject: () =>
      replace(Backups.prototype, "takeNow", (takeNow) => {
        return function (this: Backups) {
          if (this.latest === undefined) return takeNow.call(this);
          return returning({ ...this.latest, path: "", sizeBytes: 0 });
        };
      }),
  },
  {
    name: "leaves a received snapshot open",
    violates: /^a stopped member holds no resources.*open file .*\.snap\.db/,
    inject: () => replace(Store.prototype, "close", () => () => returning(undefined)),
  },
  {
    name: "lets any user change control keys",
    violates: /^only root changes control keys/,
    inject: () => replace(ControlKeys.prototype, "check", () => () => null),
  },
  {
    name: "placement: every member thinks that the others have a higher priority",
    violates: /^leadership moves only for a reason|^leadership settles/,
    inject: () =>
      replace(PeerStatus.prototype, "handleReport", (handleReport) => {
        return function (this: PeerStatus, call) {
          const respond: typeof call.respond = (report) =>
            call.respond({ ...report, leaderPriority: 2 });
          handleReport.call(this, { ...call, respond });
        };
      }),
  },
  {
    name: "placement: ignores priorities",
    violates: /^leadership settles on a best-ranked member/,
    inject: () =>
      replace(LeaderPlacement.prototype, "report", (report) => {
        return function (this: LeaderPlacement) {
          return { ...report.call(this), leaderPriority: 0 };
        };
      }),
  },
  {
    name: "placement: mistakes a member that is down for one that is cut off",
    violates: /^leadership moves only for a reason/,
    overrides: { members: 3, faults: ["crash"], without: ["members"] },
    inject: () =>
      replace(PeerStatus.prototype, "handleReport", (handleReport) => {
        return function (this: PeerStatus, call) {
          const working = { silentMs: 0, responsiveMs: 60_000, responseAgeMs: 0 };
          const respond: typeof call.respond = (report) =>
            call.respond({
              ...report,
              links: report.links?.map((one) => ({ ...one, ...working })),
            });
          handleReport.call(this, { ...call, respond });
        };
      }),
  },
];
