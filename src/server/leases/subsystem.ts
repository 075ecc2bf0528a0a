// Builds lease expiry on the leader, and forwarding to it.

import type { InternalWriter } from "../admission/internal-write.ts";
import type { Authentication } from "../auth/authentication.ts";
import type { MemberCore } from "../core.ts";
import { requestTimeoutMs } from "../options.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import { LeaseClock } from "./clock.ts";
import { LeaseForwarding } from "./forwarding.ts";
import { LeaseIds } from "./lease-ids.ts";
import { PendingRevokes } from "./pending-revokes.ts";
import { LeaseRecords } from "./records.ts";

export interface LeaseSubsystem {
  readonly clock: LeaseClock;
  readonly forwarding: LeaseForwarding;
  readonly records: LeaseRecords;
  /** Returns a positive ID that no lease has. */
  readonly nextId: () => bigint;
}

interface LeaseSubsystemDeps {
  readonly replication: Pick<ReplicationSubsystem, "readyOrWait">;
  readonly writer: InternalWriter;
  readonly auth: Pick<Authentication, "systemUser">;
}

export function createLeases(core: MemberCore, deps: LeaseSubsystemDeps): LeaseSubsystem {
  const { memberId, options, raft, state } = core;
  const clock = new LeaseClock({
    ...core,
    leases: state.leases,
    pendingRevokes: new PendingRevokes(raft, state),
    isQuorumActiveWithin: (ticks) => raft.isQuorumActiveWithin(ticks),
    electionMs: options.electionMs,
    retryMs: requestTimeoutMs(options),
    // With this feature gate, lease checkpoints use the format that etcd members also apply.
    sharesCheckpoints: options.leaseCheckpoint,
    admission: deps.writer,
    readyOrWait: deps.replication.readyOrWait,
    isLeader: () => raft.isLeader,
    term: () => raft.term,
    systemUser: () => deps.auth.systemUser,
  });
  const forwarding = new LeaseForwarding({ ...core, isPrimary: () => clock.isPrimary });
  const ids = new LeaseIds(memberId, core.clock.wallMs(), state.leases);
  const records = new LeaseRecords({ ...core, leases: state.leases, leaseClock: clock });
  return { clock, forwarding, records, nextId: ids.next };
}
