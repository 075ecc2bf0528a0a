// Message handling. `step` first compares terms, which may change this member's role, and then
// dispatches on the role. Messages that do not apply to the current role are ignored, because they
// are stale, duplicated or misdirected.

import { assert } from "../base/assert.ts";
import { type Message, MessageType, type Snapshot } from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { configurationOf } from "./confchange.ts";
import { type Core, messageTo, newReadQueue } from "./core.ts";
import { switchConfiguration } from "./membership.ts";
import type { Progress } from "./progress.ts";
import { appendAsLeader, handleProposal } from "./proposals.ts";
import { recordHeartbeatAck, requestRead } from "./reads.ts";
import { type ConfState, EntryType } from "./ready.ts";
import { advanceCommit, sendAppend } from "./replication.ts";
import { UNKNOWN_TERM } from "./term-history.ts";

export function step(core: Core, message: Message): void {
  if (!Number.isSafeInteger(message.term) || !Number.isSafeInteger(message.index)) return;
  if (message.term === 0 && !mayLackTerm(message.type)) return;
  if (message.term !== 0 && !checkTerm(core, message)) return;
  switch (message.type) {
    case MessageType.MsgVote:
    case MessageType.MsgPreVote:
      handleVoteRequest(core, message);
      return;
    case MessageType.MsgProp:
      handleProposal(core, message);
      return;
    default:
      if (core.role === "leader") stepLeader(core, message);
      else if (core.role === "follower") stepFollower(core, message);
      else stepCandidate(core, message);
  }
}

/** Reports whether this message type may have term 0, as forwarded requests do. */
function mayLackTerm(type: MessageType): boolean {
  return (
    type === MessageType.MsgProp ||
    type === MessageType.MsgReadIndex ||
    type === MessageType.MsgTransferLeader ||
    type === MessageType.MsgForgetLeader
  );
}

/** Compares the terms. Returns false if the message needs no further handling. */
function checkTerm(core: Core, message: Message): boolean {
  if (message.term > core.term) return handleHigherTerm(core, message);
  if (message.term === core.term) return true;
  const { checkQuorum, preVote } = core.options;
  const { type } = message;
  if (type === MessageType.MsgPreVote) {
    respondToStaleTerm(core, message, MessageType.MsgPreVoteResp, /* reject */ true);
  } else if (
    (checkQuorum || preVote) &&
    (type === MessageType.MsgApp || type === MessageType.MsgHeartbeat)
  ) {
    // Notify the stale leader of the new term. It would not learn the term from our vote requests,
    // because members with an active leader, including the leader itself, ignore them.
    respondToStaleTerm(core, message, MessageType.MsgAppResp, /* reject */ false);
  }
  return false;
}

function handleHigherTerm(core: Core, message: Message): boolean {
  const { type } = message;
  const isVote = type === MessageType.MsgVote;
  const isPreVote = type === MessageType.MsgPreVote;
  // The election timer is paused while a write is overdue, so the leader's lease does not expire. A
  // message from the leader with a higher term is then the only sign that it has stepped down.
  if (core.isWriteOverdue && message.from === core.lead) core.lead = 0n;
  if ((isVote || isPreVote) && isInLease(core) && !isTransfer(message)) {
    core.logger.info(
      `${core.idHex} ignored ${isVote ? "MsgVote" : "MsgPreVote"} from ` +
        `${message.from.toString(16)} at term ${core.term}: lease is not expired`,
    );
    return false;
  }
  // Pre-votes never change the term.
  if (isPreVote || (type === MessageType.MsgPreVoteResp && !message.reject)) return true;
  const isFromLeader =
    type === MessageType.MsgApp ||
    type === MessageType.MsgHeartbeat ||
    type === MessageType.MsgSnap;
  // A response from a member that has already voted can overtake the transferee's vote request.
  const isOwnTransfer = core.leadTransferee !== 0n && message.term === core.term + 1;
  becomeFollower(core, message.term, isFromLeader ? message.from : 0n);
  if (isOwnTransfer || (isVote && isTransfer(message))) core.transferTerm = core.term;
  return true;
}

/**
 * Reports whether the leader lease is in effect: this member is the leader or has heard from it
 * within an election timeout. Vote requests are ignored during the lease.
 */
