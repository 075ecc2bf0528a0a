// Keeps a member that may have lost its disk out of elections.
//
// Raft assumes that a member never forgets a vote or an entry. etcd's IDs do not depend on the
// disk, so a wiped member can return under its old ID, and elect a leader that lacks an
// acknowledged write. An empty disk does not show whether it is new or wiped, but the peers know,
// because every member publishes its client URLs when it starts. `Records.abstention` holds one of
// two states, from before the WAL is created until there is proof that the member may vote:
//
//   unasked   A founder asks its peers. If it has not run before, it votes. Otherwise it exits,
//             because a leader would take the first entries, which a founder writes by itself, for
//             its own. In a restored cluster, it would then never send the restored data.
//   wiped     A member that has joined under its old ID waits for a leader to catch it up. It may
//             have forgotten a later term, so it follows only a leader that has proved its term by
//             a ReadIndex round without this member. The index of that read covers every entry
//             that this member has helped to commit.

import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import { attempt, Condition, race, sleep, type Task } from "../../io/task.ts";
import { messageTo } from "../../raft/core.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { contextEntry } from "../../raft/reads.ts";
import { idText, isPublished, type MemberRecord } from "../../state/members.ts";
import { type AbstentionReason, Records } from "../../storage/local-record-table.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import type { MemberCore } from "../core.ts";
import { fetchPeerMembers } from "../peer-http.ts";

/** Allows for a TLS handshake between regions. */
const ASK_TIMEOUT_MS = 2000;
/** A peer is also asked as soon as it sends a message, so this need not be short. */
const ASK_INTERVAL_MS = 500;
/** How often a founder checks whether it has applied the entries that list its peers. */
const APPLY_POLL_MS = 10;
const WARNING_INTERVAL_MS = 10_000;
/** @fixed A shorter context could match a read from before the disk was lost. */
const CONTEXT_BYTES = 16;

/** Returns the error for a member that has run before, and cannot continue under its ID. */
export function lostDataError(memberId: bigint, problem: string): UnusableDataError {
  return new UnusableDataError(
    problem,
    "if its volume is not mounted, mount it; if its data is lost, run " +
      `"etcdctl member replace ${idText(memberId)}" against the other members; if they have no ` +
      'leader, see "etcdctl runbook quorum-loss"',
  );
}

/** The problem has etcd's text. */
export function alreadyBootstrappedError(memberId: bigint): UnusableDataError {
  return lostDataError(memberId, `member ${idText(memberId)} has already been bootstrapped`);
}

type AbstentionState =
  /** `held` has the latest vote request of each peer, so that asking does not delay an election. */
  | { readonly kind: "unasked"; readonly held: Map<bigint, Message> }
  | { readonly kind: "unconfirmed"; readonly context: Uint8Array }
  | { readonly kind: "catching up"; readonly term: number; readonly index: number }
  | { readonly kind: "voting" };

export class Abstention {
  readonly #core: MemberCore;
  #state: AbstentionState;
  /** The peers that have sent a message since they were last asked. */
  readonly #senders = new KeyedSet<bigint>();
  readonly #changed = new Condition();

  constructor(core: MemberCore, reason: AbstentionReason) {
    this.#core = core;
    this.#state =
      reason === "unasked"
        ? { kind: "unasked", held: new KeyedMap() }
        : { kind: "unconfirmed", context: core.random.fork("abstention").bytes(CONTEXT_BYTES) };
    core.raft.mayCampaign = false;
  }

  get isOver(): boolean {
    return this.#state.kind === "voting";
  }

