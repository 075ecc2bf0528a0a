// Builds the request side of replication. The Ready loop, which drives all subsystems, is created
// last, by `createMember`.

import type { MemberCore } from "../core.ts";
import { AppliedWait } from "./applied-wait.ts";
import type { CachedTime } from "./applier.ts";
import { Proposals } from "./proposals.ts";
import { Reads, type ReadWaiter } from "./reads.ts";
import { Timeouts } from "./timeouts.ts";

export interface ReplicationSubsystem {
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly appliedWait: AppliedWait;
  readonly timeouts: Timeouts;
  /** The latest reading of the clock, for hot paths. */
  readonly time: CachedTime;
  /** See `Reads.readyOrWait`. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
}

export function createReplication(core: MemberCore): ReplicationSubsystem {
  const { clock, raft, state, backend } = core;
  const timeouts = new Timeouts(core);
  const proposals = new Proposals({ ...core, timeouts, appliedIndex: () => backend.appliedIndex });
  const reads = new Reads(core);
  const appliedWait = new AppliedWait(
    clock,
    () => raft.commit,
    () => state.readableIndex,
  );
  const readyOrWait = (waiter: ReadWaiter): boolean => reads.readyOrWait(waiter);
  return { proposals, reads, appliedWait, timeouts, time: { nowMs: 0 }, readyOrWait };
}
