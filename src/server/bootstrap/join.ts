// Queries the other members before this member's first startup.
//
//   --initial-cluster-state=existing   fetches the membership, including the IDs that the cluster
//                                      has assigned, and checks that this version can join
//   --initial-cluster-state=new        checks whether this member has run before, as etcd does
//
// Either way, a member that may have run before does not vote yet (cluster/abstention.ts).

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Network, PeerResponse } from "../../io/io.ts";
import { all, attempt, type Task, waitFor } from "../../io/task.ts";
import { compareMajorMinor, idText, isPublished, type MemberRecord } from "../../state/members.ts";
import { alreadyBootstrappedError, lostDataError } from "../cluster/abstention.ts";
import {
  clusterVersionOf,
  FULL_STOP_ADVICE,
  fetchVersions,
  needsFullStop,
} from "../cluster/version-monitor.ts";
import { type JoinedCluster, MIN_CLUSTER_VERSION, requestTimeoutMs } from "../options.ts";
import { errorTextOf, fetchPeerMembers, type PeerMembers, queryPeer } from "../peer-http.ts";
import { lastResort } from "../repair/plan.ts";

interface JoinDeps {
  readonly network: Pick<Network, "request">;
  readonly log: Logger;
  readonly name: string;
  /**
   * The members in the initial cluster configuration. `joinCluster` ignores their IDs and uses the
   * IDs that the cluster has assigned.
   */
  readonly members: readonly MemberRecord[];
  readonly options: { readonly electionMs: number; readonly maxLearners: number };
  /**
   * Resolves to true if two lists of URLs point to the same addresses. A string result describes
   * the difference or the DNS error.
   */
  readonly compareUrls: (a: readonly string[], b: readonly string[]) => Promise<boolean | string>;
}

/** Timeout for fetching the membership, enough for two elections and a connection. */
const MEMBERS_TIMEOUT_MS = 10_000;
/** Timeout for checking whether this member has run before. Unresponsive members are skipped. */
const BOOTSTRAP_TIMEOUT_MS = 1000;

/** @throws Error that says why this member cannot join */
export function* joinCluster(deps: JoinDeps): Task<JoinedCluster> {
  const { name, options } = deps;
  const cluster = yield* attempt(fetchCluster(deps));
  if (cluster instanceof Error) {
    throw new Error(`cannot fetch cluster info from peer urls: ${cluster.message}`);
  }
  const ids = yield* matchMembers(deps, cluster.members);
  const memberId = ids.get(name)!;
  if (!(yield* isCompatible(deps, cluster, memberId))) {
    throw new Error("incompatible with current running cluster");
  }
  checkLearnerLimit(cluster.members, options.maxLearners);
  const listed = cluster.members.find(({ id }) => id === memberId)!;
  // The member that has responded may be lagging.
  const local = isPublished(listed) ? listed : ((yield* findPublished(deps, memberId)) ?? listed);
  const members = cluster.members.map((member) => (member === listed ? local : member));
  if (isPublished(local) && lastResort({ members, ids: { memberId } }) === "recover") {
    throw lostDataError(
      memberId,
      `member ${idText(memberId)} has run before and has no data, and the other members cannot ` +
        "elect a leader without it",
    );
  }
  return { memberId, clusterId: cluster.clusterId, members };
}

type Peers = Pick<JoinDeps, "network" | "name" | "members">;

/** @throws UnusableDataError if the other members know that this member has run before */
export function* checkNotBootstrapped(deps: Peers): Task {
  const local = deps.members.find(({ name }) => name === deps.name);
  if (local && (yield* findPublished(deps, local.id))) throw alreadyBootstrappedError(local.id);
}

/** Returns a record of `memberId` with client URLs, if any other member responds with one. */
function* findPublished(
  { network, name, members }: Peers,
  memberId: bigint,
): Task<MemberRecord | undefined> {
  const others = members.filter((member) => member.name !== name);
  const views = yield* all(
    others.map(({ peerUrls }) =>
      attempt(fetchPeerMembers({ network, urls: peerUrls }, BOOTSTRAP_TIMEOUT_MS)),
    ),
  );
  return views
    .flatMap((view) => (view instanceof Error ? [] : view.members))
    .find((member) => member.id === memberId && isPublished(member));
}

/**
 * Throws if the cluster has more learners than this member allows, because this member would reject
 * entries that the others apply.
 */
export function checkLearnerLimit(members: readonly MemberRecord[], maxLearners: number): void {
  if (members.filter(({ isLearner }) => isLearner).length <= maxLearners) return;
  throw new Error("membership: too many learner members in cluster");
}

/**
 * Fetches the cluster ID and the member list from the first other member that responds.
 * @throws Error with etcd's message
 */
function* fetchCluster({ network, log, name, members }: JoinDeps): Task<PeerMembers> {
  const others = members.filter((member) => member.name !== name);
  const urls = others.flatMap(({ peerUrls }) => peerUrls).sort();
  const onFailure = (url: string, error: Error): void =>
    log.warn("failed to get cluster response", { address: `${url}/members`, error });
  const result = yield* attempt(fetchPeerMembers({ network, urls, onFailure }, MEMBERS_TIMEOUT_MS));
  if (result instanceof Error) {
    throw new Error("could not retrieve cluster information from the given URLs");
  }
  if (result.members.length > 0) return result;
  throw new Error("failed to get raft cluster member(s) from the given URLs");
}

