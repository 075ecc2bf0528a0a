// A Raft node without a cluster, for unit tests that step messages into it by hand.

import { silentLogger } from "../../src/base/log.ts";
import { Raft, type RaftOptions, type RestoredState } from "../../src/raft/raft.ts";
import type { ConfState } from "../../src/raft/ready.ts";
import { type Message, newMessage } from "../../src/wire/generated/messages/raft.ts";

const emptyState: RestoredState = {
  hardState: { term: 0, vote: 0n, commit: 0 },
  confState: confStateOf(1n),
  snapshotIndex: 0,
  snapshotTerm: 0,
  entries: [],
  applied: 0,
};

export function confStateOf(...voters: bigint[]): ConfState {
  return { voters, learners: [], votersOutgoing: [], learnersNext: [], autoLeave: false };
}

/** Returns member 1. By default, it is the only voter and has an empty log. */
export function raftOf(
  restored: Partial<RestoredState> = {},
  options: Partial<RaftOptions> = {},
): Raft {
  return new Raft({
    id: 1n,
    electionTicks: 10,
    heartbeatTicks: 1,
    preVote: true,
    checkQuorum: true,
    maxSizePerMessageBytes: 1024 * 1024,
    maxInflightCount: 512,
    maxInflightBytes: 0,
    maxUncommittedBytes: 0,
    randomBelow: () => 0,
    log: silentLogger,
    restored: { ...emptyState, ...restored },
    ...options,
  });
}

/** Processes every Ready, and discards its messages. */
export function drain(raft: Raft): void {
  while (raft.hasReady()) raft.advance(raft.ready());
}

export function message(fields: Partial<Message>): Message {
  return Object.assign(newMessage(), fields);
}
