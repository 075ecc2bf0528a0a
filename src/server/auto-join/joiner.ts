// Decides how a member with --auto-join starts when it is empty (has no data). The founders are the
// members in --initial-cluster, and the coordinator is the first founder by name. A member's
// identity is a file with its random member ID. To "prepare" a new cluster, a founder adds the IDs
// of all founders to that file. To "bootstrap" is to start the prepared cluster. Members of a
// running cluster "announce" themselves to empty members. An empty member's peers are the other
// founders and the members that have announced themselves.
//
// The member probes its peers in rounds. The findings on the left lead to the actions on the right:
//
//   a peer runs the cluster that this member has prepared   bootstrap
//   a peer runs another cluster                             ask that peer to admit this member
//   all peers are empty, and this is the coordinator        prepare all founders, then bootstrap
//   anything else                                           wait, and log why
//
// Invariants, on which the argument in docs/internals/auto-join.md relies:
//
// - The identity is durable before a peer learns of it.
// - A member that has decided to bootstrap or has been admitted never again reports that it is
//   empty.
// - A member does not prepare a new cluster while it is asking to be admitted to an existing one.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Io, RequestNetwork } from "../../io/io.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import { checkWritable, memberPaths } from "../../storage/data-dir.ts";
import { clusterIdOf } from "../cluster/identity.ts";
import { type JoinedCluster, type MemberOptions, requestTimeoutMs } from "../options.ts";
import { requestAll, textResponse } from "../peer-http.ts";
import { IdentityFile, type JoinIdentity } from "./identity-file.ts";
import {
  haveSameUrls,
  JOIN_PREFIX,
  JoinChannel,
  JoinRejection,
  type JoinRequest,
  type JoinResult,
  type PeerState,
  PROBE_TIMEOUT_MS,
  STATUS_REMOVED,
} from "./protocol.ts";

/** The pause between two rounds. */
const RETRY_MS = 500;
/**
 * How long the coordinator waits after startup before it bootstraps. If a cluster already exists,
 * its members send an announcement every second, which should arrive within this time.
 */
const BOOTSTRAP_DELAY_MS = 5000;
const LOG_INTERVAL_MS = 10_000;
/**
 * Announcements add no more peers once this many are known. Clusters rarely have more than seven
 * members.
 */
const MAX_PEERS = 32;

interface JoinerDeps {
  readonly io: Pick<Io, "clock" | "disk" | "random"> & { readonly network: RequestNetwork };
  readonly log: Logger;
  readonly options: Pick<
    MemberOptions,
    "name" | "dataDir" | "walDir" | "initialCluster" | "electionMs" | "autoJoin"
  >;
  /** This member's peer URLs. If it is a founder, `initialCluster` takes precedence. */
  readonly peerUrls: readonly string[];
  /** False if this member may only join an existing cluster. */
  readonly mayBootstrap: boolean;
  /** Called after each round that ends without a decision. */
  readonly onWaiting: (reason: string) => void;
  /**
   * Called once, when the member can be created. Pass `joined` as `MemberOptions.joined`. If
   * `joined` is undefined, the member bootstraps the cluster that is in its identity file.
   */
  readonly onDecided: (joined: JoinedCluster | undefined) => void;
}

interface ProbedPeer {
  readonly peer: MemberRecord;
  readonly state: PeerState;
}

export class Joiner {
  readonly #deps: JoinerDeps;
  readonly #channel: JoinChannel;
  readonly #identityFile: IdentityFile;
  /** The founders as configured, without IDs. The first is the coordinator. */
  readonly #founders: readonly MemberRecord[];
  /** The other founders, and the members that have announced themselves. */
  readonly #peers: MemberRecord[];
  readonly #startedMs: number;
  #identity: JoinIdentity;
  /** True if the latest round found that all peers are empty, and no peer was added since. */
  #areAllPeersEmpty = false;
  #isDecided = false;
  #admissionAttempts = 0;
  #nextLogMs = 0;

  /** @throws Error if the data directory is not writable, or has a database without a WAL */
  constructor(deps: JoinerDeps) {
    const { io, options } = deps;
    this.#deps = deps;
    this.#channel = new JoinChannel(io.network, options.autoJoin?.secret);
    this.#identityFile = new IdentityFile(io.disk, options);
    this.#founders = [...options.initialCluster.keys()]
      .sort()
      .map((name) => newMember(name, options.initialCluster.get(name)!));
    this.#peers = this.#founders.filter(({ name }) => name !== options.name);
    this.#startedMs = io.clock.monotonicMs();
    checkWritable(io.disk, options);
    // An identity is unused until a WAL has been created with it.
    const unused = this.#identityFile.readUnused();
    const { database, wal } = memberPaths(options);
    // The database may be the last copy of the data, so this member must not count as empty.
    if (unused === undefined && io.disk.exists(database)) {
      throw new UnusableDataError(
        `there is a database at ${database}, but no write-ahead log in ${wal}`,
        `restore the missing WAL directory, or remove ${options.dataDir} to rejoin the cluster`,
      );
    }
    // Save the identity again, because the previous process may have been killed before it synced
    // the file.
    this.#identity = unused
      ? this.#identityFile.save(unused)
      : this.#identityFile.create(io.random);
  }

