// Connects the loop that handles Raft's Ready batches (replication/loop.ts) to the rest of the
// member, and limits the damage from corruption. A CorruptionError during apply quarantines the
// member, which takes it out of service until its database is repaired (integrity/quarantine.ts).
// The loop keeps running in quarantine, but skips committed entries. The exception is membership
// changes, which are still applied while the repair is in progress.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { Logger } from "../../base/log.ts";
import type { Done } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Entry, HardState, Ready } from "../../raft/ready.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Snapshot } from "../../wire/generated/messages/raft.ts";
import type { Provenance } from "../integrity/provenance.ts";
import type { Quarantine } from "../integrity/quarantine.ts";
import type { Compactor } from "../maintenance/compactor.ts";
import type { Applier, CachedTime } from "../replication/applier.ts";
import type { LoopHooks } from "../replication/loop.ts";
import type { Peers } from "../replication/peers.ts";
import type { Reads } from "../replication/reads.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { SnapshotInstaller } from "../snapshots/install.ts";
import type { Reactions } from "./reactions.ts";

interface LoopCallbacksDeps {
  readonly memberId: bigint;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly raft: Raft;
  readonly state: State;
  readonly backend: Backend;
  readonly compactor: Pick<Compactor, "isOverloaded" | "afterOverload">;
  readonly time: CachedTime;
  readonly applier: Applier;
  readonly installer: SnapshotInstaller;
  readonly peers: Peers;
  readonly reads: Reads;
  readonly quarantine: Quarantine;
  readonly provenance: Pick<Provenance, "recordCopy">;
  readonly reactions: Reactions;
  readonly restart: () => void;
  readonly fatal: (error: Error) => void;
}

export class LoopCallbacks implements LoopHooks {
  readonly #deps: LoopCallbacksDeps;
  #lastLead = 0n;

  constructor(deps: LoopCallbacksDeps) {
    this.#deps = deps;
  }

  beforeReady(): void {
    this.#deps.reads.maybeStartRound();
  }

  send(ready: Pick<Ready, "messages">): void {
    this.#deps.peers.send(ready.messages);
  }

  onRaftUpdate(ready: Pick<Ready, "softState" | "readStates">): void {
    const { metrics, reads, reactions } = this.#deps;
    if (ready.softState !== undefined) {
      const { lead, role } = ready.softState;
      if (role !== "leader") reactions.notLeader();
      if (lead !== this.#lastLead) this.#logLeader(lead);
      if (lead !== 0n && lead !== this.#lastLead) {
        metrics.leaderChangesSeen.add();
        reactions.leaderChanged(lead);
      }
      this.#lastLead = lead;
    }
    if (ready.readStates.length > 0) reads.onReadStates(ready.readStates);
  }

  apply(entry: Entry): boolean {
    const { phase } = this.#deps.quarantine;
    if (phase === undefined) return this.#applyStep(entry);
    if (phase === "repairing") this.#deps.applier.applyWhileQuarantined(entry);
    return true;
  }

  /**
   * Starts to apply `entry`, or continues the partly applied entry if `entry` is undefined. A large
   * entry is applied in several parts. Returns false if it is not finished yet.
   */
  #applyStep(entry: Entry | undefined): boolean {
    try {
      const isDone =
        entry === undefined ? this.#deps.applier.applyNextPart() : this.#deps.applier.apply(entry);
      if (isDone) this.#deps.reactions.entryApplied();
      return isDone;
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error;
      // Keep the loop running, because a leader still has to transfer leadership.
      this.#deps.quarantine.enter(error);
      // Hide the half-applied entry from reads that are already in progress.
      this.#deps.state.mvcc.pause();
      return true;
    }
  }

  get lastAppliedAtMs(): number {
    // The applier updates this cached time for every entry.
    return this.#deps.time.nowMs;
  }

  get isOverloaded(): boolean {
    return this.#deps.backend.isOverloaded || this.#deps.compactor.isOverloaded;
  }

  /** Calls `task` once any uncached pages that the last step needed have been read from disk. */
  afterPrefetch(task: () => void): void {
    this.#deps.backend.afterPrefetch(task, /* isUrgent */ true);
  }

  afterOverload(task: () => void): void {
    const { backend, compactor } = this.#deps;
    compactor.afterOverload(() => backend.afterOverload(task));
  }

  applyNextPart(): boolean {
    return this.#deps.quarantine.phase !== undefined || this.#applyStep(undefined);
  }

  /**
   * Whether a committed entry may be applied before the WAL has recorded it as committed. This is
   * false during a downgrade, because applying an entry can then save a snapshot at that entry. The
   * WAL's commit index must already cover the entry when that happens.
   */
  get canApplyEarly(): boolean {
    return !this.#deps.state.members.downgrade.enabled;
  }

  beginBatch(): void {
    this.#deps.reactions.batchStarted();
  }

  applied(): void {
    this.#deps.reactions.batchApplied();
  }

  advanced(submittedCommit: number): void {
    if (this.#deps.quarantine.phase !== "stopping") this.#deps.reactions.advanced(submittedCommit);
  }

  recordSnapshot(snapshot: Snapshot, hardState: HardState, done: Done): void {
    const { installer, provenance, memberId } = this.#deps;
    // First record that the database will be a copy of another member's. If the member crashes
    // after `installer.record`, startup installs the snapshot without coming here again.
    try {
      provenance.recordCopy(memberId, snapshot.metadata!.index);
    } catch (error) {
      done(error as Error);
      return;
    }
    installer.record(snapshot, hardState, done);
  }

  replaceState(index: number, done: Done): void {
    if (this.#deps.quarantine.phase === undefined) {
      this.#deps.installer.replace(index, done);
      return;
    }
    // A quarantined member restarts instead. Startup finds the snapshot that `recordSnapshot` saved
    // and installs it, which also ends the quarantine.
    this.#deps.restart();
  }

  fatal(error: Error): void {
    this.#deps.fatal(error);
  }

  /**
   * Logs a change of the known leader with etcd's exact message, because diagnostic tools count
   * these lines.
   */
  #logLeader(lead: bigint): void {
    const { log, memberId, raft } = this.#deps;
    const [self, from, to] = [memberId, this.#lastLead, lead].map((id) => id.toString(16));
    let change = `changed leader from ${from} to ${to}`;
    if (lead === 0n) change = `lost leader ${from}`;
    else if (this.#lastLead === 0n) change = `elected leader ${to}`;
    log.named("raft").info(`raft.node: ${self} ${change} at term ${raft.term}`);
  }
}
