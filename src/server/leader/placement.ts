// Keeps leadership on the best voter. Raft elects any voter, and the leader then hands over:
//
//   the members' reports ─► ranking.ts ─► transfer-rules.ts ─► cluster/leadership.ts
//
// Every second, the leader checks what it already knows for a sign of a better voter. Only then
// does it poll its peers, and it decides on those fresh reports alone. A healthy cluster with equal
// priorities therefore sends no extra request.
//
// No ranking foresees every fault. Behind a path MTU black hole, for example, heartbeats and probes
// arrive, but entries do not. So the leader also checks the outcome:
//
// - If it replicates nothing, it steps down. A transfer would fail, because no voter has its log.
// - If it was chosen for its settings, it is on probation, and hands over if any voter's writes
//   hang.
//
// In both cases, it then reports the failure, so that no later leader repeats the outage.
//
// A leader whose WAL is hung sends no heartbeats, so Raft replaces it without help. Here, a
// hung disk means that the database has stopped, although the WAL works.

import { isLongWait, SILENCE_LIMIT_MS } from "../../base/health-thresholds.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { attemptRpc, type Task } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText } from "../../state/members.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { displayName, isLongElectionTimeout, numericSetting } from "../../wire/health-report.ts";
import { RpcError } from "../../wire/status.ts";
import type { Leadership } from "../cluster/leadership.ts";
import {
  type CopyState,
  type CopyStates,
  canStandIn,
  type PeerStatus,
} from "../cluster/peer-status.ts";
import type { MemberCore } from "../core.ts";
import type { DiskHealthSubsystem } from "../disk/subsystem.ts";
import { requestTimeoutMs } from "../options.ts";
import type { EventRecorder } from "../recorders.ts";
import { COMPARED_SECONDS, isSteadilySlow, worstLatencyMs } from "./disk-comparison.ts";
import { type DataState, type RankedVoter, rankVoters, type Voter } from "./ranking.ts";
import {
  chooseTransfer,
  REASONS,
  type Reason,
  type Setback,
  type Situation,
  type Transfer,
} from "./transfer-rules.ts";

const CHECK_INTERVAL_MS = 1000;
/** How long an operator's choice outranks priorities. It covers a reboot or a host upgrade. */
const OPERATOR_HOLD_MS: number = 60 * 60_000;
/** How long a member that has given up leadership because of its disk is passed over. */
const DISK_HOLD_DOWN_MS: number = 60 * 60_000;
/** The limit of every exponential backoff. */
const MAX_BACKOFF_MS: number = 32 * 60_000;
/** Setbacks are remembered for several times the longest backoff. */
const SETBACK_MEMORY_MS: number = 6 * 60 * 60_000;
const MAX_SETBACKS = 64;
/**
 * How long a leader that was chosen for its settings stays on probation. During that time, it is
 * assumed to be the cause if a voter's writes become blocked.
 */
const PROBATION_MS: number = 5 * 60_000;
/** A leader on probation steps down after replicating nothing for this many election timeouts. */
const PROBATION_WAIT_TIMEOUTS = 3;

/**
 * A follower needs about a second to catch up by this many entries.
 * @fixed a threshold for a decision, not a capacity
 */
const MAX_LAG_ENTRIES = 10_000;

interface LeaderPlacementDeps
  extends Pick<
    MemberCore,
    | "clock"
    | "tasks"
    | "log"
    | "metrics"
    | "memberId"
    | "members"
    | "network"
    | "options"
    | "raft"
    | "wake"
  > {
  readonly diskHealth: Pick<DiskHealthSubsystem, "report">;
  readonly peerStatus: Pick<PeerStatus, "checkCopies" | "lastCopies" | "lastContact" | "runsEtcd">;
  readonly leadership: Pick<Leadership, "handOver">;
  readonly events: Pick<EventRecorder, "record">;
  readonly localReport: () => MemberReport;
}

