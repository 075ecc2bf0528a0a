// What backups need from a running member: a way to wait until the member has caught up, a database
// snapshot with a summary of its expected content, and a comparison of the member's data with its
// peers' data.

import type { Clock } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { type ContentSummary, summarize } from "../../state/mvcc/content-summary.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { type ChecksumSample, compareChecksums } from "../integrity/checksum-history.ts";
import type { ConsistencyCheck } from "../integrity/consistency-check.ts";
import type { ReadWaiter } from "../replication/reads.ts";

/** How often to check for a leader, or to retry a failed ReadIndex request. */
const CATCH_UP_RETRY_MS = 500;
/** Peers that do not respond within this time are left out of the comparison. */
const PEER_TIMEOUT_MS = 2000;

export interface BackupSourceDeps {
  readonly clock: Clock;
  readonly memberId: bigint;
  readonly state: Pick<State, "alarms" | "mvcc">;
  readonly backend: Backend;
  readonly raft: Pick<Raft, "lead">;
  /** Returns true if a linearizable read may run now. Otherwise it notifies `waiter` later. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
  readonly consistency: Pick<
    ConsistencyCheck,
    "probePeers" | "lastResponses" | "mayHaveDiverged" | "localSamples"
  >;
}

export class BackupSource {
  readonly #deps: BackupSourceDeps;
  #isStopped = false;

  constructor(deps: BackupSourceDeps) {
    this.#deps = deps;
  }

  get sizeBytes(): number {
    return this.#deps.backend.sizeBytes;
  }

  get keyCount(): number {
    return summarize(this.#deps.state.mvcc).keyCount;
  }

  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Calls `done` when the member has applied everything that the cluster had committed at the time
   * of this call. This is the barrier of a linearizable read, retried until it succeeds.
   */
  awaitCaughtUp(done: () => void): void {
    const { clock, readyOrWait, raft } = this.#deps;
    if (this.#isStopped) return;
    const retry = (): void => {
      if (!this.#isStopped) clock.after(CATCH_UP_RETRY_MS, () => this.awaitCaughtUp(done));
    };
    if (raft.lead === 0n) retry();
    else if (readyOrWait({ ready: done, fail: retry })) done();
  }

  /**
   * Takes a snapshot of the database. `expected` summarizes the in-memory key index at exactly the
   * same log entry, so that the caller can verify the snapshot's content.
   */
  snapshot(
    ready: (snapshot: BackendSnapshot, expected: ContentSummary) => void,
    failed: (error: Error) => void,
  ): void {
    const { backend, state } = this.#deps;
    let expected: ContentSummary;
    // The snapshot reflects the backend's next commit. The "cut" is the moment at which the open
    // batch is closed for that commit.
    backend.atNextCut(() => {
      expected = summarize(state.mvcc);
    });
    backend.snapshot((snapshot) => ready(snapshot, expected), failed);
  }

  /**
   * Compares the member's revision and checksum with its peers' at a common log entry. Calls `done`
   * with the number of peers compared, or with an error if the member may have diverged. Peers that
   * run etcd report no checksum, so a CORRUPT alarm from the periodic HashKV comparison also causes
   * an error.
   */
  compareWithCluster(done: (result: number | Error) => void): void {
    const { clock, memberId, state } = this.#deps;
    const consistency = this.#deps.consistency;
    const probedAtMs = clock.monotonicMs();
    consistency.probePeers(PEER_TIMEOUT_MS, () => {
      // A response's `marks` are the peer's checksum samples.
      const samplesByMember = new Map<bigint, readonly ChecksumSample[]>();
      for (const [id, { atMs, response }] of consistency.lastResponses) {
        if (atMs >= probedAtMs && response !== "unsupported")
          samplesByMember.set(id, response.marks);
      }
      samplesByMember.set(
        memberId,
        consistency.localSamples([...samplesByMember.values()].flat().map(({ index }) => index)),
      );
      const compared = compareChecksums(samplesByMember);
      const local = compared.get(memberId);
      // Member ID 0 means that the check could not tell which member is wrong.
      const hasAlarm = state.alarms
        .list(AlarmType.CORRUPT)
        .some(({ memberID }) => memberID === memberId || memberID === 0n);
      if (local?.differs || consistency.mayHaveDiverged)
        done(new Error("this member's data does not match a majority of its peers"));
      else if (hasAlarm) done(new Error("the CORRUPT alarm is active for this member"));
      else done(local === undefined ? 0 : compared.size - 1);
    });
  }
}
