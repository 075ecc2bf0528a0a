// Log replication on the leader.
//
// Appends are batched. New entries and commit index changes only set `appendsPending`, and the
// messages are built when the next Ready is taken, so the proposals of one Ready cycle share a
// message per follower. (etcd-io/raft builds a message per proposal.) The follower's Progress
// determines which entries are sent and how many messages may be in flight.
//
// Commit index updates are piggybacked on appends that carry entries. Sending one in an empty
// append would cost the leader a socket write, and the follower a wakeup and a Ready cycle.
// While the server expects more entries (`defersCommitUpdates`), a follower therefore receives the
// commit index together with those entries, unless one of that follower's clients is waiting for
// the commit. The server bounds the delay by calling `flushCommitUpdates`.

import { assert } from "../base/assert.ts";
import { MessageType } from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { type Core, messageTo } from "./core.ts";
import { payloadBytes } from "./log.ts";
import type { Progress } from "./progress.ts";
import { resumeDeferredReads } from "./reads.ts";
import type { Entry } from "./ready.ts";
import { UNKNOWN_TERM } from "./term-history.ts";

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
 * Sends at most one message, which may be empty only if `sendIfEmpty` is true. Returns true if a
 * message was sent.
 */
export function sendAppend(core: Core, member: Progress, sendIfEmpty: boolean): boolean {
  if (member.isPaused()) return false;
  const log = core.log;
  if (member.next <= log.offset) {
    // Do not search the disk on behalf of a member that may be down.
    if (!member.recentActive && member.state === "probe") return false;
    if (core.compactedLog?.covers(member) !== true) return sendSnapshot(core, member);
  }
  const previousTerm = log.pastTerm(member.next - 1);
  // The server is still looking for the term. The next heartbeat response causes another attempt.
  if (previousTerm === UNKNOWN_TERM) return false;
  const entries = nextEntries(core, member);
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

function nextEntries(core: Core, member: Progress): Entry[] {
  const { log, options, compactedLog } = core;
  if (member.state === "replicate" && member.inflights.isFull()) return [];
  if (member.next > log.offset)
    return log.slice(member.next, log.last, options.maxSizePerMessageBytes);
  // Probe with empty appends, so that nothing is read from the disk until the logs match.
  if (member.state === "probe") return [];
  const entries = compactedLog!.take(member);
  const first = entries[0]?.index ?? member.next;
  assert(first === member.next, "wrong compacted entries (first, next)", first, member.next);
  return entries;
}

/** Sends a MsgSnap because the entries that the member needs are no longer available. */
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