  start(): void {
    this.#deps.io.network.serveRequests((request, respond) => {
      if (this.#isDecided || !request.path.startsWith(JOIN_PREFIX)) {
        respond(textResponse(503, "the member is starting"));
      } else this.#channel.receive(request, respond, (join, done) => done(this.#handle(join)));
    });
    this.#probe();
  }

  get #self(): MemberRecord {
    const { options, peerUrls } = this.#deps;
    const urls = options.initialCluster.get(options.name) ?? peerUrls;
    return { ...newMember(options.name, urls), id: this.#identity.id };
  }

  /** The ID of the cluster that this member has prepared, or 0. */
  get #preparedClusterId(): bigint {
    const { founders } = this.#identity;
    return founders.length === 0 ? 0n : clusterIdOf(founders.map(({ id }) => id));
  }

  // --- Rounds

  #probe(): void {
    const peers = [...this.#peers];
    requestAll<MemberRecord, JoinResult>(
      peers,
      ({ peerUrls }, done) => this.#channel.send(peerUrls, { action: "probe" }, done),
      (results) => {
        const probed: ProbedPeer[] = [];
        const failures: string[] = [];
        results.forEach((state, at) => {
          const peer = peers[at]!;
          // An empty peer lists only itself in `state.members`.
          if (state instanceof Error) failures.push(`${peer.name}: ${state.message}`);
          else if (state.isEmpty && state.members[0]!.name !== peer.name) {
            failures.push(
              `${peer.name}: its peer URL is served by the member ${state.members[0]!.name}`,
            );
          } else probed.push({ peer, state });
        });
        for (const { name } of this.#peers.slice(peers.length)) {
          failures.push(`${name}: it has just announced itself`);
        }
        this.#evaluate(probed, failures);
      },
    );
  }

  #evaluate(probed: readonly ProbedPeer[], failures: readonly string[]): void {
    const running = probed.filter(({ state }) => !state.isEmpty);
    const clusterIds = new Set(running.map(({ state }) => state.clusterId));
    this.#areAllPeersEmpty = running.length === 0 && failures.length === 0;
    // If the running peers do not list this founder, it was removed from the cluster before it
    // started. It must then ask for admission with a new ID instead of bootstrapping. An empty list
    // does not count as a removal, because a peer that has just bootstrapped lists no members yet.
    const isListed = running.every(
      ({ state: { members } }) =>
        members.length === 0 || members.some(({ id }) => id === this.#identity.id),
    );
    if (clusterIds.size > 1) {
      const list = running.map(({ peer, state }) => `${peer.name}: ${idText(state.clusterId)}`);
      this.#retryLater(`the peers belong to different clusters (${list.join("; ")})`);
    } else if (clusterIds.has(this.#preparedClusterId) && isListed)
      this.#decide(/* joined */ undefined);
    else if (running.length > 0) {
      // Ask the members in rotation, because one of them may be cut off from the quorum.
      this.#requestAdmission(running[this.#admissionAttempts++ % running.length]!.peer);
    } else if (failures.length > 0) {
      this.#retryLater(`cannot tell whether a cluster exists (${failures.join("; ")})`);
    } else this.#bootstrapIfCoordinator(probed);
  }

  #requestAdmission({ name, peerUrls }: MemberRecord): void {
    const request = {
      action: "admit",
      members: [this.#self],
      query: { version: ETCD_VERSION },
      // Wait longer than the peer's own timeout, so that the peer's error arrives.
      timeoutMs: requestTimeoutMs(this.#deps.options) + PROBE_TIMEOUT_MS,
    } as const;
    this.#channel.send(peerUrls, request, (result) => {
      if (result instanceof Error) {
        // If the cluster has removed this member's ID, retry with a new one.
        if (result instanceof JoinRejection && result.status === STATUS_REMOVED) {
          this.#identity = this.#identityFile.create(this.#deps.io.random);
        }
        this.#retryLater(`${name} has not admitted this member: ${result.message}`);
        return;
      }
      const { id } = this.#identity;
      this.#identity = this.#identityFile.save({ id, founders: [] });
      this.#decide({ memberId: id, clusterId: result.clusterId, members: result.members });
    });
  }

  #bootstrapIfCoordinator(probed: readonly ProbedPeer[]): void {
    const { io, options, mayBootstrap } = this.#deps;
    const coordinator = this.#founders[0]!.name;
    if (!mayBootstrap) {
      this.#retryLater(
        "no peer has data, and --initial-cluster-state=existing forbids a bootstrap",
      );
    } else if (coordinator !== options.name) {
      this.#retryLater(`no peer has data; ${coordinator} is expected to bootstrap the cluster`);
    } else if (io.clock.monotonicMs() < this.#startedMs + BOOTSTRAP_DELAY_MS) {
      this.#retryLater(
        "listening for members of an existing cluster before bootstrapping a new one",
      );
    } else this.#prepare(probed.filter(({ peer }) => this.#founders.includes(peer)));
  }

  /** Asks the other founders to prepare the cluster, and bootstraps it if all of them do. */
  #prepare(others: readonly ProbedPeer[]): void {
    const founders = [this.#self, ...others.map(({ state }) => state.members[0]!)];
    this.#identity = this.#identityFile.save({ id: this.#identity.id, founders });
    requestAll<ProbedPeer, string | undefined>(
      others,
      ({ peer, state }, done) => {
        const query = { to: peer.name, replaces: idText(state.clusterId) };
        this.#channel.send(
          peer.peerUrls,
          { action: "prepare", members: founders, query },
          (result) => done(result instanceof Error ? `${peer.name}: ${result.message}` : undefined),
        );
      },
      (results) => {
        const failures = results.filter((failure) => failure !== undefined);
        if (!this.#areAllPeersEmpty) failures.push("a running member has announced itself");
        if (failures.length === 0) this.#decide(/* joined */ undefined);
        else
          this.#retryLater(
            `not all initial members are ready to bootstrap (${failures.join("; ")})`,
          );
      },
    );
  }

  #retryLater(reason: string): void {
    const { io, log, onWaiting } = this.#deps;
    const nowMs = io.clock.monotonicMs();
    if (nowMs >= this.#nextLogMs) {
      this.#nextLogMs = nowMs + LOG_INTERVAL_MS;
      log.warn("waiting to join a cluster", { reason });
    }
    onWaiting(reason);
    io.clock.after(RETRY_MS, () => this.#probe());
  }

  /** Ends the rounds. If `joined` is undefined, this member bootstraps the prepared cluster. */
  #decide(joined: JoinedCluster | undefined): void {
    const { log, onDecided } = this.#deps;
    this.#isDecided = true;
    log.info(
      joined ? "admitted to an existing cluster" : "all initial members agreed to bootstrap",
      {
        "local-member-id": idText(this.#identity.id),
        "cluster-id": idText(joined?.clusterId ?? this.#preparedClusterId),
      },
    );
    onDecided(joined);
  }

  // --- Requests from peers

  #handle({ action, members, query }: Required<JoinRequest>): JoinResult {
    if (action === "admit") return new Error("it has no data");
    if (action === "announce") this.#addPeer(members[0]!);
    if (action === "prepare") {
      const obstacle = this.#checkPrepare(members, query);
      if (obstacle !== undefined) return new Error(obstacle);
      this.#identity = this.#identityFile.save({ id: this.#identity.id, founders: members });
    }
    return { isEmpty: true, clusterId: this.#preparedClusterId, members: [this.#self] };
  }

  #addPeer(announced: MemberRecord): void {
    const isKnown = this.#peers.some((peer) => haveSameUrls(peer, announced));
    if (isKnown || this.#peers.length >= MAX_PEERS) return;
    this.#peers.push(announced);
    this.#areAllPeersEmpty = false;
  }

  /**
   * Returns the reason to reject the coordinator's request to prepare a cluster of `founders`, or
   * undefined to accept it. `to` is the name of the intended recipient. `replaces` is the ID of the
   * cluster that the recipient had prepared when the coordinator probed it.
   */
  #checkPrepare(
    founders: readonly MemberRecord[],
    { to, replaces }: Readonly<Record<string, string>>,
  ): string | undefined {
    const { id, name } = this.#self;
    const describe = (list: readonly MemberRecord[]): string =>
      list.map((founder) => `${founder.name}=${founder.peerUrls}`).join();
    if (describe(founders) !== describe(this.#founders)) return "its --initial-cluster differs";
    if (!this.#deps.mayBootstrap) return "it has --initial-cluster-state=existing";
    if (!this.#areAllPeersEmpty) return "it has not confirmed that none of its peers has data";
    const isCurrent =
      to === name &&
      replaces === idText(this.#preparedClusterId) &&
      founders.some((founder) => founder.id === id);
    return isCurrent ? undefined : "its state has changed since the probe";
  }
}

function newMember(name: string, peerUrls: readonly string[]): MemberRecord {
  return { id: 0n, name, peerUrls: peerUrls.toSorted(), isLearner: false, clientUrls: [] };
}
