// Builds compaction, defragmentation, and the scheduler that decides when they run.

import type { Pacer } from "../../io/pacer.ts";
import type { Task } from "../../io/task.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { AdmissionSubsystem } from "../admission/subsystem.ts";
import type { MemberCore } from "../core.ts";
import { debtAllowanceBytes } from "../options.ts";
import type { EventRecorder } from "../recorders.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import { Compactor } from "./compactor.ts";
import { Defragmenter } from "./defragmenter.ts";
import { MaintenanceScheduler } from "./scheduler.ts";

export interface MaintenanceSubsystem {
  readonly compactor: Compactor;
  readonly defragmenter: Defragmenter;
  readonly scheduler: MaintenanceScheduler;
  report(): Pick<MemberReport, "compactionDebt" | "retentionCutShort">;
}

interface MaintenanceSubsystemDeps {
  readonly replication: Pick<ReplicationSubsystem, "reads">;
  readonly admission: Pick<
    AdmissionSubsystem,
    "chain" | "memory" | "budget" | "spaceAlarm" | "writeQueue"
  >;
  readonly scrubber: { pauseDuring(work: Task): Task };
  readonly watch: WatchableStore;
  readonly diskHang: { readonly isSuspected: boolean };
  readonly events: EventRecorder;
  readonly pacer: Pacer;
}

export function createMaintenance(
  core: MemberCore,
  deps: MaintenanceSubsystemDeps,
): MaintenanceSubsystem {
  const { replication, pacer, scrubber } = deps;
  const { chain, memory, budget, spaceAlarm, writeQueue } = deps.admission;
  // A member that is catching up can apply writes and their compaction in one batch. Their events
  // must be sent first, or they would lack their previous values.
  core.state.compaction.beforeSchedule = () => deps.watch.flush();
  const compactor = new Compactor({
    ...core,
    pacer,
    debtAllowanceBytes: debtAllowanceBytes(core.options, core.state.quota.quotaBytes),
    budget,
    memory,
    hasWaitingWrites: () => writeQueue.isWaitingForSpace || memory.needsCompaction,
  });
  const defragmenter = new Defragmenter({
    ...core,
    pacer,
    reads: replication.reads,
    quota: core.state.quota,
    compaction: core.state.compaction,
    compactor,
    scrubber,
  });
  const scheduler = new MaintenanceScheduler({
    ...core,
    defragmenter,
    watch: deps.watch,
    diskHang: deps.diskHang,
    admission: chain,
    eventLog: deps.events,
    budget,
    spaceAlarm,
  });
  return {
    compactor,
    defragmenter,
    scheduler,
    report: () => ({
      compactionDebt: compactor.measureDebt(),
      retentionCutShort: scheduler.auto.isHistoryCutShort,
    }),
  };
}
