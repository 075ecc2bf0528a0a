// Decides which voter should lead. This one ranking orders the targets of automatic transfers, the
// successors of a leader that shuts down or resigns, and the campaigns after a leader has exited.
//
// The criteria, most important first:
//
//   data               usable and current, then usable but lagging, then anything else
//   hung-disk          a leader with a hung disk stops the whole cluster
//   reachability       a running voter that the leader cannot reach serves no clients
//   slow-disk          a leader with a slow disk only adds latency
//   record             writes were not blocked when it last led
//   priority           --leader-priority
//   election-timeout   etcd has no priorities, so operators raise this on a member instead
//
// The functions are pure, and do not know when a transfer is worth its cost (transfer-rules.ts).

import { SILENCE_LIMIT_MS } from "../../base/health-thresholds.ts";
import type { MemberReport, PeerLink } from "../../wire/generated/messages/quorate.ts";
import { withLongElectionTimeout } from "../../wire/health-report.ts";
import { isDiskSlow } from "../disk/disk-latency.ts";

/**
 * A response is evidence of a working link for this long. It is below `SILENCE_LIMIT_MS`, so that a
 * member that has stopped does not look silent to one peer and responsive to another.
 */
const MAX_RESPONSE_AGE_MS = 4000;

/** The states of a voter's data, worst first. It is "unknown" if the voter is not responding. */
const DATA_STATES = ["unknown", "unusable", "lagging", "current"] as const;
export type DataState = (typeof DATA_STATES)[number];

/** What the ranking member knows about a voter. */
export interface Voter {
  readonly id: bigint;
  readonly data: DataState;
  /** Undefined if the voter runs etcd or is not responding. It then has the default settings. */
  readonly report: MemberReport | undefined;
  /** The peers with which this voter is known to exchange Raft messages, whatever probes say. */
  readonly raftPeerIds?: readonly bigint[];
}

export interface RankedVoter extends Voter {
  readonly isDiskHung: boolean;
  /** The number of running voters to which its link is down. */
  readonly unreachedCount: number;
  readonly isDiskSlow: boolean;
  readonly hasFailedAsLeader: boolean;
  readonly priority: number;
  readonly hasLongElectionTimeout: boolean;
}

const CRITERIA = [
  "data",
  "hung-disk",
  "reachability",
  "slow-disk",
  "record",
  "priority",
  "election-timeout",
] as const;
export type Criterion = (typeof CRITERIA)[number];

/** A higher score is better. */
const SCORES: Readonly<Record<Criterion, (voter: RankedVoter) => number>> = {
  data: (voter) => DATA_STATES.indexOf(voter.data),
  "hung-disk": (voter) => (voter.isDiskHung ? 0 : 1),
  reachability: (voter) => -voter.unreachedCount,
  "slow-disk": (voter) => (voter.isDiskSlow ? 0 : 1),
  record: (voter) => (voter.hasFailedAsLeader ? 0 : 1),
  priority: (voter) => voter.priority,
  "election-timeout": (voter) => (voter.hasLongElectionTimeout ? 0 : 1),
};

/** Returns the voters, best first. Equally good voters keep their order. */
export function rankVoters(voters: readonly Voter[]): RankedVoter[] {
  const running = voters.filter((voter) => isRunning(voter, voters));
  const reluctant = withLongElectionTimeout(voters);
  const ranked = voters.map((voter): RankedVoter => {
    const { report } = voter;
    return {
      ...voter,
      isDiskHung: report?.diskHung ?? false,
      unreachedCount: running.filter((other) => isLinkDown(voter, other)).length,
      isDiskSlow: report !== undefined && (report.sheddingClients || isDiskSlow(report.walSyncMs)),
      hasFailedAsLeader: (report?.failedAsLeaderAgeMs ?? 0) > 0,
      priority: report?.leaderPriority ?? 0,
      hasLongElectionTimeout: reluctant.includes(voter),
    };
  });
  return ranked.sort((a, b) => {
    if (advantageOf(a, b) !== undefined) return -1;
    return advantageOf(b, a) === undefined ? 0 : 1;
  });
}

/** Returns the criterion by which `voter` ranks above `other`, or undefined if it does not. */
export function advantageOf(voter: RankedVoter, other: RankedVoter): Criterion | undefined {
  const criterion = CRITERIA.find((name) => SCORES[name](voter) !== SCORES[name](other));
  if (criterion === undefined) return undefined;
  return SCORES[criterion](voter) > SCORES[criterion](other) ? criterion : undefined;
}

/** Returns what `from` has measured. A link to or from a working etcd member is not measured. */
export function linkOf(from: Voter, to: Voter): PeerLink | undefined {
  return from.report?.links.find(({ memberId }) => memberId === to.id);
}

/** Returns for how long a link has been working, up to the present. */
export function workingMs(link: PeerLink | undefined): number {
  return link === undefined || link.responseAgeMs > MAX_RESPONSE_AGE_MS ? 0 : link.responsiveMs;
}

export function isSilent(link: PeerLink | undefined): boolean {
  return link !== undefined && link.silentMs > 0;
}

/**
 * Reports whether the voter responds to this member or to another voter. If it does not, it is
 * considered down, and the ranking ignores its links, because no other leader could reach it
 * either.
 */
function isRunning(voter: Voter, voters: readonly Voter[]): boolean {
  if (voter.data !== "unknown") return true;
  return voters.some((other) => workingMs(linkOf(other, voter)) >= SILENCE_LIMIT_MS);
}

/**
 * Reports whether the link between two voters is down. One voter's report is enough, even for a
 * one-way failure, because a probe and its response use both directions.
 */
function isLinkDown(one: Voter, other: Voter): boolean {
  if (one.raftPeerIds?.includes(other.id) || other.raftPeerIds?.includes(one.id)) return false;
  return isSilent(linkOf(one, other)) || isSilent(linkOf(other, one));
}
