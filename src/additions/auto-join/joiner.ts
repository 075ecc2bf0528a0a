// Decides how a member with --auto-join starts when it is empty (has no data). The founders are the
// members in --initial-cluster. A member's identity is a file with its random member ID. To
// "prepare" a new cluster, a founder adds the IDs of all founders to that file. To "bootstrap" is
// to start the prepared cluster. An empty member's peers are the other founders, and the members of
// a running cluster that have announced themselves to it.
//
// The member probes its peers in rounds. The findings on the left lead to the actions on the right:
//
//   a peer runs the cluster that this member has prepared   bootstrap
//   a peer runs another cluster                             ask that peer to admit this member
//   all peers are empty                                     accept the requests of `etcd init`
//   anything else                                           wait, and log why
//
// Invariants, on which the argument in docs/internals/auto-join.md relies:
//
// - Only `etcd init` (init.ts) makes a member prepare a cluster, or be the first to bootstrap it.
// - The identity is durable before a peer learns of it.
// - A member that has decided to bootstrap or has been admitted never again reports that it is
//   empty.
// - A member does not prepare a new cluster while it is asking to be admitted to an existing one.
// - A member stops reporting that it is empty as soon as a volume is mounted over its directory.

import { assert } from "../../base/assert.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Io, RequestNetwork } from "../../io/io.ts";
import { attempt, Condition, race, sleep, type Task } from "../../io/task.ts";
import { Ownership } from "../../server/bootstrap/ownership.ts";
import { clusterIdOf } from "../../server/cluster/identity.ts";
import { IdentityFile, type JoinIdentity } from "../../server/cluster/identity-file.ts";
import { type JoinedCluster, type MemberOptions, requestTimeoutMs } from "../../server/options.ts";
import { JOIN_PREFIX, textResponse } from "../../server/peer-http.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import { checkWritable, memberPaths } from "../../storage/data-dir.ts";
import { EvictedData } from "./evicted-data.ts";
import { foundersOf, newMember, probeAll } from "./founders.ts";
import {
  haveSameUrls,
  JoinChannel,
  JoinRejection,
  type JoinRequest,
  type JoinResult,
  JoinStatus,
  NO_DATA_TEXT,
  PROBE_TIMEOUT_MS,
  RETRY_MS,
} from "./protocol.ts";

/**
 * How long after preparing a cluster a founder accepts the request to bootstrap it. This leaves
 * `etcd init` time to prepare the other founders, and rejects a request that was delayed.
 */
const BOOTSTRAP_WINDOW_MS = 10_000;
const LOG_INTERVAL_MS = 10_000;
/**
 * Announcements add no more peers once this many are known. Clusters rarely have more than seven
 * members.
 * @atLeast 8 An ordinary cluster must fit.
 */
const MAX_PEERS = 32;

const ALL_EMPTY =
  'no founder has data; to create a new cluster, run "etcd init" once; if there was a cluster, ' +
  'mount its volumes, or see "etcdctl runbook restore"';

interface JoinerDeps {
  readonly io: Pick<Io, "clock" | "disk" | "random"> & { readonly network: RequestNetwork };
  readonly log: Logger;
  readonly options: Pick<
    MemberOptions,
    "name" | "dataDir" | "walDir" | "initialCluster" | "electionMs" | "autoJoin"
  >;
  /** Called after each round that ends without a decision. */
  readonly onWaiting: (reason: string) => void;
}

export type JoinDecision =
  | { readonly kind: "join"; readonly cluster: JoinedCluster }
  /** Bootstrap the cluster that is in the identity file. */
  | { readonly kind: "bootstrap" }
  /** Start over, because the data directory is no longer the one that the joiner started on. */
  | { readonly kind: "directory-replaced" };

interface Waiting {
  readonly kind: "wait";
  readonly reason: string;
  /** True if no peer is known to run a cluster. */
  readonly suggestsInit?: boolean;
}

type RoundResult = JoinDecision | Waiting;

export class Joiner {
  readonly #deps: JoinerDeps;
  readonly #channel: JoinChannel;
  readonly #identityFile: IdentityFile;
  /** The founders as configured, without IDs. */
  readonly #founders: readonly MemberRecord[];
  /** The other founders, and the members that have announced themselves. */
  readonly #peers: MemberRecord[];
  readonly #peerUrls: readonly string[];
  /** Notified after each request. */
  readonly #requests = new Condition();
  #identity: JoinIdentity;
  /** See `EmptyState.ticket`. */
  #ticket: bigint;
  #bootstrapDeadlineMs = Number.NEGATIVE_INFINITY;
  /** Why a cluster may exist. Undefined if the latest round found that all peers are empty. */
  #doubt: string | undefined = "it has not probed its peers yet";
  #isDecided = false;
  #admissionAttempts = 0;
  #nextLogMs = 0;

