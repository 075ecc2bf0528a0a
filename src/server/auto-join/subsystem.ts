// Builds the part of auto-join that runs in a member. The part before it exists is in joiner.ts.

import type { Network } from "../../io/io.ts";
import type { ClusterSubsystem } from "../cluster/subsystem.ts";
import type { MemberCore } from "../core.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import { EvictedData } from "./evicted-data.ts";
import { EvictionMonitor } from "./eviction-monitor.ts";
import { JoinService } from "./join-service.ts";

export interface AutoJoinSubsystem {
  readonly joinService: JoinService;
  readonly evictionMonitor: EvictionMonitor;
  readonly evictedData: EvictedData;
}

interface AutoJoinSubsystemDeps {
  readonly replication: Pick<ReplicationSubsystem, "readyOrWait">;
  readonly cluster: Pick<ClusterSubsystem, "peerStatus" | "membership">;
  readonly unguardedNetwork: Network;
  readonly isJustRestored: () => boolean;
  readonly suspendClients: () => void;
  readonly stopPermanently: () => void;
}

/** Returns undefined without --auto-join. */
export function createAutoJoin(
  core: MemberCore,
  deps: AutoJoinSubsystemDeps,
): AutoJoinSubsystem | undefined {
  const { disk, options } = core;
  if (options.autoJoin === undefined) return undefined;
  const { cluster, isJustRestored, suspendClients, stopPermanently } = deps;
  const joinService = new JoinService({
    ...core,
    // A member that was left out of a restore and has no data must be able to join. The guard on
    // `core.network` would discard that member's responses.
    network: deps.unguardedNetwork,
    peerStatus: cluster.peerStatus,
    membership: cluster.membership,
    readyOrWait: deps.replication.readyOrWait,
  });
  const evictionMonitor = new EvictionMonitor({
    ...core,
    isJustRestored,
    suspendClients,
    stopPermanently,
  });
  return { joinService, evictionMonitor, evictedData: new EvictedData(disk, options) };
}
