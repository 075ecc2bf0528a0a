// Keeps members of a cluster's previous incarnation out of the cluster. A new incarnation begins
// with each restore from a backup and each --force-new-cluster, which `etcdutl recover` includes.
//
// Member and cluster IDs are derived from the peer URLs and the cluster token, so a restore with
// the old token reproduces them, and --force-new-cluster keeps them. A host that missed the
// recovery then looks like a legitimate member with a higher term. It would win an election and
// overwrite the new history. Raft cannot detect this, because terms and indexes repeat across
// incarnations.
//
// Telling incarnations apart by a new ID or an extra header would shut out etcd members that were
// restored from the same file. So we use something that etcd already exposes: a restore erases all
// client URLs from the membership, and each member publishes its URLs through the log when it
// starts. A member is "published" if the membership has client URLs for it. If a peer's GET
// /members shows that the peer has published, but our log has no such entry, then the peer
// published in the log of another incarnation.
//
// This member ("we") exchanges Raft messages only with the peers that it has admitted:
//
// - A peer that was in the restored membership is "unverified" until one of these is true:
//   - Our own membership shows it as published.
//   - Its member list is empty, or shows the peer itself as unpublished.
//   - Both our membership and its member list show us as unpublished. We were then restored later
//     than the peer, which may have published in the meantime.
//   - It shares a token with us.
//   - An admitted peer vouches for it.
// - A peer that is not in our membership is admitted if an admitted peer vouches for it, or as a
//   last resort (see below).
// - A peer that --force-new-cluster removed is never admitted.
//
// An admitted peer vouches for an unverified member by listing it as published, and for a member
// that is not in our membership by listing it at all. Vouching covers members that joined while we
// were down.
//
// The peers that could vouch may all have failed or been removed since. An unknown peer is
// therefore admitted as a last resort, as etcd would, if we have been without a leader for a while
// and every restored peer has been verified or removed. That excludes a peer that is "refuted",
// because it has contacted us while a working cluster did not know it.
//
// Tokens cover a restored peer that first started while we were down, when no admitted peer is
// running to vouch for it. Each restored member creates a random token, and sends its tokens in a
// header of GET /members. Until it has published, it also keeps the tokens of each peer that it
// admits. A member of an old incarnation has already published, so it never acquires a new token.
// etcd members have no tokens.
//
// A member that joins later cannot tell whether its cluster was restored. It treats the members
// that have not started yet as unverified, and admits each that lists it, which no old member can.
// It admits all other peers, as etcd does.
//
// The guard has one blind spot: if this member never started in the old incarnation, it cannot
// recognize an old member until it has published its own client URLs.

import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type {
  Clock,
  Network,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  Random,
  SnapshotSource,
} from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { all, attempt, Condition, sleep, type Task, TaskScope } from "../../io/task.ts";
import { idText, isPublished, type MemberRecord, type Members } from "../../state/members.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import { fetchPeerMembers } from "../peer-http.ts";
import { RejectingSink } from "../snapshots/receiver.ts";

/** Short, because restored members cannot elect a leader until they have admitted each other. */
const PROBE_INTERVAL_MS = 200;
/** Allows for a TLS handshake between regions. */
const PROBE_TIMEOUT_MS = 2000;
/** Gives the known peers time to connect and to elect a leader, which can vouch or refute. */
const LAST_RESORT_AFTER_MS = 5000;
const WARNING_INTERVAL_MS = 60_000;
const TOKENS_HEADER = "quorate-incarnation-tokens";
/**
 * A member collects one token per restored member. Clusters rarely have more than seven.
 * @atLeast 8 An ordinary cluster must fit.
 */
const MAX_TOKENS = 32;
/** An old incarnation is about as large as the restored one. */
const MAX_REFUTED = MAX_TOKENS;
const TOKEN_BYTES = 16;
const TOKEN_PATTERN = /^[0-9a-f]{32}$/;
/** The error of a request to a peer that is not admitted. */
const PREVIOUS_INCARNATION_MESSAGE = "the member belongs to a previous incarnation of the cluster";