function isInLease(core: Core): boolean {
  const { checkQuorum, electionTicks } = core.options;
  return checkQuorum && core.lead !== 0n && core.electionElapsed < electionTicks;
}

function isTransfer({ context }: Message): boolean {
  if (context.length !== CAMPAIGN_TRANSFER.length) return false;
  return CAMPAIGN_TRANSFER.every((byte, i) => context[i] === byte);
}

function respondToStaleTerm(
  core: Core,
  message: Message,
  type: MessageType,
  reject: boolean,
): void {
  const response = messageTo(message.from, type);
  response.term = core.term;
  response.reject = reject;
  core.sendWhenDurable(response);
}

function stepLeader(core: Core, message: Message): void {
  const { type } = message;
  if (type === MessageType.MsgReadIndex) {
    const context = message.entries[0]?.data;
    if (context !== undefined) requestRead(core, message.from, context);
    return;
  }
  if (type === MessageType.MsgTransferLeader) {
    // A leader that has resigned keeps the successor that it gave to `resign`.
    if (!core.mustNotLead) transferLeadership(core, message.from);
    return;
  }
  const member = core.tracker.get(message.from);
  if (member === undefined) return;
  if (type === MessageType.MsgAppResp) handleAppendResponse(core, member, message);
  else if (type === MessageType.MsgHeartbeatResp) handleHeartbeatResponse(core, member, message);
}

function stepCandidate(core: Core, message: Message): void {
  const isPreCandidate = core.role === "pre-candidate";
  switch (message.type) {
    case MessageType.MsgApp:
    case MessageType.MsgHeartbeat:
    case MessageType.MsgSnap:
      // Another candidate has won this term.
      becomeFollower(core, message.term, message.from);
      stepFollower(core, message);
      return;
    case MessageType.MsgVoteResp:
      if (!isPreCandidate) countVote(core, message);
      return;
    case MessageType.MsgPreVoteResp:
      if (isPreCandidate) countVote(core, message);
      return;
    default:
      // This role ignores all other messages.
      return;
  }
}

function stepFollower(core: Core, message: Message): void {
  switch (message.type) {
    case MessageType.MsgApp:
      recordLeaderContact(core, message.from);
      handleAppend(core, message);
      return;
    case MessageType.MsgHeartbeat:
      recordLeaderContact(core, message.from);
      handleHeartbeat(core, message);
      return;
    case MessageType.MsgSnap:
      recordLeaderContact(core, message.from);
      handleSnapshot(core, message);
      return;
    case MessageType.MsgReadIndex:
    case MessageType.MsgTransferLeader:
      forward(core, message);
      return;
    case MessageType.MsgReadIndexResp:
      if (message.entries.length === 1) {
        core.readStates.push({ index: message.index, context: message.entries[0]!.data });
      }
      return;
    case MessageType.MsgTimeoutNow:
      // Skip the pre-vote, because the leader has verified that this member's log is up to date.
      startCampaign(core, "transfer");
      return;
    case MessageType.MsgForgetLeader:
      core.lead = 0n;
      return;
    default:
      // This role ignores all other messages.
      return;
  }
}

function recordLeaderContact(core: Core, from: bigint): void {
  core.electionElapsed = 0;
  core.lead = from;
}

/**
 * Forwards a message to the leader, or drops it if there is none. Preserves `from`, which
 * identifies the requester or the leadership transferee.
 */
export function forward(core: Core, message: Message): void {
  if (core.lead === 0n) return;
  const copy = messageTo(core.lead, message.type);
  copy.from = message.from === 0n ? core.id : message.from;
  copy.entries = message.entries;
  // MsgReadIndex must not have a term. An etcd follower would panic when forwarding it.
  copy.term = message.type === MessageType.MsgTransferLeader ? core.term : 0;
  core.messages.push(copy);
}

// Elections.
//
// With PreVote (Raft dissertation, §9.6), a campaign starts with a poll that changes no state on
// the voters, so a member that rejoins after a partition does not disrupt a healthy leader. With
// CheckQuorum, a member that has an active leader ignores vote requests.
//
// A vote must be durable before it is sent, which on a slow disk can take longer than the election
// timeout. So a candidate that has received no rejections resends its requests in the same term.
// Starting a new term would make every voter write a new vote to disk.

