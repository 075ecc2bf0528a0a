// Raft as the server drives it: one object per member, pure and synchronous. Time comes in as
// `tick`, messages of other members as `step`, requests of clients as `propose` and `readIndex`.
// The effects leave through `ready`, and `advance` reports that the server has carried them out
// (see ready.ts).
//
//       tick  step  propose  readIndex
//         └─────┴──────┬─────────┘
//                ┌─────▼─────┐   ready()    ┌───────────────────────────────────────┐
//                │   Raft    │ ───────────► │ server: persist, send, apply, confirm │
//                └───────────┘ ◄─────────── └───────────────────────────────────────┘
//                               advance(ready)
//
// Other members see the behaviour of etcd-io/raft 3.7. Bytes given to `step` and `propose` belong
// to raft from then on: entries keep views of them until they are compacted.

import { assert } from "../base/assert.ts";
import {
  type ConfChange,
  ConfChangeType,
  type ConfChangeV2,
  encodeConfChange,
  encodeConfChangeV2,
  type Message,
  MessageType,
} from "../wire/generated/messages/raft.ts";
import { ascending, configurationOf, isV2 } from "./confchange.ts";
import { Core, type CoreOptions, messageTo } from "./core.ts";
import { advance, hasReady, type Outstanding, takeEarly, takeReady } from "./hand-over.ts";
import { RaftLog } from "./log.ts";
import { applyConfChange } from "./membership.ts";
import type { Progress } from "./progress.ts";
import { canPropose, hearsLeader, type ProposeResult, propose } from "./proposals.ts";
import { contextEntry, isOnlyVoterAndLeader, requestRead } from "./reads.ts";
import {
  type ConfState,
  type Early,
  type Entry,
  EntryType,
  type HardState,
  type RaftStatus,
  type Ready,
  type Role,
  statusOf,
} from "./ready.ts";
import { neededAfter, owesCommits } from "./replication.ts";
import {
  becomeFollower,
  forward,
  handleSnapshotStatus,
  handleUnreachable,
  leaderEnded,
  resign,
  startCampaign,
  step,
  tickElection,
  tickLeader,
  transferLeadership,
} from "./step.ts";
import { Tracker } from "./tracker.ts";

export class Raft {
  readonly #core: Core;
  #outstanding: Outstanding | undefined;

  constructor(options: RaftOptions) {
    this.#core = restore(options);
  }

