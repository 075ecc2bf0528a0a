// Creates a member's Raft node from its options and from what its WAL holds.

import { assert } from "../../base/assert.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { Raft } from "../../raft/raft.ts";
import type { Entry } from "../../raft/ready.ts";
import { maxUncommittedBytes } from "../admission/admission.ts";
import type { BootDeps } from "./boot.ts";

/** Maximum size of the entries in a message, and of the committed entries in a Ready. */
const MAX_MESSAGE_BYTES = 1024 * 1024;
const MAX_INFLIGHT_MESSAGES = 512;
/**
 * etcd does not limit the bytes in flight. Without this limit, a follower that is far behind would
 * be sent 512 MiB in one step, most of which the transport would drop.
 */
const MAX_INFLIGHT_BYTES = 16 * 1024 * 1024;

assert(MAX_MESSAGE_BYTES <= MAX_INFLIGHT_BYTES, "one message exceeds the limit on bytes in flight");

interface RaftInitialState {
  readonly hardState: { readonly term: number; readonly vote: bigint; readonly commit: number };
  readonly confState: {
    readonly voters: bigint[];
    readonly learners: bigint[];
    readonly votersOutgoing: bigint[];
    readonly learnersNext: bigint[];
    readonly autoLeave: boolean;
  };
  /** The position of the entry that precedes the first entry in Raft's log. */
  readonly base: { readonly index: number; readonly term: number };
  readonly applied: number;
}

export const EMPTY_RAFT_STATE: RaftInitialState = {
  hardState: { term: 0, vote: 0n, commit: 0 },
  confState: { voters: [], learners: [], votersOutgoing: [], learnersNext: [], autoLeave: false },
  base: { index: 0, term: 0 },
  applied: 0,
};

export function newRaft(
  { io, options, log }: BootDeps,
  id: bigint,
  { hardState, confState, base, applied }: RaftInitialState,
  entries: readonly Entry[],
): Raft {
  const { random } = io;
  return new Raft({
    id,
    electionTicks: Math.floor(options.electionMs / options.tickMs),
    heartbeatTicks: 1,
    preVote: options.preVote,
    checkQuorum: true,
    maxSizePerMessageBytes: MAX_MESSAGE_BYTES,
    maxInflightCount: MAX_INFLIGHT_MESSAGES,
    maxInflightBytes: MAX_INFLIGHT_BYTES,
    maxUncommittedBytes: maxUncommittedBytes(options),
    maxUnappliedBytes: memoryPlan(options.memoryBytes).unapplied,
    randomBelow: (bound) => random.below(bound),
    log: log.named("raft"),
    restored: {
      hardState,
      confState,
      snapshotIndex: base.index,
      snapshotTerm: base.term,
      entries,
      applied,
    },
  });
}
