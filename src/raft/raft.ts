// The public raft API, comparable to RawNode in etcd-io/raft: a synchronous, deterministic state
// machine with one instance per member. The inputs are `tick` (time), `step` (peer messages),
// `propose` and `readIndex` (client requests). The outputs are batched by `ready`, and `advance`
// reports that the server has processed them (see ready.ts).
//
//       tick  step  propose  readIndex
//         └─────┴──────┬─────────┘
//                ┌─────▼─────┐   ready()    ┌───────────────────────────────────────┐
//                │   Raft    │ ───────────► │ server: persist, send, apply          │
//                └───────────┘ ◄─────────── └───────────────────────────────────────┘
//                               advance(ready)
//
// Peers observe the same behavior as from etcd-io/raft 3.7. Raft takes ownership of the bytes
// passed to `step` and `propose`, because entries reference them until they are compacted.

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
import { type CompactedLog, Core, type CoreOptions, messageTo } from "./core.ts";
import { RaftLog } from "./log.ts";
import { applyConfChange } from "./membership.ts";
import { canPropose, hasActiveLeader, type ProposeResult, propose } from "./proposals.ts";
import { contextEntry, isOnlyVoterAndLeader, requestRead } from "./reads.ts";
import {
  type ConfState,
  type EarlyReady,
  type Entry,
  EntryType,
  type HardState,
  type RaftStatus,
  type Ready,
  type Role,
  raftStatus,
} from "./ready.ts";
import {
  advance,
  hasReady,
  type OutstandingReady,
  takeEarlyReady,
  takeReady,
} from "./ready-cycle.ts";
import { hasUnsentCommit, sendAppend } from "./replication.ts";
import {
  becomeFollower,
  forward,
  handleLeaderGone,
  handleSnapshotStatus,
  handleUnreachable,
  resign,
  startCampaign,
  step,
  tickElection,
  tickLeader,
  transferLeadership,
} from "./step.ts";
import type { TermHistory } from "./term-history.ts";
import { Tracker } from "./tracker.ts";

export class Raft {
  readonly #core: Core;
  #outstanding: OutstandingReady | undefined;

  constructor(options: RaftOptions) {
    this.#core = restore(options);
  }