/** The content of `Records.incarnation`. Without that record, the guard is off. */
interface Admissions {
  /** Members named in the restore that have not been admitted yet. */
  readonly unverified: Set<bigint>;
  /** Members removed by --force-new-cluster. They are still listed until the removal is applied. */
  readonly excluded: ReadonlySet<bigint>;
  /** The index at which the log has removed the excluded members. */
  readonly removalIndex: number;
  /** This member's own token, and those that it has collected. */
  readonly tokens: Set<string>;
  /** Unknown peers that are admitted only if they are added, or if a peer vouches for them. */
  readonly refuted: Set<bigint>;
  readonly isJoiner: boolean;
}

/** A peer's response to GET /members. */
interface PeerView {
  readonly members: readonly MemberRecord[];
  readonly tokens: readonly string[];
}

interface GuardDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly random: Random;
  readonly network: Network;
  readonly records: LocalRecords;
  readonly members: Members;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** The members of the cluster that this startup joins, if it does. */
  readonly joinedMembers: readonly MemberRecord[];
  /** True if the log has not grown since the restore. */
  readonly isJustRestored: boolean;
}

/** Records that --force-new-cluster has started a new incarnation without the `removed` members. */
export function recordForcedIncarnation(
  records: LocalRecords,
  removed: readonly bigint[],
  removalIndex: number,
): void {
  records.write(Records.incarnation, {
    unverified: [],
    excluded: removed,
    removalIndex,
    tokens: [],
  });
}

/** Reports whether --force-new-cluster or `etcdutl recover` has been run on this member's log. */
export function isForcedIncarnation(records: LocalRecords): boolean {
  return (records.read(Records.incarnation)?.removalIndex ?? 0) > 0;
}

/** Returns the network that a member should use, which is `deps.network` if it needs no guard. */
export function guardIncarnation(deps: GuardDeps): Network {
  const { records, members, memberId, isJustRestored } = deps;
  if (isJustRestored && records.read(Records.incarnation) === undefined) {
    const others = members.all().filter(({ id }) => id !== memberId);
    const token = Buffer.from(deps.random.fork("incarnation").bytes(TOKEN_BYTES)).toString("hex");
    const unverified = others.map(({ id }) => id);
    records.write(Records.incarnation, {
      unverified,
      excluded: [],
      removalIndex: 0,
      tokens: [token],
    });
  }
  const unstarted = deps.joinedMembers.filter((one) => one.id !== memberId && !isPublished(one));
  if (unstarted.length > 0) {
    records.write(Records.incarnation, {
      unverified: unstarted.map(({ id }) => id),
      excluded: [],
      removalIndex: 0,
      tokens: [],
      isJoiner: true,
    });
  }
  const admissions = load(records);
  return admissions === undefined ? deps.network : new IncarnationGuard(deps, admissions);
}

/** Exchanges Raft messages only with admitted peers. */
export class IncarnationGuard implements Network {
  readonly #deps: GuardDeps;
  readonly #network: Network;
  readonly #admissions: Admissions;
  /** The peer URLs of all other members, admitted or not. */
  readonly #peers = new KeyedMap<bigint, readonly string[]>();
  /** Admitted peers, including vouched-for members whose addition we have not applied yet. */
  readonly #admitted = new KeyedSet<bigint>();
  /** The members outside our membership that have sent us a message since the previous probe. */
  readonly #unknownSenders = new KeyedSet<bigint>();
  /** When an admitted peer last sent or answered a heartbeat, or else when this member started. */
  #lastHeartbeatMs: number;
  #nextWarningMs = 0;
  /** Separate from the member's tasks, because a quarantined member still needs its peers. */
  readonly #tasks = new TaskScope();
  readonly #hasWork = new Condition();

