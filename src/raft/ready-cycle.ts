// The Ready cycle. `takeReady` drains the accumulated effects from the core (the state of the Raft
// algorithm), and `advance` records that the server has persisted and applied them. A member's own
// entries and votes count only after `advance`, so every quorum is a quorum of durable copies.
//
// `log.persisting` is the index of the last entry that a Ready has handed to the server for
// writing. `log.applying` is the index of the last entry handed over for applying.

import { assert } from "../base/assert.ts";
import { pushAll } from "../base/lists.ts";
import { type Message, MessageType } from "../wire/generated/messages/raft.ts";
import type { Core } from "./core.ts";
import { payloadBytes } from "./log.ts";
import { maybeLeaveJoint } from "./membership.ts";
import { flushHeartbeat } from "./reads.ts";
import {
  type EarlyReady,
  type Entry,
  EntryType,
  type HardState,
  type Ready,
  type SoftState,
} from "./ready.ts";
import { advanceCommit, flushAppends, hasCommitToSend } from "./replication.ts";
import { step } from "./step.ts";

/** A Ready that the server is processing, plus the state that `advance` needs. */
export interface OutstandingReady {
  readonly ready: Ready;
  readonly term: number;
  readonly isLeader: boolean;
  /** The last log index when the Ready was taken. */
  readonly lastIndex: number;
  readonly lastTerm: number;
  readonly selfVotes: readonly Message[];
}

export function hasReady(core: Core): boolean {
  const log = core.log;
  return (
    log.last > log.persisting ||
    log.hasCommittedToApply() ||
    core.messages.length > 0 ||
    core.messagesAfterAppend.length > 0 ||
    canReleaseAck(core) ||
    core.readStates.length > 0 ||
    core.selfVotes.length > 0 ||
    core.appendsPending ||
    core.heartbeatPending ||
    hardStateChanged(core) ||
    softStateChanged(core) ||
    (log.pendingSnapshot !== undefined && !log.pendingSnapshotInProgress)
  );
}

export function takeReady(core: Core): OutstandingReady {
  if (core.heartbeatPending) flushHeartbeat(core);
  if (core.appendsPending) flushAppends(core);
  const log = core.log;
  assert(
    log.applied <= log.applying,
    "applied index is ahead (applied, applying)",
    log.applied,
    log.applying,
  );
  assert(log.applying <= log.commit, "applying beyond the commit index", log.applying, log.commit);
  assert(log.commit <= log.last, "commit index beyond the log", log.commit, log.last);
  assert(log.stable <= log.persisting, "unwritten entries are stable", log.stable, log.persisting);
  const { term, vote } = core.hardState;
  const entries = log.slice(log.persisting + 1, log.last, Number.POSITIVE_INFINITY);
  const snapshot = log.pendingSnapshotInProgress ? undefined : log.pendingSnapshot;
  const hasEntriesOrVote = entries.length > 0 || term !== core.term || vote !== core.vote;
  const ready: Ready = {
    softState: takeSoftState(core),
    hardState: takeHardState(core),
    readStates: core.readStates,
    entries,
    snapshot,
    committed: takeCommitted(core),
    messages: takeMessages(core),
    // A snapshot also needs a sync, so that the commit index is not below it after a restart.
    mustSync: hasEntriesOrVote || snapshot !== undefined,
  };
  log.persisting = log.last;
  log.pendingSnapshotInProgress = log.pendingSnapshot !== undefined;
  // This Ready includes any pending snapshot, so the configuration from before it can be dropped.
  core.supersededConfiguration = undefined;
  const selfVotes = core.selfVotes;
  core.selfVotes = [];
  core.readStates = [];
  return {
    ready,
    term: core.term,
    isLeader: core.role === "leader",
    lastIndex: log.last,
    lastTerm: log.lastTerm,
    selfVotes,
  };
}

/** Records that the server has persisted, sent and applied the Ready. */
export function advance(core: Core, outstanding: OutstandingReady): void {
  const { ready, term, lastIndex, lastTerm } = outstanding;
  if (outstanding.isLeader && core.role === "leader" && core.term === term) {
    const self = core.tracker.self;
    if (self?.acknowledge(lastIndex) === true) advanceCommit(core);
  }
  for (const vote of outstanding.selfVotes) step(core, vote);
  // If the term has changed since the Ready was taken, the end of the log may have been overwritten
  // and then changed back to the same index and term (an ABA problem). In that case, leave it to
  // the next Ready to mark the entries as stable.
  if (core.term === term) core.log.stableTo(lastTerm, lastIndex);
  const last = ready.committed.at(-1);
  if (last !== undefined) {
    core.log.applied = Math.max(core.log.applied, last.index);
    core.uncommittedBytes = Math.max(0, core.uncommittedBytes - payloadBytes(ready.committed));
    maybeLeaveJoint(core);
  }
}

/**
 * Returns the effects that the server can process while it is still writing the outstanding Ready
 * to disk: a leader's messages, forwarded requests, heartbeat responses, and committed entries up
 * to `durableIndex`. The leader sends appends here only if it has a new commit index to announce.
 * New entries alone are not a reason to send, because the followers are still writing the previous
 * batch.
 */
