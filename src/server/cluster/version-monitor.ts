// Keeps the cluster version at the lowest version that any member runs, so that no member writes
// data that another does not understand. Only the leader changes it.
//
//   no cluster version yet   set to the lowest version, or to 3.0.0 if a member is unreachable
//   all members reachable    raised when all of them run a newer version
//   downgrade enabled        lowered to the target while members still run the newer version; the
//                            downgrade ends when all of them run the target
//
// Each member then updates the storage version in its own database.
//
// A cluster that comes from etcd 3.4 or 3.5 stays at 3.5. etcd 3.5 exits when it finds a higher
// version in its snapshot or log, and a downgrade needs every member to be healthy, which is
// unlikely when an operator wants to go back. No feature of Quorate needs a higher version.

import { ETCD_VERSION, MIN_PEER_VERSION } from "../../base/etcd-version.ts";
import { type Logger, silentLogger } from "../../base/log.ts";
import type { Clock, Network, PeerResponse } from "../../io/io.ts";
import { all, attempt, sleep, type Task, type TaskScope } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { compareMajorMinor, idText, type MemberRecord } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import {
  encodeClusterVersionSetRequest,
  encodeDowngradeInfoSetRequest,
} from "../../wire/generated/messages/membership.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { type InternalWriter, proposeInternal } from "../admission/internal-write.ts";
import { MIN_CLUSTER_VERSION, requestTimeoutMs } from "../options.ts";
import { queryPeer } from "../peer-http.ts";

/** Time between two checks (etcd: monitorVersionInterval). */
const INTERVAL_MS = 4000;
/**
 * While no response could change the cluster version, the members are queried only this often, for
 * the warnings about a member that is unreachable or has a higher version.
 */
const SETTLED_INTERVAL_MS = 60_000;
/** The cluster is down while its members wait for each other, so they ask often. */
const PEER_RETRY_MS = 250;

export const FULL_STOP_ADVICE: string =
  "etcd before 3.5 cannot share a cluster with Quorate, so stop all members before you replace " +
  "them (docs/guides/migration.md)";

/** Reports whether a cluster of this version may have members that are too old to be our peers. */
export function needsFullStop(clusterVersion: string | undefined): boolean {
  // While the version is undecided, only the transport keeps such members away.
  if (clusterVersion === undefined || clusterVersion === MIN_CLUSTER_VERSION) return false;
  return !isSupported(clusterVersion);
}

function isSupported(version = ""): boolean {
  return (
    clusterVersionOf(version) !== undefined && compareMajorMinor(version, MIN_PEER_VERSION) >= 0
  );
}

/** Returns the version to which this member raises a cluster at most. */
function highestVersion(clusterVersion: string): string {
  const isHeld = clusterVersion === MIN_PEER_VERSION || needsFullStop(clusterVersion);
  return isHeld ? MIN_PEER_VERSION : clusterVersionOf(ETCD_VERSION)!;
}

interface VersionMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly options: {
    readonly electionMs: number;
    readonly downgradeCheckMs: number;
    readonly forceNewCluster?: boolean;
  };
  readonly memberId: bigint;
  readonly state: State;
  readonly admission: InternalWriter;
  readonly network: Pick<Network, "request">;
  readonly isLeader: () => boolean;
}

export class VersionMonitor {
  readonly #deps: VersionMonitorDeps;
  /** True while members are being queried or a proposal is pending. */
  #isBusy = false;

  constructor(deps: VersionMonitorDeps) {
    this.#deps = deps;
  }

