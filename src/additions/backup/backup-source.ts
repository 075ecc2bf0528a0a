// What backups need from a running member: a way to wait until the member has caught up, a database
// snapshot with a summary of its content, and a comparison of the member's data with its peers'.

import { assert } from "../../base/assert.ts";
import type { Clock } from "../../io/io.ts";
import { attempt, sleep, type Task } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import type { ConsistencyCheck } from "../../server/integrity/consistency-check.ts";
import { awaitReadBarrier, type ReadWaiter } from "../../server/replication/reads.ts";
import { type ContentSummary, summarize } from "../../state/mvcc/content-summary.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";

/** How often to check for a leader, or to retry a failed ReadIndex request. */
const CATCH_UP_RETRY_MS = 500;
/** Busy members have a checksum at a common log index only every 64 entries, so retry. */
const MAX_COMPARISONS = 20;
const COMPARISON_RETRY_MS = 250;

const MISMATCH = "this member's data does not match a majority of its peers";
const UNCONFIRMED =
  "no majority has confirmed this member's data since a local record was corrupted";

/**
 * The result of comparing this member's data with its peers'. `peerCount` is the number of other
 * voters that have the same data.
 * - "confirmed": a majority of the voters, which may be just this member, has the same data.
 * - "unconfirmed": too many voters run etcd, are quarantined or hold an unverified copy.
 * - "inconclusive": too few voters have responded with a checksum at a common log index.
 * - "suspect": this member may have diverged.
 */
export type Comparison =
  | { readonly kind: "confirmed" | "unconfirmed" | "inconclusive"; readonly peerCount: number }
  | { readonly kind: "suspect"; readonly reason: string };

export interface BackupSourceDeps {
  readonly clock: Clock;
  readonly memberId: bigint;
  readonly state: Pick<State, "alarms" | "mvcc" | "members">;
  readonly backend: Backend;
  readonly raft: Pick<Raft, "lead" | "lastIndex">;
  /** Returns true if a linearizable read may run now. Otherwise it notifies `waiter` later. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
  readonly consistency: Pick<
    ConsistencyCheck,
    "compareWithEachPeer" | "disputedBy" | "mayHaveDiverged"
  >;
}

export class BackupSource {
  readonly #deps: BackupSourceDeps;

  constructor(deps: BackupSourceDeps) {
    this.#deps = deps;
  }

  get sizeBytes(): number {
    return this.#deps.backend.sizeBytes;
  }

  /** No backup or segment of this member has an entry beyond this index. */
  get lastIndex(): number {
    return Math.max(this.#deps.raft.lastIndex, this.#deps.backend.appliedIndex);
  }

  get keyCount(): number {
    return summarize(this.#deps.state.mvcc).keyCount;
  }

  /** Why the periodic checks consider this member possibly diverged; undefined if they do not. */
  get suspicion(): string | undefined {
    const { consistency, state, memberId } = this.#deps;
    if (consistency.disputedBy.length > 0) return MISMATCH;
    if (consistency.mayHaveDiverged) return UNCONFIRMED;
    // Member ID 0 means that the check could not tell which member is wrong.
    const hasAlarm = state.alarms
      .list(AlarmType.CORRUPT)
      .some(({ memberID }) => memberID === memberId || memberID === 0n);
    return hasAlarm ? "the CORRUPT alarm is active for this member" : undefined;
  }

  /**
   * Waits until the member has applied everything that the cluster had committed at the time of
   * this call. This is the barrier of a linearizable read, retried until it succeeds.
   */
  *awaitCaughtUp(): Task {
    const { clock, readyOrWait, raft } = this.#deps;
    while (raft.lead === 0n || (yield* attempt(awaitReadBarrier(readyOrWait))) instanceof Error) {
      yield* sleep(clock, CATCH_UP_RETRY_MS);
    }
  }

  /**
   * Takes a snapshot of the database, which the caller must close. `content` summarizes the
   * in-memory key index at exactly the same log entry.
   */
  *openSnapshot(): Task<{ snapshot: BackendSnapshot; content: ContentSummary }> {
    const { backend, state } = this.#deps;
    let content: ContentSummary | undefined;
    // The snapshot reflects the backend's next commit. The "cut" is the moment at which the open
    // batch is closed for that commit.
    backend.atNextCut(() => {
      content = summarize(state.mvcc);
    });
    const snapshot = yield* backend.openSnapshot();
    assert(content !== undefined, "a snapshot was taken without a commit");
    return { snapshot, content };
  }

  /**
   * Compares this member with its peers at a log index of at least `minIndex`, which defaults to
   * the applied index, until the result is conclusive.
   * @throws Error if the member may have diverged, or if too few peers respond
   */
  *confirmWithPeers(
    minIndex: number = this.#deps.backend.appliedIndex,
  ): Task<{ readonly isConfirmed: boolean; readonly peerCount: number }> {
    for (let count = 0; count < MAX_COMPARISONS; count++) {
      const comparison = yield* this.compareWithPeers(minIndex);
      if (comparison.kind === "suspect") throw new Error(comparison.reason);
      const { kind, peerCount } = comparison;
      if (kind !== "inconclusive") return { isConfirmed: kind === "confirmed", peerCount };
      yield* sleep(this.#deps.clock, COMPARISON_RETRY_MS);
    }
    throw new Error("this member's data could not be compared with a majority of the members");
  }

  /** Compares with each voter once, at their newest common log index of at least `minIndex`. */
  *compareWithPeers(minIndex: number): Task<Comparison> {
    const { memberId, state, consistency } = this.#deps;
    const results = yield* consistency.compareWithEachPeer(minIndex);
    const reason = this.suspicion;
    if (reason !== undefined) return { kind: "suspect", reason };
    const { voters } = state.members.confState();
    const counts = { same: 0, different: 0, unable: 0 };
    for (const [id, result] of results) if (voters.includes(id)) counts[result]++;
    const peerCount = counts.same;
    const missingCount = quorumOf(voters.length) - peerCount - Number(voters.includes(memberId));
    if (missingCount <= 0) return { kind: "confirmed", peerCount };
    if (counts.different > 0) return { kind: "suspect", reason: MISMATCH };
    return { kind: counts.unable >= missingCount ? "unconfirmed" : "inconclusive", peerCount };
  }
}
