// Handles an incoming message. First it compares the terms, which may change this member's role;
// then the role decides. A message without meaning for the role is ignored: it is late, duplicated
// or misdirected.

import { assert } from "../base/assert.ts";
import { type Message, MessageType, type Snapshot } from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { configurationOf } from "./confchange.ts";
import { type Core, messageTo, newReadQueue } from "./core.ts";
import { UNKNOWN_TERM } from "./log.ts";
import { switchConfiguration } from "./membership.ts";
import type { Progress } from "./progress.ts";
import { appendOwn, handleProposal } from "./proposals.ts";
import { confirmReads, requestRead } from "./reads.ts";
import { type ConfState, EntryType } from "./ready.ts";
import { advanceCommit, sendAppend } from "./replication.ts";

export function step(core: Core, message: Message): void {
  if (!Number.isSafeInteger(message.term) || !Number.isSafeInteger(message.index)) return;
  if (message.term === 0 && !mayLackTerm(message.type)) return;
  if (message.term !== 0 && !admit(core, message)) return;
  switch (message.type) {
    case MessageType.MsgVote:
    case MessageType.MsgPreVote:
      answerVote(core, message);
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

/** Reports whether messages of this type may come without a term: forwarded requests do. */
function mayLackTerm(type: MessageType): boolean {
  return (
    type === MessageType.MsgProp ||
    type === MessageType.MsgReadIndex ||
    type === MessageType.MsgTransferLeader ||
    type === MessageType.MsgForgetLeader
  );
}

/** Compares the terms. Returns false if the message needs no further handling. */
function admit(core: Core, message: Message): boolean {
  if (message.term > core.term) return admitNewer(core, message);
  if (message.term === core.term) return true;
  const { checkQuorum, preVote } = core.options;
  const { type } = message;
  if (type === MessageType.MsgPreVote) {
    answerStale(core, message, MessageType.MsgPreVoteResp, true);
  } else if (
    (checkQuorum || preVote) &&
    (type === MessageType.MsgApp || type === MessageType.MsgHeartbeat)
  ) {
    // Otherwise the leader of an old term would never learn of the new one: a member that hears
    // from a leader ignores votes, so the higher term could not spread.
    answerStale(core, message, MessageType.MsgAppResp, false);
  }
  return false;
}

function admitNewer(core: Core, message: Message): boolean {
  const { type } = message;
  const isVote = type === MessageType.MsgVote;
  const isPreVote = type === MessageType.MsgPreVote;
  if ((isVote || isPreVote) && isInLease(core) && !isTransfer(message)) {
    core.logger.info(
      `${core.idHex} ignores the ${isVote ? "vote" : "pre-vote"} of ` +
        `${message.from.toString(16)} at term ${core.term}: lease is not expired`,
    );
    return false;
  }
  // A pre-vote starts no term.
  if (isPreVote || (type === MessageType.MsgPreVoteResp && !message.reject)) return true;
  const isOfLeader =
    type === MessageType.MsgApp ||
    type === MessageType.MsgHeartbeat ||
    type === MessageType.MsgSnap;
  becomeFollower(core, message.term, isOfLeader ? message.from : 0n);
  return true;
}

/**
 * Reports whether this member has heard from a leader recently, or leads: it then refuses to vote.
 */
function isInLease(core: Core): boolean {
  const { checkQuorum, electionTicks } = core.options;
  return checkQuorum && core.lead !== 0n && core.electionElapsed < electionTicks;
}

function isTransfer({ context }: Message): boolean {
  if (context.length !== CAMPAIGN_TRANSFER.length) return false;
  return CAMPAIGN_TRANSFER.every((byte, at) => context[at] === byte);
}

function answerStale(core: Core, message: Message, type: MessageType, reject: boolean): void {
  const response = messageTo(message.from, type);
  response.term = core.term;
  response.reject = reject;
  core.sendAfterAppend(response);
}

function stepLeader(core: Core, message: Message): void {
  const { type } = message;
  if (type === MessageType.MsgReadIndex) {
    const context = message.entries[0]?.data;
    if (context !== undefined) requestRead(core, message.from, context);
    return;
  }
  if (type === MessageType.MsgTransferLeader) {
    if (!core.hasResigned) transferLeadership(core, message.from);
    return;
  }
  const member = core.tracker.get(message.from);
  if (member === undefined) return;
  if (type === MessageType.MsgAppResp) handleAppendResponse(core, member, message);
  else if (type === MessageType.MsgHeartbeatResp) handleHeartbeatResponse(core, member, message);
}

function stepCandidate(core: Core, message: Message): void {
  const isPre = core.role === "pre-candidate";
  switch (message.type) {
    case MessageType.MsgApp:
    case MessageType.MsgHeartbeat:
    case MessageType.MsgSnap:
      // Another candidate has won this term.
      becomeFollower(core, message.term, message.from);
      stepFollower(core, message);
      return;
    case MessageType.MsgVoteResp:
      if (!isPre) countVote(core, message);
      return;
    case MessageType.MsgPreVoteResp:
      if (isPre) countVote(core, message);
      return;
  }
}

function stepFollower(core: Core, message: Message): void {
  switch (message.type) {
    case MessageType.MsgApp:
      hearLeader(core, message.from);
      handleAppend(core, message);
      return;
    case MessageType.MsgHeartbeat:
      hearLeader(core, message.from);
      handleHeartbeat(core, message);
      return;
    case MessageType.MsgSnap:
      hearLeader(core, message.from);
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
      // The leader has checked that this log is complete, so no pre-vote is needed.
      startCampaign(core, "transfer");
      return;
    case MessageType.MsgForgetLeader:
      core.lead = 0n;
      return;
  }
}

function hearLeader(core: Core, from: bigint): void {
  core.electionElapsed = 0;
  core.lead = from;
}

/**
 * Forwards a message to the leader, or drops it when there is none. `from` stays the requester, or
 * the member that is to lead.
 */
export function forward(core: Core, message: Message): void {
  if (core.lead === 0n) return;
  const copy = messageTo(core.lead, message.type);
  copy.from = message.from === 0n ? core.id : message.from;
  copy.entries = message.entries;
  // A read makes no statement about a term; etcd's followers would panic at one.
  copy.term = message.type === MessageType.MsgTransferLeader ? core.term : 0;
  core.messages.push(copy);
}

// Elections: when a member campaigns, which members it asks, and how it answers vote requests.
//
// With PreVote a campaign begins with the question "would you vote for me in the next term?", which
// changes no state on either side. So a member that was partitioned away and comes back does not
// disturb a healthy leader. With CheckQuorum a member that hears from its leader ignores vote
// requests.
//
// A vote must be durable before it leaves, and that may take longer than the election timeout. So a
// candidate that nobody has refused asks again in its term. With a new term, its voters' disks
// would have to begin again, too.

type Campaign = "pre-election" | "election" | "transfer";

/**
 * Marks a campaign that the leader itself asked for, so its lease is no reason to refuse the vote.
 */
const CAMPAIGN_TRANSFER: Uint8Array = new TextEncoder().encode("CampaignTransfer");

/**
 * How often a candidate asks again in the same term. Members in a later term do not answer it, so
 * it must look for another term in the end.
 */
const REPEATS_MAX = 3;

export function tickElection(core: Core): void {
  core.electionElapsed++;
  if (core.electionElapsed < core.randomizedElectionTicks || !isPromotable(core)) return;
  core.electionElapsed = 0;
  if (core.role === "candidate" && !core.tracker.isRefused && core.repeats < REPEATS_MAX) {
    core.repeats++;
    requestVotes(core, false, EMPTY_BYTES);
  } else startCampaign(core, core.options.preVote ? "pre-election" : "election");
}

/**
 * Handles the news that the leader has gone: its address refuses connections, so its process has
 * ended, or it was removed. Its lease is void, and members need not wait for the election timeout.
 * Voters campaign one after the other, so that they do not split the vote; the first waits one
 * tick, so that the others notice as well. A message from the leader cancels all of this. With
 * PreVote a mistaken member disturbs nothing.
 */
export function leaderEnded(core: Core): void {
  const { electionTicks, preVote } = core.options;
  if (!preVote || core.electionElapsed >= electionTicks || !isPromotable(core)) return;
  const rank = core.tracker.voters().filter(({ id }) => id < core.id && id !== core.lead).length;
  core.electionElapsed = electionTicks;
  core.randomizedElectionTicks = electionTicks + Math.min(1 + 2 * rank, electionTicks - 1);
  core.logger.info(
    `${core.idHex} stopped following ${core.lead.toString(16)} at term ${core.term}: it has exited or was removed`,
  );
}

/** Starts a campaign, unless this member may not lead or still has a conf change to apply. */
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
    askForVotes(core, campaign);
  }
}

