// Decides whether a leader should hand over now to a voter that ranks above it (ranking.ts).
//
// A transfer delays writes and restarts the TTL of every lease, so a tie never causes one, and each
// reason has its own hysteresis:
//
//   hung-disk          none, because any working voter is better
//   reachability       the voter's links have worked for 5 s
//   slow-disk          a quorum has much faster disks (disk-comparison.ts)
//   priority and       the voter's links have worked for 30 s, and no operator has chosen this
//   election-timeout   leader
//   blocked-writes     none, because it undoes a transfer that only the settings had asked for
//
// Each voter has a backoff, during which leadership is not transferred to it. The backoff doubles
// each time that the voter loses leadership or fails to take over, so that leadership stops
// returning to a flapping host or link. A leader with a hung disk ignores the backoff.
//
// An attempt that has stopped writes is not repeated until something has changed, because no probe
// shows whether the cause is gone:
//
// - If writes were blocked under a voter, it must restart or lead again, through an election or an
//   operator. Until then, it gets leadership only because of a hung disk or a newer link failure.
// - If a voter has failed to take over, it must reconnect before its settings cause another
// attempt.
//
// For an hour after a voter has given up leadership because of its disk, it gets leadership back
// only to end an outage. If the load of leading is what makes a disk slow, leadership therefore
// moves to each member at most once in that hour, instead of circulating constantly.

import { backoffMs } from "../../base/backoff.ts";
import { SILENCE_LIMIT_MS } from "../../base/health-thresholds.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { numericSetting } from "../../wire/health-report.ts";
import { isMuchFaster } from "./disk-comparison.ts";
import { advantageOf, isSilent, linkOf, type RankedVoter, workingMs } from "./ranking.ts";

/**
 * Data and record are never the reason, because a leader with unusable data is quarantined and
 * resigns, and leading clears a member's record.
 */
export const REASONS = [
  "hung-disk",
  "reachability",
  "slow-disk",
  "priority",
  "election-timeout",
  "blocked-writes",
] as const;
export type Reason = (typeof REASONS)[number];

/**
 * How long a voter's links must have worked before it gets leadership because of its settings. This
 * outlasts the startup of a host's other services, and most crash loops.
 */
const STABLE_MS = 30_000;
/**
 * The initial backoff for transfers that respond to a fault, such as a slow disk. After a setback,
 * a voter is not the target of such a transfer for this long.
 */
const FAULT_BACKOFF_MS = 5000;
/**
 * How soon a leader with a hung disk retries a failed transfer. There is no exponential backoff,
 * because another attempt cannot harm writes that are already blocked.
 */
const HUNG_RETRY_MS = 3000;

/**
 * An occasion on which this member saw a voter lose leadership or fail to take it over. Setbacks
 * lengthen the voter's backoff.
 */
export interface Setback {
  readonly memberId: bigint;
  readonly agoMs: number;
  readonly kind: "deposed" | "handed-over" | "failed-transfer";
}

/** What the leader knows, apart from the ranking. */
export interface Situation {
  readonly leader: RankedVoter;
  /** All voters, best first. */
  readonly ranked: readonly RankedVoter[];
  /** The followers that could take over immediately, and for how long each has been connected. */
  readonly readyMs: ReadonlyMap<bigint, number>;
  /** Oldest first. */
  readonly setbacks: readonly Setback[];
  /** The voters that have failed to take over from this member, and have not reconnected since. */
  readonly failedTargetIds: readonly bigint[];
  /** True if this leader was chosen for its settings, and a voter's writes are now blocked. */
  readonly hasFailedProbation: boolean;
  /** True if the leader's disk has been slow throughout a period in which it has led. */
  readonly isSteadilySlow: boolean;
  /**
   * True if priorities and election timeouts must not cause a transfer now, because an operator has
   * chosen this leader or it is sending a snapshot. A fault can still cause one.
   */
  readonly isHeld: boolean;
  readonly electionMs: number;
  /** The limit of the exponential backoff. */
  readonly maxWaitMs: number;
}

export interface Transfer {
  readonly to: bigint;
  readonly reason: Reason;
}

/** Returns the transfer to the best voter that is worth one, if any. */
export function chooseTransfer(situation: Situation): Transfer | undefined {
  for (const voter of situation.ranked) {
    if (!situation.readyMs.has(voter.id)) continue;
    const reason = reasonToPrefer(voter, situation);
    if (reason !== undefined && isJustified(reason, voter, situation)) {
      return { to: voter.id, reason };
    }
  }
  return undefined;
}

function reasonToPrefer(voter: RankedVoter, situation: Situation): Reason | undefined {
  const { leader } = situation;
  // Decide whether to treat the leader's disk as slow in this comparison. If the voter's disk is
  // slow, use the leader's actual state, so that two slow disks tie and the next criterion decides.
  // Otherwise, treat it as slow only if a transfer to this voter would make writes faster.
  const isDiskSlow = voter.isDiskSlow ? leader.isDiskSlow : curesSlowDisk(voter, situation);
  const criterion = advantageOf(voter, { ...leader, isDiskSlow });
  if (criterion === "data" || criterion === "record") return undefined;
  if (criterion !== undefined) return criterion;
  if (!situation.hasFailedProbation) return undefined;
  const { priority, hasLongElectionTimeout } = leader;
  const isWorse = advantageOf(leader, { ...voter, priority, hasLongElectionTimeout }) !== undefined;
  return isWorse ? undefined : "blocked-writes";
}

