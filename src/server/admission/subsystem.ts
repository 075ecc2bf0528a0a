// Builds admission control: the chain of checks (admission.ts), and the limits that it consults.

import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberCore } from "../core.ts";
import { debtAllowanceBytes } from "../options.ts";
import type { ClientCounter } from "../recorders.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import type { WatchScheduler } from "../watch-scheduler.ts";
import { Admission, type Availability, maxUncommittedBytes } from "./admission.ts";
import { BulkWindow } from "./bulk-window.ts";
import { ControlKeys } from "./control-keys.ts";
import { FlowControl } from "./flow-control.ts";
import type { InternalWriter } from "./internal-write.ts";
import { MemoryAdmission, type ProcessMemory } from "./memory-admission.ts";
import { PrefixQuotas } from "./prefix-quotas.ts";
import { RateLimiter } from "./rate-limiter.ts";
import { SpaceAlarm } from "./space-alarm.ts";
import { type PeerSpace, SpaceBudget } from "./space-budget.ts";
import { Throttles } from "./throttles.ts";
import { WriteQueue } from "./write-queue.ts";

export interface AdmissionSubsystem {
  /** The entry point for all requests. */
  readonly chain: Admission;
  readonly memory: MemoryAdmission;
  readonly budget: SpaceBudget;
  readonly spaceAlarm: SpaceAlarm;
  readonly flowControl: FlowControl;
  readonly writeQueue: WriteQueue;
  readonly prefixQuotas: PrefixQuotas;
  readonly rateLimiter: RateLimiter;
  readonly throttles: Throttles;
  report(): Pick<
    MemberReport,
    "throttles" | "writeSlowdownPercent" | "diskBudgetBytes" | "diskFull"
  >;
}

interface AdmissionSubsystemDeps {
  readonly replication: Pick<ReplicationSubsystem, "proposals" | "reads" | "time">;
  readonly auth: Authentication;
  readonly status: Availability;
  readonly clients: ClientCounter;
  readonly watch: Pick<WatchableStore, "memoryBytes">;
  readonly watchScheduler: WatchScheduler;
  readonly processMemory: ProcessMemory | undefined;
  readonly peerStatus: PeerSpace;
  readonly compactionDebtBytes: () => number;
}

export function createAdmission(
  core: MemberCore,
  deps: AdmissionSubsystemDeps,
): AdmissionSubsystem {
  const { options, clock, log, state, mvcc } = core;
  const { auth, status, watchScheduler } = deps;
  const { proposals, reads, time } = deps.replication;
  // Some components that the chain depends on also write through the chain. This wrapper lets them
  // be created before the chain exists.
  const writer: InternalWriter = { writeInternal: (...write) => chain.writeInternal(...write) };

  const memory = new MemoryAdmission({
    ...core,
    memory: deps.processMemory,
    watch: deps.watch,
    quota: state.quota,
    pendingBytes: () => proposals.pendingBytes,
  });
  const budget = new SpaceBudget({ ...core, memory, proposals, peerStatus: deps.peerStatus });
  const spaceAlarm = new SpaceAlarm({ ...core, admission: writer, budget });
  const flowControl = new FlowControl({
    ...core,
    compactionDebtBytes: deps.compactionDebtBytes,
    debtAllowanceBytes: debtAllowanceBytes(options, state.quota.quotaBytes),
  });
  const writeQueue = new WriteQueue({
    ...core,
    bulkWindow: new BulkWindow({ ...core, proposals, watchScheduler }),
    proposals,
    budget,
    flowControl,
    // Delayed writes count as uncommitted, and must not cause others to be rejected.
    maxDelayedBytes: maxUncommittedBytes(options) / 4,
  });
  const prefixQuotas = new PrefixQuotas(mvcc, log, clock);
  prefixQuotas.refresh();
  const rateLimiter = new RateLimiter({ ...core, auth });
  const throttles = new Throttles({
    ...core,
    rateLimiter,
    admission: writer,
    systemUser: () => auth.systemUser,
  });
  const chain: Admission = new Admission({
    ...core,
    time,
    availability: status,
    auth,
    reads,
    proposals,
    clients: deps.clients,
    rateLimiter,
    prefixQuotas,
    spaceAlarm,
    writeQueue,
    controlKeys: new ControlKeys(state),
    memory,
    budget,
  });
  return {
    chain,
    memory,
    budget,
    spaceAlarm,
    flowControl,
    writeQueue,
    prefixQuotas,
    rateLimiter,
    throttles,
    report: () => ({
      ...budget.report(),
      throttles: throttles.active,
      writeSlowdownPercent: Math.round(100 * flowControl.slowdown),
    }),
  };
}
