// Gathers the information needed to create a member, querying its peers if necessary. The first
// matching case applies ("state" is --initial-cluster-state):
//
//   has data           nothing to query. --force-new-cluster rewrites the WAL first.
//   --auto-join        nothing yet. `openMember` finds the cluster, while health probes are served.
//   state "existing"   fetch the cluster ID and this member's ID from the current members
//   state "new"        check that this member is not already bootstrapped, then run discovery

import type { Logger } from "../base/log.ts";
import { ParseError } from "../cli/go-text.ts";
import type { EtcdConfig } from "../config/flags.ts";
import { formatClusterUrls, parseClusterUrls, urlTexts } from "../config/urls.ts";
import type { Clock, Disk, Network } from "../io/io.ts";
import { toPromise } from "../io/task.ts";
import { lookupHost } from "../net/resolver.ts";
import type { Listener } from "../net/server/listener.ts";
import { forceNewCluster } from "../server/bootstrap/force-new-cluster.ts";
import { checkNotBootstrapped, joinCluster } from "../server/bootstrap/join.ts";
import { initialMembers } from "../server/cluster/identity.ts";
import type { JoinedCluster } from "../server/options.ts";
import {
  type ClusterUrls,
  checkNewCluster,
  compareUrls,
  withRetries,
} from "./config/initial-cluster.ts";
import type { LoadedConfig } from "./load-config.ts";

export interface PreparedStart {
  /**
   * The members to bootstrap with. A member that has data needs them only to retry an interrupted
   * bootstrap or, with --auto-join, to contact the members in --initial-cluster. If the
   * configuration allows neither, this is empty.
   */
  readonly initialCluster: ClusterUrls;
  readonly joined: JoinedCluster | undefined;
}

interface PrepareDeps {
  readonly network: Pick<Network, "request">;
  readonly clock: Clock;
  readonly disk: Disk;
  /** The listeners of the peer port, which are already bound. */
  readonly peerPort: readonly Pick<Listener, "serve">[];
}

/** Rejects if the member cannot join or bootstrap the cluster. */
export async function prepareStart(
  loaded: LoadedConfig,
  deps: PrepareDeps,
): Promise<PreparedStart> {
  const { config, log, memberInitialized } = loaded;
  if (memberInitialized) {
    if (config.forceNewCluster && !loaded.isRestart) {
      await forceNewCluster({ ...deps, log, options: config });
    }
    return { initialCluster: await clusterForRestart(config), joined: undefined };
  }
  if (config.autoJoin) {
    // With --force-new-cluster still set, the first restart after joining would split this member
    // off into a cluster of its own.
    if (config.forceNewCluster) {
      throw new Error("this member has no data; remove --force-new-cluster to let it join");
    }
    return { initialCluster: loaded.initialCluster, joined: undefined };
  }
  const configuredMembers = buildInitialMembers(config, loaded.initialCluster);
  const query = { network: deps.network, log, name: config.name, members: configuredMembers };
  if (config.initialClusterState === "existing") {
    const resolve = withRetries(lookupHost, log, deps.clock);
    const joined = await toPromise(
      joinCluster({
        ...query,
        options: config,
        compareUrls: (a, b) => compareUrls(a, b, resolve),
      }),
    );
    return { initialCluster: loaded.initialCluster, joined };
  }
  rejectPeerConnections(deps.peerPort, log);
  await toPromise(checkNotBootstrapped(query));
  if (config.discovery === undefined) {
    return { initialCluster: loaded.initialCluster, joined: undefined };
  }
  const { joinByDiscovery } = await import("./discovery/token.ts");
  const id = configuredMembers.find(({ name }) => name === config.name)!.id;
  const found = await joinByDiscovery(config.discovery, {
    log,
    clock: deps.clock,
    memberId: id,
    self: formatClusterUrls(loaded.initialCluster),
  });
  return { initialCluster: parseDiscoveredCluster(found), joined: undefined };
}

/**
 * Closes incoming peer connections until this member is ready to serve them. New members that start
 * together query each other, and would otherwise all wait for those queries to time out.
 */
function rejectPeerConnections(peerPort: PrepareDeps["peerPort"], log: Logger): void {
  for (const listener of peerPort) listener.serve(log, (socket) => socket.destroy());
}

/** @throws Error */
function parseDiscoveredCluster(found: string): ClusterUrls {
  const cluster = parseClusterUrls(found);
  const urls = [...cluster.values()].flatMap((list) => urlTexts(list));
  if (new Set(urls).size < urls.length) {
    throw new Error(`discovery cluster ${formatClusterUrls(cluster)} has duplicate url`);
  }
  return cluster;
}

/**
 * Returns --initial-cluster for a member that already has data, or an empty map if that flag is no
 * longer valid. The member needs the list to bootstrap again if its first startup was interrupted
 * before anything was committed.
 */
async function clusterForRestart(config: EtcdConfig): Promise<ClusterUrls> {
  try {
    const cluster = parseClusterUrls(config.initialCluster);
    // With --auto-join, the member also needs the list to announce itself, and to join again after
    // an eviction.
    if (config.autoJoin) return cluster;
    if (config.initialClusterState !== "new") return new Map();
    const problem = await checkNewCluster(config, cluster, lookupHost);
    return problem === undefined ? cluster : new Map();
  } catch (error) {
    if (error instanceof ParseError) return new Map();
    throw error;
  }
}

function buildInitialMembers(config: EtcdConfig, cluster: ClusterUrls) {
  return initialMembers({
    initialCluster: new Map([...cluster].map(([name, urls]) => [name, urlTexts(urls)])),
    initialClusterToken: config.initialClusterToken,
  });
}