function curesSlowDisk(voter: RankedVoter, situation: Situation): boolean {
  const { leader, ranked, readyMs, isSteadilySlow } = situation;
  if (!isSteadilySlow) return false;
  const isFast = ({ report, isDiskSlow, isDiskHung }: RankedVoter): boolean =>
    report !== undefined &&
    !isDiskSlow &&
    !isDiskHung &&
    isMuchFaster(report.walSyncMs, leader.report?.walSyncMs ?? []);
  // An etcd member does not report its disk latency. If it keeps up with the log, it counts toward
  // the quorum of fast disks, but it is never the target of a slow-disk transfer.
  const fast = ranked.filter((one) => readyMs.has(one.id) && (!one.report || isFast(one)));
  return isFast(voter) && fast.length >= quorumOf(ranked.length);
}

function isJustified(reason: Reason, voter: RankedVoter, situation: Situation): boolean {
  const setbacks = situation.setbacks.filter(({ memberId }) => memberId === voter.id);
  const failures = setbacks.filter(({ kind }) => kind === "failed-transfer");
  if (reason === "hung-disk") return haveNoneWithin(failures, HUNG_RETRY_MS);
  const { report } = voter;
  const { leader, electionMs, maxWaitMs, isHeld } = situation;
  // Reject a voter whose heartbeat interval exceeds half of this member's election timeout. If that
  // voter led, its followers could time out between two heartbeats.
  if (2 * (numericSetting(report, "heartbeat-interval") ?? 0) > electionMs) return false;
  if (voter.hasFailedAsLeader && !(reason === "reachability" && hasNewerOutage(voter, situation))) {
    return false;
  }
  const hasBackedOff = (counted: readonly Setback[]): boolean =>
    haveNoneWithin(
      counted,
      backoffMs({ minRetryMs: FAULT_BACKOFF_MS, maxRetryMs: maxWaitMs }, counted.length),
    );
  const involuntary = setbacks.filter(({ kind }) => kind !== "handed-over");
  if (reason === "blocked-writes") return hasBackedOff(involuntary);
  if (reason === "reachability") {
    // A stand-in is a voter that would rank below the leader if both reached the same peers, such
    // as a low-priority arbiter. It is expected to hand leadership back, so doing that does not
    // count toward its backoff. This cannot cause flapping, because the transfer back to the
    // preferred voter has its own backoff.
    const { unreachedCount } = leader;
    const isStandIn = advantageOf(leader, { ...voter, unreachedCount }) !== undefined;
    const counted = isStandIn ? involuntary : setbacks;
    const isStable = hasStableLinks(voter, situation, SILENCE_LIMIT_MS);
    return report !== undefined && isStable && hasBackedOff(counted);
  }
  if (report?.gaveUpLeadership) return false;
  if (reason === "slow-disk") return hasBackedOff(setbacks);
  if (situation.failedTargetIds.includes(voter.id)) return false;
  const waitMs = backoffMs({ minRetryMs: STABLE_MS, maxRetryMs: maxWaitMs }, setbacks.length);
  return !isHeld && hasStableLinks(voter, situation, waitMs) && haveNoneWithin(setbacks, waitMs);
}

/** Reports whether a link of the leader has gone down since the voter failed as a leader. */
function hasNewerOutage(voter: RankedVoter, { leader, ranked }: Situation): boolean {
  const ageMs = voter.report?.failedAsLeaderAgeMs ?? 0;
  return ranked
    .flatMap((peer) => [linkOf(leader, peer), linkOf(peer, leader)])
    .some((link) => link !== undefined && isSilent(link) && link.silentMs < ageMs);
}

function haveNoneWithin(setbacks: readonly Setback[], periodMs: number): boolean {
  return setbacks.every(({ agoMs }) => agoMs >= periodMs);
}

/** Reports whether the voter's links have worked for `periodMs`, apart from those that are down. */
function hasStableLinks(voter: RankedVoter, situation: Situation, periodMs: number): boolean {
  const { leader, ranked, readyMs } = situation;
  if ((readyMs.get(voter.id) ?? 0) < periodMs) return false;
  return ranked.every((peer) => {
    const link = linkOf(voter, peer);
    // A missing measurement is normal if either member has no report, as with etcd. Between two
    // members that do report, it means that probes fail with an error such as a TLS failure.
    if (link === undefined) return peer === voter || !voter.report || !peer.report;
    // The ranking has already counted a link that is down.
    if (isSilent(link)) return true;
    const leadersLink = linkOf(leader, peer);
    if (leadersLink === undefined || isSilent(leadersLink)) return workingMs(link) >= periodMs;
    // If the peer has restarted recently, all links to it are new, which is not the voter's fault.
    // It is therefore enough that the voter's link has worked about as long as the leader's.
    return workingMs(link) >= Math.min(periodMs, leadersLink.responsiveMs - SILENCE_LIMIT_MS);
  });
}