type Campaign = "pre-election" | "election" | "transfer";

/**
 * The `context` of vote requests during a leadership transfer. Voters consider such requests even
 * while the leader lease is in effect.
 */
const CAMPAIGN_TRANSFER: Uint8Array = new TextEncoder().encode("CampaignTransfer");

/**
 * How many times a candidate resends its vote requests in the same term. It must eventually start a
 * new term, because members that are already in a later term ignore requests for this term.
 */
const MAX_VOTE_RETRIES = 3;

export function tickElection(core: Core): void {
  core.electionElapsed++;
  if (core.electionElapsed < core.randomizedElectionTicks || !isPromotable(core)) return;
  core.electionElapsed = 0;
  if (
    core.role === "candidate" &&
    !core.tracker.hasRejection &&
    core.voteRetries < MAX_VOTE_RETRIES
  ) {
    core.voteRetries++;
    requestVotes(core, /* isPreVote */ false, EMPTY_BYTES);
  } else startCampaign(core, core.options.preVote ? "pre-election" : "election");
}

/**
 * Implements fast failover. If the leader has exited (connecting to it fails with ECONNREFUSED) or
 * was removed, its lease is void and followers need not wait for the election timeout. Voters
 * campaign one after another, in the order of their `rank`, to avoid a split vote. The voter with
 * rank 0 waits too, to let the others detect the failure. The waits scale with the election
 * timeout, which is also the time that an operator allows for the network. Any message from the
 * leader cancels the campaign, and PreVote makes a false positive harmless.
 */
export function handleLeaderGone(core: Core, rank: number): void {
  const { electionTicks, preVote } = core.options;
  if (!preVote || core.electionElapsed >= electionTicks || !isPromotable(core)) return;
  // Expire the lease. Then campaign after 1, 3, 5, … tenths of the timeout, depending on the rank.
  const waitTicks = (1 + 2 * rank) * Math.ceil(electionTicks / 10);
  core.electionElapsed = electionTicks;
  core.randomizedElectionTicks = electionTicks + Math.min(waitTicks, electionTicks - 1);
  core.logger.info(
    `${core.idHex} stopped following ${core.lead.toString(16)} at term ${core.term}: it has exited or was removed`,
  );
}

/** Starts a campaign, unless this member is ineligible or has an unapplied conf change. */
export function startCampaign(core: Core, campaign: Campaign): void {
  if (core.role === "leader") return;
  if (!isPromotable(core)) {
    core.logger.warn(`${core.idHex} is unpromotable and can not campaign`);
  } else if (hasUnappliedConfChange(core)) {
    core.logger.warn(
      `${core.idHex} cannot campaign at term ${core.term} since there are still pending configuration changes to apply`,
    );
  } else {
    core.logger.info(`${core.idHex} is starting a new election at term ${core.term}`);
    runCampaign(core, campaign);
  }
}

function isPromotable(core: Core): boolean {
  const self = core.tracker.self;
  if (core.mustNotLead || !core.mayCampaign) return false;
  return self !== undefined && !self.isLearner && core.log.pendingSnapshot === undefined;
}

/**
 * Reports whether a committed conf change is still unapplied, in which case a campaign would count
 * votes against a stale configuration.
 */
function hasUnappliedConfChange(core: Core): boolean {
  const log = core.log;
  for (let index = Math.max(log.applied + 1, log.first); index <= log.commit; index++) {
    if (log.entry(index).type !== EntryType.Normal) return true;
  }
  return false;
}

function runCampaign(core: Core, campaign: Campaign): void {
  const isPreVote = campaign === "pre-election";
  if (isPreVote) becomePreCandidate(core);
  else becomeCandidate(core);
  if (campaign === "transfer") core.transferTerm = core.term;
  core.voteRetries = 0;
  voteForSelf(core, isPreVote ? core.term + 1 : core.term, isPreVote);
  requestVotes(core, isPreVote, campaign === "transfer" ? CAMPAIGN_TRANSFER : EMPTY_BYTES);
}

