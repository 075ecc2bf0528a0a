// The raft state of one member. The function modules of this folder share it:
//
//   raft.ts         what the server calls; the start    hand-over.ts   Ready and advance
//   step.ts         messages, votes, ticks, roles       proposals.ts   new entries, their gates
//   replication.ts  what is sent, the commit rule       reads.ts       ReadIndex, heartbeats
//   membership.ts   changes of the configuration        ready.ts       what the server gets
//
// No function here waits, reads a clock or does I/O. Effects (messages, entries to persist, entries
// to apply) are collected in this state and leave with the next Ready.

import type { Logger } from "../base/log.ts";
import { type Message, type MessageType, newMessage } from "../wire/generated/messages/raft.ts";
import type { Configuration } from "./confchange.ts";
import type { RaftLog } from "./log.ts";
import type { HardState, ReadState, Role, SoftState } from "./ready.ts";
import type { Tracker } from "./tracker.ts";

export interface CoreOptions {
  readonly id: bigint;
  /**
   * A follower campaigns after [electionTicks, 2 × electionTicks) ticks without hearing from a
   * leader.
   */
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  /** A member first asks whether it could win an election, before it raises its term. */
  readonly preVote: boolean;
  /**
   * A leader that hears from no quorum steps down; a member that hears from a leader refuses votes.
   */
  readonly checkQuorum: boolean;
  /** Limits the entries in one message, and the committed entries in one Ready. */
  readonly maxSizePerMessageBytes: number;
  readonly inflightCountMax: number;
  /** Limits the bytes in flight to one member; 0 means no limit. */
  readonly inflightBytesMax: number;
  /** Limits the payload of proposals that are not applied yet; 0 means no limit. */
  readonly uncommittedBytesMax: number;
  /** Returns a uniform integer in [0, bound). */
  readonly randomBelow: (bound: number) => number;
  readonly log: Logger;
}

/**
 * A pending ReadIndex request: it waits for the first commit of the term, or for a quorum to
 * confirm that the leader still leads.
 */
export interface ReadRequest {
  /** The member that asked; 0n or the own id for a local request. */
  readonly from: bigint;
  readonly context: Uint8Array;
  /** The commit index when the request arrived. */
  index: number;
}

/**
 * Requests that wait for a quorum. Positions count all requests since this member became leader.
 */
interface ReadQueue {
  confirmed: number;
  /** The position that the last heartbeats carried. */
  asked: number;
  readonly waiting: ReadRequest[];
  readonly acknowledged: Map<bigint, number>;
}

export class Core {
  readonly id: bigint;
  readonly idHex: string;
  readonly options: CoreOptions;
  readonly logger: Logger;
  readonly log: RaftLog;
  readonly tracker: Tracker;

  term = 0;
  /** The candidate voted for in this term; 0n means none. */
  vote = 0n;
  role: Role = "follower";
  /** The leader; 0n means unknown. */
  lead = 0n;
  /** The member that is to take over the leadership; 0n means no transfer is under way. */
  leadTransferee = 0n;
  isLearner = false;
  /** See `Raft.resign`. */
  hasResigned = false;
  /** The leader refuses another conf change until all entries up to this index are applied. */
  pendingConfIndex = 0;
  uncommittedBytes = 0;
  electionElapsed = 0;
  heartbeatElapsed = 0;
  randomizedElectionTicks = 0;
  /** How often this candidate has asked again in its term. */
  repeats = 0;
  reads: ReadQueue = newReadQueue();
  /** Requests that arrived before this leader had committed an entry of its own term. */
  pendingReads: ReadRequest[] = [];

  /**
   * The configuration that a snapshot from the leader has replaced, kept until the snapshot is
   * handed out: entries handed out before it may still be applied, and their changes belong to this
   * one.
   */
  superseded: Configuration | undefined = undefined;

  /** Confirmed reads; they leave with the next Ready. */
  readStates: ReadState[] = [];
  messages: Message[] = [];
  /**
   * The last message that forwards proposals to the leader: later proposals of the turn join it.
   */
  forwarding: { readonly message: Message; bytes: number } | undefined = undefined;
  /** Acknowledgements: the server sends them after what they acknowledge is durable. */
  messagesAfterAppend: Message[] = [];
  /** This member's votes for itself; they count once they are durable. */
  selfVotes: Message[] = [];
  /** True when members may have to be sent new entries or a new commit index. */
  appendsPending = false;
  /** True while a commit index alone may wait for entries to travel with: see replication.ts. */
  holdsCommits = false;
  heartbeatPending = false;
  /** The state that the last Ready carried. */
  softState: SoftState;
  hardState: HardState;

  constructor(options: CoreOptions, log: RaftLog, tracker: Tracker, hardState: HardState) {
    this.options = options;
    this.id = options.id;
    this.idHex = options.id.toString(16);
    this.logger = options.log;
    this.log = log;
    this.tracker = tracker;
    this.term = hardState.term;
    this.vote = hardState.vote;
    this.hardState = hardState;
    this.softState = { lead: 0n, role: "follower" };
  }

  /** Queues a message with the current term. */
  send(message: Message): void {
    message.from = this.id;
    message.term = this.term;
    this.messages.push(message);
  }

  /** Queues a message that may leave only after everything accepted so far is durable. */
  sendAfterAppend(message: Message): void {
    message.from = this.id;
    this.messagesAfterAppend.push(message);
  }
}

export function newReadQueue(): ReadQueue {
  return { confirmed: 0, asked: 0, waiting: [], acknowledged: new Map() };
}

export function messageTo(to: bigint, type: MessageType): Message {
  const message = newMessage();
  message.type = type;
  message.to = to;
  return message;
}