function isPromotable(core: Core): boolean {
  const self = core.tracker.self;
  if (core.hasResigned) return false;
  return self !== undefined && !self.isLearner && core.log.pendingSnapshot === undefined;
}

/**
 * Reports whether a committed conf change is not applied yet. Votes would be counted by an outdated
 * configuration.
 */
function hasUnappliedConfChange(core: Core): boolean {
  const log = core.log;
  for (let index = Math.max(log.applied + 1, log.first); index <= log.commit; index++) {
    if (log.entry(index).type !== EntryType.Normal) return true;
  }
  return false;
}

function askForVotes(core: Core, campaign: Campaign): void {
  const isPreVote = campaign === "pre-election";
  if (isPreVote) becomePreCandidate(core);
  else becomeCandidate(core);
  core.repeats = 0;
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

/** Answers a vote or pre-vote request. The caller has compared the terms already. */
function answerVote(core: Core, request: Message): void {
  const isPreVote = request.type === MessageType.MsgPreVote;
  const canVote =
    core.vote === request.from ||
    (core.vote === 0n && core.lead === 0n) ||
    (isPreVote && request.term > core.term);
  const isGranted = canVote && core.log.isUpToDate(request.logTerm, request.index);
  logVote(core, request, isGranted);
  const type = isPreVote ? MessageType.MsgPreVoteResp : MessageType.MsgVoteResp;
  const message = messageTo(request.from, type);
  // A granted pre-vote carries the term asked about: the candidate would drop the own one as stale.
  message.term = isGranted ? request.term : core.term;
  message.reject = !isGranted;
  core.sendAfterAppend(message);
  if (isGranted && !isPreVote) {
    core.electionElapsed = 0;
    core.vote = request.from;
  }
}

function logVote(core: Core, request: Message, isGranted: boolean): void {
  const kind = request.type === MessageType.MsgPreVote ? "MsgPreVote" : "MsgVote";
  const own = `[logterm: ${core.log.lastTerm}, index: ${core.log.last}, vote: ${core.vote.toString(16)}]`;
  const candidate = `${request.from.toString(16)} [logterm: ${request.logTerm}, index: ${request.index}]`;
  const verdict = isGranted ? "cast" : "rejected";
  core.logger.info(`${core.idHex} ${own} ${verdict} ${kind} for ${candidate} at term ${core.term}`);
}

/** Counts a vote or pre-vote. The caller has checked that it belongs to the present campaign. */
function countVote(core: Core, response: Message): void {
  core.tracker.recordVote(response.from, !response.reject);
  const result = core.tracker.voteResult();
  if (result === "lost") {
    becomeFollower(core, core.term, 0n);
  } else if (result === "won" && core.role === "pre-candidate") {
    askForVotes(core, "election");
  } else if (result === "won") {
    becomeLeader(core);
  }
}

// The roles of a member, and what changes when one ends:
//
//                       times out                     would win
//   ┌──────────┐  ───────────────────►  ┌───────────────┐  ───────►  ┌───────────┐
//   │ follower │                        │ pre-candidate │            │ candidate │──┐ times out:
//   └──────────┘  ◄───────────────────  └───────────────┘            └───────────┘◄─┘ a new term
//     ▲      ▲      would lose, leader                                 │       │
//     │      └───── found, higher term ────────────────────────────────┘       │ wins
//     │                                                                        ▼
//     │            higher term, or no quorum is heard of                  ┌────────┐
//     └───────────────────────────────────────────────────────────────────│ leader │
//                                                                         └────────┘
// A pre-candidate has changed nothing yet: neither term, vote nor timers. Without PreVote a
// follower becomes a candidate at once; so does one that the leader chose as its successor.

export function becomeFollower(core: Core, term: number, lead: bigint): void {
  reset(core, term);
  core.role = "follower";
  core.lead = lead;
  core.logger.info(`${core.idHex} became follower at term ${term}`);
}

function becomePreCandidate(core: Core): void {
  assert(core.role !== "leader", "leader starts a campaign in term", core.term);
  core.tracker.forgetVotes();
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
  assert(core.role === "candidate", "election won by a member that is", core.role);
  reset(core, core.term);
  core.role = "leader";
  core.lead = core.id;
  const self = core.tracker.self;
  assert(self !== undefined, "election won by a member outside the configuration", core.id);
  self.becomeReplicate();
  self.recentActive = true;
  // Any entry before the leader's first one may be a conf change. Waiting until all of them are
  // applied is simpler than searching them, and always correct.
  core.pendingConfIndex = core.log.last;
  appendOwn(core, EntryType.Normal, EMPTY_BYTES);
  core.logger.info(`${core.idHex} became leader at term ${core.term}`);
}

/** Resets everything that belongs to one role in one term. */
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
  core.tracker.forgetVotes();
  for (const member of core.tracker.members) {
    member.reset(core.log.last + 1, member === core.tracker.self ? core.log.last : 0);
  }
  core.pendingConfIndex = 0;
  core.uncommittedBytes = 0;
  core.reads = newReadQueue();
  core.appendsPending = false;
  core.heartbeatPending = false;
}

