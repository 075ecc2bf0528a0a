// How the components react to a member's events: a tick, a new leader, applied entries, a snapshot.
//
// Each event is one method that calls the components directly. An event bus would hide the order of
// those calls, which matters wherever a comment says so. To make a component react to an event, add
// it to `ReactionDeps` and call it here.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { Raft } from "../../raft/raft.ts";
import type { ConfChangeOutcome, State } from "../../state/state.ts";
import type { FlowControl } from "../admission/flow-control.ts";
import type { MemoryAdmission } from "../admission/memory-admission.ts";
import type { PrefixQuotas } from "../admission/prefix-quotas.ts";
import type { SpaceAlarm } from "../admission/space-alarm.ts";
import type { Throttles } from "../admission/throttles.ts";
import type { Archiver } from "../backup/archiver.ts";
import type { Backups } from "../backup/backups.ts";
import type { Leadership } from "../cluster/leadership.ts";
import type { Membership } from "../cluster/membership.ts";
import type { Publisher } from "../cluster/publisher.ts";
import type { VersionMonitor } from "../cluster/version-monitor.ts";
import type { ClientShedding } from "../disk/client-shedding.ts";
import type { DiskLatency } from "../disk/disk-latency.ts";
import type { DiskStall } from "../disk/disk-stall.ts";
import type { LeaderDiskMonitor } from "../disk/leader-disk-monitor.ts";
import type { Elections } from "../health/elections.ts";
import type { ConsistencyCheck } from "../integrity/consistency-check.ts";
import type { Quarantine } from "../integrity/quarantine.ts";
import type { Scrubber } from "../integrity/scrubber.ts";
import type { LeaseClock } from "../leases/clock.ts";
import type { Compactor } from "../maintenance/compactor.ts";
import type { MaintenanceScheduler } from "../maintenance/scheduler.ts";
import type { AppliedWait } from "../replication/applied-wait.ts";
import type { ApplyListener } from "../replication/applier.ts";
import type { Peers } from "../replication/peers.ts";
import type { Proposals, Waiter } from "../replication/proposals.ts";
import type { Reads } from "../replication/reads.ts";
import type { Timeouts } from "../replication/timeouts.ts";
import type { IndexCheckpointer } from "../snapshots/index-checkpointer.ts";
import type { LogSnapshots } from "../snapshots/log-snapshots.ts";
import type { SnapshotSender } from "../snapshots/sender.ts";
import type { WalCatchUp } from "../snapshots/wal-catch-up.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { WatchScheduler } from "../watch-scheduler.ts";

interface ReactionDeps {
  readonly memberId: bigint;
  readonly raft: Raft;
  readonly state: State;
  readonly quarantine: Quarantine;
  readonly diskStall: DiskStall;
  readonly clientShedding: ClientShedding;
  readonly events: EventLog;
  readonly elections: Elections;
  /** Lets the connections send the responses of a batch together. */
  readonly flushResponses: () => void;

  readonly timeouts: Timeouts;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly appliedWait: AppliedWait;
  readonly watchScheduler: WatchScheduler;
  readonly leaseClock: LeaseClock;

  readonly memory: MemoryAdmission;
  readonly flowControl: FlowControl;
  readonly spaceAlarm: SpaceAlarm;
  readonly prefixQuotas: PrefixQuotas;
  readonly throttles: Throttles;

  readonly peers: Peers;
  readonly membership: Membership;
  readonly leadership: Leadership;
  readonly diskLatency: DiskLatency;
  readonly leaderDiskMonitor: LeaderDiskMonitor;
  readonly publisher: Publisher;
  readonly versionMonitor: VersionMonitor;

  readonly snapshots: LogSnapshots;
  readonly catchUp: WalCatchUp;
  readonly sender: SnapshotSender;
  readonly checkpointer: IndexCheckpointer;
  readonly compactor: Compactor;
  readonly maintenance: MaintenanceScheduler;
  readonly scrubber: Scrubber;
  readonly consistency: ConsistencyCheck;
  readonly backups: Backups | undefined;
  readonly archiver: Archiver | undefined;
}

export class Reactions implements ApplyListener {
  readonly #deps: ReactionDeps;

  constructor(deps: ReactionDeps) {
    this.#deps = deps;
  }

