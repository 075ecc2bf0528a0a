// How the components react to a member's events: a tick, a new leader, applied entries, a snapshot.
//
// Each event is one method that calls the components directly. An event bus would hide the order of
// those calls, which matters wherever a comment says so. To make a component react to an event,
// expose it in its subsystem and call it here.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { Raft } from "../../raft/raft.ts";
import type { ConfChangeOutcome, State } from "../../state/state.ts";
import type { AdmissionSubsystem } from "../admission/subsystem.ts";
import type { ClusterSubsystem } from "../cluster/subsystem.ts";
import type { DiskHealthSubsystem } from "../disk/subsystem.ts";
import type { IntegritySubsystem } from "../integrity/subsystem.ts";
import type { LeaderPlacement } from "../leader/placement.ts";
import type { LeaseSubsystem } from "../leases/subsystem.ts";
import type { MaintenanceSubsystem } from "../maintenance/subsystem.ts";
import type { PauseMeter } from "../pause-meter.ts";
import type { EventRecorder } from "../recorders.ts";
import type { ApplyListener } from "../replication/applier.ts";
import type { Peers } from "../replication/peers.ts";
import type { ReplicationSubsystem } from "../replication/subsystem.ts";
import type { SnapshotSubsystem } from "../snapshots/subsystem.ts";
import type { WatchScheduler } from "../watch-scheduler.ts";
import type { LogArchiver, MemberObserver } from "./hooks.ts";

/** The output to clients, which lets the connections send the responses of a batch together. */
export interface ResponseOutput {
  /** Announces that `flush` follows in this event-loop iteration. */
  cork(): void;
  /** Writes the buffered responses to their sockets. */
  flush(): void;
}

interface ReactionDeps {
  readonly memberId: bigint;
  readonly pauses: PauseMeter;
  readonly raft: Raft;
  readonly state: State;
  readonly replication: ReplicationSubsystem;
  readonly cluster: ClusterSubsystem;
  readonly diskHealth: DiskHealthSubsystem;
  readonly placement: LeaderPlacement;
  readonly integrity: IntegritySubsystem;
  readonly admission: AdmissionSubsystem;
  readonly leases: LeaseSubsystem;
  readonly snapshots: SnapshotSubsystem;
  readonly maintenance: MaintenanceSubsystem;
  readonly peers: Peers;
  readonly watchScheduler: WatchScheduler;
  readonly events: EventRecorder;
  readonly observer: MemberObserver;
  readonly archiver: LogArchiver | undefined;
  readonly responses: ResponseOutput;
}

export class Reactions implements ApplyListener {
  readonly #deps: ReactionDeps;

  constructor(deps: ReactionDeps) {
    this.#deps = deps;
  }