export class LeaderPlacement {
  readonly #deps: LeaderPlacementDeps;
  #isChecking = false;
  #nextCheckMs = 0;
  /** The latest known leader, or 0. */
  #leaderId = 0n;
  #lastFollowedMs: number;
  #chosenByOperatorAtMs = Number.NEGATIVE_INFINITY;
  #gaveUpAtMs = Number.NEGATIVE_INFINITY;
  /** When this member gave up leadership because writes were blocked, unless it has led since. */
  #failedAtMs: number | undefined;
  /** By voter, when it last failed to take over from this member, unless it has led since. */
  readonly #failedTransfers = new KeyedMap<bigint, number>();
  /**
   * The voters' setbacks, oldest first. Followers record them too, because any follower may become
   * the leader that chooses the next transfer.
   */
  #setbacks: (Omit<Setback, "agoMs"> & { readonly atMs: number })[] = [];
  /** Set if a less preferred voter has transferred leadership to this member. */
  #probation: { readonly sinceMs: number; readonly unhungIds: Set<bigint> } | undefined;
  /** The last result of `#blockedPosition`, and for how many checks it has not changed. */
  #blocked: { readonly position: number | undefined; checks: number } | undefined;

  constructor(deps: LeaderPlacementDeps) {
    this.#deps = deps;
    this.#lastFollowedMs = deps.clock.monotonicMs();
    // Export the zeros, so that Prometheus sees the first transfer as an increase.
    deps.metrics.leadershipTransfers.startAtZero(REASONS);
  }

  report(): Pick<MemberReport, "leaderPriority" | "gaveUpLeadership" | "failedAsLeaderAgeMs"> {
    return {
      leaderPriority: this.#deps.options.leaderPriority,
      gaveUpLeadership: this.#elapsedMs(this.#gaveUpAtMs) < this.#limit(DISK_HOLD_DOWN_MS),
      failedAsLeaderAgeMs: this.#failureAgeMs(this.#failedAtMs),
    };
  }