  /**
   * Begins a new cluster on an empty log. Every initial member writes the same first entries, so
   * `peers` must be the same on all of them. The application applies these entries like all others.
   */
  bootstrap(peers: readonly Peer[]): void {
    bootstrap(this.#core, peers);
  }

  /**
   * Lets a tick pass. While this member works on a Ready it cannot hear of votes or give its own,
   * so the time until it campaigns stands still: on slow disks, elections would never end.
   */
  tick(): void {
    if (this.#core.role === "leader") tickLeader(this.#core);
    else if (this.#outstanding === undefined) tickElection(this.#core);
  }

  /** Starts an election now, as if the election timeout had passed. */
  campaign(): void {
    startCampaign(this.#core, this.#core.options.preVote ? "pre-election" : "election");
  }

  /**
   * Handles a message from another member. Ignores local message types and messages without
   * meaning.
   */
  step(message: Message): void {
    if (isLocal(message.type)) return;
    if (isResponse(message.type) && this.#core.tracker.get(message.from) === undefined) return;
    step(this.#core, message);
  }

  /** Proposes an entry. `data` must not change any more. */
  propose(data: Uint8Array): ProposeResult {
    return propose(this.#core, EntryType.Normal, data);
  }

  /**
   * Proposes a change of one member (V1) or of several at once (V2). "ok" does not mean accepted: a
   * leader lets one change at a time into the log and replaces others with an empty entry.
   */
  proposeConfChange(change: ConfChange | ConfChangeV2): ProposeResult {
    return isV2(change)
      ? propose(this.#core, EntryType.ConfChangeV2, encodeConfChangeV2(change))
      : propose(this.#core, EntryType.ConfChange, encodeConfChange(change));
  }

  /**
   * Applies the change of a committed entry. The server also calls it for a change that it refuses,
   * with nodeId 0n.
   */
  applyConfChange(change: ConfChange | ConfChangeV2): ConfState {
    return applyConfChange(this.#core, change);
  }

  /**
   * Asks for a read index. The response is a ReadState with the same `context` in a later Ready; if
   * the request is lost, there is no response.
   */
  readIndex(context: Uint8Array): void {
    const core = this.#core;
    if (core.role === "leader") {
      requestRead(core, 0n, context);
    } else if (core.role === "follower") {
      const message = messageTo(0n, MessageType.MsgReadIndex);
      message.entries = [contextEntry(context)];
      forward(core, message);
    }
  }

  transferLeadership(to: bigint): void {
    const core = this.#core;
    if (core.role === "leader") {
      transferLeadership(core, to);
    } else if (core.role === "follower") {
      const message = messageTo(0n, MessageType.MsgTransferLeader);
      message.from = to;
      forward(core, message);
    }
  }

  /**
   * Gives up the right to lead, for the lifetime of this object. A leader accepts no more
   * proposals, transfers its leadership to the most up-to-date voter, and steps down after an
   * election timeout if that fails. The member still stores entries and votes.
   */
  resign(): void {
    resign(this.#core);
  }

  /** Reports that the transport could not deliver a message to `id`. */
  reportUnreachable(id: bigint): void {
    const member = this.#core.tracker.get(id);
    if (this.#core.role === "leader" && member !== undefined) handleUnreachable(member);
  }

  /** Reports that `id` refuses connections, so its process has ended, or that it was removed. */
  reportGone(id: bigint): void {
    const { role, lead } = this.#core;
    if (role === "follower" && id === lead) leaderEnded(this.#core);
  }

  /**
   * Reports whether the snapshot for `id` was delivered. The server must report every snapshot it
   * sends.
   */
  reportSnapshot(id: bigint, ok: boolean): void {
    const member = this.#core.tracker.get(id);
    if (this.#core.role === "leader" && member !== undefined) handleSnapshotStatus(member, ok);
  }

  /** Makes the applied state at `index` available to followers. Returns false if a newer one is. */
  createSnapshot(index: number, confState: ConfState): boolean {
    return this.#core.log.createSnapshot(index, confState);
  }

  /**
   * Records that the snapshot of an earlier Ready has replaced the state machine: entries behind it
   * can be applied. Raft goes on in the meantime, but this member does not campaign.
   */
  snapshotApplied(index: number): void {
    this.#core.log.snapshotDone(index);
  }

  /**
   * Returns the lowest index after which a member that receives or has received a snapshot still
   * needs entries from this leader; Infinity if there is none.
   */
  get neededAfter(): number {
    return this.#core.role === "leader" ? neededAfter(this.#core) : Number.POSITIVE_INFINITY;
  }

  /**
   * Returns the lowest index in [from, to] after which the entries take no more than `maxBytes` of
   * memory; `to` if there is none.
   */
  firstWithin(from: number, to: number, maxBytes: number): number {
    return this.#core.log.firstWithin(from, to, maxBytes);
  }

  /**
   * Discards entries up to `index`, which a snapshot covers. Returns false if they were discarded.
   */
  compact(index: number): boolean {
    return this.#core.log.compact(index);
  }

  /**
   * Set while more entries are due soon: commit indexes that no client waits for travel with them.
   */
  set holdsCommits(value: boolean) {
    this.#core.holdsCommits = value;
  }

  /** True when this member leads and some member has not been sent the commit index. */
  get owesCommits(): boolean {
    return this.#core.role === "leader" && owesCommits(this.#core);
  }

  /**
   * Sends the held commit indexes with the next messages, because no entries came to carry them.
   */
  sendHeldCommits(): void {
    const core = this.#core;
    for (const member of core.tracker.members) member.awaitCommit(core.log.commit);
    core.appendsPending ||= core.role === "leader";
  }

  /**
   * Returns a voter that has already stored the entries of the outstanding Ready, which this leader
   * has not; 0n if there is none.
   */
  get quickerVoter(): bigint {
    const outstanding = this.#outstanding;
    const { role, tracker } = this.#core;
    if (role !== "leader" || outstanding === undefined) return 0n;
    if (outstanding.ready.entries.length === 0) return 0n;
    const isQuicker = (member: Progress): boolean =>
      member !== tracker.self && member.recentActive && member.match >= outstanding.lastIndex;
    return tracker.incoming.find(isQuicker)?.id ?? 0n;
  }

  hasReady(): boolean {
    return hasReady(this.#core);
  }

  /** Returns the collected effects. The next Ready can be taken after `advance`. */
  ready(): Ready {
    assert(this.#outstanding === undefined, "Ready taken while another is outstanding");
    this.#outstanding = takeReady(this.#core);
    return this.#outstanding.ready;
  }

  /**
   * Returns what may go on while a Ready is outstanding. Committed entries up to `durableIndex` may
   * be applied now, because they are durable and all entries before them are applied; 0 means none.
   */
  early(durableIndex: number): Early | undefined {
    assert(this.#outstanding !== undefined, "early effects taken without an outstanding Ready");
    return takeEarly(this.#core, this.#outstanding, durableIndex);
  }

  advance(ready: Ready): void {
    const outstanding = this.#outstanding;
    assert(
      outstanding !== undefined && outstanding.ready === ready,
      "advance for a Ready that is not outstanding",
    );
    this.#outstanding = undefined;
    advance(this.#core, outstanding);
  }

  get id(): bigint {
    return this.#core.id;
  }

  get term(): number {
    return this.#core.term;
  }

  /** The leader's id; 0n means unknown. */
  get lead(): bigint {
    return this.#core.lead;
  }

  /**
   * False without a leader, and while this one transfers its leadership: raft drops forwarded
   * proposals then.
   */
  get takesProposals(): boolean {
    return canPropose(this.#core);
  }

  /** See `hearsLeader` in proposals.ts. */
  get hearsLeader(): boolean {
    return hearsLeader(this.#core);
  }

  get role(): Role {
    return this.#core.role;
  }

  get isLeader(): boolean {
    return this.#core.role === "leader";
  }

  get isLearner(): boolean {
    return this.#core.isLearner;
  }

  /** True when this member leads and is the only voter: reads may use `commit` as their index. */
  get isOnlyVoterAndLeader(): boolean {
    return isOnlyVoterAndLeader(this.#core);
  }

  get commit(): number {
    return this.#core.log.commit;
  }

  /** The index that the last `advance` reported as applied. */
  get applied(): number {
    return this.#core.log.applied;
  }

  get firstIndex(): number {
    return this.#core.log.first;
  }

  get lastIndex(): number {
    return this.#core.log.last;
  }

  /** The size of the entries that this leader has appended and not applied. */
  get uncommittedBytes(): number {
    return this.#core.uncommittedBytes;
  }

  /** Returns the term of the entry at `index`, or -1 if it was compacted or does not exist. */
  termAt(index: number): number {
    return this.#core.log.term(index);
  }

  /** Reports whether the log durably contains this committed entry, or begins after it. */
  hasDurable(index: number, term: number): boolean {
    const { log } = this.#core;
    if (log.pendingSnapshot !== undefined) return false;
    return index <= log.stable && (index < log.offset || log.matches(index, term));
  }

  status(): RaftStatus {
    return statusOf(this.#core);
  }
}

function isLocal(type: MessageType): boolean {
  switch (type) {
    case MessageType.MsgHup:
    case MessageType.MsgBeat:
    case MessageType.MsgUnreachable:
    case MessageType.MsgSnapStatus:
    case MessageType.MsgCheckQuorum:
    case MessageType.MsgStorageAppend:
    case MessageType.MsgStorageAppendResp:
    case MessageType.MsgStorageApply:
    case MessageType.MsgStorageApplyResp:
      return true;
    default:
      return false;
  }
}

/** Responses count only from members: this member sends requests to no other process. */
function isResponse(type: MessageType): boolean {
  switch (type) {
    case MessageType.MsgAppResp:
    case MessageType.MsgVoteResp:
    case MessageType.MsgHeartbeatResp:
    case MessageType.MsgReadIndexResp:
    case MessageType.MsgPreVoteResp:
      return true;
    default:
      return false;
  }
}

// How a member begins: from what it has on disk, or as a founder of a new cluster.

/** What a member knows when it starts. For a new member everything is zero or empty. */
export interface Restored {
  readonly hardState: HardState;
  /**
   * The configuration of the state machine at `applied`. Earlier changes are not applied to raft
   * again.
   */
  readonly confState: ConfState;
  readonly snapshotIndex: number;
  readonly snapshotTerm: number;
  /** The entries behind the snapshot in the WAL. */
  readonly entries: readonly Entry[];
  /**
   * Raft hands out committed entries after this index (again). It may exceed the commit index,
   * which is not synced; the entries between are handed out once they are known to be committed.
   */
  readonly applied: number;
}

export interface RaftOptions extends CoreOptions {
  readonly restored: Restored;
}

/** An initial member; the application defines the meaning of `context`. */
interface Peer {
  readonly id: bigint;
  readonly context: Uint8Array;
}

/** Ids with a special meaning inside etcd-io/raft; no member can have them. */
const RESERVED_IDS: readonly bigint[] = [0n, 2n ** 64n - 1n, 2n ** 64n - 2n];

/** Returns the state of a member that continues with `options.restored`, as a follower. */
function restore(options: RaftOptions): Core {
  checkOptions(options);
  const { hardState, confState, snapshotIndex, snapshotTerm, entries } = options.restored;
  const snapshot = { index: snapshotIndex, term: snapshotTerm, confState };
  const log = new RaftLog(snapshot, entries);
  const isUnset = hardState.term === 0 && hardState.vote === 0n && hardState.commit === 0;
  if (!isUnset) {
    const { commit } = hardState;
    assert(
      commit >= log.offset && commit <= log.last,
      "commit index is not in the log: commit, last",
      commit,
      log.last,
    );
    log.commit = commit;
  }
  log.applied = Math.min(Math.max(options.restored.applied, log.offset), log.commit);
  log.applying = log.applied;
  const tracker = new Tracker(options.id, configurationOf(confState), log.last, options);
  const { term, vote } = hardState;
  const core = new Core(options, log, tracker, { term, vote, commit: log.commit });
  core.isLearner = tracker.self?.isLearner ?? false;
  becomeFollower(core, term, 0n);
  return core;
}

/** See `Raft.bootstrap`. */
function bootstrap(core: Core, peers: readonly Peer[]): void {
  assert(
    core.log.last === 0 && core.term === 0,
    "bootstrap of a member that has a log: last index, term",
    core.log.last,
    core.term,
  );
  assert(peers.length > 0, "bootstrap of a cluster without members");
  becomeFollower(core, 1, 0n);
  for (const { id, context } of [...peers].sort((a, b) => ascending(a.id, b.id))) {
    const type = ConfChangeType.ConfChangeAddNode;
    // The change has no id of its own, because no request waits for it.
    const data = encodeConfChange({ type, nodeId: id, context });
    core.log.append({ term: 1, index: core.log.last + 1, type: EntryType.ConfChange, data });
    applyConfChange(core, { id: 0n, type, nodeId: id, context });
  }
  core.log.commitTo(core.log.last);
}

function checkOptions(options: RaftOptions): void {
  assert(!RESERVED_IDS.includes(options.id), "reserved member id", options.id);
  assert(options.heartbeatTicks > 0, "heartbeat interval is not positive", options.heartbeatTicks);
  assert(
    options.electionTicks > options.heartbeatTicks,
    "election timeout is not above the heartbeat interval",
    options.electionTicks,
  );
  assert(options.inflightCountMax > 0, "no append may be in flight", options.inflightCountMax);
}
