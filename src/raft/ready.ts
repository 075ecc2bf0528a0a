// The types exchanged between raft and the server. A Ready is a batch of raft's output for the
// disk, the peers and the state machine:
//
//   raft.ready() ──► persist snapshot, entries, hardState (fsync if mustSync)
//                ──► send messages ──► apply committed ──► raft.advance(ready)
//
// A follower may send its messages only after persisting. A leader may send them in parallel with
// its own write, because the leader's own copy of the entries does not count toward the quorum
// until `advance` is called (Raft dissertation, 10.2.1). At most one Ready is outstanding. Inputs
// that arrive meanwhile go into the next Ready.

import type { Message, Snapshot } from "../wire/generated/messages/raft.ts";
import type { Core } from "./core.ts";
import type { ProgressState } from "./progress.ts";

/** The values of raftpb.EntryType. */
export const EntryType = { Normal: 0, ConfChange: 1, ConfChangeV2: 2 } as const;
export type EntryType = (typeof EntryType)[keyof typeof EntryType];

/** A log entry. The log, the WAL and the state machine share the same object without copying. */
export interface Entry {
  readonly term: number;
  readonly index: number;
  readonly type: EntryType;
  /** Empty for a new leader's no-op entry and for a rejected conf change. */
  readonly data: Uint8Array;
}

export interface HardState {
  readonly term: number;
  /** 0n means no vote in this term. */
  readonly vote: bigint;
  readonly commit: number;
}

export interface ConfState {
  readonly voters: bigint[];
  readonly learners: bigint[];
  readonly votersOutgoing: bigint[];
  readonly learnersNext: bigint[];
  readonly autoLeave: boolean;
}

export type Role = "follower" | "pre-candidate" | "candidate" | "leader";

export interface SoftState {
  /** 0n means unknown. */
  readonly lead: bigint;
  readonly role: Role;
}

/** The read with this `context` may run once everything up to `index` is applied. */
export interface ReadState {
  readonly index: number;
  readonly context: Uint8Array;
}

export interface Ready {
  /** Undefined when unchanged. */
  readonly softState: SoftState | undefined;
  /** Undefined when unchanged. */
  readonly hardState: HardState | undefined;
  readonly readStates: readonly ReadState[];
  /** Entries to persist. They overwrite any persisted entries from their first index onward. */
  readonly entries: readonly Entry[];
  /**
   * A snapshot received from the leader: persist it before `entries`, and replace the state
   * machine's content with it.
   */
  readonly snapshot: Snapshot | undefined;
  /** Entries to apply, in order. Any that are also in `entries` must be persisted first. */
  readonly committed: readonly Entry[];
  /** Messages to send. A MsgSnap contains only metadata, and the server attaches the data. */
  readonly messages: readonly Message[];
  /**
   * True if the write must be fsynced. False if only the commit index changed, because a restarted
   * member learns that index again from the leader.
   */
  readonly mustSync: boolean;
}

/** Effects that the server may process while the outstanding Ready is still being persisted. */
export interface EarlyReady {
  readonly readStates: readonly ReadState[];
  readonly messages: readonly Message[];
  /** Entries to apply immediately. Raft already counts them as applied. */
  readonly committed: readonly Entry[];
}

// Raft status, for metrics and the API.

export interface ProgressStatus {
  readonly match: number;
  readonly next: number;
  readonly state: ProgressState;
  readonly isLearner: boolean;
  readonly isPaused: boolean;
  readonly recentActive: boolean;
  readonly inactiveTicks: number;
  readonly pendingSnapshot: number;
  readonly isCatchingUpFromSnapshot: boolean;
  readonly inflightCount: number;
}

export interface RaftStatus {
  readonly id: bigint;
  readonly term: number;
  readonly vote: bigint;
  readonly commit: number;
  readonly applied: number;
  readonly lead: bigint;
  readonly role: Role;
  readonly leadTransferee: bigint;
  readonly confState: ConfState;
  /** The progress of all members, by ascending ID. Empty unless this member is the leader. */
  readonly progress: ReadonlyMap<bigint, ProgressStatus>;
}

export function raftStatus(core: Core): RaftStatus {
  const { id, term, vote, lead, role, leadTransferee, log, tracker } = core;
  const progress = new Map<bigint, ProgressStatus>();
  for (const member of role === "leader" ? tracker.members : []) {
    const { match, next, state, isLearner, recentActive, pendingSnapshot } = member;
    const isPaused = member.isPaused();
    const inflightCount = member.inflights.count;
    progress.set(member.id, {
      match,
      next,
      state,
      isLearner,
      isPaused,
      recentActive,
      inactiveTicks: member.inactiveTicks,
      pendingSnapshot,
      isCatchingUpFromSnapshot: member.isCatchingUpFromSnapshot,
      inflightCount,
    });
  }
  const { commit, applied } = log;
  const confState = tracker.confState();
  return { id, term, vote, commit, applied, lead, role, leadTransferee, confState, progress };
}
