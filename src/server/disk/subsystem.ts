// Builds the detection of a bad disk, and the responses to it:
//
//   hung (disk-stall.ts)     ─► move the clients (client-shedding.ts) and leadership
//   slow (disk-latency.ts)   ─► move leadership (leader-disk-monitor.ts)

import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { ClusterSubsystem } from "../cluster/subsystem.ts";
import type { MemberCore } from "../core.ts";
import type { EventLog } from "../usage/event-log.ts";
import { ClientShedding } from "./client-shedding.ts";
import { DiskLatency } from "./disk-latency.ts";
import { DiskStall } from "./disk-stall.ts";
import { LeaderDiskMonitor } from "./leader-disk-monitor.ts";

export interface DiskHealthSubsystem {
  readonly stall: DiskStall;
  /** Updates the measurements. Called on every tick, even in quarantine. */
  measure(): void;
  /** Acts on the measurements. Called after `measure`, except in quarantine. */
  respond(): void;
  report(): Pick<
    MemberReport,
    | "walSyncMs"
    | "gaveUpLeadership"
    | "diskStalled"
    | "sheddingClients"
    | "diskStallMs"
    | "longestDiskStallMs"
  >;
}

interface DiskHealthSubsystemDeps {
  readonly cluster: Pick<ClusterSubsystem, "peerStatus" | "leadership">;
  readonly writer: InternalWriter;
  readonly events: Pick<EventLog, "record">;
}

export function createDiskHealth(
  core: MemberCore,
  deps: DiskHealthSubsystemDeps,
): DiskHealthSubsystem {
  const { clock, options, wal } = core;
  const { writer, events } = deps;
  const { peerStatus, leadership } = deps.cluster;
  const diskStall = new DiskStall(core);
  const diskLatency = new DiskLatency({ clock, tickMs: options.tickMs, walMetrics: wal.metrics });
  const shedding = new ClientShedding({
    ...core,
    admission: writer,
    peerStatus,
    events,
    diskStall,
  });
  const leaderMonitor = new LeaderDiskMonitor({
    ...core,
    diskStall,
    diskLatency,
    peerStatus,
    leadership,
  });
  return {
    stall: diskStall,
    measure() {
      diskLatency.tick();
      diskStall.tick();
    },
    respond() {
      shedding.tick();
      leaderMonitor.tick();
    },
    report: () => ({
      walSyncMs: diskLatency.history(),
      gaveUpLeadership: leaderMonitor.hasGivenUpLeadership,
      diskStalled: diskStall.isStalled,
      sheddingClients: diskStall.isSheddingClients,
      diskStallMs: Math.round(diskStall.waitMs),
      longestDiskStallMs: Math.round(diskStall.longestWaitMs),
    }),
  };
}