function requestVotes(core: Core, isPreVote: boolean, context: Uint8Array): void {
  for (const voter of core.tracker.voters()) {
    if (voter.id === core.id) continue;
    const type = isPreVote ? MessageType.MsgPreVote : MessageType.MsgVote;
    const message = messageTo(voter.id, type);
    message.from = core.id;
    message.term = isPreVote ? core.term + 1 : core.term;
    message.index = core.log.last;
    message.logTerm = core.log.lastTerm;
    message.context = context;
    core.messages.push(message);
  }
}

/** Records the member's own vote. Like every other vote it counts only once it is durable. */
function voteForSelf(core: Core, term: number, isPreVote: boolean): void {
  const type = isPreVote ? MessageType.MsgPreVoteResp : MessageType.MsgVoteResp;
  const message = messageTo(core.id, type);
  message.from = core.id;
  message.term = term;
  core.selfVotes.push(message);
}

/** Responds to a vote or pre-vote request. The caller has already compared terms. */
function handleVoteRequest(core: Core, request: Message): void {
  const isPreVote = request.type === MessageType.MsgPreVote;
  const canVote =
    core.vote === request.from ||
    (core.vote === 0n && core.lead === 0n) ||
    (isPreVote && request.term > core.term);
  const isGranted = canVote && core.log.isUpToDate(request.logTerm, request.index);
  logVote(core, request, isGranted);
  const type = isPreVote ? MessageType.MsgPreVoteResp : MessageType.MsgVoteResp;
  const message = messageTo(request.from, type);
  // A granted pre-vote echoes the requested term. If it carried our own, lower term, the candidate
  // would drop it as stale.
  message.term = isGranted ? request.term : core.term;
  message.reject = !isGranted;
  core.sendWhenDurable(message);
  if (isGranted && !isPreVote) {
    core.electionElapsed = 0;
    core.vote = request.from;
  }
}

function logVote(core: Core, request: Message, isGranted: boolean): void {
  const kind = request.type === MessageType.MsgPreVote ? "MsgPreVote" : "MsgVote";
  const localState = `[logterm: ${core.log.lastTerm}, index: ${core.log.last}, vote: ${core.vote.toString(16)}]`;
  const candidate = `${request.from.toString(16)} [logterm: ${request.logTerm}, index: ${request.index}]`;
  const outcome = isGranted ? "cast" : "rejected";
  core.logger.info(
    `${core.idHex} ${localState} ${outcome} ${kind} for ${candidate} at term ${core.term}`,
  );
}

/** Counts a vote or pre-vote. The caller has checked that it belongs to the current campaign. */
function countVote(core: Core, response: Message): void {
  core.tracker.recordVote(response.from, !response.reject);
  const result = core.tracker.voteResult();
  if (result === "lost") {
    becomeFollower(core, core.term, 0n);
  } else if (result === "won" && core.role === "pre-candidate") {
    runCampaign(core, "election");
  } else if (result === "won") {
    becomeLeader(core);
  }
}

// Role transitions:
//
//                       times out                     would win
//   ┌──────────┐  ───────────────────►  ┌───────────────┐  ───────►  ┌───────────┐
//   │ follower │                        │ pre-candidate │            │ candidate │──┐ times out:
//   └──────────┘  ◄───────────────────  └───────────────┘            └───────────┘◄─┘ tries again
//     ▲      ▲           (*)                                           │       │
//     │      └─────────────────────────────────────────────────────────┘       │ wins
//     │                                                                        ▼
//     │            higher term, or quorum check failed                   ┌────────┐
//     └───────────────────────────────────────────────────────────────────│ leader │
//                                                                         └────────┘
// (*) Back to follower: vote lost, leader found, or higher term seen.
//
// A pre-candidate keeps its term, vote and timers. A follower becomes a candidate directly if
// PreVote is disabled or if it is the target of a leadership transfer.

export function becomeFollower(core: Core, term: number, lead: bigint): void {
  reset(core, term);
  core.role = "follower";
  core.lead = lead;
  core.logger.info(`${core.idHex} became follower at term ${term}`);
}

function becomePreCandidate(core: Core): void {
  assert(core.role !== "leader", "leader starts a campaign in term", core.term);
  core.tracker.resetVotes();
  core.role = "pre-candidate";
  core.lead = 0n;
  core.logger.info(`${core.idHex} became pre-candidate at term ${core.term}`);
}