  start(): void {
    const { tasks } = this.#core;
    if (this.#state.kind === "unasked") tasks.spawn("first vote", this.#askPeers(this.#state.held));
    const isOver = this.#changed.until(() => this.isOver);
    tasks.spawn("abstention", race([isOver, this.#warnPeriodically()]));
  }

  /** Reports whether Raft may handle the message. */
  admits(message: Message): boolean {
    const state = this.#state;
    const { type, from, term } = message;
    const isVoteRequest = type === MessageType.MsgVote || type === MessageType.MsgPreVote;
    switch (state.kind) {
      case "voting":
        return true;
      case "unasked":
        if (this.#core.members.find(from) === undefined) return false;
        if (isVoteRequest) state.held.set(from, { ...message, context: message.context.slice() });
        this.#senders.add(from);
        this.#changed.notify();
        return false;
      case "unconfirmed":
        this.#confirmLeader(message, state.context);
        return false;
      case "catching up":
        // Entries are applied only when they are durable.
        if (this.#core.raft.applied < state.index) return !isVoteRequest && term >= state.term;
        this.#core.log.info("this member has caught up, and takes part in elections again");
        this.#end();
        return this.isOver;
    }
  }

  #confirmLeader({ type, from, term, index, entries }: Message, context: Uint8Array): void {
    const { network, memberId } = this.#core;
    if (type === MessageType.MsgHeartbeat) {
      const request = messageTo(from, MessageType.MsgReadIndex);
      request.from = memberId;
      request.entries = [contextEntry(context)];
      network.send([request]);
    } else if (type === MessageType.MsgReadIndexResp && entries.length === 1) {
      if (Buffer.compare(entries[0]!.data, context) === 0)
        this.#state = { kind: "catching up", term, index };
    }
  }

  *#askPeers(held: ReadonlyMap<bigint, Message>): Task {
    const { clock, raft, members, memberId, fatal, wake } = this.#core;
    while (raft.applied < raft.commit) yield* sleep(clock, APPLY_POLL_MS);
    const agreeing = new KeyedSet([memberId]);
    const peers = members.all().filter(({ id }) => id !== memberId);
    if (yield* race(peers.map((peer) => this.#hasRunBefore(peer, agreeing)))) {
      fatal(alreadyBootstrappedError(memberId));
      return;
    }
    this.#end();
    if (!this.isOver) return;
    for (const request of held.values()) raft.step(request);
    wake();
  }

  /**
   * Asks one peer until the answer is known. A peer that knows of no started member may have been
   * wiped too, so such peers count only as a quorum, of which one has kept its disk.
   */
  *#hasRunBefore({ id, peerUrls }: MemberRecord, agreeing: Set<bigint>): Task<boolean> {
    const { clock, network, members, memberId, clusterId } = this.#core;
    for (;;) {
      this.#senders.delete(id);
      const view = yield* attempt(fetchPeerMembers({ network, urls: peerUrls }, ASK_TIMEOUT_MS));
      if (!(view instanceof Error) && view.clusterId === clusterId) {
        const started = view.members.filter(isPublished);
        if (started.length > 0) return started.some((member) => member.id === memberId);
        if (agreeing.add(id).size >= quorumOf(members.all().length)) return false;
      }
      yield* race([
        sleep(clock, ASK_INTERVAL_MS),
        this.#changed.until(() => this.#senders.has(id)),
      ]);
    }
  }

  #end(): void {
    const { dataDir, raft, fatal } = this.#core;
    try {
      dataDir.records.remove(Records.abstention);
    } catch (error) {
      fatal(error as Error);
      return;
    }
    this.#state = { kind: "voting" };
    raft.mayCampaign = true;
    this.#changed.notify();
  }

  *#warnPeriodically(): Task {
    const { clock, log, memberId } = this.#core;
    for (;;) {
      if (this.#state.kind === "unconfirmed") {
        log.warn("this member has run before and is rejoining without its data", {
          "local-member-id": idText(memberId),
          advice:
            "it does not vote until a leader has caught it up; if the other members cannot elect " +
            'one by themselves, see "etcdctl runbook quorum-loss"',
        });
      }
      yield* sleep(clock, WARNING_INTERVAL_MS);
      if (this.#state.kind === "unasked")
        log.warn("waiting for the other members to confirm that this member has not run before");
    }
  }
}
