// Tracks the active configuration, each member's Progress and the votes in an election. All quorum
// decisions are made here.

import { ascending, type Configuration, confStateOf } from "./confchange.ts";
import { Inflights, Progress } from "./progress.ts";
import { jointVote, majorityValue, majorityVote, type VoteResult } from "./quorum.ts";
import type { ConfState } from "./ready.ts";

interface InflightLimits {
  readonly maxInflightCount: number;
  /** 0 means no limit. */
  readonly maxInflightBytes: number;
}

export class Tracker {
  readonly #selfId: bigint;
  readonly #limits: InflightLimits;
  readonly #byId = new Map<bigint, Progress>();
  readonly #votes = new Map<bigint, boolean>();
  /** Scratch space for `committed`. */
  readonly #matches: number[] = [];
  /** This member's own Progress; undefined while it is not in the configuration. */
  self: Progress | undefined = undefined;
  /** All members, including learners, by ascending ID. */
  members: readonly Progress[] = [];
  /**
   * The voters of the new and the old configuration. `outgoing` is empty unless the configuration
   * is joint.
   */
  incoming: readonly Progress[] = [];
  outgoing: readonly Progress[] = [];
  configuration: Configuration;

  constructor(selfId: bigint, configuration: Configuration, next: number, limits: InflightLimits) {
    this.#selfId = selfId;
    this.#limits = limits;
    this.configuration = configuration;
    this.switchTo(configuration, next);
  }

  /**
   * Switches the configuration. Members that stay keep their Progress. For new members, `next` is
   * the index of the first entry to send.
   */
  switchTo(configuration: Configuration, next: number): void {
    const { incoming, outgoing, learners } = configuration;
    const ids = new Set([...incoming, ...outgoing, ...learners]);
    for (const id of this.#byId.keys()) if (!ids.has(id)) this.#byId.delete(id);
    for (const id of ids) {
      const existing = this.#byId.get(id);
      if (existing !== undefined) existing.isLearner = learners.has(id);
      else this.#byId.set(id, this.#newProgress(id, next, learners.has(id)));
    }
    this.configuration = configuration;
    this.self = this.#byId.get(this.#selfId);
    this.members = [...this.#byId.values()].sort((a, b) => ascending(a.id, b.id));
    this.incoming = this.members.filter((member) => incoming.has(member.id));
    this.outgoing = this.members.filter((member) => outgoing.has(member.id));
  }

  #newProgress(id: bigint, next: number, isLearner: boolean): Progress {
    const { maxInflightCount, maxInflightBytes } = this.#limits;
    const inflights = new Inflights(maxInflightCount, maxInflightBytes);
    const progress = new Progress(id, Math.max(next, 1), inflights, isLearner);
    // Mark the new member as active. Otherwise a leader that checks its quorum right after adding
    // members would step down.
    progress.recentActive = true;
    return progress;
  }

  get(id: bigint): Progress | undefined {
    return this.#byId.get(id);
  }

  get isJoint(): boolean {
    return this.outgoing.length > 0;
  }

  /** True if there is a single voter. */
  get isSingleton(): boolean {
    return this.incoming.length === 1 && this.outgoing.length === 0;
  }

  confState(): ConfState {
    return confStateOf(this.configuration);
  }

  /** Returns the incoming and outgoing voters, by ascending ID. */
  voters(): Progress[] {
    const { incoming, outgoing } = this.configuration;
    return this.members.filter(({ id }) => incoming.has(id) || outgoing.has(id));
  }

  /** Returns the highest index that is replicated on a quorum of both sets of voters. */
  committed(): number {
    const incoming = this.#majorityMatch(this.incoming);
    return this.outgoing.length === 0
      ? incoming
      : Math.min(incoming, this.#majorityMatch(this.outgoing));
  }

  #majorityMatch(voters: readonly Progress[]): number {
    const matches = this.#matches;
    matches.length = voters.length;
    for (let i = 0; i < voters.length; i++) matches[i] = voters[i]!.match;
    return majorityValue(matches);
  }

  /**
   * Like `committed`, but for any number that each member has acknowledged, such as the sequence
   * number of a ReadIndex request (reads.ts).
   */
  quorumPosition(positions: ReadonlyMap<bigint, number>): number {
    const position = ({ id }: Progress) => positions.get(id) ?? 0;
    // `majorityValue` is Infinity for an empty list, so an empty `outgoing` has no effect.
    return Math.min(
      majorityValue(this.incoming.map(position)),
      majorityValue(this.outgoing.map(position)),
    );
  }

  /** Reports whether these two members alone are a quorum. */
  isPairQuorum(a: bigint, b: bigint): boolean {
    return this.#tally(({ id }) => id === a || id === b) === "won";
  }

  isQuorumActive(): boolean {
    return this.#tally(({ recentActive }) => recentActive) === "won";
  }

  /** Reports whether a quorum has responded within the last `ticks` ticks. */
  isQuorumActiveWithin(ticks: number): boolean {
    return this.#tally(({ inactiveTicks }) => inactiveTicks < ticks) === "won";
  }

  /** Records a member's vote. Only its first response counts. */
  recordVote(id: bigint, granted: boolean): void {
    if (!this.#votes.has(id)) this.#votes.set(id, granted);
  }

  /** True if any member has rejected the vote request. */
  get hasRejection(): boolean {
    for (const granted of this.#votes.values()) if (!granted) return true;
    return false;
  }

  resetVotes(): void {
    this.#votes.clear();
  }

  voteResult(): VoteResult {
    return this.#tally(({ id }) => this.#votes.get(id));
  }

  #tally(voteOf: (voter: Progress) => boolean | undefined): VoteResult {
    return jointVote(tally(this.incoming, voteOf), tally(this.outgoing, voteOf));
  }
}

function tally(
  voters: readonly Progress[],
  voteOf: (voter: Progress) => boolean | undefined,
): VoteResult {
  let yes = 0;
  let no = 0;
  for (const voter of voters) {
    const granted = voteOf(voter);
    if (granted === true) yes++;
    else if (granted === false) no++;
  }
  return majorityVote(voters.length, yes, no);
}