export function takeEarlyReady(
  core: Core,
  outstanding: OutstandingReady,
  durableIndex: number,
): EarlyReady | undefined {
  const isLeader = outstanding.isLeader && core.role === "leader" && core.term === outstanding.term;
  const messages = takeMessagesEarly(core, isLeader);
  const committed = takeCommittedEarly(core, durableIndex);
  const { readStates } = core;
  core.readStates = [];
  if (committed.length === 0 && readStates.length === 0 && messages.length === 0) return undefined;
  return { readStates, messages, committed };
}

function takeMessagesEarly(core: Core, isLeader: boolean): Message[] {
  if (core.isWriteOverdue) {
    // Keep only the newest heartbeat response, so that the queue does not grow during a long hang.
    // It confirms all earlier reads too.
    const newest = takeMessagesIf(core, isHeartbeatResponse).at(-1);
    if (newest !== undefined) core.messages.push(newest);
    return takeMessagesIf(core, isForClient);
  }
  if (!isLeader) return takeMessagesIf(core, canSendBeforeDurable);
  if (core.heartbeatPending) flushHeartbeat(core);
  if (core.appendsPending && hasAnyCommitToSend(core)) flushAppends(core);
  return takeMessagesIf(core, () => true);
}

function hasAnyCommitToSend(core: Core): boolean {
  for (const member of core.tracker.members) if (hasCommitToSend(core, member)) return true;
  return false;
}

/**
 * Reports whether a message can be sent before this member's state is durable. That holds for
 * forwarded requests and for heartbeat responses. A heartbeat response stays valid even if this
 * member crashes and forgets the term, because the votes that elected the leader are durable.
 */
function canSendBeforeDurable(message: Message): boolean {
  return isForClient(message) || isHeartbeatResponse(message);
}

function isHeartbeatResponse({ type }: Message): boolean {
  return type === MessageType.MsgHeartbeatResp;
}

/** Forwarded requests and their responses neither reset an election timer nor count as activity. */
function isForClient({ type }: Message): boolean {
  return (
    type === MessageType.MsgProp ||
    type === MessageType.MsgReadIndex ||
    type === MessageType.MsgReadIndexResp
  );
}

function takeMessagesIf(core: Core, matches: (message: Message) => boolean): Message[] {
  const { messages } = core;
  if (messages.length === 0 || !messages.some(matches)) return [];
  core.messages = messages.filter((message) => !matches(message));
  // The queued MsgProp may be about to be sent, so later proposals must not be added to it.
  core.forwardBatch = undefined;
  return messages.filter(matches);
}

/**
 * Takes committed entries for an EarlyReady. Stops before the first conf change, which is left to a
 * full Ready because the messages of that Ready depend on when the change is applied.
 */
function takeCommittedEarly(core: Core, durableIndex: number): Entry[] {
  const { log } = core;
  if (!log.hasCommittedToApply()) return [];
  const last = Math.min(log.commit, log.persisting, durableIndex);
  const entries = log.slice(log.applying + 1, last, core.options.maxSizePerMessageBytes);
  const change = entries.findIndex(({ type }) => type !== EntryType.Normal);
  if (change >= 0) entries.length = change;
  const index = entries.at(-1)?.index;
  if (index === undefined) return entries;
  log.applying = index;
  log.applied = Math.max(log.applied, index);
  core.uncommittedBytes = Math.max(0, core.uncommittedBytes - payloadBytes(entries));
  return entries;
}

function takeCommitted(core: Core): Entry[] {
  const log = core.log;
  if (!log.hasCommittedToApply()) return [];
  const limit = core.options.maxSizePerMessageBytes;
  const committed = log.slice(log.applying + 1, log.commit, limit);
  log.applying = committed.at(-1)!.index;
  return committed;
}

function canReleaseAck(core: Core): boolean {
  return core.withheldAck !== undefined && !core.hasApplyBacklog;
}

function takeMessages(core: Core): Message[] {
  if (canReleaseAck(core)) {
    core.sendWhenDurable(core.withheldAck!);
    core.withheldAck = undefined;
  }
  const messages = core.messages;
  if (core.messagesAfterAppend.length > 0) {
    pushAll(messages, core.messagesAfterAppend);
    core.messagesAfterAppend = [];
  }
  core.messages = [];
  core.forwardBatch = undefined;
  return messages;
}

function hardStateChanged({ hardState, term, vote, log }: Core): boolean {
  return hardState.term !== term || hardState.vote !== vote || hardState.commit !== log.commit;
}

function takeHardState(core: Core): HardState | undefined {
  if (!hardStateChanged(core)) return undefined;
  core.hardState = { term: core.term, vote: core.vote, commit: core.log.commit };
  return core.hardState;
}

function softStateChanged({ softState, lead, role }: Core): boolean {
  return softState.lead !== lead || softState.role !== role;
}

function takeSoftState(core: Core): SoftState | undefined {
  if (!softStateChanged(core)) return undefined;
  core.softState = { lead: core.lead, role: core.role };
  return core.softState;
}