function becomeCandidate(core: Core): void {
  assert(core.role !== "leader", "leader starts a campaign in term", core.term);
  reset(core, core.term + 1);
  core.role = "candidate";
  core.vote = core.id;
  core.logger.info(`${core.idHex} became candidate at term ${core.term}`);
}

function becomeLeader(core: Core): void {
  assert(core.role === "candidate", "election won by a non-candidate", core.role);
  reset(core, core.term);
  core.role = "leader";
  core.lead = core.id;
  const self = core.tracker.self;
  assert(self !== undefined, "election won by a member outside the configuration", core.id);
  self.becomeReplicate();
  self.recentActive = true;
  // Conservatively assume that any existing entry may be a conf change, instead of scanning the
  // log.
  core.pendingConfIndex = core.log.last;
  appendAsLeader(core, EntryType.Normal, EMPTY_BYTES);
  core.logger.info(`${core.idHex} became leader at term ${core.term}`);
}

/** Resets all per-term and per-role state. */
function reset(core: Core, term: number): void {
  if (core.term !== term) {
    core.term = term;
    core.vote = 0n;
  }
  core.lead = 0n;
  core.leadTransferee = 0n;
  core.electionElapsed = 0;
  core.heartbeatElapsed = 0;
  const { electionTicks, randomBelow } = core.options;
  core.randomizedElectionTicks = electionTicks + randomBelow(electionTicks);
  core.tracker.resetVotes();
  for (const member of core.tracker.members) {
    member.reset(
      /* next */ core.log.last + 1,
      /* match */ member === core.tracker.self ? core.log.last : 0,
    );
  }
  core.pendingConfIndex = 0;
  core.uncommittedBytes = 0;
  core.reads = newReadQueue();
  core.acknowledgedIndex = 0;
  core.withheldAck = undefined;
  core.appendsPending = false;
  core.heartbeatPending = false;
}

// Leader ticks and response handling. Messages may be lost, duplicated or reordered, so every
// handler below tolerates stale and duplicate responses.

export function tickLeader(core: Core): void {
  for (const member of core.tracker.members)
    if (member !== core.tracker.self) member.inactiveTicks++;
  // Pause the timers while a write is overdue. The leader sends no heartbeats then, so the
  // followers have nothing to respond to, and the quorum check would fail.
  if (core.isWriteOverdue) return;
  core.heartbeatElapsed++;
  core.electionElapsed++;
  if (core.electionElapsed >= core.options.electionTicks) {
    core.electionElapsed = 0;
    if (core.options.checkQuorum) checkQuorum(core);
    // Abort a leadership transfer that has timed out, and accept proposals again.
    core.leadTransferee = 0n;
    // A leader that has resigned steps down if no successor has taken over by now.
    if (core.mustNotLead && core.role === "leader") becomeFollower(core, core.term, 0n);
  }
  if (core.role === "leader" && core.heartbeatElapsed >= core.options.heartbeatTicks) {
    core.heartbeatElapsed = 0;
    if (core.tracker.members.length > 1) core.heartbeatPending = true;
  }
}

/**
 * Steps down if no quorum has responded since the last check. A leader without a quorum cannot
 * commit, and the other members may already have elected a replacement.
 */
function checkQuorum(core: Core): void {
  if (!core.tracker.isQuorumActive()) {
    core.logger.warn(`${core.idHex} stepped down to follower since quorum is not active`);
    becomeFollower(core, core.term, 0n);
  }
  for (const member of core.tracker.members) {
    if (member !== core.tracker.self) member.recentActive = false;
  }
}

function handleAppendResponse(core: Core, member: Progress, message: Message): void {
  member.markActive();
  if (message.reject) {
    handleRejection(core, member, message);
  } else if (message.index <= core.log.last) {
    handleAcknowledgment(core, member, message.index);
  }
}