// What a leader does on its ticks and with the members' responses. Messages may be lost, duplicated
// and reordered; every branch below is safe for a response that comes late or twice.

export function tickLeader(core: Core): void {
  core.heartbeatElapsed++;
  core.electionElapsed++;
  for (const member of core.tracker.members) if (member !== core.tracker.self) member.silentTicks++;
  if (core.electionElapsed >= core.options.electionTicks) {
    core.electionElapsed = 0;
    if (core.options.checkQuorum) checkQuorum(core);
    // The successor did not take over in time: this leader accepts proposals again.
    core.leadTransferee = 0n;
    if (core.hasResigned && core.role === "leader") becomeFollower(core, core.term, 0n);
  }
  if (core.role === "leader" && core.heartbeatElapsed >= core.options.heartbeatTicks) {
    core.heartbeatElapsed = 0;
    if (core.tracker.members.length > 1) core.heartbeatPending = true;
  }
}

/**
 * Steps down when no quorum has answered since the last check. Such a leader cannot commit, and the
 * others may have elected a new one.
 */
function checkQuorum(core: Core): void {
  if (!core.tracker.isQuorumActive()) {
    core.logger.warn(`${core.idHex} stepped down to follower since quorum is not active`);
    becomeFollower(core, core.term, 0n);
  }
  for (const member of core.tracker.members) {
    if (member !== core.tracker.self) member.endCheck();
  }
}