  start(): void {
    const { tasks, options } = this.#deps;
    tasks.spawn("version monitor", this.#checkPeriodically());
    if (options.downgradeCheckMs > 0) tasks.spawn("downgrade monitor", this.#watchDowngrades());
  }

  /**
   * Returns once a quorum of the voters is known to understand this member's log entries. Until
   * then, this member stays out of Raft and leaves its log unchanged, so that etcd 3.4 can be put
   * back. An unreachable member counts as too old.
   *
   * The remaining members are not harmed if they return with etcd 3.4, because the two versions
   * reject each other's connections (net/peer/compatibility.ts).
   */
  *awaitCompatiblePeers(): Task {
    const { clock, log, state, memberId, options } = this.#deps;
    // --force-new-cluster has removed the others, in entries that are not applied yet.
    if (options.forceNewCluster || !needsFullStop(state.members.clusterVersion)) return;
    for (let logged = ""; ; yield* sleep(clock, PEER_RETRY_MS)) {
      const reports = yield* this.#queryVersions(silentLogger);
      // The others have already migrated, and may have removed a member since.
      if (reports.some(({ versions }) => isSupported(versions?.etcdcluster))) return;
      const voters = reports.filter(({ id }) => !state.members.find(id)?.isLearner);
      const missing = voters.filter(({ versions }) => !isSupported(versions?.etcdserver));
      if (missing.length === 0 || voters.length - missing.length >= quorumOf(voters.length)) return;
      const members = missing
        .map(({ id, versions }) => {
          const name = state.members.find(id)?.name || idText(id);
          return `${name} ${versions ? `runs etcd ${versions.etcdserver}` : "is unreachable"}`;
        })
        .join(", ");
      if (members === logged) continue;
      logged = members;
      log.warn("not joining the cluster until a quorum runs Quorate", {
        "local-member-id": idText(memberId),
        members,
        advice: "start Quorate on them, or reinstall etcd here (docs/guides/migration.md)",
      });
    }
  }

  /**
   * Updates the storage version and, on the leader, proposes a new cluster version if needed.
   * Called periodically, and when the first entry of a leader's term has been applied.
   */
  check(): void {
    this.syncStorageVersion();
    if (!this.#deps.isLeader() || this.#isBusy) return;
    this.#deps.tasks.spawn("version update", this.#updateClusterVersion());
  }

  /** Called when the cluster version may have changed: updates the storage version. */
  syncStorageVersion(): void {
    const { state, log } = this.#deps;
    const { clusterVersion, downgrade } = state.members;
    // Databases older than 3.6 have no storage version.
    if (clusterVersion === undefined || compareMajorMinor(clusterVersion, "3.6") < 0) return;
    const current = state.storageVersion;
    if (current === clusterVersion) return;
    log.info("cluster version differs from storage version.", {
      "cluster-version": clusterVersion,
      "storage-version": current ?? "3.5.0",
    });
    state.setStorageVersion(clusterVersion);
    log.info("updated storage version", { "new-storage-version": clusterVersion });
    if (!downgrade.enabled) return;
    log.info("The server is ready to downgrade", {
      "target-version": downgrade.targetVersion,
      "server-version": ETCD_VERSION,
    });
  }

  *#checkPeriodically(): Task {
    const { clock } = this.#deps;
    let checkedAtMs = clock.monotonicMs();
    for (;;) {
      yield* sleep(clock, INTERVAL_MS);
      if (this.#isSettled && clock.monotonicMs() - checkedAtMs < SETTLED_INTERVAL_MS) continue;
      checkedAtMs = clock.monotonicMs();
      this.check();
    }
  }

  /**
   * True if querying the members cannot raise the cluster version, because it has already reached
   * this member's own version. The storage version must match, with no downgrade in progress.
   */
  get #isSettled(): boolean {
    const { members, storageVersion } = this.#deps.state;
    const { clusterVersion, downgrade } = members;
    if (clusterVersion === undefined || downgrade.enabled) return false;
    if (clusterVersion === MIN_PEER_VERSION) return true;
    return (
      storageVersion === clusterVersion && compareMajorMinor(clusterVersion, ETCD_VERSION) >= 0
    );
  }

  *#updateClusterVersion(): Task {
    this.#isBusy = true;
    try {
      const newVersion = this.#chooseVersion(this.#lowestVersion(yield* this.#queryVersions()));
      if (newVersion !== undefined && this.#deps.isLeader()) yield* this.#setVersion(newVersion);
    } finally {
      this.#isBusy = false;
    }
  }

  #queryVersions(log: Logger = this.#deps.log): Task<MemberVersions[]> {
    const { network, memberId, state, options } = this.#deps;
    const { members } = state;
    const timeoutMs = requestTimeoutMs(options);
    const { clusterVersion } = members;
    const query = { network, log, memberId, clusterVersion, timeoutMs, members: members.all() };
    return fetchVersions({ ...query, isPeriodic: true });
  }

  /** Returns the lowest version that any member runs, or undefined if one of them is unknown. */
  #lowestVersion(reports: readonly MemberVersions[]): string | undefined {
    const { log } = this.#deps;
    let lowest: string | undefined;
    for (const { id, versions } of reports) {
      if (versions === undefined) return undefined;
      const version = clusterVersionOf(versions.etcdserver);
      const fields = {
        "remote-member-id": idText(id),
        "remote-member-version": versions.etcdserver,
      };
      if (version === undefined) {
        log.warn("failed to parse server version of remote member", fields);
        return undefined;
      }
      if (compareMajorMinor(ETCD_VERSION, version) < 0) {
        const local = { "local-member-version": ETCD_VERSION };
        log.warn("leader found higher-versioned member", { ...local, ...fields });
      }
      if (lowest === undefined || compareMajorMinor(version, lowest) < 0) lowest = version;
    }
    return lowest;
  }