  /** @throws Error if the data directory is not writable, or has a database without a WAL */
  constructor(deps: JoinerDeps) {
    const { io, options } = deps;
    assert(options.autoJoin !== undefined, "a joiner needs --auto-join");
    const { secret, peerUrls } = options.autoJoin;
    this.#deps = deps;
    this.#peerUrls = options.initialCluster.get(options.name) ?? peerUrls;
    this.#channel = new JoinChannel(io, secret);
    this.#identityFile = new IdentityFile(io.disk, options);
    this.#founders = foundersOf(options.initialCluster);
    this.#peers = this.#founders.filter(({ name }) => name !== options.name);
    this.#ticket = this.#newTicket();
    checkWritable(io.disk, options);
    // An identity is unused until a WAL has been created with it.
    const unused = this.#identityFile.readUnused();
    const { database, corrupted, wal } = memberPaths(options);
    const found = [database, corrupted].find((path) => io.disk.exists(path));
    // The database may be the last copy of the data, so this member must not count as empty.
    if (unused === undefined && found !== undefined) {
      throw new UnusableDataError(
        `there is a database at ${found}, but no write-ahead log in ${wal}`,
      );
    }
    // An identity that was copied from another host must not be used here too. Otherwise save it
    // again, because the previous process may have been killed before it synced the file.
    const ownership = new Ownership(io.disk, options, { name: options.name, peerUrls });
    this.#identity =
      unused && ownership.isRecorded
        ? this.#identityFile.save(unused)
        : this.#identityFile.create(io.random);
    ownership.record();
  }