function handleAppendResponse(core: Core, member: Progress, message: Message): void {
  member.heard();
  if (message.reject) {
    handleRejection(core, member, message);
  } else if (message.index <= core.log.last) {
    handleAcknowledgement(core, member, message.index);
  }
}

function handleRejection(core: Core, member: Progress, message: Message): void {
  const { index, rejectHint, logTerm } = message;
  // The member has `logTerm` at the hint, so entries of later terms in this log cannot match there.
  const hint = logTerm > 0 ? core.log.agreementHint(rejectHint, logTerm) : rejectHint;
  if (!member.retreat(index, hint)) return;
  if (member.state === "replicate") member.becomeProbe();
  sendAppend(core, member, true);
}

function handleAcknowledgement(core: Core, member: Progress, index: number): void {
  const isNews = member.acknowledge(index);
  if (!isNews && !(index === member.match && member.state === "probe")) return;
  if (member.state === "probe") {
    member.becomeReplicate();
  } else if (member.state === "replicate") {
    member.inflights.freeUpTo(index);
  } else if (member.match + 1 >= core.log.first) {
    // The member's log reaches the leader's again, so the snapshot under way is no longer needed.
    member.becomeProbe();
    member.becomeReplicate();
  }
  advanceCommit(core);
  if (member.match >= core.log.commit) member.isRestoring = false;
  // The window may have room again, or there may be a commit index to send.
  core.appendsPending = true;
  if (member.id === core.leadTransferee && member.match === core.log.last) {
    sendTimeoutNow(core, member);
  }
}

function handleHeartbeatResponse(core: Core, member: Progress, message: Message): void {
  member.heard();
  member.paused = false;
  // The member lacks entries, or a message was lost. An append, possibly an empty one, finds out.
  if (member.match < core.log.last || member.state === "probe") sendAppend(core, member, true);
  confirmReads(core, message.from, message.context);
}

/** Handles a send failure: at least one message to the member was lost. */
export function handleUnreachable(member: Progress): void {
  if (member.state === "replicate") member.becomeProbe();
}

/** Handles the outcome of sending a snapshot. */
export function handleSnapshotStatus(member: Progress, isDone: boolean): void {
  if (member.state !== "snapshot") return;
  if (!isDone) member.pendingSnapshot = 0;
  member.becomeProbe();
  // Wait for the acknowledgement of the snapshot, or for a heartbeat before the next attempt.
  member.paused = true;
}