  /** Returns the new cluster version, or undefined if it should not change. */
  #chooseVersion(lowest: string | undefined): string | undefined {
    const { clusterVersion, downgrade } = this.#deps.state.members;
    if (clusterVersion === undefined) return lowest ?? MIN_CLUSTER_VERSION;
    if (lowest === undefined) return undefined;
    if (!downgrade.enabled) {
      const highest = highestVersion(clusterVersion);
      const version = compareMajorMinor(lowest, highest) < 0 ? lowest : highest;
      return compareMajorMinor(clusterVersion, version) < 0 ? version : undefined;
    }
    const target = downgrade.targetVersion;
    if (compareMajorMinor(target, clusterVersion) === 0) return undefined;
    for (const [name, version] of [
      ["cluster-version", clusterVersion],
      ["minimal-server-version", lowest],
    ] as const) {
      if (isOneMinorBelow(target, version)) continue;
      const text = `Cannot downgrade from ${name} to downgrade-target`;
      this.#deps.log.error(text, { "downgrade-target": target, [name]: version });
      const error = "invalid downgrade target";
      this.#deps.log.error("Failed to monitor cluster version", { error });
      return undefined;
    }
    return target;
  }

  *#setVersion(newVersion: string): Task {
    const { state, log, admission } = this.#deps;
    const { clusterVersion } = state.members;
    const version = majorMinor(newVersion);
    if (clusterVersion === undefined) {
      log.info("setting up initial cluster version using v3 API", { "cluster-version": version });
    } else {
      log.info("updating cluster version using v3 API", {
        from: majorMinor(clusterVersion),
        to: version,
      });
    }
    const body = encodeClusterVersionSetRequest({ ver: newVersion });
    const result = yield* attempt(proposeInternal(admission, RequestField.ClusterVersionSet, body));
    if (result instanceof Error) log.warn("failed to update cluster version", { error: result });
    else log.info("cluster version is updated", { "cluster-version": version });
    this.syncStorageVersion();
  }

  /** Ends a downgrade when all members run its target version. */
  *#watchDowngrades(): Task {
    const { clock, isLeader, state, log, options, admission } = this.#deps;
    for (;;) {
      yield* sleep(clock, options.downgradeCheckMs);
      const { enabled, targetVersion } = state.members.downgrade;
      if (!isLeader() || !enabled) continue;
      if (!this.#allRunVersion(yield* this.#queryVersions(), targetVersion)) continue;
      log.info("the cluster has been downgraded", { "cluster-version": targetVersion });
      const body = encodeDowngradeInfoSetRequest({ enabled: false, ver: "" });
      const result = yield* attempt(
        proposeInternal(admission, RequestField.DowngradeInfoSet, body),
      );
      if (result instanceof Error) log.warn("failed to cancel downgrade", { error: result });
    }
  }

  #allRunVersion(reports: readonly MemberVersions[], target: string): boolean {
    for (const { id, versions } of reports) {
      const version = clusterVersionOf(versions?.etcdserver ?? "");
      if (version === undefined) return false;
      if (compareMajorMinor(version, target) === 0) continue;
      this.#deps.log.warn("remotes server has mismatching etcd version", {
        "remote-member-id": idText(id),
        "current-server-version": version,
        "target-version": target,
      });
      return false;
    }
    return true;
  }
}