  /** Serves the peers' requests, and probes the peers until this member can be created. */
  *run(): Task<JoinDecision> {
    this.#deps.io.network.serveRequests((request, respond) => {
      if (this.#isDecided || this.#isDirectoryReplaced) {
        respond(textResponse(503, "the member is starting"));
      } else if (!request.path.startsWith(JOIN_PREFIX)) respond(textResponse(503, NO_DATA_TEXT));
      else this.#channel.receive(request, respond, (join, done) => done(this.#handle(join)));
      this.#requests.notify();
    });
    try {
      const decision = yield* race([this.#runRounds(), this.#awaitBootstrapRequest()]);
      return decision.kind === "directory-replaced" ? decision : this.#logged(decision);
    } finally {
      this.#isDecided = true;
    }
  }

  get #self(): MemberRecord {
    return { ...newMember(this.#deps.options.name, this.#peerUrls), id: this.#identity.id };
  }

  /** True if a volume was mounted over the directory, which hides the identity file. */
  get #isDirectoryReplaced(): boolean {
    return this.#identityFile.readUnused()?.id !== this.#identity.id;
  }

  /** The ID of the cluster that this member has prepared, or 0. */
  get #preparedClusterId(): bigint {
    const { founders } = this.#identity;
    return founders.length === 0 ? 0n : clusterIdOf(founders.map(({ id }) => id));
  }

  // --- Rounds

  *#runRounds(): Task<JoinDecision> {
    for (;;) {
      const result = yield* this.#runRound();
      if (this.#isDirectoryReplaced) return { kind: "directory-replaced" };
      if (result.kind !== "wait") return result;
      if (this.#doubt !== undefined) this.#doubt = result.reason;
      this.#reportWaiting(result);
      yield* sleep(this.#deps.io.clock, RETRY_MS);
    }
  }

  *#runRound(): Task<RoundResult> {
    const peers = [...this.#peers];
    const { running, failures } = yield* probeAll(this.#channel, peers);
    if (this.#isDirectoryReplaced) return { kind: "directory-replaced" };
    for (const { name } of this.#peers.slice(peers.length)) {
      failures.push(`${name}: it has just announced itself`);
    }
    if (running.length === 0 && failures.length === 0) {
      this.#doubt = undefined;
      return { kind: "wait", reason: ALL_EMPTY, suggestsInit: true };
    }
    this.#doubt ??= "not all of its peers are empty";
    if (running.length === 0) {
      const reason = `cannot tell whether a cluster exists (${failures.join("; ")})`;
      return { kind: "wait", reason, suggestsInit: true };
    }
    const clusterIds = new KeyedSet(running.map(({ state }) => state.clusterId));
    // If the running peers do not list this founder, it was removed from the cluster before it
    // started. It must then ask for admission with a new ID instead of bootstrapping. An empty list
    // does not count as a removal, because a peer that has just bootstrapped lists no members yet.
    const isListed = running.every(
      ({ state: { members } }) =>
        members.length === 0 || members.some(({ id }) => id === this.#identity.id),
    );
    if (clusterIds.size > 1) {
      const list = running.map(({ peer, state }) => `${peer.name}: ${idText(state.clusterId)}`);
      return wait(`the peers belong to different clusters (${list.join("; ")})`);
    }
    if (clusterIds.has(this.#preparedClusterId) && isListed) return { kind: "bootstrap" };
    // Ask the members in rotation, because one of them may be cut off from the quorum.
    const { peer } = running[this.#admissionAttempts++ % running.length]!;
    return yield* this.#requestAdmission(peer);
  }

  *#requestAdmission({ name, peerUrls }: MemberRecord): Task<RoundResult> {
    const request = {
      action: "admit",
      members: [this.#self],
      query: { version: ETCD_VERSION },
      // Wait longer than the peer's own timeout, so that the peer's error arrives.
      timeoutMs: requestTimeoutMs(this.#deps.options) + PROBE_TIMEOUT_MS,
    } as const;
    const result = yield* attempt(this.#channel.send(peerUrls, request));
    if (this.#isDirectoryReplaced) return { kind: "directory-replaced" };
    if (result instanceof Error) {
      if (result instanceof JoinRejection && result.status === JoinStatus.Removed) {
        this.#identity = this.#identityFile.create(this.#deps.io.random);
      }
      return wait(`${name} has not admitted this member: ${result.message}`);
    }
    const { id } = this.#identity;
    if (result.isEmpty || !result.members.some((member) => member.id === id)) {
      return wait(`${name} does not list this member`);
    }
    const { clusterId, members } = result;
    this.#identity = this.#identityFile.save({ id, founders: [] });
    return { kind: "join", cluster: { memberId: id, clusterId, members } };
  }

  #reportWaiting({ reason, suggestsInit }: Waiting): void {
    const { io, log, options, onWaiting } = this.#deps;
    const nowMs = io.clock.monotonicMs();
    if (nowMs >= this.#nextLogMs) {
      this.#nextLogMs = nowMs + LOG_INTERVAL_MS;
      const command = suggestsInit ? options.autoJoin?.initCommand : undefined;
      log.warn("waiting to join a cluster", { reason, ...(command && { command }) });
    }
    onWaiting(reason);
  }

  #logged(decision: JoinDecision): JoinDecision {
    const joined = decision.kind === "join" ? decision.cluster : undefined;
    this.#deps.log.info(
      joined
        ? "admitted to an existing cluster"
        : "bootstrapping the cluster that etcd init has requested",
      {
        "local-member-id": idText(this.#identity.id),
        "cluster-id": idText(joined?.clusterId ?? this.#preparedClusterId),
      },
    );
    return decision;
  }

  // --- Requests from peers

  *#awaitBootstrapRequest(): Task<JoinDecision> {
    yield* this.#requests.until(() => this.#isDecided);
    return { kind: "bootstrap" };
  }

  #handle({ action, members, query }: Required<JoinRequest>): JoinResult {
    let error: Error | undefined;
    if (action === "admit" || action === "standing") error = new Error("it has no data");
    else if (action === "announce") this.#addPeer(members[0]!);
    else if (action === "prepare") error = this.#prepare(members, query["ticket"]);
    else if (action === "bootstrap") error = this.#bootstrap(query["ticket"]);
    return error ?? { isEmpty: true, self: this.#self, ticket: this.#ticket };
  }

  #prepare(founders: readonly MemberRecord[], ticket: string | undefined): Error | undefined {
    const { id } = this.#identity;
    const isListed = founders.some((founder) => founder.id === id);
    const error = this.#checkFitness(founders) ?? this.#redeem(isListed ? ticket : undefined);
    if (error !== undefined) return error;
    this.#identity = this.#identityFile.save({ id, founders });
    this.#bootstrapDeadlineMs = this.#deps.io.clock.monotonicMs() + BOOTSTRAP_WINDOW_MS;
    return undefined;
  }

  #bootstrap(ticket: string | undefined): Error | undefined {
    const isInTime = this.#deps.io.clock.monotonicMs() <= this.#bootstrapDeadlineMs;
    const error = this.#redeem(isInTime ? ticket : undefined);
    this.#isDecided = error === undefined;
    return error;
  }

  /** Uses up the ticket, or returns why this member rejects a request of `etcd init` for now. */
  #redeem(ticket: string | undefined): Error | undefined {
    if (this.#doubt !== undefined) return new Error(this.#doubt);
    if (ticket !== idText(this.#ticket)) return new Error("the request is out of date");
    this.#ticket = this.#newTicket();
    return undefined;
  }

  #addPeer(announced: MemberRecord): void {
    const isKnown = this.#peers.some((peer) => haveSameUrls(peer, announced));
    if (isKnown || this.#peers.length >= MAX_PEERS) return;
    this.#peers.push(announced);
    this.#doubt = `${announced.name} has announced a running cluster`;
  }

  /** Returns why this member cannot found a cluster of `founders`, or undefined. */
  #checkFitness(founders: readonly MemberRecord[]): JoinRejection | undefined {
    const { io, options } = this.#deps;
    const describe = (list: readonly MemberRecord[]): string =>
      list.map((founder) => `${founder.name}=${founder.peerUrls}`).join();
    const own = describe(this.#founders);
    if (describe(founders) !== own)
      return new JoinRejection(JoinStatus.Unfit, `its --initial-cluster differs: ${own}`);
    const [path] = new EvictedData(io.disk, options).list();
    if (path === undefined) return undefined;
    return new JoinRejection(JoinStatus.Unfit, `it has the data of an earlier cluster in ${path}`);
  }

  #newTicket(): bigint {
    return Buffer.from(this.#deps.io.random.bytes(8)).readBigUInt64BE();
  }
}

function wait(reason: string): Waiting {
  return { kind: "wait", reason };
}
