// Collects what must be known before a member can be created, from other members if necessary:
//
//   has data           nothing to ask; --force-new-cluster rewrites the log first
//   state "existing"   ask the current members for the cluster id and this member's id
//   state "new"        check that this member has not joined before; find others by discovery

import type { Socket } from "node:net";
import { ParseError } from "../cli/go-text.ts";
import type { Clock, Disk, Network } from "../io/io.ts";
import { lookupHost } from "../net/resolver.ts";
import type { Listener } from "../net/server/listener.ts";
import { initialMembers } from "../server/bootstrap/boot.ts";
import { forceNewCluster } from "../server/bootstrap/force-new-cluster.ts";
import { joinCluster, refuseIfBootstrapped } from "../server/bootstrap/join.ts";
import type { JoinedCluster } from "../server/options.ts";
import type { EtcdConfig } from "./config/flags.ts";
import {
  type ClusterUrls,
  checkNewCluster,
  sameUrls,
  withRetries,
} from "./config/initial-cluster.ts";
import { parseClusterUrls, showClusterUrls, urlTexts } from "./config/urls.ts";
import type { Loaded } from "./load-config.ts";

export interface PreparedStart {
  /**
   * The members of a new cluster. For an existing one, the members if the configuration still lists
   * them, else empty.
   */
  readonly initialCluster: ClusterUrls;
  readonly joined: JoinedCluster | undefined;
}

interface PrepareParts {
  readonly network: Pick<Network, "request">;
  readonly clock: Clock;
  readonly disk: Disk;
  /** The bound peer port. */
  readonly peerPort: readonly Pick<Listener, "serve">[];
}

/** @throws Error (rejects) */
export async function prepareStart(loaded: Loaded, parts: PrepareParts): Promise<PreparedStart> {
  const { config, log, memberInitialized } = loaded;
  if (memberInitialized) {
    if (config.forceNewCluster) await forceNewCluster({ ...parts, log, options: config });
    return { initialCluster: await rememberedCluster(config), joined: undefined };
  }
  const own = membersOf(config, loaded.initialCluster);
  const asking = { network: parts.network, log, name: config.name, members: own };
  if (config.initialClusterState === "existing") {
    const resolve = withRetries(lookupHost, log, parts.clock);
    const joined = await joinCluster({
      ...asking,
      options: config,
      sameUrls: (a, b) => sameUrls(a, b, resolve),
    });
    return { initialCluster: loaded.initialCluster, joined };
  }
  closeConnections(parts.peerPort);
  await refuseIfBootstrapped(asking);
  if (config.discovery === undefined) {
    return { initialCluster: loaded.initialCluster, joined: undefined };
  }
  const { joinByDiscovery } = await import("./discovery/token.ts");
  const id = own.find(({ name }) => name === config.name)!.id;
  const found = await joinByDiscovery(config.discovery, {
    log,
    clock: parts.clock,
    memberId: id,
    self: showClusterUrls(loaded.initialCluster),
  });
  return { initialCluster: checkedDiscovery(found), joined: undefined };
}

/**
 * Closes connections of other members until this one serves them. New members that start together
 * ask each other; none of them knows anything, and each would wait for the timeouts of all others.
 */
function closeConnections(peerPort: PrepareParts["peerPort"]): void {
  const onSocket = (socket: Socket): void => void socket.destroy();
  for (const listener of peerPort) listener.serve({ onSocket, onAcceptError() {} });
}

/** @throws Error */
function checkedDiscovery(found: string): ClusterUrls {
  const cluster = parseClusterUrls(found);
  const urls = [...cluster.values()].flatMap((list) => urlTexts(list));
  if (new Set(urls).size < urls.length) {
    throw new Error(`discovery cluster ${showClusterUrls(cluster)} has duplicate url`);
  }
  return cluster;
}

/**
 * Returns the configured cluster if it is still valid, else an empty one. The first start may have
 * been interrupted before the members agreed on anything; then the cluster is bootstrapped again.
 */
async function rememberedCluster(config: EtcdConfig): Promise<ClusterUrls> {
  if (config.initialClusterState !== "new") return new Map();
  try {
    const cluster = parseClusterUrls(config.initialCluster);
    const fault = await checkNewCluster(config, cluster, lookupHost);
    return fault === undefined ? cluster : new Map();
  } catch (error) {
    if (error instanceof ParseError) return new Map();
    throw error;
  }
}

function membersOf(config: EtcdConfig, cluster: ClusterUrls) {
  return initialMembers({
    initialCluster: new Map([...cluster].map(([name, urls]) => [name, urlTexts(urls)])),
    initialClusterToken: config.initialClusterToken,
  });
}