  constructor(deps: GuardDeps, admissions: Admissions) {
    this.#deps = deps;
    this.#network = deps.network;
    this.#admissions = admissions;
    this.#lastHeartbeatMs = deps.clock.monotonicMs();
  }

  listen(handlers: PeerHandlers): void {
    this.#network.listen({
      memberId: handlers.memberId,
      clusterId: handlers.clusterId,
      version: handlers.version,
      minClusterVersion: handlers.minClusterVersion,
      peerUrls: () => handlers.peerUrls(),
      isRemoved: (id) => handlers.isRemoved(id),
      onUnreachable: (id) => handlers.onUnreachable(id),
      onRefused: (id) => handlers.onRefused(id),
      onRemoved: () => handlers.onRemoved(),
      onRequest: (request, respond) => {
        if (request.path !== "/members") return handlers.onRequest(request, respond);
        handlers.onRequest(request, (response) => {
          const tokens = [...this.#admissions.tokens].join();
          respond({ ...response, headers: { ...response.headers, [TOKENS_HEADER]: tokens } });
        });
      },
      onMessage: (message) => {
        if (!this.#checkSender(message.from)) return;
        const { type } = message;
        if (type === MessageType.MsgHeartbeat || type === MessageType.MsgHeartbeatResp) {
          this.#lastHeartbeatMs = this.#deps.clock.monotonicMs();
        }
        handlers.onMessage(message);
      },
      onSnapshot: (message) =>
        this.#checkSender(message.from)
          ? handlers.onSnapshot(message)
          : new RejectingSink(new Error(PREVIOUS_INCARNATION_MESSAGE)),
    });
    this.#tasks.spawn("incarnation guard", this.#run());
  }

