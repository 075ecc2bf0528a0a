// New entries: which member takes them, and which ones it accepts. Only a leader appends; a
// follower forwards the proposals of one turn in one message. A forwarded proposal can be lost
// without notice, so no member repeats one that may already have taken effect.
//
// A conf change passes a gate, because only one may be under way. A refused change still takes its
// place in the log as an empty entry: its proposer gets no response and times out.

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

/** "not now": there is no leader, or it gives up its leadership. "dropped": its log is full. */
export type ProposeResult = "ok" | "dropped" | "not now";

/** Proposes an entry. `data` belongs to the log from here on. */
export function propose(core: Core, type: EntryType, data: Uint8Array): ProposeResult {
  if (core.role !== "leader") {
    return forwardProposal(core, [{ term: 0, index: 0, type, data }]);
  }
  if (!takesProposals(core)) return "not now";
  if (!hasRoomFor(core, data.length)) return "dropped";
  appendGated(core, type, data);
  return "ok";
}

/** Handles a forwarded proposal: all of its entries are accepted, or none. */
export function handleProposal(core: Core, message: Message): ProposeResult {
  if (core.role !== "leader") return forwardProposal(core, message.entries);
  const bytes = payloadBytes(message.entries);
  if (!takesProposals(core)) return "not now";
  if (!hasRoomFor(core, bytes)) return "dropped";
  for (const entry of message.entries) appendGated(core, entry.type, entry.data);
  core.tracker.get(message.from)?.awaitCommit(core.log.last);
  return "ok";
}

function forwardProposal(core: Core, entries: Entry[]): ProposeResult {
  if (!hasLeader(core)) return "not now";
  const bytes = payloadBytes(entries);
  const open = core.forwarding;
  const limit = core.options.maxSizePerMessageBytes;
  if (open !== undefined && open.message.to === core.lead && open.bytes + bytes <= limit) {
    for (const entry of entries) open.message.entries.push(entry);
    open.bytes += bytes;
    return "ok";
  }
  const message = messageTo(core.lead, MessageType.MsgProp);
  // Forwarded proposals carry no term: they make no statement about one.
  message.from = core.id;
  message.entries = [...entries];
  core.messages.push(message);
  core.forwarding = { message, bytes };
  return "ok";
}

/** Reports whether this member can append or forward a proposal now. */
export function canPropose(core: Core): boolean {
  if (core.role === "leader") return takesProposals(core);
  return hasLeader(core);
}

/**
 * Reports whether this member seems to have a leader that can commit: it has heard from it within
 * an election timeout, or leads itself and hears from a quorum. Members take up to twice as long
 * until they give their leader up.
 */
export function hearsLeader(core: Core): boolean {
  if (core.role !== "leader") return hasLeader(core);
  return core.tracker.hearsQuorum(core.options.electionTicks);
}

/**
 * Reports whether a follower can forward proposals. A leader that it has not heard for an election
 * timeout gets none: they would be lost without notice.
 */
function hasLeader({ role, lead, electionElapsed, options }: Core): boolean {
  return role === "follower" && lead !== 0n && electionElapsed < options.electionTicks;
}

function takesProposals(core: Core): boolean {
  // A leader that was removed goes on replicating but must not append.
  return core.leadTransferee === 0n && core.tracker.self !== undefined;
}

/**
 * Reports whether the log takes `bytes` more of unapplied payload. It always takes entries without
 * payload, and any entry when none are waiting.
 */
function hasRoomFor(core: Core, bytes: number): boolean {
  const limit = core.options.uncommittedBytesMax;
  const waiting = core.uncommittedBytes;
  return limit === 0 || bytes === 0 || waiting === 0 || waiting + bytes <= limit;
}

function appendGated(core: Core, type: EntryType, data: Uint8Array): void {
  if (type === EntryType.Normal) {
    appendOwn(core, type, data);
    return;
  }
  const refusal = refusalOf(core, type, data);
  if (refusal !== undefined) {
    core.logger.info(`${core.idHex} ignores a conf change: ${refusal}`);
    appendOwn(core, EntryType.Normal, EMPTY_BYTES);
    return;
  }
  appendOwn(core, type, data);
  core.pendingConfIndex = core.log.last;
}

function refusalOf(core: Core, type: EntryType, data: Uint8Array): string | undefined {
  const leaves = leavesJoint(type, data);
  if (leaves === undefined) return "it cannot be decoded";
  if (core.pendingConfIndex > core.log.applied) {
    return `one at index ${core.pendingConfIndex} is not applied yet`;
  }
  if (core.tracker.isJoint && !leaves) return "the joint configuration must be left first";
  if (!core.tracker.isJoint && leaves) return "the configuration is not joint";
  return undefined;
}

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

/** Appends the next entry of the leader's term. */
export function appendOwn(core: Core, type: EntryType, data: Uint8Array): void {
  const log = core.log;
  log.append({ term: core.term, index: log.last + 1, type, data });
  core.uncommittedBytes += data.length;
  core.appendsPending = true;
}