function handleRejection(core: Core, member: Progress, message: Message): void {
  const { index, rejectHint, logTerm } = message;
  // The follower's entry at `rejectHint` has term `logTerm`, so our entries with higher terms
  // cannot match.
  const { log } = core;
  let hint = logTerm > 0 ? log.findConflictByTerm(rejectHint, logTerm) : rejectHint;
  if (logTerm > 0 && hint < log.offset && hint >= log.compactedTerms.first) {
    hint = log.compactedTerms.findConflictByTerm(hint, logTerm);
  }
  if (!member.maybeDecrTo(index, hint)) return;
  if (member.state === "replicate") member.becomeProbe();
  sendAppend(core, member, /* sendIfEmpty */ true);
}

function handleAcknowledgment(core: Core, member: Progress, index: number): void {
  const isUpdated = member.acknowledge(index);
  if (!isUpdated && !(index === member.match && member.state === "probe")) return;
  // The member may now get entries that the in-flight limit or its state has held back.
  if (member.state !== "replicate" || member.next <= core.log.last) core.appendsPending = true;
  if (member.state === "probe") {
    member.becomeReplicate();
  } else if (member.state === "replicate") {
    member.inflights.freeUpTo(index);
  } else if (member.match + 1 >= core.log.first || member.match >= member.pendingSnapshot) {
    // The state is "snapshot", but the follower can catch up from the log instead. As in etcd, it
    // returns to "replicate" by way of "probe".
    member.becomeProbe();
    member.becomeReplicate();
  }
  advanceCommit(core);
  if (member.match >= core.log.commit) member.isCatchingUpFromSnapshot = false;
  if (member.id === core.leadTransferee && member.match === core.log.last) {
    sendTimeoutNow(core, member);
  }
}

function handleHeartbeatResponse(core: Core, member: Progress, message: Message): void {
  member.markActive();
  member.paused = false;
  // The follower is behind or a message was lost. Probe with an append, even if it is empty.
  if (member.match < core.log.last || member.state === "probe")
    sendAppend(core, member, /* sendIfEmpty */ true);
  recordHeartbeatAck(core, message.from, message.context);
}

/** Handles a send failure: at least one message to the member was lost. */
export function handleUnreachable(member: Progress): void {
  if (member.state === "replicate") member.becomeProbe();
}

/** Handles the outcome of sending a snapshot. */
export function handleSnapshotStatus(member: Progress, succeeded: boolean): void {
  if (member.state !== "snapshot") return;
  if (!succeeded) {
    member.pendingSnapshot = 0;
    member.isCatchingUpFromSnapshot = false;
  }
  member.becomeProbe();
  // Pause appends. After a success, wait for the member to acknowledge the snapshot. After a
  // failure, wait for its next heartbeat response before trying again.
  member.paused = true;
}

/** Starts a leadership transfer to `transferee`. */
export function transferLeadership(core: Core, transferee: bigint): void {
  const member = core.tracker.get(transferee);
  if (member === undefined || member.isLearner || core.leadTransferee === transferee) return;
  core.leadTransferee = 0n;
  if (transferee === core.id) return;
  core.logger.info(
    `${core.idHex} [term ${core.term}] starts to transfer leadership to ${transferee.toString(16)}`,
  );
  core.electionElapsed = 0;
  core.leadTransferee = transferee;
  if (member.match === core.log.last) sendTimeoutNow(core, member);
  else sendAppend(core, member, /* sendIfEmpty */ true);
}

/** Makes this member permanently ineligible for leadership. See `Raft.resign`. */
export function resign(core: Core, successor: bigint | undefined): void {
  core.mustNotLead = true;
  if (core.role === "follower") return;
  if (core.role === "leader" && successor !== undefined) transferLeadership(core, successor);
  else becomeFollower(core, core.term, 0n);
}

function sendTimeoutNow(core: Core, member: Progress): void {
  core.send(messageTo(member.id, MessageType.MsgTimeoutNow));
}

// Follower message handling. An acknowledgment covers only the entries in the message, because the
// rest of the follower's log may differ from the leader's. Acknowledgments and rejections are sent
// only after the follower's state is durable.

