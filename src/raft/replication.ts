// Log replication on the leader.
//
// Appends are batched. New entries and commit index changes only set `appendsPending`, and the
// messages are built when the next Ready is taken, so the proposals of one Ready cycle share a
// message per follower. (etcd-io/raft builds a message per proposal.) The follower's Progress
// determines which entries are sent and how many messages may be in flight.
//
// Commit index updates are piggybacked on appends that carry entries. Sending one in an empty
// append would cost the follower one Ready cycle, and the response would cost the leader another.
// While the server expects more entries (`defersCommitUpdates`), a follower therefore receives the
// commit index together with those entries, unless one of that follower's clients is waiting for
// the commit. The server bounds the delay by calling `flushCommitUpdates`.

import { assert } from "../base/assert.ts";
import { MessageType } from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { type Core, messageTo } from "./core.ts";
import { payloadBytes, UNKNOWN_TERM } from "./log.ts";
import type { Progress } from "./progress.ts";
import { resumeDeferredReads } from "./reads.ts";

/**
 * The number of election timeouts without a response (30 s by default) after which a member is
 * presumed dead and no longer holds back log compaction.
 */
const MAX_SILENT_ELECTION_TIMEOUTS = 30;

/**
 * Sends pending entries and commit index updates to all followers. Called when a Ready is taken.
 */
export function flushAppends(core: Core): void {
  core.appendsPending = false;
  for (const member of core.tracker.members) {
    if (member === core.tracker.self) continue;
    let sendIfEmpty = hasCommitToSend(core, member);
    // Keep sending until the entries run out or the limit on in-flight messages is reached.
    while (sendAppend(core, member, sendIfEmpty)) sendIfEmpty = false;
  }
}

/** Reports whether the member should be sent the commit index even if there are no new entries. */
export function hasCommitToSend(core: Core, member: Progress): boolean {
  const { commit } = core.log;
  if (member === core.tracker.self || !member.canBumpCommit(commit)) return false;
  if (!core.defersCommitUpdates || member.isAwaitingCommit) return true;
  // Never defer the commit of a conf change, because this append could be the last message that a
  // removed member receives.
  return core.pendingConfIndex > member.sentCommit && core.pendingConfIndex <= commit;
}

/** Reports whether some member has not been sent the commit index. */
export function hasUnsentCommit(core: Core): boolean {
  const { commit } = core.log;
  for (const member of core.tracker.members) {
    if (member !== core.tracker.self && member.canBumpCommit(commit)) return true;
  }
  return false;
}

/**
 * Returns the highest index to which the leader can compact its log without forcing another
 * snapshot on a member that is catching up from one, or Infinity if there is no such member.
 * Ignores unresponsive members, and members that already need another snapshot because their next
 * entry has been compacted.
 */
export function maxCompactIndex(core: Core): number {
  let lowest = Number.POSITIVE_INFINITY;
  for (const member of core.tracker.members) {
    // There is one quorum check per election timeout.
    if (
      !member.isCatchingUpFromSnapshot ||
      member.missedQuorumChecks > MAX_SILENT_ELECTION_TIMEOUTS
    )
      continue;
    const { state, pendingSnapshot, match, next } = member;
    // The member will next need the entries after this index.
    const lastIndex = state === "snapshot" ? pendingSnapshot : state === "probe" ? next - 1 : match;
    // `log.offset` is the index of the last compacted entry.
    if (lastIndex >= core.log.offset && lastIndex < lowest) lowest = lastIndex;
  }
  return lowest;
}

/**
 * Sends at most one message, which may be empty only if `sendIfEmpty` is true. Returns true if a
 * message was sent.
 */
export function sendAppend(core: Core, member: Progress, sendIfEmpty: boolean): boolean {
  if (member.isPaused()) return false;
  const log = core.log;
  const previousTerm = log.term(member.next - 1);
  if (previousTerm === UNKNOWN_TERM) return sendSnapshot(core, member);
  const isFull = member.state === "replicate" && member.inflights.isFull();
  const limit = core.options.maxSizePerMessageBytes;
  const entries = isFull ? [] : log.slice(member.next, log.last, limit);
  if (entries.length === 0 && !sendIfEmpty) return false;
  const message = messageTo(member.id, MessageType.MsgApp);
  message.index = member.next - 1;
  message.logTerm = previousTerm;
  message.entries = entries;
  message.commit = log.commit;
  core.send(message);
  member.recordSent(entries.length, payloadBytes(entries), log.commit);
  return true;
}

/** Sends a MsgSnap because the entries that the member needs were compacted. */
function sendSnapshot(core: Core, member: Progress): boolean {
  // A snapshot for an unresponsive member would be lost, and would block appends until it times
  // out.
  if (!member.recentActive) return false;
  const metadata = core.log.snapshot;
  assert(metadata.index > 0, "follower needs a snapshot, but there is none: member", member.id);
  member.becomeSnapshot(metadata.index);
  const message = messageTo(member.id, MessageType.MsgSnap);
  message.snapshot = { data: EMPTY_BYTES, metadata };
  core.send(message);
  core.logger.debug(`${core.idHex} sends snapshot ${metadata.index} to ${member.id.toString(16)}`);
  return true;
}

// The commit rule: an entry is committed when it is stored on a quorum and is from the leader's
// current term. Entries from earlier terms are committed only indirectly. Counting their replicas
// is unsafe, because a candidate without them could still win an election (Raft paper, figure 8).

/**
 * Advances the leader's commit index. Call it when a member has acknowledged more entries or the
 * configuration has changed.
 */
export function advanceCommit(core: Core): void {
  const index = core.tracker.committed();
  if (index <= core.log.commit || !core.log.matches(index, core.term)) return;
  assert(core.role === "leader", "only a leader counts replicas, not a", core.role);
  // Counting replicas is not safe for entries of earlier terms (Raft paper, section 5.4.2).
  const term = core.log.term(index);
  assert(term === core.term, "committing an entry of another term (entry, own)", term, core.term);
  core.log.commitTo(index);
  resumeDeferredReads(core);
  core.appendsPending = true;
}
