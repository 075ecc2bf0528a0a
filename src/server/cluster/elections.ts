// Tells leadership transfers from elections that follow the loss of a leader. A transfer is
// routine: every rolling restart causes some. Only a lost leader is evidence of a problem.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Clock } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { MemberOptions } from "../options.ts";

const WINDOW_MS: number = THRESHOLDS.recentMinutes * 60_000;

interface ElectionsDeps {
  readonly clock: Clock;
  readonly options: Pick<MemberOptions, "electionMs">;
  readonly raft: Pick<Raft, "lead" | "term" | "transferTerm">;
}

export class Elections {
  readonly #deps: ElectionsDeps;
  /** The latest leader that this member has known. */
  #leader: { readonly id: bigint; readonly term: number } | undefined;
  #leaderlessSinceMs: number | undefined;
  /** The times of the unplanned elections within `WINDOW_MS`. */
  #unplannedAtMs: number[] = [];

  constructor(deps: ElectionsDeps) {
    this.#deps = deps;
  }

  /** Called whenever Raft's leader may have changed. */
  update(): void {
    const { clock, raft } = this.#deps;
    const { lead: id, term, transferTerm } = raft;
    if (id === 0n) {
      this.#leaderlessSinceMs ??= clock.monotonicMs();
      return;
    }
    if (this.#leader !== undefined && term > this.#leader.term && term !== transferTerm) {
      this.#unplannedAtMs = [...this.#recentUnplanned(), clock.monotonicMs()];
    }
    this.#leader = { id, term };
    this.#leaderlessSinceMs = undefined;
  }

  /**
   * The leader to report, or 0. During the vote that completes a transfer, this is the previous
   * leader, because requests only wait for that vote and do not fail.
   */
  get leaderId(): bigint {
    const { clock, options, raft } = this.#deps;
    if (raft.lead !== 0n || raft.term !== raft.transferTerm) return raft.lead;
    const nowMs = clock.monotonicMs();
    const hasFailed = nowMs - (this.#leaderlessSinceMs ?? nowMs) > options.electionMs;
    return hasFailed ? 0n : (this.#leader?.id ?? 0n);
  }

  /** The number of recent leader changes that were not transfers. */
  get unplannedCount(): number {
    return this.#recentUnplanned().length;
  }

  #recentUnplanned(): number[] {
    const sinceMs = this.#deps.clock.monotonicMs() - WINDOW_MS;
    return this.#unplannedAtMs.filter((atMs) => atMs > sinceMs);
  }
}
