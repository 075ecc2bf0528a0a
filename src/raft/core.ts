// The mutable raft state of one member, shared by the modules in this directory:
//
//   raft.ts         public API and startup              ready-cycle.ts  Ready and advance
//   step.ts         messages, elections, ticks, roles   proposals.ts    proposal admission
//   replication.ts  appends and the commit rule         reads.ts        ReadIndex, heartbeats
//   membership.ts   configuration changes               ready.ts        types used by the server
//
// Nothing here blocks, reads a clock or does I/O. Effects (messages, entries to persist, entries to
// apply) accumulate in this state and are returned in the next Ready.

import type { Logger } from "../base/log.ts";
import { type Message, type MessageType, newMessage } from "../wire/generated/messages/raft.ts";
import type { Configuration } from "./confchange.ts";
import type { RaftLog } from "./log.ts";
import type { Progress } from "./progress.ts";
import type { Entry, HardState, ReadState, Role, SoftState } from "./ready.ts";
import type { Tracker } from "./tracker.ts";

export interface CoreOptions {
  readonly id: bigint;
  /**
   * A follower campaigns after [electionTicks, 2 × electionTicks) ticks without hearing from a
   * leader.
   */
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  /**
   * Enables PreVote: a member checks that it could win an election before incrementing its term.
   */
  readonly preVote: boolean;
  /**
   * Enables CheckQuorum: a leader steps down when it loses contact with a quorum, and a follower
   * with an active leader ignores vote requests.
   */
  readonly checkQuorum: boolean;
  /** The maximum size of the entries in one message, and of the committed entries in one Ready. */
  readonly maxSizePerMessageBytes: number;
  readonly maxInflightCount: number;
  /** Limits the bytes in flight to one member; 0 means no limit. */
  readonly maxInflightBytes: number;
  /**
   * Limits the total payload of proposals that have not been applied yet; 0 means no limit. The
   * name follows etcd's MaxUncommittedEntriesSize.
   */
  readonly maxUncommittedBytes: number;
  /**
   * A follower withholds its acknowledgments while the committed entries that it has not applied
   * use more memory than this. 0 or undefined means no limit.
   */
  readonly maxUnappliedBytes?: number | undefined;
  /** Returns a uniform integer in [0, bound). */
  readonly randomBelow: (bound: number) => number;
  readonly log: Logger;
}

export type LaggingFollower = Readonly<Pick<Progress, "id" | "next" | "isCatchingUpFromSnapshot">>;

/** Supplies the entries that were compacted from memory. Its methods must not call into Raft. */
export interface CompactedLog {
  /**
   * Reports whether the follower can get the entries from `next` on. If not, it gets a snapshot.
   */
  covers(follower: LaggingFollower): boolean;
  /**
   * Returns the entries for one message, starting at `follower.next`. If they have not been loaded
   * yet, returns none, and calls `Raft.resumeAppends` later.
   */
  take(follower: LaggingFollower): Entry[];
}

/**
 * A pending ReadIndex request, waiting for the leader's first commit in its term or for a quorum to
 * confirm the leadership.
 */
export interface ReadRequest {
  /** The requesting member; 0n or this member's ID for a local request. */
  readonly from: bigint;
  readonly context: Uint8Array;
  /** The commit index when the request arrived. */
  index: number;
}

/**
 * Read requests awaiting quorum confirmation. Each request has a position, which is a sequence
 * number counted from when this member became the leader. Heartbeats carry the newest position, and
 * followers acknowledge it.
 */
interface ReadQueue {
  /** The position of the newest request that a quorum has confirmed. */
  confirmedPosition: number;
  /** The position sent in the most recent heartbeats. */
  sentPosition: number;
  readonly waiting: ReadRequest[];
  /** The highest position that each member has acknowledged. */
  readonly acknowledged: Map<bigint, number>;
}

export class Core {
  readonly id: bigint;
  readonly idHex: string;
  readonly options: CoreOptions;
  readonly logger: Logger;
  readonly log: RaftLog;
  readonly tracker: Tracker;
  compactedLog: CompactedLog | undefined = undefined;

  term = 0;
  /** The candidate voted for in this term; 0n means none. */
  vote = 0n;
  role: Role = "follower";
  /** The leader; 0n means unknown. */
  lead = 0n;
  /** The target of a leadership transfer; 0n means no transfer is in progress. */
  leadTransferee = 0n;
  /**
   * The latest term that is known to have begun with a leadership transfer. Raft never reads it.
   */
  transferTerm = -1;
  isLearner = false;
  /** True if this member must never lead again. See `Raft.resign`. */
  mustNotLead = false;
  /** See `Raft.mayCampaign`. */
  mayCampaign = true;
  /** The leader rejects further conf changes until this index has been applied. */
  pendingConfIndex = 0;
  uncommittedBytes = 0;
  electionElapsed = 0;
  heartbeatElapsed = 0;
  randomizedElectionTicks = 0;
  /** How many times this candidate has resent its vote requests in the current term. */
  voteRetries = 0;
  reads: ReadQueue = newReadQueue();
  /** Requests that arrived before this leader had committed an entry of its own term. */
  deferredReads: ReadRequest[] = [];

  /**
   * The configuration that was replaced by an incoming snapshot, retained until the snapshot is
   * returned in a Ready. The server may still be applying earlier entries, and their conf changes
   * must be applied to this configuration.
   */
  supersededConfiguration: Configuration | undefined = undefined;

  /** Confirmed reads for the next Ready. */
  readStates: ReadState[] = [];
  messages: Message[] = [];
  /**
   * The queued MsgProp with which this follower forwards proposals to the leader. Later proposals
   * in the same Ready cycle are batched into it.
   */
  forwardBatch: { readonly message: Message; bytes: number } | undefined = undefined;
  /** Responses that the server may send only after the state they acknowledge is durable. */
  messagesAfterAppend: Message[] = [];
  /** The index of this follower's latest acknowledgment to the current leader, or 0. */
  acknowledgedIndex = 0;
  /** The newest acknowledgment that is waiting for entries to be applied. */
  withheldAck: Message | undefined = undefined;
  /** This member's votes for itself; they count once they are durable. */
  selfVotes: Message[] = [];
  /** True if followers may need new entries or a new commit index. */
  appendsPending = false;
  /**
   * True while the leader may delay a commit index update and send it with the next entries. See
   * replication.ts.
   */
  defersCommitUpdates = false;
  heartbeatPending = false;
  /** See `Raft.isWriteOverdue`. */
  isWriteOverdue = false;
  /** The state reported in the last Ready. */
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

  /** See `CoreOptions.maxUnappliedBytes`. */
  get hasApplyBacklog(): boolean {
    const { maxUnappliedBytes = 0 } = this.options;
    return maxUnappliedBytes > 0 && this.log.unappliedBytes > maxUnappliedBytes;
  }

  /** Queues a message with the current term. */
  send(message: Message): void {
    message.from = this.id;
    message.term = this.term;
    this.messages.push(message);
  }

  /**
   * Queues a message that may be sent only after all state accepted so far is durable. The caller
   * sets the term, because a granted pre-vote carries the candidate's term instead of ours.
   */
  sendWhenDurable(message: Message): void {
    message.from = this.id;
    this.messagesAfterAppend.push(message);
  }
}

export function newReadQueue(): ReadQueue {
  return { confirmedPosition: 0, sentPosition: 0, waiting: [], acknowledged: new Map() };
}

export function messageTo(to: bigint, type: MessageType): Message {
  const message = newMessage();
  message.type = type;
  message.to = to;
  return message;
}
