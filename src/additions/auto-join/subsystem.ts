// Builds both parts of auto-join: the one that runs before there is a member, and the one in it.

import type { Logger } from "../../base/log.ts";
import type { Io, Network, RequestNetwork } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import type { Joining } from "../../server/bootstrap/open-member.ts";
import type { MemberCore } from "../../server/core.ts";
import type { AttachedMember, AutoJoinHooks } from "../../server/member/hooks.ts";
import type { Service } from "../../server/member/lifecycle.ts";
import type { JoinedCluster, MemberOptions } from "../../server/options.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { markOnceReplaceable } from "./damaged-member.ts";
import { EvictedData } from "./evicted-data.ts";
import { EvictionMonitor } from "./eviction-monitor.ts";
import { JoinService } from "./join-service.ts";
import { Joiner } from "./joiner.ts";

/** What auto-join needs from the process that runs the member. */
export interface AutoJoinHost {
  readonly io: Io & { readonly network: Network & RequestNetwork };
  readonly log: Logger;
  readonly options: MemberOptions;
  /** Called repeatedly while a member with --auto-join waits, and with undefined afterward. */
  readonly onWaiting?: (reason: string | undefined) => void;
  /**
   * Called when a removed member does not know yet whether it may join again. The owner
   * must disconnect its clients, whose watches would otherwise stay silent.
   */
  readonly onSuspended?: () => void;
}

export interface AutoJoinSubsystem extends AutoJoinHooks {
  readonly service: Service;
  readonly evictedData: EvictedData;
}

/** Returns undefined without --auto-join. */
export function createJoining(host: AutoJoinHost): Joining | undefined {
  if (host.options.autoJoin === undefined) return undefined;
  return {
    findCluster: () => findCluster(host),
    markOnceReplaceable: (self) => markOnceReplaceable(host, self),
  };
}

function* findCluster(host: AutoJoinHost): Task<JoinedCluster | undefined> {
  const { io, log, options, onWaiting = () => {} } = host;
  for (;;) {
    const path = new EvictedData(io.disk, options).setAsideIfMarked();
    if (path !== undefined) log.warn("set aside the data of an evicted member", { path });
    if (hasWal(io.disk, memberPaths(options).wal)) return undefined;
    const decision = yield* new Joiner({ ...host, onWaiting }).run();
    onWaiting(undefined);
    if (decision.kind === "join") return decision.cluster;
    if (decision.kind === "bootstrap") return undefined;
    log.warn("the data directory was replaced during startup", { "data-dir": options.dataDir });
  }
}

/** Returns undefined without --auto-join. */
export function createAutoJoin(
  core: MemberCore,
  member: AttachedMember,
  host: AutoJoinHost,
): AutoJoinSubsystem | undefined {
  const { disk, options } = core;
  if (options.autoJoin === undefined) return undefined;
  const { cluster, isJustRestored, stopPermanently } = member;
  const service = new JoinService({
    ...core,
    // A member that was left out of a restore and has no data must be able to join. The guard on
    // `core.network` would discard that member's responses.
    network: host.io.network,
    peerStatus: cluster.peerStatus,
    membership: cluster.membership,
    readyOrWait: member.replication.readyOrWait,
  });
  const evictionMonitor = new EvictionMonitor({
    ...core,
    isJustRestored,
    suspendClients: () => host.onSuspended?.(),
    stopPermanently,
  });
  return {
    service,
    evictedData: new EvictedData(disk, options),
    handleRequest: (request, respond) => service.handleRequest(request, respond),
    monitorEviction: () => evictionMonitor.run(),
    onRemoved: () => evictionMonitor.onRemoved(),
  };
}