/**
 * Matches the cluster's members with the configured ones by their peer URLs. Returns the member ID
 * for each configured name.
 */
function* matchMembers(
  { members, compareUrls }: JoinDeps,
  existing: readonly MemberRecord[],
): Task<Map<string, bigint>> {
  const memberDescriptions = existing.map(
    ({ id, peerUrls }) => `${idText(id)}=${peerUrls.join(",")}`,
  );
  const fail = (detail: string): never => {
    throw new Error(`error validating peerURLs {${memberDescriptions.join(" ")}}: ${detail}`);
  };
  if (existing.length !== members.length) fail("member count is unequal");
  const ids = new KeyedMap<string, bigint>();
  // Pair identical URLs first, to avoid waiting for unnecessary DNS lookups.
  const keyOf = (urls: readonly string[]): string => [...urls].sort().join();
  const existingKeys = new KeyedSet(existing.map(({ peerUrls }) => keyOf(peerUrls)));
  const unpaired = members.filter(({ peerUrls }) => !existingKeys.has(keyOf(peerUrls)));
  for (const { id, peerUrls } of existing) {
    let reason = "";
    let found = members.find((member) => keyOf(member.peerUrls) === keyOf(peerUrls));
    // If no configured member has identical URLs, compare the resolved addresses.
    for (const member of found === undefined ? unpaired : []) {
      const comparison = yield* waitFor<boolean | string>((resume) => {
        compareUrls(peerUrls, member.peerUrls).then(resume, resume);
      });
      if (comparison === true) {
        found = member;
        break;
      }
      if (typeof comparison === "string") reason = comparison;
    }
    if (found !== undefined) ids.set(found.name, id);
    else {
      fail(
        `PeerURLs: no match found for existing member (${idText(id)}, [${peerUrls.join(" ")}]), ` +
          `last resolver error (${reason})`,
      );
    }
  }
  if (ids.size < members.length) fail("two members have the same addresses");
  return ids;
}

/**
 * Reports whether this member supports the cluster version that the other members report. At least
 * one of them must report a version, and all reported versions must be supported.
 */
function* isCompatible(
  { network, log, options }: JoinDeps,
  { members }: PeerMembers,
  memberId: bigint,
): Task<boolean> {
  const timeoutMs = requestTimeoutMs(options);
  // This member has not joined yet, so it knows no cluster version.
  const clusterVersion = undefined;
  const query = { network, log, members, memberId, clusterVersion, timeoutMs };
  const versions = yield* fetchVersions(query);
  const isDowngrading = yield* fetchDowngradeEnabled(
    { network, log },
    members,
    memberId,
    timeoutMs,
  );
  const local = clusterVersionOf(ETCD_VERSION)!;
  // A member that joins during a downgrade runs the target version, so it requires a cluster
  // version that is exactly one minor version higher.
  const highest = isDowngrading ? nextMinor(local) : local;
  const lowest = isDowngrading ? highest : MIN_CLUSTER_VERSION;
  let hasCompatible = false;
  for (const { id, versions: remoteVersions } of versions) {
    if (id === memberId || remoteVersions === undefined) continue;
    const fields = {
      "remote-member-id": idText(id),
      "remote-member-cluster-version": remoteVersions.etcdcluster,
    };
    const version = clusterVersionOf(remoteVersions.etcdcluster);
    if (version === undefined) {
      log.warn("failed to parse cluster version of remote member", fields);
      continue;
    }
    if (needsFullStop(version)) {
      log.warn(FULL_STOP_ADVICE, fields);
      return false;
    }
    if (compareMajorMinor(version, lowest) < 0) {
      const text = "cluster version of remote member is not compatible; too low";
      log.warn(text, { ...fields, "minimum-cluster-version-supported": lowest });
      return false;
    }
    if (compareMajorMinor(version, highest) > 0) {
      const text = "cluster version of remote member is not compatible; too high";
      log.warn(text, { ...fields, "maximum-cluster-version-supported": highest });
      return false;
    }
    hasCompatible = true;
  }
  return hasCompatible;
}

/** Reports whether a downgrade is in progress according to the first member that responds. */
function* fetchDowngradeEnabled(
  { network, log }: Pick<JoinDeps, "network" | "log">,
  members: readonly MemberRecord[],
  memberId: bigint,
  timeoutMs: number,
): Task<boolean> {
  const request = { method: "GET", path: "/downgrade/enabled", timeoutMs } as const;
  for (const { id, peerUrls: urls } of members) {
    if (id === memberId) continue;
    const remote = { "remote-member-id": idText(id) };
    const onFailure = (url: string, error: Error): void =>
      log.warn("failed to reach the peer URL", { address: url + request.path, ...remote, error });
    const response = yield* attempt(
      queryPeer({ network, urls, request, read: readBoolean, onFailure }),
    );
    if (!(response instanceof Error)) return response.isEnabled;
    log.warn("failed to get downgrade enabled status", { ...remote, error: response });
  }
  return false;
}

/** @throws Error if the response is not a boolean */
function readBoolean(response: PeerResponse): { isEnabled: boolean } {
  const text = errorTextOf(response);
  if (response.status !== 200 || !/^(true|false)$/.test(text))
    throw new Error(`expected true or false: ${text}`);
  return { isEnabled: text === "true" };
}

function nextMinor(version: string): string {
  const [major, minor] = version.split(".").map(Number);
  return `${major}.${minor! + 1}.0`;
}
