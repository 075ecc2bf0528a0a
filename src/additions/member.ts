// The composition root of the additions, and the entry point of a member for the daemon and the
// simulator alike. It creates the additions, and connects them to the core's hooks
// (server/member/hooks.ts).

import type { Task } from "../io/task.ts";
import type { MemberDeps } from "../server/bootstrap/create-member.ts";
import { openMember } from "../server/bootstrap/open-member.ts";
import type { MemberCore } from "../server/core.ts";
import type { AttachedMember, MemberHooks } from "../server/member/hooks.ts";
import type { Member } from "../server/member/member.ts";
import type { ClientInfo } from "../wire/rpc.ts";
import { Diagnostics } from "./admin/diagnostics.ts";
import { type AutoJoinHost, createAutoJoin, createJoining } from "./auto-join/subsystem.ts";
import { type BackupHost, type BackupSubsystem, createBackup } from "./backup/subsystem.ts";
import type { ProcessStats } from "./health/resources.ts";
import { createHealth, type HealthSubsystem } from "./health/subsystem.ts";
import { ClientActivity } from "./usage/client-activity.ts";
import { ClientTable } from "./usage/client-table.ts";
import { EventLog } from "./usage/event-log.ts";
import { UsageMonitor } from "./usage/usage-monitor.ts";

export interface FullMemberDeps extends MemberDeps, BackupHost, AutoJoinHost {
  readonly io: AutoJoinHost["io"];
  /** If omitted, the resource usage of the process and its host is unknown. */
  readonly processStats?: () => ProcessStats;
  /** Returns the client of each open connection. If omitted, none is reported. */
  readonly connectedClients?: () => Iterable<ClientInfo>;
  /** Returns the CPU time of the process, cheaply. If omitted, it is assumed to use none. */
  readonly cpuMs?: () => number;
}

/** A member with its additions. */
export interface FullMember extends Member {
  readonly additions: MemberAdditions;
}

interface MemberAdditions extends MemberHooks, HealthSubsystem, BackupSubsystem {
  readonly archiver: BackupSubsystem["archiver"];
  readonly usage: UsageMonitor;
  readonly events: EventLog;
  readonly diagnostics: Diagnostics;
}

interface UsageRecorders {
  readonly events: EventLog;
  readonly clients: ClientTable;
  readonly activity: ClientActivity;
}

/** See `openMember`. */
export function openFullMember(deps: FullMemberDeps): Task<FullMember> {
  return openMember(deps, {
    joining: createJoining(deps),
    create(core) {
      const clients = new ClientTable();
      const activity = new ClientActivity(clients, core.clock, core.options.warningUnaryRequestMs);
      const recorders = { events: new EventLog(core), clients, activity };
      return { recorders, attach: (member) => attach({ ...core, ...recorders }, member, deps) };
    },
  });
}

function attach(
  core: MemberCore & UsageRecorders,
  member: AttachedMember,
  deps: FullMemberDeps,
): MemberAdditions {
  const { events } = core;
  const { processStats, connectedClients, cpuMs } = deps;
  const { status, admission, diskHealth } = member;
  const { reads, readyOrWait } = member.replication;
  const usage = new UsageMonitor({
    ...core,
    reads,
    status,
    watch: member.watch,
    processStats,
    onSample: () => {
      local.sampleRequests();
      admission.throttles.deleteExpired();
      admission.prefixQuotas.sampleUsage();
    },
  });
  const autoJoin = createAutoJoin(core, member, deps);
  const { consistency } = member.integrity;
  const { peerStatus } = member.cluster;
  const { backups, archiver } = createBackup(
    { ...core, consistency, readyOrWait, peerStatus },
    deps,
  );
  const health: HealthSubsystem = createHealth(core, {
    ...member,
    usage,
    events,
    backups,
    evictedData: autoJoin?.evictedData,
    processStats,
    cpuMs,
  });
  const { local, links, followerLag, starvation, waits, outages } = health;
  const diagnostics = new Diagnostics({
    ...core,
    auth: member.auth,
    leases: member.leases,
    autoMaintenance: member.maintenance.scheduler.auto,
    readyOrWait,
    usage,
    backups,
    connectedClients,
  });
  return {
    ...health,
    usage,
    events,
    diagnostics,
    backups,
    archiver,
    autoJoin,
    monitors: [starvation, links, usage],
    services: [autoJoin?.service, archiver, backups].filter((service) => service !== undefined),
    localReport: () => local.report(),
    peerMethods: {
      Probe: (call) => links.handleProbe(call),
      Diagnostics: (call) => diagnostics.handleDiagnostics(call),
    },
    observer: {
      tick() {
        waits.tick();
        followerLag.tick();
        outages.tick();
      },
      published: () => waits.onPublished(),
      heartbeatReceived: (senderId) => links.onHeartbeat(senderId),
      peersChanged: () => links.discoverPeers(),
      snapshotInstalled() {
        archiver?.onSnapshotInstalled();
        backups?.onSnapshotInstalled();
      },
    },
    lifecycle: {
      starting: (startup) => events.start(startup),
      stopping() {
        // The quarantine and the repair have their own events.
        if (!status.isQuarantined) events.stop();
      },
      stopped: () => events.flush(),
      exiting(error) {
        // A write to a hung disk would keep the process from exiting.
        if (!diskHealth.hang.isSuspected) events.recordExit(error);
      },
    },
  };
}