  /** Called once per heartbeat interval, even in quarantine. */
  tick(): void {
    const { raft, replication, peers, cluster } = this.#deps;
    const { admission, pauses, snapshots, diskHealth } = this.#deps;
    raft.tick();
    // No Ready reports a leader change while the disk is hung.
    cluster.elections.update();
    replication.proposals.expire();
    peers.tick();
    replication.reads.tick();
    pauses.tick();
    cluster.membership.tick();
    snapshots.catchUp.tick();
    admission.memory.update();
    diskHealth.measure();
    this.#deps.observer.tick();
    if (this.#isQuarantined) return;
    if (diskHealth.hang.isHung) replication.reads.expireDuringHang();
    this.#deps.leases.clock.tick();
    diskHealth.respond();
    cluster.peerStatus.tick();
    this.#deps.placement.tick();
    admission.flowControl.tick();
    this.#deps.maintenance.scheduler.checkIfDue();
    snapshots.checkpointer.tick();
  }

  // --- Leadership

  /** Raft's role or leader has changed, and this member is not the leader. */
  notLeader(): void {
    this.#deps.leases.clock.demote();
    this.#deps.cluster.elections.update();
  }

  /** A leader is known, and it differs from the last known leader. */
  leaderChanged(lead: bigint): void {
    const { memberId, raft, replication, events, peers, cluster } = this.#deps;
    if (lead === memberId) replication.timeouts.onElected();
    events.leaderChanged(lead, raft.term);
    cluster.elections.update();
    this.#deps.placement.leaderChanged(lead);
    peers.leaderChanged();
    replication.reads.leaderChanged();
    replication.proposals.onLeaderKnown();
    this.#deps.leases.forwarding.leaderChanged();
    if (!this.#isQuarantined) cluster.publisher.onLeaderKnown();
  }

  termStarted(): void {
    this.#deps.cluster.versionMonitor.check();
  }

  becameLeader(): void {
    this.#deps.leases.clock.promote();
  }

  // --- Single entries

  /** An entry is completely applied, and the next one has not changed the checksum yet. */
  entryApplied(): void {
    this.#deps.integrity.consistency.onApplied();
    this.#deps.archiver?.onApplied();
  }

  clusterVersionSet(): void {
    this.#deps.cluster.versionMonitor.syncStorageVersion();
  }

  compactionScheduled(): void {
    const { maintenance, events, state } = this.#deps;
    maintenance.compactor.wake();
    events.compacted(state.mvcc.compactRevision);
  }

  quotaExceeded(isAwaited: boolean): void {
    // A learner does not raise NOSPACE for entries that it merely replicates. The alarm is
    // cluster-wide, so a standby with a full quota would block writes on the voters.
    // Neither does a member that counts live data, because it may be replaying an old entry.
    const { raft, state } = this.#deps;
    if (!isAwaited && (raft.isLearner || !state.quota.countsFile)) return;
    this.#deps.admission.spaceAlarm.raise();
  }

  membershipChanged(outcome: ConfChangeOutcome): void {
    const { snapshots, peers, cluster, events } = this.#deps;
    snapshots.sender.onConfigurationChanged(outcome.index);
    peers.onConfChange(outcome);
    this.#deps.observer.peersChanged();
    // The response is sent by `advanced`.
    cluster.membership.prepareResponse(outcome);
    events.membershipChanged(outcome);
  }

  // --- Batches

  /** Entries are about to be applied, and `batchApplied` follows in this event-loop iteration. */
  batchStarted(): void {
    this.#deps.responses.cork();
  }

  /** A batch of entries was applied, or a snapshot was installed. */
  batchApplied(): void {
    if (!this.#isQuarantined) this.#reactToBatch();
    // Last, so that responses, reads and watch events share a socket write, and a new setting is in
    // effect when its write is acknowledged.
    this.#deps.responses.flush();
  }

  #reactToBatch(): void {
    const { replication, admission, maintenance } = this.#deps;
    replication.reads.notifyApplied();
    replication.appliedWait.notifyApplied();
    this.#deliverWatchEvents();
    admission.prefixQuotas.refresh();
    admission.throttles.refresh();
    maintenance.scheduler.checkIfDue();
    admission.spaceAlarm.disarmForRemovedMember();
  }

  #deliverWatchEvents(): void {
    try {
      this.#deps.watchScheduler.deliver();
    } catch (error) {
      // A watcher that wants previous values makes this read the database.
      if (!(error instanceof CorruptionError)) throw error;
      this.#deps.integrity.quarantine.enter(error);
    }
  }

  /**
   * Raft has advanced past the applied entries, so the log may be truncated, and Raft accepts the
   * next membership change. `submittedCommit` is the commit index last passed to the WAL.
   */
  advanced(submittedCommit: number): void {
    const { raft, state, snapshots, cluster } = this.#deps;
    // A crash can lose the WAL's latest commit index, so after a restart, the database can be ahead
    // of Raft's applied index. Record no snapshot until Raft has caught up, which can take several
    // Ready cycles.
    if (state.appliedIndex <= raft.applied) {
      // A snapshot record must not be ahead of the commit index in the WAL.
      snapshots.log.recordIfDue(Math.min(state.appliedIndex, submittedCommit));
    }
    cluster.membership.sendResponses();
    if (raft.lead === 0n && !this.#isQuarantined) cluster.leadership.campaignIfAlone();
  }

  /** The leader's snapshot at `index` has replaced the database and the state machine. */
  snapshotInstalled(index: number): void {
    const { integrity, snapshots, peers, cluster, observer, maintenance } = this.#deps;
    // The recorded checksums describe the old database, so clear them before anything compares.
    integrity.consistency.history.clear();
    integrity.scrubber.start();
    snapshots.checkpointer.onSnapshotInstalled();
    snapshots.log.onSnapshotInstalled(index);
    peers.onSnapshotInstalled();
    observer.peersChanged();
    cluster.publisher.onSnapshotInstalled();
    this.#deps.leases.records.onSnapshotInstalled();
    observer.snapshotInstalled();
    // The snapshot may contain an unfinished compaction.
    maintenance.compactor.wake();
    // Last, because it serves the waiting reads from the new state.
    this.batchApplied();
  }

  get #isQuarantined(): boolean {
    return this.#deps.integrity.quarantine.phase !== undefined;
  }
}