function handleAppend(core: Core, message: Message): void {
  const log = core.log;
  if (message.index < log.commit) {
    acknowledgeAppend(core, message.from, log.commit);
  } else if (!log.matches(message.index, message.logTerm)) {
    reject(core, message);
  } else if (!areEntriesInOrder(message)) {
    core.logger.warn(
      `${core.idHex} ignored out-of-order entries from ${message.from.toString(16)}`,
    );
  } else {
    log.merge(message.entries);
    const last = message.index + message.entries.length;
    // An append that only commits what this member has acknowledged needs no response, which would
    // wake the leader for nothing. If the acknowledgment was lost, the leader's next probe has no
    // new commit index, and gets a response.
    const onlyCommits =
      last === core.acknowledgedIndex && log.commit < last && last <= message.commit;
    log.commitTo(Math.min(message.commit, last));
    if (!onlyCommits) acknowledgeAppend(core, message.from, last);
  }
}

/** Reports whether the entries are contiguous from `message.index`, with nondecreasing terms. */
function areEntriesInOrder(message: Message): boolean {
  let term = message.logTerm;
  for (let i = 0; i < message.entries.length; i++) {
    const entry = message.entries[i]!;
    if (entry.index !== message.index + 1 + i || entry.term < term) return false;
    term = entry.term;
  }
  return true;
}

/**
 * Implements flow control for a follower that stores entries faster than it applies them, or that
 * is installing a snapshot. Without acknowledgments, the leader stops at the end of its in-flight
 * window. Only committed entries count, because the others may need this acknowledgment to commit.
 */
function acknowledgeAppend(core: Core, to: bigint, index: number): void {
  const response = acknowledgment(core, to, index);
  core.acknowledgedIndex = index;
  if (!core.hasApplyBacklog) core.sendWhenDurable(response);
  else if (index > (core.withheldAck?.index ?? 0)) core.withheldAck = response;
}

function acknowledgment(core: Core, to: bigint, index: number): Message {
  const response = messageTo(to, MessageType.MsgAppResp);
  response.term = core.term;
  response.index = index;
  return response;
}

/**
 * Rejects an append with a hint of where the logs may match, so that the leader does not have to
 * probe one index at a time.
 */
function reject(core: Core, message: Message): void {
  const hint = core.log.findConflictByTerm(message.index, message.logTerm);
  const hintTerm = core.log.term(hint);
  const response = messageTo(message.from, MessageType.MsgAppResp);
  response.term = core.term;
  response.index = message.index;
  response.reject = true;
  response.rejectHint = hint;
  response.logTerm = hintTerm === UNKNOWN_TERM ? 0 : hintTerm;
  core.sendWhenDurable(response);
}

function handleHeartbeat(core: Core, message: Message): void {
  // A commit index beyond the log is fatal, because it means that acknowledged entries were lost.
  core.log.commitTo(message.commit);
  const response = messageTo(message.from, MessageType.MsgHeartbeatResp);
  response.context = message.context;
  core.send(response);
}

function handleSnapshot(core: Core, message: Message): void {
  const snapshot = message.snapshot;
  const isInstalled = snapshot !== undefined && installSnapshot(core, snapshot);
  const index = isInstalled ? core.log.last : core.log.commit;
  core.sendWhenDurable(acknowledgment(core, message.from, index));
}

function installSnapshot(core: Core, snapshot: Snapshot): boolean {
  assert(core.role === "follower", "snapshot received by a non-follower", core.role);
  const log = core.log;
  const metadata = snapshot.metadata;
  const confState = metadata?.confState;
  if (metadata === undefined || metadata.index <= log.commit) return false;
  const { index, term } = metadata;
  if (confState === undefined || !includesSelf(core, confState)) {
    core.logger.warn(`${core.idHex} ignored a snapshot whose configuration does not include it`);
    return false;
  }
  if (log.matches(index, term)) {
    // The log already contains the snapshot's entries, so only fast-forward the commit index.
    log.commitTo(index);
    return false;
  }
  log.restore(snapshot, metadata);
  // Entries before the snapshot may still be applying, and their conf changes need the old
  // configuration.
  core.supersededConfiguration ??= core.tracker.configuration;
  switchConfiguration(core, configurationOf(confState));
  core.tracker.self?.acknowledge(index);
  core.logger.info(`${core.idHex} restored snapshot [index: ${index}, term: ${term}]`);
  return true;
}

function includesSelf(core: Core, { voters, learners, votersOutgoing }: ConfState): boolean {
  return [voters, learners, votersOutgoing].some((ids) => ids.includes(core.id));
}