/** Returns "3.7" for "3.7.0". */
export function majorMinor(version: string): string {
  return version.split(".").slice(0, 2).join(".");
}

/** Reports whether `lower` is exactly one minor version below `version`. */
function isOneMinorBelow(lower: string, version: string): boolean {
  const [lowerMajor, lowerMinor] = lower.split(".").map(Number);
  const [major, minor] = version.split(".").map(Number);
  return lowerMajor === major && lowerMinor === minor! - 1;
}

// Collects the version that each member runs, and the cluster version that it knows.

/** The body of GET /version. */
interface Versions {
  readonly etcdserver: string;
  /** "not_decided" before the cluster has agreed on a version. */
  readonly etcdcluster: string;
}

interface VersionQuery {
  readonly network: Pick<Network, "request">;
  readonly log: Logger;
  readonly members: readonly MemberRecord[];
  readonly memberId: bigint;
  /** The cluster version as this member knows it. */
  readonly clusterVersion: string | undefined;
  readonly timeoutMs: number;
  /** See `PeerRequest.isPeriodic`. */
  readonly isPeriodic?: boolean;
}

export interface MemberVersions {
  readonly id: bigint;
  /** undefined if the member could not be reached. */
  readonly versions: Versions | undefined;
}

export function fetchVersions(query: VersionQuery): Task<MemberVersions[]> {
  return all(query.members.map((member) => fetchMemberVersions(query, member)));
}

function* fetchMemberVersions(
  { network, log, memberId, clusterVersion, timeoutMs, isPeriodic = false }: VersionQuery,
  { id, peerUrls: urls }: MemberRecord,
): Task<MemberVersions> {
  if (id === memberId) {
    const etcdcluster = clusterVersion ?? "not_decided";
    return { id, versions: { etcdserver: ETCD_VERSION, etcdcluster } };
  }
  const remote = { "remote-member-id": idText(id) };
  const request = { method: "GET", path: "/version", timeoutMs, isPeriodic } as const;
  const onFailure = (url: string, error: Error): void =>
    log.warn("failed to reach the peer URL", { address: `${url}/version`, ...remote, error });
  const result = yield* attempt(
    queryPeer({ network, urls, request, read: readVersions, onFailure }),
  );
  if (!(result instanceof Error)) return { id, versions: result };
  log.warn("failed to get version", { ...remote, error: result });
  return { id, versions: undefined };
}

/** @throws SyntaxError if the response is not usable */
function readVersions({ status, body }: PeerResponse): Versions {
  const parsed: unknown = JSON.parse(Buffer.from(body).toString("utf8"));
  if (status !== 200 || typeof parsed !== "object" || parsed === null) {
    throw new SyntaxError(`unexpected version response with status ${status}`);
  }
  const { etcdserver = "", etcdcluster = "" } = parsed as Partial<Versions>;
  return { etcdserver: String(etcdserver), etcdcluster: String(etcdcluster) };
}

/** Returns "3.7.0" for "3.7.5", or undefined if `version` is not a version. */
export function clusterVersionOf(version: string): string | undefined {
  const match = /^(\d+)\.(\d+)\.(\d+)(?:[-+].*)?$/.exec(version);
  return match === null ? undefined : `${match[1]}.${match[2]}.0`;
}
