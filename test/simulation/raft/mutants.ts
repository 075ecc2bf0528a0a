// Mutation testing for the simulation. An undetected mutant reveals a gap in the workload or the
// checks. Production code has no hooks for this: a mutant either alters the simulated server or
// monkey-patches a method for one run.

import { RaftLog } from "../../../src/raft/log.ts";
import { UNKNOWN_TERM } from "../../../src/raft/term-history.ts";
import { Tracker } from "../../../src/raft/tracker.ts";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import type { Mutation } from "./simulation.ts";

interface Mutant {
  readonly name: string;
  readonly mutation: Mutation;
  /** Injects the bug. Returns a function that reverts it. */
  readonly inject: () => () => void;
}

const noPatch = () => () => {};

export const mutants: readonly Mutant[] = [
  {
    name: "a restart loses the vote",
    mutation: { restoreHardState: (hardState) => ({ ...hardState, vote: 0n }) },
    inject: noPatch,
  },
  {
    name: "acknowledgments are sent before the entries are durable",
    mutation: { sendBeforeDurable: true },
    inject: noPatch,
  },
  {
    name: "heartbeats have a commit index beyond the member's log",
    mutation: {
      onSend(raft, message) {
        if (message.type === MessageType.MsgHeartbeat) message.commit = raft.commit;
      },
    },
    inject: noPatch,
  },
  {
    name: "a leader serves reads without confirming its leadership",
    mutation: { skipReadConfirmation: true },
    inject: noPatch,
  },
  {
    name: "candidates with an incomplete log get votes",
    mutation: {},
    inject() {
      const { isUpToDate } = RaftLog.prototype;
      RaftLog.prototype.isUpToDate = () => true;
      return () => {
        RaftLog.prototype.isUpToDate = isUpToDate;
      };
    },
  },
  {
    name: "entries of earlier terms are committed by counting replicas",
    mutation: {},
    inject() {
      const { committed } = Tracker.prototype;
      const { matches } = RaftLog.prototype;
      // The commit rule reads the index first, then the term at that index.
      let isCommitRule = false;
      Tracker.prototype.committed = function (this: Tracker) {
        isCommitRule = true;
        return committed.call(this);
      };
      RaftLog.prototype.matches = function (this: RaftLog, index: number, term: number) {
        const known = this.term(index) !== UNKNOWN_TERM;
        const isCounted = isCommitRule && known;
        isCommitRule = false;
        return isCounted || matches.call(this, index, term);
      };
      return () => {
        Tracker.prototype.committed = committed;
        RaftLog.prototype.matches = matches;
      };
    },
  },
  {
    name: "a follower keeps later entries when the leader replaces earlier ones",
    mutation: {},
    inject() {
      const { merge } = RaftLog.prototype;
      RaftLog.prototype.merge = function (this: RaftLog, entries) {
        const isNew = entries.length > 0 && entries.at(-1)!.index > this.last;
        if (isNew || entries.length === 0) merge.call(this, entries);
      };
      return () => {
        RaftLog.prototype.merge = merge;
      };
    },
  },
  {
    name: "learners count toward the quorum",
    mutation: {},
    inject() {
      const { committed } = Tracker.prototype;
      Tracker.prototype.committed = function (this: Tracker) {
        const voters = this.incoming;
        this.incoming = this.members;
        try {
          return committed.call(this);
        } finally {
          this.incoming = voters;
        }
      };
      return () => {
        Tracker.prototype.committed = committed;
      };
    },
  },
];