  // Do not dial a peer before it is admitted, because a peer from the old incarnation could respond
  // that we have been removed, which would stop this member.
  addPeer(id: bigint, urls: readonly string[]): void {
    this.#peers.set(id, urls);
    if (this.#admissions.unverified.has(id)) this.#hasWork.notify();
    else this.#admit(id);
  }

  updatePeer(id: bigint, urls: readonly string[]): void {
    this.#peers.set(id, urls);
    this.#network.updatePeer(id, urls);
  }

  removePeer(id: bigint): void {
    this.#peers.delete(id);
    if (this.#admitted.delete(id)) this.#network.removePeer(id);
  }

  send(messages: readonly Message[]): void {
    const { length } = messages;
    let at = 0;
    while (at < length && this.#admitted.has(messages[at]!.to)) at++;
    this.#network.send(at === length ? messages : messages.filter((m) => this.#admitted.has(m.to)));
  }

  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void {
    this.#network.sendSnapshot(message, database, done);
  }

  // Discard the responses of unverified peers, so that those peers are not reported as healthy and
  // their data is not used for consistency checks or repairs. There is one exception: a member that
  // has just been restored and has not published yet keeps these responses, because it must compare
  // its data with its peers' data before it first joins Raft.
  request(
    url: string,
    request: PeerRequest,
    done: (response: PeerResponse | PeerError) => void,
  ): void {
    this.#network.request(url, request, (response) => {
      const { members, memberId, isJustRestored } = this.#deps;
      const isDiscarded =
        !(response instanceof Error) &&
        this.#unverifiedPeers().some((id) => this.#peers.get(id)!.includes(url)) &&
        (!isJustRestored || isPublished(members.find(memberId)));
      done(
        isDiscarded
          ? new PeerError("previous-incarnation", PREVIOUS_INCARNATION_MESSAGE)
          : response,
      );
    });
  }

  activeSinceMs(id: bigint): number | undefined {
    return this.#network.activeSinceMs(id);
  }

  close(): void {
    this.#tasks.cancel();
    this.#network.close();
  }

  /** Reports whether a peer with these tokens was restored together with this member. */
  sharesToken(tokens: readonly string[]): boolean {
    return tokens.some((token) => this.#admissions.tokens.has(token));
  }

  /** Returns true if the sender is admitted. Otherwise arranges for it to be checked. */
  #checkSender(id: bigint): boolean {
    if (this.#admitted.has(id)) return true;
    if (!this.#peers.has(id) && !this.#deps.members.isRemoved(id)) {
      if (this.#admissions.isJoiner && !this.#admissions.unverified.has(id)) {
        this.#admit(id);
        return true;
      }
      if (this.#unknownSenders.size < MAX_REFUTED) this.#unknownSenders.add(id);
      this.#hasWork.notify();
    }
    return false;
  }

  #admit(id: bigint): void {
    const { excluded, unverified, refuted } = this.#admissions;
    if (excluded.has(id)) return;
    if (unverified.delete(id) || refuted.delete(id)) this.#trySave(id);
    this.#admitted.add(id);
    const urls = this.#peers.get(id);
    if (urls !== undefined) this.#network.addPeer(id, urls);
  }

  #trySave(peerId: bigint): void {
    const { records, log } = this.#deps;
    try {
      save(records, this.#admissions);
    } catch (error) {
      // The peer is then checked again after a restart.
      log.warn("failed to record a checked member", { "remote-peer-id": idText(peerId), error });
    }
  }

  #unverifiedPeers(): bigint[] {
    return [...this.#admissions.unverified].filter((id) => this.#peers.has(id));
  }

  *#run(): Task {
    const { clock } = this.#deps;
    for (;;) {
      yield* this.#hasWork.until(
        () => this.#unknownSenders.size > 0 || this.#unverifiedPeers().length > 0,
      );
      // Let the caller of `addPeer` add the other peers too.
      yield* sleep(clock, 0);
      const unknown = [...this.#unknownSenders];
      this.#unknownSenders.clear();
      const results = yield* all(this.#unverifiedPeers().map((id) => this.#verify(id)));
      const suspects = [...results, ...unknown].filter((id) => id !== undefined);
      const witnesses = suspects.length > 0 ? [...this.#admitted] : [];
      const responses = yield* all(witnesses.map((id) => this.#requestVouches(id, suspects)));
      const askedMs = clock.monotonicMs();
      // This also limits the rate at which unknown senders can trigger probes.
      yield* sleep(clock, PROBE_INTERVAL_MS);
      const hasWorkingWitness = responses.includes(true) && this.#lastHeartbeatMs > askedMs;
      for (const id of unknown) {
        if (!this.#admitted.has(id)) this.#checkUnvouched(id, hasWorkingWitness);
      }
      this.#warnOfRejected(suspects.filter((id) => !this.#admitted.has(id)));
    }
  }

  /** Refutes an unknown peer for which no one has vouched, or admits it as a last resort. */
  #checkUnvouched(id: bigint, hasWorkingWitness: boolean): void {
    const { clock, log, members, memberId } = this.#deps;
    const { refuted, excluded } = this.#admissions;
    if (refuted.has(id) || excluded.has(id) || refuted.size >= MAX_REFUTED) return;
    // No member can be added without the only voter.
    const isOnlyVoter = members.confState().voters.every((voter) => voter === memberId);
    if (isOnlyVoter || hasWorkingWitness) {
      refuted.add(id);
      this.#trySave(id);
      return;
    }
    const isLeaderless = clock.monotonicMs() - this.#lastHeartbeatMs >= LAST_RESORT_AFTER_MS;
    if (!isLeaderless || this.#unverifiedPeers().length > 0) return;
    log.info("admitted an unknown member, because no known one leads the cluster", {
      "remote-peer-id": idText(id),
    });
    this.#admit(id);
  }

  /**
   * Admits the peer if possible. Returns its ID if it responded, but its member list suggests that
   * it belongs to another incarnation.
   */
  *#verify(id: bigint): Task<bigint | undefined> {
    const { members, memberId } = this.#deps;
    if (isPublished(members.find(id))) {
      this.#admit(id);
      return undefined;
    }
    const view = yield* attempt(this.#fetchView(id));
    if (view instanceof Error) return undefined;
    // If the peer's ID is not in the list that it returned, a member with another ID has taken over
    // the URL.
    const [peerInView, selfInView] = [id, memberId].map((wantedId) =>
      view.members.find((member) => member.id === wantedId),
    );
    const hasPublished = isPublished(members.find(memberId));
    const hasEmptyLog = view.members.length === 0;
    const wasRestoredAfterPeer =
      selfInView !== undefined && !isPublished(selfInView) && !hasPublished;
    const isAdmissible =
      hasEmptyLog ||
      (this.#admissions.isJoiner && selfInView !== undefined) ||
      (peerInView !== undefined &&
        (!isPublished(peerInView) || wasRestoredAfterPeer || this.sharesToken(view.tokens)));
    if (!isAdmissible) return id;
    // `#admit` saves the tokens, so they are durable before the first Raft message.
    const { tokens } = this.#admissions;
    for (const token of hasPublished ? [] : view.tokens) {
      if (tokens.size < MAX_TOKENS) tokens.add(token);
    }
    this.#admit(id);
    return undefined;
  }

  /** Returns false if the witness does not respond. */
  *#requestVouches(witness: bigint, suspects: readonly bigint[]): Task<boolean> {
    const view = yield* attempt(this.#fetchView(witness));
    if (view instanceof Error) return false;
    for (const id of suspects) {
      const member = view.members.find((listed) => listed.id === id);
      // For a member that we do not know, being listed is enough, because it may be a new voter
      // whose vote is required before it can publish.
      if (this.#admissions.unverified.has(id) ? isPublished(member) : member) this.#admit(id);
    }
    return true;
  }

  /** @throws Error if the peer is unreachable or in another cluster */
  *#fetchView(id: bigint): Task<PeerView> {
    const query = { network: this.#network, urls: this.#peers.get(id) ?? [] };
    const { clusterId, members, headers } = yield* fetchPeerMembers(query, PROBE_TIMEOUT_MS);
    if (clusterId !== this.#deps.clusterId) throw new Error("cluster ID mismatch");
    const tokens = (headers[TOKENS_HEADER] ?? "").split(",");
    return { members, tokens: tokens.filter((token) => TOKEN_PATTERN.test(token)) };
  }

  #warnOfRejected(ids: readonly bigint[]): void {
    const { clock, log, records } = this.#deps;
    if (ids.length === 0 || clock.monotonicMs() < this.#nextWarningMs) return;
    this.#nextWarningMs = clock.monotonicMs() + WARNING_INTERVAL_MS;
    log.warn("rejected members that appear to belong to a previous incarnation of the cluster", {
      "remote-peer-ids": ids.map(idText),
      advice:
        'replace them (see "etcdctl runbook member-down"); if they were in fact restored or added ' +
        `while this member was down, delete ${records.pathOf(Records.incarnation)} and restart it`,
    });
  }
}

function save(records: LocalRecords, admissions: Admissions): void {
  records.write(Records.incarnation, {
    unverified: [...admissions.unverified],
    excluded: [...admissions.excluded],
    removalIndex: admissions.removalIndex,
    tokens: [...admissions.tokens],
    refuted: [...admissions.refuted],
    isJoiner: admissions.isJoiner,
  });
}

function load(records: LocalRecords): Admissions | undefined {
  const stored = records.read(Records.incarnation);
  if (stored === undefined) return undefined;
  const { unverified, excluded, removalIndex, tokens, refuted = [], isJoiner = false } = stored;
  if (isJoiner && unverified.length === 0) return undefined;
  return {
    unverified: new KeyedSet(unverified),
    excluded: new KeyedSet(excluded),
    removalIndex,
    tokens: new KeyedSet(tokens),
    refuted: new KeyedSet(refuted),
    isJoiner,
  };
}