  /** Called once per heartbeat interval, even in quarantine. */
  tick(): void {
    const { raft, proposals, peers, reads, membership, memory } = this.#deps;
    raft.tick();
    // No Ready reports a leader change while the disk is stalled.
    this.#deps.elections.update();
    proposals.expire();
    peers.tick();
    reads.tick();
    this.#deps.leaseClock.tick();
    membership.tick();
    this.#deps.catchUp.tick();
    this.#deps.diskLatency.tick();
    memory.update();
    this.#deps.diskStall.tick();
    if (this.#isQuarantined) return;
    if (this.#deps.diskStall.isStalled) reads.expireDuringStall();
    this.#deps.clientShedding.tick();
    this.#deps.leaderDiskMonitor.tick();
    this.#deps.flowControl.tick();
  }

  // --- Leadership

  /** Raft's role or leader has changed, and this member is not the leader. */
  notLeader(): void {
    this.#deps.leaseClock.demote();
    this.#deps.elections.update();
  }

  /** A leader is known, and it differs from the last known leader. */
  leaderChanged(lead: bigint): void {
    const { memberId, raft, timeouts, events, peers, reads, proposals, publisher } = this.#deps;
    if (lead === memberId) timeouts.onElected();
    events.leaderChanged(lead, raft.term);
    this.#deps.elections.update();
    peers.leaderChanged();
    reads.leaderChanged();
    proposals.onLeaderKnown();
    if (!this.#isQuarantined) publisher.onLeaderKnown();
  }

  termStarted(): void {
    this.#deps.versionMonitor.check();
  }

  becameLeader(): void {
    this.#deps.leaseClock.promote();
  }

  // --- Single entries

  /** An entry is completely applied, and the next one has not changed the checksum yet. */
  entryApplied(): void {
    this.#deps.consistency.onApplied();
    this.#deps.archiver?.onApplied();
  }

  clusterVersionSet(): void {
    this.#deps.versionMonitor.syncStorageVersion();
  }

  compactionScheduled(): void {
    const { compactor, events, state } = this.#deps;
    compactor.wake();
    events.compacted(state.mvcc.compactRevision);
  }

  quotaExceeded(waiter: Waiter | undefined): void {
    this.#deps.spaceAlarm.raise(waiter);
  }

  membershipChanged(outcome: ConfChangeOutcome): void {
    const { sender, peers, membership, events } = this.#deps;
    sender.onConfigurationChanged(outcome.index);
    peers.onConfChange(outcome);
    // The response is sent by `advanced`.
    membership.prepareResponse(outcome);
    events.membershipChanged(outcome);
  }

  // --- Batches

  /** A batch of entries was applied, or a snapshot was installed. */
  batchApplied(): void {
    if (this.#isQuarantined) return;
    const { reads, appliedWait, prefixQuotas, throttles, maintenance, spaceAlarm } = this.#deps;
    reads.notifyApplied();
    appliedWait.notifyApplied();
    this.#deliverWatchEvents();
    prefixQuotas.refresh();
    throttles.refresh();
    maintenance.checkAfterApply();
    spaceAlarm.disarmForRemovedMember();
    // Last, so that responses, reads and watch events share a socket write, and a new setting is in
    // effect when its write is acknowledged.
    this.#deps.flushResponses();
  }

  #deliverWatchEvents(): void {
    try {
      this.#deps.watchScheduler.deliver();
    } catch (error) {
      // A watcher that wants previous values makes this read the database.
      if (!(error instanceof CorruptionError)) throw error;
      this.#deps.quarantine.enter(error);
    }
  }

  /**
   * Raft has advanced past the applied entries, so the log may be truncated, and Raft accepts the
   * next membership change. `submittedCommit` is the commit index last passed to the WAL.
   */
  advanced(submittedCommit: number): void {
    const { raft, state, snapshots, membership, leadership } = this.#deps;
    // A snapshot record must not be ahead of the commit index in the WAL.
    snapshots.recordIfDue(Math.min(state.appliedIndex, submittedCommit));
    membership.sendResponses();
    if (raft.lead === 0n && !this.#isQuarantined) leadership.campaignIfAlone();
  }

  /** The leader's snapshot at `index` has replaced the database and the state machine. */
  snapshotInstalled(index: number): void {
    const { consistency, scrubber, checkpointer, snapshots, peers, publisher } = this.#deps;
    // The recorded checksums describe the old database, so clear them before anything compares.
    consistency.history.clear();
    scrubber.start();
    checkpointer.onSnapshotInstalled();
    snapshots.onSnapshotInstalled(index);
    peers.onSnapshotInstalled();
    publisher.onSnapshotInstalled();
    this.#deps.archiver?.onSnapshotInstalled();
    this.#deps.backups?.onSnapshotInstalled();
    // The snapshot may contain an unfinished compaction.
    this.#deps.compactor.wake();
    // Last, because it serves the waiting reads from the new state.
    this.batchApplied();
  }

  get #isQuarantined(): boolean {
    return this.#deps.quarantine.phase !== undefined;
  }
}
