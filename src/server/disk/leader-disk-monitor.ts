// Moves leadership away from a member whose disk is bad, but which still sends heartbeats. A leader
// whose WAL is stalled sends none, so Raft replaces it without help.
//
//   stalled   The leader's database has stopped, although its WAL works (disk-stall.ts). Its
//             apply queue would fill up, and then block the whole cluster's writes.
//   slow      For 10 seconds, the leader's WAL writes have been several times slower than those of
//             a quorum *without the leader* (disk-latency.ts). If there is no such quorum, the next
//             leader would have to wait for a slow disk too.
//
// Hysteresis: a member that has given up leadership is not offered it again for an hour, unless the
// leader is stalled. If leading is what makes a disk slow, leadership therefore visits each member
// once and then stays.

import { assert } from "../../base/assert.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { attemptRpc, type Task, type TaskScope } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText } from "../../state/members.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { RpcError } from "../../wire/status.ts";
import type { Leadership } from "../cluster/leadership.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import {
  type DiskLatency,
  HISTORY_SECONDS,
  isDiskSlow,
  type LatencyHistory,
  measuredLatencies,
  SLOW_WRITE_MS,
  slowLatencies,
} from "./disk-latency.ts";

/** The period over which disks are compared. A new leader is not evaluated until it has passed. */
const COMPARED_SECONDS = 10;
/** The leader must have been slow within this many seconds of both ends of that period. */
const EDGE_SECONDS = 3;
/** A comparison needs at least this many measured seconds from each member. */
const MIN_MEASURED_SECONDS = 3;
/** A comparison ignores this fraction of the leader's best seconds and of a follower's worst. */
const OUTLIER_RATIO = 0.2;
/** The leader must be this many times slower than a follower, and slower by `SLOW_WRITE_MS`. */
const MIN_SLOWDOWN_FACTOR = 5;
/** How often a leader with a bad disk polls its peers. */
const CHECK_INTERVAL_MS = 1000;
/** The time before a failed transfer is repeated, because each attempt pauses writes. */
const SLOW_RETRY_DELAY_MS = 60_000;
const STALLED_RETRY_DELAY_MS = 3000;
/** How long a member that has given up leadership is passed over. */
const HOLD_DOWN_MS: number = 60 * 60_000;

assert(COMPARED_SECONDS <= HISTORY_SECONDS, "the compared period exceeds the latency history");
assert(2 * EDGE_SECONDS <= COMPARED_SECONDS, "the ends of the compared period overlap");
assert(MIN_MEASURED_SECONDS <= COMPARED_SECONDS, "the compared period has too few seconds");

/** The `reason` label of `quorate_leadership_transfers_total`. */
const REASONS = ["stalled-disk", "slow-disk"] as const;
type Reason = (typeof REASONS)[number];

interface LeaderDiskMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly metrics: Pick<ServerMetrics, "leadershipTransfers">;
  readonly memberId: bigint;
  readonly raft: Raft;
  readonly diskStall: { readonly isStalled: boolean };
  readonly diskLatency: Pick<DiskLatency, "history">;
  readonly peerStatus: Pick<PeerStatus, "checkCopies" | "lastContact">;
  readonly leadership: Pick<Leadership, "handOver">;
}

/** A voting follower that is up to date and has usable data. */
interface Follower {
  readonly id: bigint;
  /** Undefined if the follower runs etcd. */
  readonly report: MemberReport | undefined;
}

