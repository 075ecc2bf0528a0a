// Measures on the leader how far each member is behind in time: the age of the oldest committed
// entry that the member has not stored. That is the period of writes that would be lost if the
// cluster were recovered from this member.
//
// Only the leader's monotonic clock is used, so clock skew has no effect. A member that has every
// entry has no lag, however long the cluster has been idle or the member has been unreachable. The
// lag is unknown if the member lacks an entry from before this leader's term.

import { isLongWait } from "../../base/health-thresholds.ts";
import { minOf } from "../../base/lists.ts";
import type { Clock } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { ProgressStatus } from "../../raft/ready.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { FollowerLag } from "../../wire/generated/messages/quorate.ts";

/**
 * Beyond this many samples, neighbors are merged. That can overstate the lag of a member that is
 * catching up by a few percent, but never understates it.
 */
const MAX_SAMPLES = 512;

interface FollowerLagDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly raft: Pick<Raft, "isLeader" | "term" | "commit" | "lastIndex" | "status">;
  readonly options: Pick<MemberOptions, "tickMs">;
  readonly memberId: bigint;
}

export class FollowerLagMeter {
  readonly #deps: FollowerLagDeps;
  /** The term in which this member took the samples as the leader. */
  #term = 0;
  #electedMs = 0;
  /** It is not known when the entries up to this index were committed. */
  #baseIndex = 0;
  /**
   * Each sample covers the entries after the previous sample, up to `index`. `atMs` is when the
   * first of those entries was seen to be committed.
   */
  #samples: { readonly atMs: number; index: number }[] = [];

  constructor(deps: FollowerLagDeps) {
    this.#deps = deps;
  }

  /** Called once per heartbeat interval, which is therefore the resolution. */
  tick(): void {
    const { clock, raft } = this.#deps;
    if (!raft.isLeader) return;
    if (raft.term !== this.#term) {
      this.#term = raft.term;
      this.#electedMs = clock.monotonicMs();
      this.#baseIndex = raft.lastIndex;
      this.#samples = [];
    }
    if (raft.commit <= (this.#samples.at(-1)?.index ?? this.#baseIndex)) return;
    this.#samples.push({ atMs: clock.monotonicMs(), index: raft.commit });
    if (this.#samples.length > MAX_SAMPLES) this.#dropStoredSamples();
    if (this.#samples.length > MAX_SAMPLES) this.#mergeClosestSamples();
  }

  /** Returns the members whose lag is known. Empty unless this member is the leader. */
  report(): FollowerLag[] {
    return this.#followers()
      .filter(([, { match }]) => match >= this.#baseIndex)
      .map(([memberId, { match }]) => ({ memberId, lagMs: this.#lagMs(match) }));
  }

  /** Returns the members that have long been silent, or been missing a committed entry. */
  notReplicatingTo(): bigint[] {
    const { tickMs } = this.#deps.options;
    return this.#followers().flatMap(([id, { match, inactiveTicks }]) =>
      isLongWait(Math.max(this.#lagMs(match), inactiveTicks * tickMs)) ? id : [],
    );
  }

  /**
   * Returns the lag of a follower that has stored the log up to `match`. If the lag is unknown,
   * returns the time since this member was elected.
   */
  #lagMs(match: number): number {
    const nowMs = this.#deps.clock.monotonicMs();
    const oldestMissingMs = this.#samples.find(({ index }) => index > match)?.atMs ?? nowMs;
    return Math.round(nowMs - (match < this.#baseIndex ? this.#electedMs : oldestMissingMs));
  }

  #followers(): [id: bigint, progress: ProgressStatus][] {
    const { raft, memberId } = this.#deps;
    if (raft.term !== this.#term) return [];
    return [...raft.status().progress].filter(([id]) => id !== memberId);
  }

  #dropStoredSamples(): void {
    const matches = this.#followers().map(([, { match }]) => match);
    const stored = minOf(matches, this.#deps.raft.commit);
    this.#baseIndex = Math.max(this.#baseIndex, stored);
    this.#samples = this.#samples.filter(({ index }) => index > stored);
  }

  /** Merges the two samples that span the shortest time in proportion to their age. */
  #mergeClosestSamples(): void {
    const samples = this.#samples;
    const newestMs = samples.at(-1)!.atMs;
    let best = 0;
    let bestRatio = Number.POSITIVE_INFINITY;
    for (let at = 0; at + 3 < samples.length; at++) {
      const endMs = samples[at + 2]!.atMs;
      const ratio = (endMs - samples[at]!.atMs) / (newestMs - endMs);
      if (ratio >= bestRatio) continue;
      best = at;
      bestRatio = ratio;
    }
    samples[best]!.index = samples[best + 1]!.index;
    samples.splice(best + 1, 1);
  }
}
