// Proposal admission. Only the leader appends. A follower batches the proposals of one Ready cycle
// into a single MsgProp and forwards it. A forwarded proposal can be lost silently, but it is never
// retried, because it may already have taken effect.
//
// Only one conf change may be pending at a time. As in etcd-io/raft, a rejected conf change is
// replaced by an empty entry, so its proposer gets no response and times out.

import {
  decodeConfChange,
  decodeConfChangeV2,
  type Message,
  MessageType,
} from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { asV2, isLeaveJoint } from "./confchange.ts";
import { type Core, messageTo } from "./core.ts";
import { payloadBytes } from "./log.ts";
import { type Entry, EntryType } from "./ready.ts";

/**
 * - "unavailable": there is no leader, or the leader is giving up its leadership.
 * - "dropped": the limit on uncommitted bytes has been reached.
 */
export type ProposeResult = "ok" | "dropped" | "unavailable";

/** Proposes an entry. The log takes ownership of `data`. */
export function propose(core: Core, type: EntryType, data: Uint8Array): ProposeResult {
  if (core.role !== "leader") {
    return forwardProposal(core, [{ term: 0, index: 0, type, data }]);
  }
  if (!leaderAcceptsProposals(core)) return "unavailable";
  if (!fitsUncommittedLimit(core, data.length)) return "dropped";
  appendProposal(core, type, data);
  return "ok";
}

/** Handles a forwarded proposal: all of its entries are accepted, or none. */
export function handleProposal(core: Core, message: Message): ProposeResult {
  if (core.role !== "leader") return forwardProposal(core, message.entries);
  const bytes = payloadBytes(message.entries);
  if (!leaderAcceptsProposals(core)) return "unavailable";
  if (!fitsUncommittedLimit(core, bytes)) return "dropped";
  for (const entry of message.entries) appendProposal(core, entry.type, entry.data);
  // The follower has a client waiting, so send it the commit index as soon as these entries commit.
  core.tracker.get(message.from)?.recordAwaitedCommit(core.log.last);
  return "ok";
}

function forwardProposal(core: Core, entries: Entry[]): ProposeResult {
  if (!canForward(core)) return "unavailable";
  const bytes = payloadBytes(entries);
  const batch = core.forwardBatch;
  const limit = core.options.maxSizePerMessageBytes;
  if (batch !== undefined && batch.message.to === core.lead && batch.bytes + bytes <= limit) {
    for (const entry of entries) batch.message.entries.push(entry);
    batch.bytes += bytes;
    return "ok";
  }
  const message = messageTo(core.lead, MessageType.MsgProp);
  // As in etcd-io/raft, forwarded proposals carry no term.
  message.from = core.id;
  message.entries = [...entries];
  core.messages.push(message);
  core.forwardBatch = { message, bytes };
  return "ok";
}

/** Reports whether this member can append or forward a proposal now. */
export function canPropose(core: Core): boolean {
  if (core.role === "leader") return leaderAcceptsProposals(core);
  return canForward(core);
}

/**
 * Reports whether the cluster appears able to commit: this member has heard from the leader within
 * an election timeout, or is the leader and has heard from a quorum. This check detects a failure
 * sooner than `core.lead` does, because clearing that field can take two election timeouts.
 */
export function hasActiveLeader(core: Core): boolean {
  if (core.role !== "leader") return canForward(core);
  return core.tracker.isQuorumActiveWithin(core.options.electionTicks);
}

/**
 * Reports whether this member is a follower that can forward proposals. A follower stops forwarding
 * after an election timeout without leader contact, because the proposals would probably be lost
 * silently.
 */
function canForward({ role, lead, electionElapsed, options }: Core): boolean {
  return role === "follower" && lead !== 0n && electionElapsed < options.electionTicks;
}

function leaderAcceptsProposals(core: Core): boolean {
  // A removed leader keeps replicating but must not append.
  return core.leadTransferee === 0n && core.tracker.self !== undefined;
}

/**
 * Reports whether `bytes` more of payload fit within the uncommitted size limit. Empty entries
 * always fit, and so does an entry of any size while there are no uncommitted bytes.
 */
function fitsUncommittedLimit(core: Core, bytes: number): boolean {
  const limit = core.options.maxUncommittedBytes;
  const uncommitted = core.uncommittedBytes;
  return limit === 0 || bytes === 0 || uncommitted === 0 || uncommitted + bytes <= limit;
}

function appendProposal(core: Core, type: EntryType, data: Uint8Array): void {
  if (type === EntryType.Normal) {
    appendAsLeader(core, type, data);
    return;
  }
  const rejection = confChangeRejection(core, type, data);
  if (rejection !== undefined) {
    core.logger.info(`${core.idHex} ignored a conf change: ${rejection}`);
    appendAsLeader(core, EntryType.Normal, EMPTY_BYTES);
    return;
  }
  appendAsLeader(core, type, data);
  core.pendingConfIndex = core.log.last;
}

function confChangeRejection(core: Core, type: EntryType, data: Uint8Array): string | undefined {
  const leaves = leavesJoint(type, data);
  if (leaves === undefined) return "it cannot be decoded";
  if (core.pendingConfIndex > core.log.applied) {
    return `the conf change at index ${core.pendingConfIndex} has not been applied yet`;
  }
  if (core.tracker.isJoint && !leaves) return "the joint configuration must be left first";
  if (!core.tracker.isJoint && leaves) return "the configuration is not joint";
  return undefined;
}

/** Reports whether a conf change leaves a joint configuration; undefined if it is undecodable. */
function leavesJoint(type: EntryType, data: Uint8Array): boolean | undefined {
  try {
    if (type === EntryType.ConfChange) {
      decodeConfChange(data);
      return false;
    }
    return type === EntryType.ConfChangeV2
      ? isLeaveJoint(asV2(decodeConfChangeV2(data)))
      : undefined;
  } catch {
    return undefined;
  }
}

/** Appends an entry in the leader's term, bypassing the admission checks. */
export function appendAsLeader(core: Core, type: EntryType, data: Uint8Array): void {
  const log = core.log;
  log.append({ term: core.term, index: log.last + 1, type, data });
  core.uncommittedBytes += data.length;
  core.appendsPending = true;
}
