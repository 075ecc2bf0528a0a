// What a running, quarantined member does if no peer can send it a database (integrity/repair.ts).

import { runInSlices } from "../../io/task.ts";
import type { MemberCore } from "../core.ts";
import type { RepairFallback } from "../integrity/repair.ts";
import { inspect } from "./inspection.ts";
import { isProven, nextStep } from "./plan.ts";
import { findBases } from "./rebuild.ts";
import { rebuildInPlace, type SelfRepairDeps } from "./self-repair.ts";

export function quarantineFallback(deps: MemberCore & SelfRepairDeps): RepairFallback {
  const { disk, clock, options, backend, raft, memberId, members } = deps;
  return {
    *rebuild(recordCopy) {
      if (options.autoRepair === false) throw new Error("--auto-repair is off");
      // The WAL may be growing, but what the placeholder has applied is durable and committed.
      const index = backend.appliedIndex;
      const inspection = yield* runInSlices(clock, inspect(disk, options));
      const bases = yield* runInSlices(clock, findBases(disk, inspection));
      yield* rebuildInPlace(deps, inspection, {
        index,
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
