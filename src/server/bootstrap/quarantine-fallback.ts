// What a running, quarantined member does if no peer can send it a database (integrity/repair.ts).

import { runInSlices } from "../../io/task.ts";
import type { MemberCore } from "../core.ts";
import { inspect } from "../damage/inspection.ts";
import { isProven, nextStep } from "../damage/plan.ts";
import { findBases } from "../damage/rebuild.ts";
import { rebuildInPlace, type SelfRepairDeps } from "../damage/self-repair.ts";
import type { RepairFallback } from "../integrity/repair.ts";
import { findPageEvidence } from "./diagnosis.ts";

export function quarantineFallback(deps: MemberCore & SelfRepairDeps): RepairFallback {
  const { disk, clock, options, backend, raft, memberId, members } = deps;
  return {
    *rebuild(recordCopy) {
      if (options.autoRepair === false) throw new Error("--auto-repair is off");
      // The WAL may be growing, but what the placeholder has applied is durable and committed.
      const index = backend.appliedIndex;
      const inspection = yield* runInSlices(clock, inspect(disk, options));
      const bases = yield* runInSlices(clock, findBases(disk, inspection));
      // Startup has already checked `pages.index`, before the WAL could grow.
      const pages = yield* runInSlices(clock, findPageEvidence(disk, inspection));
      yield* rebuildInPlace(deps, inspection, {
        index,
        seenRevision: pages.revision,
        bases: bases.filter((base) => isProven(inspection, base, index)),
        beforeInstall: ({ kind }) => {
          // Continuous backup may have used another member's files.
          if (kind === "backup") recordCopy(index);
        },
      });
    },
    nextStep: () =>
      nextStep(
        { action: raft.lead === 0n ? "recover" : "replace" },
        { options, ids: { memberId }, members: members.all() },
      ),
  };
}
