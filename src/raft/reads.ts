// Linearizable reads with ReadIndex (Raft dissertation, §6.4). Before the leader returns its commit
// index, it must confirm that it is still the leader: a quorum has to acknowledge a heartbeat that
// was sent after the request arrived.
//
// The leader gives each request a sequence number, called its position. Each heartbeat carries the
// position of the newest waiting request (8 bytes, little-endian), and followers echo it. When a
// quorum has echoed a position, all requests up to that position are confirmed. One round of
// heartbeats is in flight at a time, and requests that arrive meanwhile are batched into the next
// round. Periodic heartbeats retransmit a lost round. A leader that steps down drops its requests
// silently, and the requesters retry.
//
// As an optimization, a follower's request counts as that follower's acknowledgment. When the
// follower sent the request at time t, neither the follower nor the leader had voted in a later
// term. If the two form a quorum (two of three voters), no leader of a later term existed before t.
// This leader's commit index then covers everything committed before t, and no heartbeat is needed.
// The follower's request does not confirm the leader's own reads, which may have started after t.
// Nor does it count before the follower has acknowledged an entry in this term, because a follower
// that has lost its disk may have forgotten a later vote.

import { type Message, MessageType } from "../wire/generated/messages/raft.ts";
import { type Core, messageTo, type ReadRequest } from "./core.ts";
import { type Entry, EntryType } from "./ready.ts";

/**
 * Maximum number of waiting requests. Each member has one request in flight and retries twice a
 * second, so the limit is reached only without a quorum. Further requests are dropped silently.
 */
const MAX_WAITING_READS = 4096;

/** Size of a position in the context of a heartbeat. */
const POSITION_BYTES = 8;

/** Handles a read request on the leader. `from` is 0n or this member's ID for a local request. */
export function requestRead(core: Core, from: bigint, context: Uint8Array): void {
  const request: ReadRequest = { from, context, index: core.log.commit };
  if (hasCommittedInTerm(core)) {
    confirmOrEnqueue(core, request);
  } else if (core.deferredReads.length < MAX_WAITING_READS) {
    // Until it commits an entry in its own term, a leader's commit index may be stale. That
    // includes a single voter after a restart, because the commit index is not synced to disk.
    core.deferredReads.push(request);
  }
}

/** Reports whether this member is the leader and only voter, and its commit index is current. */
export function isOnlyVoterAndLeader(core: Core): boolean {
  if (core.role !== "leader" || !core.tracker.isSingleton || !hasCommittedInTerm(core)) {
    return false;
  }
  // The only voter (`incoming[0]`) may be another member, if this leader was removed from the
  // cluster. That voter might have become the leader, so this member must confirm reads with it.
  return core.tracker.incoming[0] === core.tracker.self;
}

function confirmOrEnqueue(core: Core, request: ReadRequest): void {
  // No heartbeat is needed if the leader and the requester form a quorum (see the top of the file).
  // A single voter is a quorum by itself.
  const hasAcknowledged = (core.tracker.get(request.from)?.match ?? 0) > 0;
  if (core.tracker.isPairQuorum(core.id, hasAcknowledged ? request.from : 0n))
    respond(core, request);
  else enqueue(core, request);
}

/** Resumes the requests that were waiting for the leader's first commit in its term. */
export function resumeDeferredReads(core: Core): void {
  if (core.deferredReads.length === 0 || !hasCommittedInTerm(core)) return;
  const requests = core.deferredReads;
  core.deferredReads = [];
  for (const request of requests) {
    request.index = core.log.commit;
    confirmOrEnqueue(core, request);
  }
}

function enqueue(core: Core, request: ReadRequest): void {
  const reads = core.reads;
  if (reads.waiting.length >= MAX_WAITING_READS) return;
  reads.waiting.push(request);
  reads.acknowledged.set(core.id, newestPosition(core));
  startRound(core);
}

/** Starts a heartbeat round if requests are waiting and no round is in flight. */
function startRound(core: Core): void {
  const { waiting, sentPosition, confirmedPosition } = core.reads;
  if (waiting.length > 0 && sentPosition <= confirmedPosition) core.heartbeatPending = true;
}

/** Counts a member's response to a heartbeat that carried `context`. */
export function recordHeartbeatAck(core: Core, from: bigint, context: Uint8Array): void {
  const position = decodePosition(context);
  // This leader never sent that position, so the response confirms nothing.
  if (position <= 0 || position > newestPosition(core)) return;
  const reads = core.reads;
  if (position <= (reads.acknowledged.get(from) ?? 0)) return;
  reads.acknowledged.set(from, position);
  const count = core.tracker.quorumPosition(reads.acknowledged) - reads.confirmedPosition;
  if (count <= 0) return;
  const confirmed = reads.waiting.splice(0, count);
  reads.confirmedPosition += confirmed.length;
  for (const request of confirmed) respond(core, request);
  startRound(core);
}

function respond(core: Core, request: ReadRequest): void {
  const { from, context, index } = request;
  if (from === 0n || from === core.id) {
    core.readStates.push({ index, context });
    return;
  }
  // The read blocks until the follower has applied this index, so send the commit index without
  // delay.
  const requester = core.tracker.get(from);
  if (requester !== undefined && index > requester.sentCommit) {
    requester.recordAwaitedCommit(index);
    core.appendsPending = true;
  }
  const message = messageTo(from, MessageType.MsgReadIndexResp);
  message.index = index;
  message.entries = [contextEntry(context)];
  core.send(message);
}

/**
 * Wraps the context that identifies a read request. MsgReadIndex and MsgReadIndexResp carry it as
 * the data of their only entry.
 */
export function contextEntry(context: Uint8Array): Entry {
  return { term: 0, index: 0, type: EntryType.Normal, data: context };
}

function hasCommittedInTerm(core: Core): boolean {
  return core.log.matches(core.log.commit, core.term);
}

/**
 * Sends a heartbeat to all members, including learners. Called when a Ready is taken, so that
 * concurrent reads share one heartbeat.
 */
export function flushHeartbeat(core: Core): void {
  core.heartbeatPending = false;
  core.reads.sentPosition = newestPosition(core);
  const context =
    core.reads.waiting.length > 0 ? encodePosition(core.reads.sentPosition) : undefined;
  for (const member of core.tracker.members) {
    if (member === core.tracker.self) continue;
    const message: Message = messageTo(member.id, MessageType.MsgHeartbeat);
    // Cap the commit index at the match index, because etcd followers panic on a commit index
    // beyond their log.
    message.commit = Math.min(member.match, core.log.commit);
    if (context !== undefined) message.context = context;
    core.send(message);
  }
}

function newestPosition(core: Core): number {
  return core.reads.confirmedPosition + core.reads.waiting.length;
}

function encodePosition(position: number): Uint8Array {
  const bytes = new Uint8Array(POSITION_BYTES);
  let rest = position;
  for (let i = 0; i < POSITION_BYTES; i++) {
    bytes[i] = rest % 256;
    rest = Math.floor(rest / 256);
  }
  return bytes;
}

/** Returns 0 for a context that is not a position. */
function decodePosition(context: Uint8Array): number {
  if (context.length !== POSITION_BYTES) return 0;
  let position = 0;
  for (let i = POSITION_BYTES - 1; i >= 0; i--) position = position * 256 + context[i]!;
  return position;
}