export class LeaderDiskMonitor {
  readonly #deps: LeaderDiskMonitorDeps;
  #isTransferring = false;
  /** The earliest times at which each rule is evaluated again. */
  #nextStallCheckMs = 0;
  #nextSlowCheckMs: number;
  #gaveUpAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: LeaderDiskMonitorDeps) {
    this.#deps = deps;
    this.#nextSlowCheckMs = deps.clock.monotonicMs() + 1000 * COMPARED_SECONDS;
    // Export the zeros, so that Prometheus sees the first transfer as an increase.
    for (const reason of REASONS) deps.metrics.leadershipTransfers.with(reason);
  }

  /** True if this member has given up leadership because of its disk within `HOLD_DOWN_MS`. */
  get hasGivenUpLeadership(): boolean {
    return this.#deps.clock.monotonicMs() - this.#gaveUpAtMs < HOLD_DOWN_MS;
  }

  tick(): void {
    const { clock, tasks, raft, diskLatency } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (!raft.isLeader) this.#nextSlowCheckMs = nowMs + 1000 * COMPARED_SECONDS;
    if (!raft.isLeader || this.#isTransferring) return;
    if (this.#isStalled && nowMs >= this.#nextStallCheckMs) {
      this.#nextStallCheckMs = nowMs + CHECK_INTERVAL_MS;
      tasks.spawn("leave a stalled disk", this.#tryTransfer("stalled-disk"));
    } else if (nowMs >= this.#nextSlowCheckMs) {
      this.#nextSlowCheckMs = nowMs + CHECK_INTERVAL_MS;
      if (sustainedLatencyMs(diskLatency.history()) <= SLOW_WRITE_MS) return;
      tasks.spawn("leave a slow disk", this.#tryTransfer("slow-disk"));
    }
  }

  get #isStalled(): boolean {
    return this.#deps.diskStall.isStalled && !this.#deps.raft.isWriteOverdue;
  }

  /** Transfers leadership if a follower can do better. */
  *#tryTransfer(reason: Reason): Task {
    const { clock, log, metrics, memberId, raft, leadership, diskLatency } = this.#deps;
    this.#isTransferring = true;
    try {
      const followers = yield* this.#pollFollowers();
      // Meanwhile, this member may have lost leadership or begun another transfer.
      if (!raft.isLeader || !raft.acceptsProposals) return;
      const to =
        reason === "stalled-disk"
          ? this.#chooseIfStalled(followers)
          : this.#chooseIfSlow(followers);
      if (to === undefined) return;
      log.warn("transferring leadership because of this member's disk", {
        reason,
        "transferee-member-id": idText(to),
        "recent-wal-sync-ms": diskLatency.history().slice(0, COMPARED_SECONDS).join(),
      });
      const error = yield* attemptRpc(leadership.handOver(to));
      if (error instanceof RpcError) {
        const fields = { "local-member-id": idText(memberId), error: error.message };
        log.warn("leadership transfer failed", fields);
        this.#nextSlowCheckMs = clock.monotonicMs() + SLOW_RETRY_DELAY_MS;
        this.#nextStallCheckMs = clock.monotonicMs() + STALLED_RETRY_DELAY_MS;
      } else {
        this.#gaveUpAtMs = clock.monotonicMs();
        metrics.leadershipTransfers.with(reason).add();
      }
    } finally {
      this.#isTransferring = false;
    }
  }

  *#pollFollowers(): Task<Follower[]> {
    const { raft, peerStatus, memberId } = this.#deps;
    const { commit } = raft;
    const copyOf = yield* peerStatus.checkCopies();
    return [...raft.status().progress].flatMap(([id, { isLearner, match }]) => {
      if (id === memberId || isLearner || match < commit || copyOf(id) !== "usable") return [];
      // A copy is usable only if the member has just responded, so this report is current.
      const report = peerStatus.lastContact(id)?.report;
      const applyLag = commit - (report?.appliedIndex ?? commit);
      return applyLag > THRESHOLDS.raftLagWarningEntries ? [] : { id, report };
    });
  }

  /** Any follower that is not stalled is better than this leader, even one that runs etcd. */
  #chooseIfStalled(followers: readonly Follower[]): bigint | undefined {
    if (!this.#isStalled) return undefined;
    return followers.find(({ report }) => !report?.diskStalled)?.id;
  }

  #chooseIfSlow(followers: readonly Follower[]): bigint | undefined {
    const { raft, diskLatency } = this.#deps;
    const leaderMs = sustainedLatencyMs(diskLatency.history());
    const limitMs = Math.min(leaderMs / MIN_SLOWDOWN_FACTOR, leaderMs - SLOW_WRITE_MS);
    const fast = followers
      .flatMap(({ id, report }) =>
        report === undefined || hasBadDisk(report)
          ? []
          : { id, report, latencyMs: worstLatencyMs(report.walSyncMs) },
      )
      .filter(({ latencyMs }) => latencyMs <= limitMs)
      .sort((a, b) => a.latencyMs - b.latencyMs);
    // An etcd member reports no latency. It is keeping up, so it counts toward the quorum, but it
    // is never chosen.
    const etcdCount = followers.filter(({ report }) => report === undefined).length;
    if (fast.length + etcdCount < quorumOf(raft.status().confState.voters.length)) return undefined;
    return fast.find(({ report }) => !report.gaveUpLeadership)?.id;
  }
}

/**
 * Returns the latency that a disk has reached throughout the compared period, apart from outliers,
 * or 0 if it was not slow at both ends of the period.
 */
function sustainedLatencyMs(history: LatencyHistory): number {
  const period = history.slice(0, COMPARED_SECONDS);
  const edges = [period.slice(0, EDGE_SECONDS), period.slice(COMPARED_SECONDS - EDGE_SECONDS)];
  if (edges.some((edge) => slowLatencies(edge).length === 0)) return 0;
  const latencies = measuredLatencies(period);
  if (latencies.length < MIN_MEASURED_SECONDS) return 0;
  return latencies[Math.floor(OUTLIER_RATIO * latencies.length)]!;
}

/** Returns the compared period's highest latency apart from outliers, or Infinity if unknown. */
function worstLatencyMs(history: LatencyHistory): number {
  const latencies = measuredLatencies(history.slice(0, COMPARED_SECONDS));
  if (latencies.length < MIN_MEASURED_SECONDS) return Number.POSITIVE_INFINITY;
  return latencies.at(-1 - Math.floor(OUTLIER_RATIO * latencies.length))!;
}

/** Reports whether a member is known to have a disk that makes it a poor leader. */
export function hasBadDisk(report: MemberReport | undefined): boolean {
  if (report === undefined) return false;
  return report.diskStalled || report.sheddingClients || isDiskSlow(report.walSyncMs);
}