  /** Returns at least 1, or 0 if there is no failure to remember. */
  #failureAgeMs(atMs: number | undefined): number {
    if (atMs === undefined) return 0;
    const ageMs = this.#elapsedMs(atMs);
    return ageMs < this.#limit(Infinity) ? Math.floor(ageMs) + 1 : 0;
  }

  #hasFailedToTakeOver(id: bigint): boolean {
    const atMs = this.#failedTransfers.get(id);
    const connectedAtMs = this.#deps.network.activeSinceMs(id) ?? Infinity;
    return this.#failureAgeMs(atMs) > 0 && connectedAtMs < atMs!;
  }

  /** Called when an operator is moving leadership to this member. */
  holdLeadership(): void {
    this.#chosenByOperatorAtMs = this.#deps.clock.monotonicMs();
  }

  leaderChanged(leaderId: bigint): void {
    const { clock, raft, memberId, peerStatus } = this.#deps;
    const previousId = this.#leaderId;
    this.#leaderId = leaderId;
    this.#probation = undefined;
    this.#failedTransfers.delete(leaderId);
    if (previousId === 0n || previousId === leaderId) return;
    const wasTransfer = raft.transferTerm === raft.term;
    this.#recordSetback(previousId, wasTransfer ? "handed-over" : "deposed");
    if (leaderId !== memberId || !wasTransfer) {
      this.#chosenByOperatorAtMs = Number.NEGATIVE_INFINITY;
    } else if (peerStatus.runsEtcd(previousId)) {
      // etcd does not say why it transfers leadership, so assume that an operator has asked for it.
      this.holdLeadership();
    } else if (this.#preferenceFor(previousId) < 0) {
      this.#probation = { sinceMs: clock.monotonicMs(), unhungIds: new KeyedSet() };
    }
  }

  #recordSetback(memberId: bigint, kind: Setback["kind"]): void {
    const setback = { memberId, kind, atMs: this.#deps.clock.monotonicMs() };
    this.#setbacks = [...this.#setbacks, setback].slice(-MAX_SETBACKS);
  }

  // --- Successors

  /** Orders the voters that could succeed this leader at shutdown. Ties keep their order. */
  rankSuccessors(ids: readonly bigint[], copyOf: CopyStates): bigint[] {
    const voters = this.#describe(ids, copyOf, copyOf(this.#deps.memberId));
    return rankVoters(voters).map(({ id }) => id);
  }

  /**
   * Returns the best successor of a leader that has no time to poll. Among equals, it is the most
   * up-to-date one. This does not read the member's own state, which may be corrupted.
   */
  immediateSuccessor(): bigint | undefined {
    const { raft, memberId, options, peerStatus } = this.#deps;
    const { confState, progress } = raft.status();
    const matchOf = (id: bigint): number => progress.get(id)?.match ?? 0;
    const ids = confState.voters
      .filter((id) => id !== memberId && this.#silentMs(id) < options.electionMs)
      .sort((a, b) => matchOf(b) - matchOf(a) || this.#silentMs(a) - this.#silentMs(b));
    const voters = this.#describe(ids, peerStatus.lastCopies(), /* leadersCopy */ "usable");
    return rankVoters(voters)[0]?.id;
  }

  /**
   * Returns how many voters should campaign before this one, now that the leader is gone. It uses
   * cached reports, because there is no time to poll. Two voters may therefore compute different
   * rankings, but the worst outcome is a split vote.
   */
  failoverRank(): number {
    const { raft, memberId, peerStatus } = this.#deps;
    // Raft lists the voters by ID, so all of them break ties in the same way.
    const ids = raft.status().confState.voters.filter((id) => id !== raft.lead);
    const voters = this.#describe(ids, peerStatus.lastCopies(), /* leadersCopy */ "usable");
    const rank = rankVoters(voters).findIndex(({ id }) => id === memberId);
    return rank < 0 ? ids.length : rank;
  }

  #describe(ids: readonly bigint[], copyOf: CopyStates, leadersCopy: CopyState): Voter[] {
    const { memberId, peerStatus, localReport } = this.#deps;
    return ids.map((id) => {
      if (copyOf(id) === "unknown") return { id, data: "unknown", report: undefined };
      const report = id === memberId ? localReport() : peerStatus.lastContact(id)?.report;
      const isUsable = canStandIn(copyOf(id), leadersCopy);
      return { id, data: isUsable ? this.#freshnessOf(id, report) : "unusable", report };
    });
  }

  /**
   * Returns whether a voter's data is current or lagging. Only the leader tracks the progress of
   * replication, so on a follower, every voter counts as current.
   */
  #freshnessOf(id: bigint, report: MemberReport | undefined): DataState {
    const { raft, memberId } = this.#deps;
    const match = raft.status().progress.get(id)?.match;
    if (match === undefined || id === memberId) return "current";
    const lag = raft.commit - Math.min(match, report?.appliedIndex ?? match);
    const isLagging = lag > MAX_LAG_ENTRIES || raft.awaitsSnapshot(id);
    return isLagging ? "lagging" : "current";
  }

  // --- Automatic transfers

  tick(): void {
    const { clock, tasks, raft, options } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (!raft.isLeader) this.#lastFollowedMs = nowMs;
    if (!raft.isLeader) this.#blocked = undefined;
    if (raft.isLeader) this.#failedAtMs = undefined;
    if (!raft.isLeader || !options.autoLeaderTransfer) return;
    if (nowMs < this.#nextCheckMs) return;
    this.#nextCheckMs = nowMs + CHECK_INTERVAL_MS;
    if (this.#hasStoppedReplicating()) this.#stepDown();
    else if (!this.#isChecking && this.#mayHaveBetterVoter()) {
      tasks.spawn("leader placement", this.#check());
    }
  }

  #mayHaveBetterVoter(): boolean {
    const { raft, memberId, diskHealth, peerStatus } = this.#deps;
    const peerIds = raft.status().confState.voters.filter((id) => id !== memberId);
    if (peerIds.length === 0) return false;
    if (this.#isOnProbation) return true;
    const { diskHung, walSyncMs } = diskHealth.report();
    if (diskHung || this.#isSteadilySlow(walSyncMs)) return true;
    if (peerIds.some((id) => this.#silentMs(id) >= SILENCE_LIMIT_MS)) return true;
    const hasFailed = (id: bigint): boolean =>
      this.#hasFailedToTakeOver(id) ||
      (peerStatus.lastContact(id)?.report?.failedAsLeaderAgeMs ?? 0) > 0;
    const isPreferred = (id: bigint): boolean => this.#preferenceFor(id) > 0 && !hasFailed(id);
    return !this.#isChosenByOperator && peerIds.some(isPreferred);
  }

  /** Positive if a peer's last reported settings rank it above this member, negative if below. */
  #preferenceFor(id: bigint): number {
    const { options, peerStatus } = this.#deps;
    const report = peerStatus.lastContact(id)?.report;
    const priority = report?.leaderPriority ?? 0;
    if (priority !== options.leaderPriority) return priority - options.leaderPriority;
    const electionMs = numericSetting(report, "election-timeout");
    if (electionMs === undefined) return 0;
    if (isLongElectionTimeout(options.electionMs, electionMs)) return 1;
    return isLongElectionTimeout(electionMs, options.electionMs) ? -1 : 0;
  }

  *#check(): Task {
    const { raft, peerStatus } = this.#deps;
    const { term, commit } = raft;
    this.#isChecking = true;
    try {
      const copyOf = yield* peerStatus.checkCopies();
      // Meanwhile, this member may have lost leadership or begun another transfer.
      if (raft.term !== term || !raft.isLeader || !raft.acceptsProposals) return;
      const situation = this.#situation(copyOf, commit);
      const transfer = situation && chooseTransfer(situation);
      if (transfer !== undefined) yield* this.#execute(transfer);
    } finally {
      this.#isChecking = false;
    }
  }

  /**
   * Returns undefined if this member is no longer a voter, or if its WAL is hung.
   * @param commit the commit index before the poll, which a follower that keeps up has reached
   */
  #situation(copyOf: CopyStates, commit: number): Situation | undefined {
    const { raft, memberId, network, options } = this.#deps;
    const { confState, progress } = raft.status();
    const raftPeerIds = confState.voters.filter((id) => this.#silentMs(id) < SILENCE_LIMIT_MS);
    // Sort by disk latency first, so that the fastest disk wins among voters of equal rank. An
    // unknown latency is Infinity, which is capped because Infinity - Infinity is NaN.
    const latencyOf = ({ report }: Voter): number =>
      Math.min(worstLatencyMs(report?.walSyncMs ?? []), Number.MAX_VALUE);
    const ranked = rankVoters(
      this.#describe(confState.voters, copyOf, copyOf(memberId))
        .map((voter) => (voter.id === memberId ? { ...voter, raftPeerIds } : voter))
        .sort((a, b) => latencyOf(a) - latencyOf(b)),
    );
    const leader = ranked.find(({ id }) => id === memberId);
    if (leader === undefined || (leader.isDiskHung && raft.isWriteOverdue)) return undefined;

    const readyMs = new KeyedMap<bigint, number>();
    for (const { id, data } of ranked) {
      const connectedAtMs = network.activeSinceMs(id);
      if (id === memberId || connectedAtMs === undefined) continue;
      const isKeepingUp =
        (progress.get(id)?.match ?? 0) >= commit && this.#silentMs(id) < options.electionMs;
      if (isKeepingUp && data === "current" && copyOf(id) === "usable") {
        readyMs.set(id, this.#elapsedMs(connectedAtMs));
      }
    }
    // Avoid a transfer while sending a snapshot, because the next leader would have to resend it.
    const isSendingSnapshot = [...progress.values()].some(({ state }) => state === "snapshot");
    return {
      leader,
      ranked,
      readyMs,
      setbacks: this.#setbacks
        .map(({ atMs, ...setback }) => ({ ...setback, agoMs: this.#elapsedMs(atMs) }))
        .filter(({ agoMs }) => agoMs < SETBACK_MEMORY_MS),
      failedTargetIds: confState.voters.filter((id) => this.#hasFailedToTakeOver(id)),
      hasFailedProbation: this.#isOnProbation && this.#findNewWait(ranked),
      isSteadilySlow: this.#isSteadilySlow(leader.report?.walSyncMs ?? []),
      isHeld: this.#isChosenByOperator || isSendingSnapshot,
      electionMs: options.electionMs,
      maxWaitMs: this.#limit(MAX_BACKOFF_MS),
    };
  }

  *#execute({ to, reason }: Transfer): Task {
    const { clock, log, metrics, events, memberId, members, options, leadership } = this.#deps;
    const { walSyncMs } = this.#deps.diskHealth.report();
    log.warn("transferring leadership automatically", {
      reason,
      "transferee-member-id": idText(to),
      "recent-wal-sync-ms": walSyncMs.slice(0, COMPARED_SECONDS).join(),
    });
    const name = displayName(members.find(to) ?? { id: to, name: "" });
    const cause = reasonText(reason, options.name);
    const error = yield* attemptRpc(leadership.handOver(to));
    if (error instanceof RpcError) {
      const fields = { "local-member-id": idText(memberId), error: error.message };
      log.warn("leadership transfer failed", fields);
      const text = `Failed to transfer leadership to ${name}, although ${cause}`;
      events.record("election", text, { failed: true });
      this.#recordSetback(to, "failed-transfer");
      for (const id of this.#failedTransfers.keys()) {
        if (members.find(id) === undefined) this.#failedTransfers.delete(id);
      }
      this.#failedTransfers.set(to, clock.monotonicMs());
      return;
    }
    events.record("election", `Transferred leadership to ${name}, because ${cause}`);
    metrics.leadershipTransfers.with(reason).add();
    if (reason === "hung-disk" || reason === "slow-disk") this.#gaveUpAtMs = clock.monotonicMs();
    if (reason === "blocked-writes") this.#recordFailure();
  }

  #recordFailure(): void {
    const { clock, log } = this.#deps;
    this.#failedAtMs = clock.monotonicMs();
    log.warn("leadership will not return to this member, because writes were blocked under it", {
      advice: 'fix its network, and then restart it or run "etcdctl move-leader"',
    });
  }

  // --- Checking the outcome

  get #isOnProbation(): boolean {
    if (this.#probation === undefined || this.#isChosenByOperator) return false;
    return this.#elapsedMs(this.#probation.sinceMs) < PROBATION_MS;
  }

  /**
   * Reports whether a voter that was working earlier in this probation now has blocked writes, and
   * neither its own disk nor its own data explains that. Also updates `unhungIds`, the voters that
   * have been seen working.
   */
  #findNewWait(voters: readonly RankedVoter[]): boolean {
    const { unhungIds } = this.#probation!;
    let hasFound = false;
    for (const { id, report, data, isDiskSlow, isDiskHung } of voters) {
      const waits = report?.waits;
      // Check the individual disk waits too. `isDiskSlow` is set only after several slow writes,
      // and if each takes seconds, the leader would be blamed before then.
      const diskWaitsMs = [report?.diskHangMs ?? 0, ...(report?.walSyncMs ?? [])];
      const hasDiskCause =
        isDiskSlow || isDiskHung || diskWaitsMs.some((ms) => ms >= CHECK_INTERVAL_MS);
      if (waits === undefined || data === "unusable" || hasDiskCause) {
        unhungIds.delete(id);
        continue;
      }
      const longestMs = Math.max(waits.commitMs, waits.applyMs, waits.writeMs);
      // A voter counts as working only if its reads are not waiting either. That excludes a voter
      // that is still catching up after a restart or a pause, which is not the leader's fault.
      if (Math.max(longestMs, waits.readMs) < CHECK_INTERVAL_MS) unhungIds.add(id);
      else if (isLongWait(longestMs) && unhungIds.has(id)) hasFound = true;
    }
    return hasFound;
  }

  /**
   * Reports whether replication has been stuck for so long that this leader should step down. The
   * duration is counted in checks, so that a pause of this process does not add to it. A leader
   * that is not on probation waits for the whole request timeout, because a slow link may still
   * deliver the blocked writes.
   */
  #hasStoppedReplicating(): boolean {
    const { options } = this.#deps;
    const position = this.#blockedPosition();
    if (position === undefined || position !== this.#blocked?.position) {
      this.#blocked = { position, checks: 0 };
      return false;
    }
    const limitMs = this.#isOnProbation
      ? PROBATION_WAIT_TIMEOUTS * Math.max(options.electionMs, CHECK_INTERVAL_MS)
      : requestTimeoutMs(options);
    return ++this.#blocked.checks * CHECK_INTERVAL_MS >= limitMs;
  }

  /**
   * Returns a number that grows with any progress toward the next commit. Returns undefined if
   * stepping down would not help: either no entry is waiting only for the followers, or the
   * followers could not elect a leader without this member.
   */
  #blockedPosition(): number | undefined {
    const { raft, memberId, options, peerStatus } = this.#deps;
    if (raft.stableIndex <= raft.commit || raft.isWriteOverdue) return undefined;
    const { confState, progress } = raft.status();
    // This also excludes followers with a hung WAL, because they stop responding to heartbeats.
    const responsive = confState.voters.filter(
      (id) =>
        id !== memberId && this.#silentMs(id) < options.electionMs && !raft.awaitsSnapshot(id),
    );
    if (responsive.length < quorumOf(confState.voters.length)) return undefined;
    if (!responsive.map(peerStatus.lastCopies()).includes("usable")) return undefined;
    // Leave out the most advanced followers, which are too few to form a quorum with the leader.
    // Their progress does not bring the next commit any closer.
    return responsive
      .map((id) => progress.get(id)!.match)
      .sort((a, b) => b - a)
      .slice(quorumOf(confState.voters.length) - 2)
      .reduce((sum, match) => sum + match, raft.commit);
  }

  #stepDown(): void {
    const { log, events, raft, options, peerStatus, wake } = this.#deps;
    log.warn("stepping down, because followers respond to heartbeats but accept no entries");
    const text = "Stepped down as leader, because its entries did not reach the followers";
    events.record("election", text, { failed: true });
    const longestElectionMs = raft.status().confState.voters.reduce((longestMs, id) => {
      const electionMs = numericSetting(peerStatus.lastContact(id)?.report, "election-timeout");
      return Math.max(longestMs, electionMs ?? 0);
    }, options.electionMs);
    // Delay this member's next campaign until every other voter has had a chance to campaign, which
    // takes up to twice that voter's election timeout.
    raft.stepDown(Math.ceil((2 * longestElectionMs) / options.tickMs));
    this.#recordFailure();
    wake();
  }

  get #isChosenByOperator(): boolean {
    return this.#elapsedMs(this.#chosenByOperatorAtMs) < this.#limit(OPERATOR_HOLD_MS);
  }

  /** A new leader's disk is not evaluated until it has led for the whole compared period. */
  #isSteadilySlow(walSyncMs: readonly number[]): boolean {
    const hasLed = this.#elapsedMs(this.#lastFollowedMs) >= 1000 * COMPARED_SECONDS;
    return hasLed && isSteadilySlow(walSyncMs);
  }

  /** Returns for how long a follower has sent no Raft message. This member's pauses don't count. */
  #silentMs(id: bigint): number {
    const { raft, options } = this.#deps;
    return (raft.status().progress.get(id)?.inactiveTicks ?? 0) * options.tickMs;
  }

  #elapsedMs(sinceMs: number): number {
    return this.#deps.clock.monotonicMs() - sinceMs;
  }

  #limit(waitMs: number): number {
    return Math.min(waitMs, this.#deps.options.maxPlacementWaitMs ?? waitMs);
  }
}

function reasonText(reason: Reason, leaderName: string): string {
  switch (reason) {
    case "hung-disk":
      return `${leaderName}'s disk is hung`;
    case "reachability":
      return `it reaches voting members that ${leaderName} cannot reach`;
    case "slow-disk":
      return `${leaderName}'s disk is slow`;
    case "priority":
      return "it has a higher leader priority";
    case "election-timeout":
      return "it has a shorter election timeout";
    case "blocked-writes":
      return `writes were blocked after ${leaderName} had taken over`;
  }
}