/** Begins to hand the leadership over to `transferee`. */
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
  else sendAppend(core, member, true);
}

/** See `Raft.resign`. */
export function resign(core: Core): void {
  core.hasResigned = true;
  if (core.role === "follower") return;
  const others = core.tracker.voters().filter(({ id }) => id !== core.id);
  const successor = others.sort((a, b) => b.match - a.match || a.silentTicks - b.silentTicks)[0];
  if (core.role === "leader" && successor !== undefined) transferLeadership(core, successor.id);
  else becomeFollower(core, core.term, 0n);
}

function sendTimeoutNow(core: Core, member: Progress): void {
  core.send(messageTo(member.id, MessageType.MsgTimeoutNow));
}

// How a follower handles the leader's messages. An acknowledgement names exactly what the message
// covered, never more, because the tail behind it may differ from the leader's log.
// Acknowledgements and rejections leave after the follower's state is durable.

function handleAppend(core: Core, message: Message): void {
  const log = core.log;
  if (message.index < log.commit) {
    acknowledge(core, message.from, log.commit);
  } else if (!log.matches(message.index, message.logTerm)) {
    reject(core, message);
  } else if (!areEntriesInOrder(message)) {
    core.logger.warn(
      `${core.idHex} ignores entries out of order from ${message.from.toString(16)}`,
    );
  } else {
    log.merge(message.entries);
    const last = message.index + message.entries.length;
    log.commitTo(Math.min(message.commit, last));
    acknowledge(core, message.from, last);
  }
}

/**
 * Reports whether the entries follow the one that `message` names, and each other, with terms that
 * never decrease.
 */
function areEntriesInOrder(message: Message): boolean {
  let term = message.logTerm;
  for (let at = 0; at < message.entries.length; at++) {
    const entry = message.entries[at]!;
    if (entry.index !== message.index + 1 + at || entry.term < term) return false;
    term = entry.term;
  }
  return true;
}

function acknowledge(core: Core, to: bigint, index: number): void {
  const response = messageTo(to, MessageType.MsgAppResp);
  response.term = core.term;
  response.index = index;
  core.sendAfterAppend(response);
}

/**
 * Rejects an append and hints where the logs may still agree, so that the leader need not probe
 * index by index.
 */
function reject(core: Core, message: Message): void {
  const hint = core.log.agreementHint(message.index, message.logTerm);
  const hintTerm = core.log.term(hint);
  const response = messageTo(message.from, MessageType.MsgAppResp);
  response.term = core.term;
  response.index = message.index;
  response.reject = true;
  response.rejectHint = hint;
  response.logTerm = hintTerm === UNKNOWN_TERM ? 0 : hintTerm;
  core.sendAfterAppend(response);
}

function handleHeartbeat(core: Core, message: Message): void {
  // Fails if the log does not reach that far: then the disk has lost acknowledged entries.
  core.log.commitTo(message.commit);
  const response = messageTo(message.from, MessageType.MsgHeartbeatResp);
  response.context = message.context;
  core.send(response);
}

function handleSnapshot(core: Core, message: Message): void {
  const snapshot = message.snapshot;
  const isInstalled = snapshot !== undefined && install(core, snapshot);
  acknowledge(core, message.from, isInstalled ? core.log.last : core.log.commit);
}

function install(core: Core, snapshot: Snapshot): boolean {
  assert(core.role === "follower", "snapshot from a leader for a member that is", core.role);
  const log = core.log;
  const metadata = snapshot.metadata;
  const confState = metadata?.confState;
  if (metadata === undefined || metadata.index <= log.commit) return false;
  const { index, term } = metadata;
  if (confState === undefined || !includesSelf(core, confState)) {
    core.logger.warn(`${core.idHex} ignores a snapshot of a configuration that it is not part of`);
    return false;
  }
  if (log.matches(index, term)) {
    // The log already has everything up to the snapshot; only the commit index was news.
    log.commitTo(index);
    return false;
  }
  log.restore(snapshot, metadata);
  core.superseded ??= core.tracker.configuration;
  switchConfiguration(core, configurationOf(confState));
  core.tracker.self?.acknowledge(index);
  core.logger.info(`${core.idHex} restored snapshot [index: ${index}, term: ${term}]`);
  return true;
}

function includesSelf(core: Core, { voters, learners, votersOutgoing }: ConfState): boolean {
  return [voters, learners, votersOutgoing].some((ids) => ids.includes(core.id));
}
