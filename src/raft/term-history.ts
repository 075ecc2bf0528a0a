// The terms of consecutive log entries, stored as one run per term.
//
// The log remembers the terms of its compacted entries here. That lets the leader find where a
// lagging follower's log matches without any I/O. And because an index and a term identify an
// entry, it also tells a committed entry in the WAL from one that a later leader has overwritten.

import { assert } from "../base/assert.ts";

/** The term of an index that was compacted or does not exist yet. */
export const UNKNOWN_TERM = -1;

/** Older terms are forgotten, so that years of elections cannot exhaust memory. */
const MAX_RUNS = 10_000;

interface Run {
  readonly firstIndex: number;
  readonly term: number;
}

export class TermHistory {
  /** Never empty, and in ascending order. */
  #runs: Run[];
  #last: number;

  /** Creates a history of one entry. */
  constructor(index: number, term: number) {
    this.#runs = [{ firstIndex: index, term }];
    this.#last = index;
  }

  /** The lowest index whose term is known. */
  get first(): number {
    return this.#runs[0]!.firstIndex;
  }

  term(index: number): number {
    if (index < this.first || index > this.#last) return UNKNOWN_TERM;
    let at = this.#runs.length - 1;
    while (this.#runs[at]!.firstIndex > index) at--;
    return this.#runs[at]!.term;
  }

  matches(index: number, term: number): boolean {
    return this.term(index) === term;
  }

  /**
   * Makes this entry the last one, replacing any from `index` on. Unless the entry before it is
   * known, the history starts over.
   */
  append(index: number, term: number): void {
    if (index <= this.first || index > this.#last + 1) this.#runs = [{ firstIndex: index, term }];
    else {
      const runs = this.#runs;
      while (runs[runs.length - 1]!.firstIndex >= index) runs.pop();
      if (runs[runs.length - 1]!.term !== term) runs.push({ firstIndex: index, term });
      if (runs.length > MAX_RUNS) runs.shift();
    }
    this.#last = index;
  }

  /**
   * Extends this history backward. `older` must include this history's first entry, which proves
   * that both describe the same log (Raft paper, section 5.3).
   */
  prepend(older: TermHistory): void {
    const { first } = this;
    assert(older.matches(first, this.term(first)), "term histories do not meet at index", first);
    const olderRuns = older.#runs.filter(({ firstIndex }) => firstIndex <= first);
    this.#runs = [...olderRuns, ...this.#runs.slice(1)];
  }

  /** See `RaftLog.findConflictByTerm`. The result may be before the first known index. */
  findConflictByTerm(index: number, term: number): number {
    const higher = this.#runs.find((run) => run.term > term);
    return higher === undefined ? index : Math.min(index, Math.max(0, higher.firstIndex - 1));
  }
}
