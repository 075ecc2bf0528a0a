import type { Raft } from "../../raft/raft.ts";
import type { RaftStatus } from "../../raft/ready.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { Errors, LEARNER_UNAVAILABLE } from "../../wire/errors.ts";
import { type AlarmMember, AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import type { RpcError } from "../../wire/status.ts";
import type { DiskHealthSubsystem } from "../disk/subsystem.ts";
import type { ConsistencyCheck } from "../integrity/consistency-check.ts";
import type { Quarantine } from "../integrity/quarantine.ts";
import { FILES_DELETED_ERROR } from "../replication/internal-error.ts";

/** A live view of a member's role and progress. */
export class MemberStatus {
  /**
   * The daemon sets this at every startup, including a restart, and clears it once the member has
   * joined its cluster. The member may have been down for months, so until then its stored data,
   * users and roles must not be used to serve requests. It is set again if the member is removed
   * and waits to rejoin.
   */
  isJoining = false;
  readonly #raft: Raft;
  readonly #state: State;
  readonly #backend: Backend;
  readonly #quarantine: Quarantine;
  readonly #consistency: ConsistencyCheck;
  readonly #diskHealth: DiskHealthSubsystem;

  constructor(deps: {
    raft: Raft;
    state: State;
    backend: Backend;
    quarantine: Quarantine;
    consistency: ConsistencyCheck;
    diskHealth: DiskHealthSubsystem;
  }) {
    this.#raft = deps.raft;
    this.#state = deps.state;
    this.#backend = deps.backend;
    this.#quarantine = deps.quarantine;
    this.#consistency = deps.consistency;
    this.#diskHealth = deps.diskHealth;
  }

  /** True if the database is corrupted, in which case no data may be read from this member. */
  get isQuarantined(): boolean {
    return this.#quarantine.phase !== undefined;
  }

  /** See `ConsistencyCheck.hasLastingDispute`. */
  get isDisputed(): boolean {
    return this.#consistency.hasLastingDispute;
  }

  get isDiskHung(): boolean {
    return this.#diskHealth.hang.isHung;
  }

  /** True while this member rejects clients because its disk is hung. */
  get isSheddingClients(): boolean {
    return this.#diskHealth.shedding.isActive;
  }

  /** True if this member has left Raft because its files were deleted. */
  get areFilesDeleted(): boolean {
    return this.#diskHealth.files.areDeleted;
  }

  get hasPeers(): boolean {
    return this.#state.members.all().length > 1;
  }

  get isLeader(): boolean {
    return this.#raft.isLeader;
  }

  get hasLeader(): boolean {
    return this.#raft.lead !== 0n;
  }

  /** Like `hasLeader`, but false once the leader has been silent for an election timeout. */
  get hasActiveLeader(): boolean {
    return this.#raft.hasActiveLeader;
  }

  get isLearner(): boolean {
    return this.#raft.isLearner;
  }

  /** The error for a request that only voters serve. Null if this member acts as a voter. */
  get learnerRejection(): RpcError | null {
    if (this.areFilesDeleted) return FILES_DELETED_ERROR;
    if (!this.isLearner) return null;
    return this.hasOldClients ? LEARNER_UNAVAILABLE : Errors.NotSupportedForLearner;
  }

  /** See `Members.hasOldClients`. */
  get hasOldClients(): boolean {
    return this.#state.members.hasOldClients;
  }

  get term(): number {
    return this.#raft.term;
  }

  get commitIndex(): number {
    return this.#raft.commit;
  }

  get appliedIndex(): number {
    return this.#backend.appliedIndex;
  }

  get revision(): number {
    return this.#state.mvcc.currentRevision;
  }

  get alarms(): AlarmMember[] {
    // As in etcd, NONE selects all alarm types.
    return this.#state.alarms.list(AlarmType.NONE);
  }

  raftStatus(): RaftStatus {
    return this.#raft.status();
  }
}