  /**
   * Bootstraps a new cluster on an empty log. All initial members must pass the same `peers`,
   * because they must write identical first entries. The application applies these entries as
   * usual.
   */
  bootstrap(peers: readonly Peer[]): void {
    bootstrap(this.#core, peers);
  }

  /**
   * Advances the logical clock by one tick. The election timer is paused while a Ready is
   * outstanding, because the member can neither cast nor count votes during the write. Without the
   * pause, elections would never finish on slow disks.
   */
  tick(): void {
    if (this.#core.role === "leader") tickLeader(this.#core);
    else if (this.#outstanding === undefined) tickElection(this.#core);
  }

  /**
   * The server sets this flag while the write of the outstanding Ready takes longer than a tick.
   * The member then sends nothing that its peers take as a sign of life, and a leader's timers
   * pause. As in etcd, a leader that cannot write is therefore replaced, a leader whose followers
   * cannot write steps down, and a hang of all disks changes nothing.
   */
  set isWriteOverdue(value: boolean) {
    this.#core.isWriteOverdue = value;
  }

  get isWriteOverdue(): boolean {
    return this.#core.isWriteOverdue;
  }

  /** The server clears this flag while this member may have forgotten votes or entries. */
  set mayCampaign(value: boolean) {
    this.#core.mayCampaign = value;
  }

  /** Starts an election now, as if the election timeout had passed. */
  campaign(): void {
    startCampaign(this.#core, this.#core.options.preVote ? "pre-election" : "election");
  }

  /** Handles a message from a peer. Local message types and invalid messages are ignored. */
  step(message: Message): void {
    if (isLocal(message.type)) return;
    if (isResponse(message.type) && this.#core.tracker.get(message.from) === undefined) return;
    step(this.#core, message);
  }

  /** Proposes an entry. The caller must not modify `data` afterwards. */
  propose(data: Uint8Array): ProposeResult {
    return propose(this.#core, EntryType.Normal, data);
  }

  /**
   * Proposes a single-member (V1) or multi-member (V2) change. "ok" does not guarantee acceptance,
   * because the leader replaces the change with an empty entry if another change is pending.
   */
  proposeConfChange(change: ConfChange | ConfChangeV2): ProposeResult {
    return isV2(change)
      ? propose(this.#core, EntryType.ConfChangeV2, encodeConfChangeV2(change))
      : propose(this.#core, EntryType.ConfChange, encodeConfChange(change));
  }

  /** Applies a committed conf change. To reject a change, the server calls this with nodeId 0n. */
  applyConfChange(change: ConfChange | ConfChangeV2): ConfState {
    return applyConfChange(this.#core, change);
  }

  /**
   * Requests a read index. The result is a ReadState with the same `context` in a later Ready. The
   * request may be lost silently, so the caller must retry.
   */
  readIndex(context: Uint8Array): void {
    const core = this.#core;
    if (core.role === "leader") {
      requestRead(core, /* from */ 0n, context);
    } else if (core.role === "follower") {
      const message = messageTo(/* set by forward() */ 0n, MessageType.MsgReadIndex);
      message.entries = [contextEntry(context)];
      forward(core, message);
    }
  }

  transferLeadership(to: bigint): void {
    const core = this.#core;
    if (core.role === "leader") {
      transferLeadership(core, to);
    } else if (core.role === "follower") {
      const message = messageTo(/* set by forward() */ 0n, MessageType.MsgTransferLeader);
      // In this message type, `from` identifies the transferee.
      message.from = to;
      forward(core, message);
    }
  }

  /**
   * Makes this instance permanently ineligible for leadership. A leader stops accepting proposals
   * and transfers leadership to `successor`, another voter. It steps down after an election
   * timeout if that fails, or immediately if there is no successor. The member continues to store
   * entries and to vote.
   */
  resign(successor?: bigint): void {
    resign(this.#core, successor);
  }

  /**
   * Becomes a follower without a leader. Unless a new term begins, this member waits `delayTicks`
   * longer than usual before it campaigns, so that another voter can win with a shorter log.
   */
  stepDown(delayTicks = 0): void {
    becomeFollower(this.#core, this.#core.term, /* lead */ 0n);
    this.#core.randomizedElectionTicks += delayTicks;
  }

  /** Reports that the transport could not deliver a message to `id`. */
  reportUnreachable(id: bigint): void {
    const member = this.#core.tracker.get(id);
    if (this.#core.role === "leader" && member !== undefined) handleUnreachable(member);
  }

  /**
   * Reports that the leader has exited (connecting to it fails with ECONNREFUSED) or was removed.
   * `rank` is the number of voters that should campaign before this one.
   */
  reportLeaderGone(rank: number): void {
    const { role, lead } = this.#core;
    if (role === "follower" && lead !== 0n) handleLeaderGone(this.#core, rank);
  }

  /**
   * Reports whether the snapshot for `id` was delivered. The server must report every snapshot it
   * sends.
   */
  reportSnapshot(id: bigint, ok: boolean): void {
    const member = this.#core.tracker.get(id);
    if (this.#core.role === "leader" && member !== undefined) handleSnapshotStatus(member, ok);
  }

  /** Offers the applied state at `index` as a snapshot. Returns false if it is out of date. */
  createSnapshot(index: number, confState: ConfState): boolean {
    return this.#core.log.createSnapshot(index, confState);
  }

  /**
   * Records that the snapshot from an earlier Ready has been applied, so that the entries after it
   * can be applied. Until then raft keeps running, but this member does not campaign.
   */
  snapshotApplied(index: number): void {
    this.#core.log.snapshotApplied(index);
  }

  /** Without this, a follower that needs compacted entries always gets a snapshot. */
  set compactedLog(source: CompactedLog) {
    this.#core.compactedLog = source;
  }

  /** The terms of the entries before `firstIndex`. The server may prepend older ones. */
  get compactedTerms(): TermHistory {
    return this.#core.log.compactedTerms;
  }

  /** Sends the entries that the `CompactedLog` has loaded for `id`. */
  resumeAppends(id: bigint): void {
    const core = this.#core;
    const member = core.tracker.get(id);
    if (core.role !== "leader" || member === undefined) return;
    while (sendAppend(core, member, /* sendIfEmpty */ false));
  }

  /**
   * Returns the lowest index in [from, to] to compact to so that the remaining entries use at most
   * `maxBytes` of memory, or `to` if there is none.
   */
  compactIndexForSize(from: number, to: number, maxBytes: number): number {
    return this.#core.log.compactIndexForSize(from, to, maxBytes);
  }

  /**
   * Discards entries up to `index`, which a snapshot must cover. Returns false if already
   * compacted.
   */
  compact(index: number): boolean {
    return this.#core.log.compact(index);
  }

  /**
   * The server sets this flag while it expects more entries soon. Commit index updates that no
   * client is waiting for are then piggybacked on those entries.
   */
  set defersCommitUpdates(value: boolean) {
    this.#core.defersCommitUpdates = value;
  }

  /**
   * True if this member is the leader and a follower has not been sent the current commit index.
   */
  get hasUnsentCommit(): boolean {
    return this.#core.role === "leader" && hasUnsentCommit(this.#core);
  }

  /** Sends the deferred commit index updates. Call it when the expected entries did not arrive. */
  flushCommitUpdates(): void {
    const core = this.#core;
    // Pretend that a client is waiting for the commit index, because such updates are not deferred.
    for (const member of core.tracker.members) member.recordAwaitedCommit(core.log.commit);
    core.appendsPending ||= core.role === "leader";
  }

  hasReady(): boolean {
    return hasReady(this.#core);
  }

  /**
   * Returns the work that has accumulated for the server: state to persist, messages to send and
   * entries to apply. The Ready is outstanding until `advance`, and only then can the next one be
   * taken.
   */
  ready(): Ready {
    assert(this.#outstanding === undefined, "Ready taken while another is outstanding");
    this.#outstanding = takeReady(this.#core);
    return this.#outstanding.ready;
  }

  /**
   * Returns the new work that the server can do before it calls `advance` for the outstanding
   * Ready. The caller guarantees that entries up to `durableIndex` are durable and that it has
   * applied all entries returned so far. Pass 0 as `durableIndex` to receive no committed entries.
   */
  earlyReady(durableIndex: number): EarlyReady | undefined {
    assert(this.#outstanding !== undefined, "EarlyReady taken without an outstanding Ready");
    return takeEarlyReady(this.#core, this.#outstanding, durableIndex);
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

  /** The latest term that is known to have begun with a leadership transfer, or -1. */
  get transferTerm(): number {
    return this.#core.transferTerm;
  }

  /** False if there is no leader, or while this member is transferring its leadership. */
  get acceptsProposals(): boolean {
    return canPropose(this.#core);
  }

  /** Reports whether this member leads, and is sending or may be about to send `id` a snapshot. */
  awaitsSnapshot(id: bigint): boolean {
    const { tracker, log } = this.#core;
    const member = this.isLeader ? tracker.get(id) : undefined;
    return member?.state === "snapshot" || (member?.state === "probe" && member.next <= log.offset);
  }

  /** See `hasActiveLeader` in proposals.ts. */
  get hasActiveLeader(): boolean {
    return hasActiveLeader(this.#core);
  }

  /** Reports whether this member leads and has heard from a quorum in the last `ticks` ticks. */
  isQuorumActiveWithin(ticks: number): boolean {
    return this.isLeader && this.#core.tracker.isQuorumActiveWithin(ticks);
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

  /** True from when a snapshot from the leader is accepted until the newest one is installed. */
  get hasPendingSnapshot(): boolean {
    return this.#core.log.pendingSnapshot !== undefined;
  }

  /** True if this member is the leader and the only voter, so reads can use `commit` directly. */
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

  /** The index that the last `advance` reported as durable. */
  get stableIndex(): number {
    return this.#core.log.stable;
  }

  get firstIndex(): number {
    return this.#core.log.first;
  }

  get lastIndex(): number {
    return this.#core.log.last;
  }

  /**
   * The payload size of the entries that this leader has appended but not yet applied. Like
   * etcd-io/raft's uncommittedSize, it includes committed entries until they are applied.
   */
  get uncommittedBytes(): number {
    return this.#core.uncommittedBytes;
  }

  /** The approximate size of the entries in the log that are not applied yet. */
  get pendingBytes(): number {
    return this.#core.log.pendingBytes;
  }

  /** Returns the term of the entry at `index`, or -1 if it was compacted or does not exist. */
  termAt(index: number): number {
    return this.#core.log.term(index);
  }

  /** Like `termAt`, but also knows the entries that were compacted since startup. */
  pastTermAt(index: number): number {
    return this.#core.log.pastTerm(index);
  }

  /** Returns the entry at `index`, or undefined if it was compacted or does not exist. */
  entryAt(index: number): Entry | undefined {
    const { log } = this.#core;
    return index >= log.first && index <= log.last ? log.entry(index) : undefined;
  }

  /** Reports whether the given committed entry is durable in the log or already compacted. */
  isEntryDurable(index: number, term: number): boolean {
    const { log } = this.#core;
    if (log.pendingSnapshot !== undefined) return false;
    return index <= log.stable && (index < log.offset || log.matches(index, term));
  }

  status(): RaftStatus {
    return raftStatus(this.#core);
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

/**
 * Reports whether the message type is a response. `step` drops responses from non-members, because
 * requests are only sent to members.
 */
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

// Startup: restoring from disk and bootstrapping a new cluster.

/** The durable state that a member starts from. All fields are zero or empty for a new member. */
export interface RestoredState {
  readonly hardState: HardState;
  /**
   * The configuration of the state machine at `applied`. Conf changes up to that index are not
   * applied to raft again.
   */
  readonly confState: ConfState;
  readonly snapshotIndex: number;
  readonly snapshotTerm: number;
  /** The WAL entries after the snapshot. */
  readonly entries: readonly Entry[];
  /**
   * The applied index. Committed entries after it are returned for applying. It may exceed the
   * restored commit index, because the commit index is not synced to disk. The entries between the
   * two indexes are returned again once they are known to be committed.
   */
  readonly applied: number;
}

export interface RaftOptions extends CoreOptions {
  readonly restored: RestoredState;
}

/** An initial member; the application defines the meaning of `context`. */
interface Peer {
  readonly id: bigint;
  readonly context: Uint8Array;
}

/** IDs that etcd-io/raft reserves: None, LocalAppendThread and LocalApplyThread. */
const RESERVED_IDS: readonly bigint[] = [0n, 2n ** 64n - 1n, 2n ** 64n - 2n];

/** Creates a follower from `options.restored`. */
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
      "commit index is outside the log (commit, last)",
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
  becomeFollower(core, term, /* lead */ 0n);
  return core;
}

/** See `Raft.bootstrap`. */
function bootstrap(core: Core, peers: readonly Peer[]): void {
  assert(
    core.log.last === 0 && core.term === 0,
    "cannot bootstrap a member with a non-empty log (last index, term)",
    core.log.last,
    core.term,
  );
  assert(peers.length > 0, "cannot bootstrap a cluster without members");
  becomeFollower(core, /* term */ 1, /* lead */ 0n);
  for (const { id, context } of [...peers].sort((a, b) => ascending(a.id, b.id))) {
    const type = ConfChangeType.ConfChangeAddNode;
    // The change has no ID because no request is waiting for it.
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
  assert(
    options.maxInflightCount > 0,
    "maxInflightCount is not positive",
    options.maxInflightCount,
  );
}
