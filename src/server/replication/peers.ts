// Connects Raft to the peer transport: passes incoming messages to Raft, sends Raft's outgoing
// messages, and updates the transport's list of peers as membership changes are applied.
//
//   network ─ message ─► check sender and recipient ─► raft.step     Ready ─► send ─► network
//           ─ snapshot ─► sink (snapshots/receiver.ts)                          └► SnapshotSender
//           ─ request ──► member/peer-requests.ts

import { ETCD_VERSION, MIN_PEER_VERSION } from "../../base/etcd-version.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type {
  Clock,
  Network,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  SnapshotSink,
} from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { decodeMember, idText, type MemberRecord, type Members } from "../../state/members.ts";
import type { ConfChangeOutcome } from "../../state/state.ts";
import { ConfChangeType, type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import { requestTimeoutMs } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { RejectingSink, type SnapshotReceiver } from "../snapshots/receiver.ts";
import { isForRepair, type SnapshotSender } from "../snapshots/sender.ts";

export interface PeersDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly network: Network;
  readonly raft: Raft;
  readonly members: Members;
  readonly metrics: ServerMetrics;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly tickMs: number;
  readonly electionMs: number;
  /**
   * This member's peer URLs as configured, used until it has applied the configuration change that
   * adds it to the cluster.
   */
  readonly configuredPeerUrls: readonly string[];
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
  readonly receiver: SnapshotReceiver;
  readonly sender: SnapshotSender;
  /**
   * True if this member is quarantined (out of service because its database is corrupted) and is
   * waiting to be repaired. It then accepts repair snapshots, which bypass Raft.
   */
  readonly isRepairing?: boolean;
  /** Called for each heartbeat, and for each response to one. */
  readonly onHeartbeat?: (senderId: bigint) => void;
  /** Called if the leader knows of an acknowledgment of `index`, which is not in the log. */
  readonly onEntriesLost?: (index: number) => void;
  /** Returns false for a message that Raft must not see yet. */
  readonly admits?: (message: Message) => boolean;
  /** Returns how many voters should campaign before this one if the leader is gone. */
  readonly failoverRank: () => number;
  readonly handleRequest: (request: PeerRequest, respond: (response: PeerResponse) => void) => void;
  /** Called when this member has been removed from the cluster. */
  readonly onRemoved: () => void;
}

export class Peers implements PeerHandlers {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly version: string = ETCD_VERSION;
  readonly minClusterVersion: string = MIN_PEER_VERSION;
  /** False while this member only serves peer requests and does not participate in Raft. */
  isParticipating = true;
  readonly #deps: PeersDeps;
  readonly #raft: Raft;
  readonly #members: Members;
  /** The members that the transport knows, with their URLs. */
  readonly #peerUrls = new KeyedMap<bigint, readonly string[]>();
  /** The version that each of those members ran when it last connected. */
  readonly #versions = new KeyedMap<bigint, string>();
  /** When the last heartbeat to each member was sent. */
  readonly #lastHeartbeatMs = new KeyedMap<bigint, number>();
  readonly #heldProposals: HeldProposals;
  /** True once this member has left Raft, because it is shutting down or was removed. */
  #isStopped = false;

  constructor(deps: PeersDeps) {
    this.#deps = deps;
    this.#raft = deps.raft;
    this.#heldProposals = new HeldProposals(deps.raft, requestTimeoutMs(deps));
    this.#members = deps.members;
    this.memberId = deps.memberId;
    this.clusterId = deps.clusterId;
  }

  /**
   * Starts the transport. A joining member accepts streams from `initialPeers` immediately, even
   * though they are not in its state machine yet.
   */
  start(initialPeers: readonly MemberRecord[]): void {
    const { network } = this.#deps;
    network.listen(this);
    for (const { id, peerUrls } of initialPeers) this.#add(id, peerUrls);
    this.#addAllMembers();
  }

  /**
   * Called when a snapshot has replaced the membership. Connections to unchanged members are kept.
   */
  onSnapshotInstalled(): void {
    this.#deps.log.info("removing old peers from network");
    for (const [id, urls] of [...this.#peerUrls]) {
      const peerUrls = this.#members.find(id)?.peerUrls;
      if (peerUrls === undefined) this.#remove(id);
      else if (urls.join() !== peerUrls.join()) this.#update(id, peerUrls);
    }
    this.#deps.log.info("removed old peers from network");
    this.#deps.log.info("adding peers from new cluster configuration");
    this.#addAllMembers();
    this.#deps.log.info("added peers from new cluster configuration");
  }

  onPeerVersion(id: bigint, version: string): void {
    if (this.#peerUrls.has(id)) this.#versions.set(id, version);
  }

  /** The last known versions of the peers that have connected since startup. */
  get versions(): string[] {
    return [...this.#versions.values()];
  }

  #addAllMembers(): void {
    for (const { id, peerUrls } of this.#members.all()) this.#add(id, peerUrls);
  }

  #add(id: bigint, urls: readonly string[]): void {
    if (id === this.memberId || this.#peerUrls.has(id)) return;
    this.#peerUrls.set(id, urls);
    this.#deps.network.addPeer(id, urls);
  }

  #update(id: bigint, urls: readonly string[]): void {
    if (!this.#peerUrls.has(id)) return;
    this.#peerUrls.set(id, urls);
    this.#deps.network.updatePeer(id, urls);
  }

  #remove(id: bigint): void {
    this.#versions.delete(id);
    this.#peerUrls.delete(id);
    this.#lastHeartbeatMs.delete(id);
    this.#deps.network.removePeer(id);
  }

  /** Called when a configuration change was applied. */
  onConfChange({ change, error, isReplay }: ConfChangeOutcome): void {
    if (isReplay || error !== null) return;
    const id = change.nodeId;
    switch (change.type) {
      case ConfChangeType.ConfChangeRemoveNode:
        this.#memberRemoved(id);
        return;
      case ConfChangeType.ConfChangeUpdateNode:
        this.#memberUpdated(id);
        return;
      default:
        this.#memberAdded(id, change.context);
    }
  }

  #memberAdded(id: bigint, context: Uint8Array): void {
    const member = this.#members.find(id);
    if (member === undefined) return;
    if (decodeMember(context).isPromote) {
      this.#logMember("promote member", { "promoted-member-id": idText(id) });
      return;
    }
    this.#add(id, member.peerUrls);
    this.#logMember("added member", {
      "added-peer-id": idText(id),
      "added-peer-peer-urls": member.peerUrls,
      "added-peer-is-learner": member.isLearner,
    });
  }

  #memberUpdated(id: bigint): void {
    const member = this.#members.find(id);
    if (member === undefined) return;
    this.#update(id, member.peerUrls);
    this.#logMember("updated member", {
      "updated-remote-peer-id": idText(id),
      "updated-remote-peer-urls": member.peerUrls,
      "updated-remote-peer-is-learner": member.isLearner,
    });
  }

  #memberRemoved(id: bigint): void {
    const urls = this.#peerUrls.get(id) ?? [];
    if (id !== this.memberId) this.#remove(id);
    this.#logMember("removed member", {
      "removed-remote-peer-id": idText(id),
      "removed-remote-peer-urls": urls,
    });
    if (id === this.memberId) this.#deps.onRemoved();
    // Messages from the removed member are now ignored. Tell Raft, so that it does not wait for an
    // election timeout if that member was the leader.
    else this.#reportGone(id);
  }

  #reportGone(id: bigint): void {
    if (id === this.#raft.lead) this.#raft.reportLeaderGone(this.#deps.failoverRank());
  }

  #logMember(text: string, fields: Record<string, unknown>): void {
    this.#deps.log.info(text, {
      "cluster-id": idText(this.clusterId),
      "local-member-id": idText(this.memberId),
      ...fields,
    });
  }

  /**
   * Sends Raft's messages in order, because a follower rejects appends that arrive out of order.
   */
  send(messages: readonly Message[]): void {
    if (this.#isStopped) return;
    let highestAck: Message | undefined;
    let needsFiltering = false;
    for (let at = 0; at < messages.length; at++) {
      const message = messages[at]!;
      if (message.type === MessageType.MsgSnap) needsFiltering = true;
      else if (message.type === MessageType.MsgHeartbeat) this.#observeHeartbeat(message.to);
      else if (isAcknowledgment(message)) {
        if (highestAck !== undefined) needsFiltering = true;
        if (
          highestAck === undefined ||
          highestAck.to !== message.to ||
          highestAck.index <= message.index
        ) {
          highestAck = message;
        }
      }
    }
    const { network } = this.#deps;
    if (!needsFiltering) {
      network.send(messages);
      return;
    }
    network.send(
      messages.filter((message) => {
        // Send only the highest acknowledgment, because it implies the others.
        if (isAcknowledgment(message))
          return message === highestAck || message.to !== highestAck?.to;
        return message.type !== MessageType.MsgSnap;
      }),
    );
    for (const message of messages) {
      if (message.type === MessageType.MsgSnap) this.#deps.sender.send(message);
    }
  }

  /**
   * Warns when heartbeats are late. The leader's disk or CPU is then overloaded, and its followers
   * may soon elect another leader.
   */
  #observeHeartbeat(to: bigint): void {
    const { clock, tickMs, log, metrics } = this.#deps;
    const nowMs = clock.monotonicMs();
    const lateMs = nowMs - (this.#lastHeartbeatMs.get(to) ?? nowMs) - 2 * tickMs;
    this.#lastHeartbeatMs.set(to, nowMs);
    if (lateMs <= 0) return;
    log.warn(
      "leader failed to send out heartbeat on time; took too long, " +
        "leader is overloaded likely from slow disk",
      {
        to: idText(to),
        "heartbeat-interval": `${tickMs}ms`,
        "expected-duration": `${2 * tickMs}ms`,
        "exceeded-duration": `${lateMs}ms`,
      },
    );
    metrics.heartbeatSendFailures.add();
  }

  /**
   * Called when the leader changes, to reset the heartbeat times and to pass held proposals to
   * Raft.
   */
  leaderChanged(): void {
    this.#lastHeartbeatMs.clear();
    this.tick();
    this.#deps.wake();
  }

  /** Passes to Raft the forwarded proposals that no longer have to be held. */
  tick(): void {
    this.#heldProposals.release(this.#deps.clock.monotonicMs());
  }

  stop(): void {
    this.#isStopped = true;
    this.#deps.network.close();
  }

  // Called by the transport.

  peerUrls(): readonly string[] {
    return this.#members.find(this.memberId)?.peerUrls ?? this.#deps.configuredPeerUrls;
  }

  isRemoved(id: bigint): boolean {
    return this.#members.isRemoved(id);
  }

  /** Handles an incoming Raft message. */
  onMessage(message: Message): void {
    if (!this.isParticipating || this.#isStopped || !this.#isAcceptable(message)) return;
    // A snapshot message is only valid together with its database, so it must arrive through
    // `onSnapshot` below.
    if (message.type === MessageType.MsgSnap) return;
    if (this.#provesLostEntries(message)) {
      this.isParticipating = false;
      this.#raft.resign();
      this.#deps.onEntriesLost?.(message.commit);
      return;
    }
    if (this.#deps.admits?.(message) === false) return;
    if (isHeartbeatOrResponse(message)) this.#deps.onHeartbeat?.(message.from);
    if (message.type === MessageType.MsgProp) {
      this.#heldProposals.offer(message, this.#deps.clock.monotonicMs());
    } else this.#raft.step(message);
    // Heartbeat responses, and acknowledgments beyond the quorum, usually leave nothing to do.
    if (this.#raft.hasReady()) this.#deps.wake();
  }

  #provesLostEntries({ type, term, commit }: Message): boolean {
    const raft = this.#raft;
    return type === MessageType.MsgHeartbeat && commit > raft.lastIndex && term >= raft.term;
  }

  /** Handles an incoming MsgSnap. Returns the sink to which the transport writes the database. */
  onSnapshot(message: Message): SnapshotSink {
    if (!this.isParticipating || this.#isStopped || !this.#isAcceptable(message)) {
      return new RejectingSink(new Error("the snapshot is not for this member"));
    }
    if (this.#deps.admits?.(message) === false) {
      return new RejectingSink(new Error("this member does not accept entries yet"));
    }
    if (isForRepair(message) && !this.#deps.isRepairing) {
      return new RejectingSink(new Error("this member is not quarantined"));
    }
    return this.#deps.receiver.receive(message);
  }

  onUnreachable(id: bigint): void {
    if (this.#isStopped) return;
    this.#raft.reportUnreachable(id);
    this.#deps.wake();
  }

  /** Called when all of a peer's URLs refuse connections, which means that the peer has exited. */
  onRefused(id: bigint): void {
    if (!this.#isStopped) this.#reportGone(id);
  }

  /**
   * Called when a peer reports that this member was removed from the cluster. It leaves Raft
   * immediately, because a recovery removes a majority, which could otherwise keep committing.
   */
  onRemoved(): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.leaveRaft();
    this.#deps.onRemoved();
  }

  /** Stops leading, voting and acknowledging entries, until the process exits. */
  leaveRaft(): void {
    this.isParticipating = false;
    this.#raft.resign();
    this.#raft.stepDown();
    this.#deps.wake();
  }

  onRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    this.#deps.handleRequest(request, respond);
  }

  #isAcceptable({ from, to }: Message): boolean {
    const { log } = this.#deps;
    const fields = { "local-member-id": idText(this.memberId) };
    if (this.#members.isRemoved(from)) {
      const sender = { "removed-member-id": idText(from) };
      log.warn("rejected Raft message from removed member", { ...fields, ...sender });
      return false;
    }
    if (to !== this.memberId) {
      const target = { "mismatch-member-id": idText(to) };
      log.warn("rejected Raft message to mismatch member", { ...fields, ...target });
      return false;
    }
    return true;
  }
}

function isHeartbeatOrResponse({ type }: Message): boolean {
  return type === MessageType.MsgHeartbeat || type === MessageType.MsgHeartbeatResp;
}

function isAcknowledgment({ type, reject }: Message): boolean {
  return type === MessageType.MsgAppResp && !reject;
}

// Holds forwarded proposals while this member cannot accept them. That happens while it transfers
// leadership, and after it has lost leadership until it knows the new leader. Raft would drop them
// silently and their clients would time out, so every planned leader restart would fail some
// writes.
//
// A follower's proposals are also held while it waits for a snapshot. If the snapshot included
// them, the follower would never see their results. An etcd member would then take 7 s longer to
// start.
//
// Followers never resend a forwarded proposal, so holding one cannot duplicate it. Beyond the
// limits below, the oldest proposals go to Raft, which accepts or drops them as in etcd.

/**
 * Maximum number of held messages. An election normally ends before this limit is reached, because
 * each follower forwards only one message per Ready cycle.
 */
const MAX_HELD_MESSAGES = 1000;
/** Maximum size of the held entries. Admission control on the leader does not count them. */
const MAX_HELD_BYTES = 16 << 20;

type ProposalSink = Pick<Raft, "acceptsProposals" | "awaitsSnapshot" | "step">;

interface HeldMessage {
  readonly message: Message;
  readonly sinceMs: number;
  readonly sizeBytes: number;
}

export class HeldProposals {
  readonly #raft: ProposalSink;
  /**
   * Proposals are dropped after this time, because the client has already timed out and must not
   * see the write take effect much later.
   */
  readonly #holdMs: number;
  #heldMessages: HeldMessage[] = [];
  #heldBytes = 0;

  constructor(raft: ProposalSink, holdMs: number) {
    this.#raft = raft;
    this.#holdMs = holdMs;
  }

  /** Passes a forwarded proposal to Raft, now or later. */
  offer(message: Message, nowMs: number): void {
    const oldest = this.#heldMessages[0];
    if (oldest !== undefined && this.#canStep(oldest.message)) this.release(nowMs);
    if (this.#canStep(message)) {
      this.#raft.step(message);
      return;
    }
    const sizeBytes = message.entries.reduce((sum, { data }) => sum + data.length, 0);
    this.#hold({ message, sinceMs: nowMs, sizeBytes });
  }

  /** Passes the held proposals to Raft in order, except those that must still wait. */
  release(nowMs: number): void {
    if (this.#heldMessages.length === 0) return;
    const unexpired = this.#heldMessages.filter(({ sinceMs }) => nowMs - sinceMs <= this.#holdMs);
    this.#heldMessages = [];
    this.#heldBytes = 0;
    for (const held of unexpired) {
      if (this.#canStep(held.message)) this.#raft.step(held.message);
      else this.#hold(held);
    }
  }

  #hold(held: HeldMessage): void {
    this.#heldMessages.push(held);
    this.#heldBytes += held.sizeBytes;
    while (this.#heldMessages.length > MAX_HELD_MESSAGES || this.#heldBytes > MAX_HELD_BYTES) {
      const oldest = this.#heldMessages.shift()!;
      this.#heldBytes -= oldest.sizeBytes;
      this.#raft.step(oldest.message);
    }
  }

  #canStep({ from }: Message): boolean {
    return this.#raft.acceptsProposals && !this.#raft.awaitsSnapshot(from);
  }
}
