// A stable, incremental sort of the indexes 0 … n-1, for inputs too large to sort without blocking
// the event loop.
//
// It is a bottom-up merge sort. Insertion sort builds short runs, then pairs of runs are merged
// back and forth between two arrays. A pair that is already in order is copied without further
// comparisons.

import { assert } from "./assert.ts";
import type { Job } from "./job.ts";

const INITIAL_RUN_LENGTH = 8;
/** Comparisons and moves per step: about 0.5 ms if every access is a cache miss. */
const MOVES_PER_STEP = 4096;

/**
 * The number of comparisons and moves that the current `step` call may still do. A comparator may
 * subtract extra units when it compares long values.
 */
export class StepBudget {
  remaining = 0;

  reset(): void {
    this.remaining = MOVES_PER_STEP;
  }
}

/** Returns a negative number when `a` comes before `b`. */
export type Compare = (a: number, b: number) => number;

export class IncrementalSort implements Job {
  readonly #count: number;
  readonly #compare: Compare;
  readonly #budget: StepBudget;
  #from: Uint32Array;
  #to: Uint32Array;
  /** The length of the runs being merged, or 0 while the initial runs are being built. */
  #width = 0;
  /** The second run of the current pair begins at `#middle` and ends at `#end`. */
  #middle = 0;
  #end = 0;
  #left = 0;
  #right = 0;
  /** The next output position. */
  #at = 0;

  constructor(count: number, compare: Compare, budget: StepBudget = new StepBudget()) {
    this.#count = count;
    this.#compare = compare;
    this.#budget = budget;
    this.#from = new Uint32Array(count);
    this.#to = new Uint32Array(count <= INITIAL_RUN_LENGTH ? 0 : count);
  }

  /** The sorted indexes. Available once `step` has returned true. */
  get order(): Uint32Array {
    assert(
      this.#width >= this.#count,
      "sort result read before the sort finished (run length, count)",
      this.#width,
      this.#count,
    );
    return this.#from;
  }

  step(): boolean {
    const budget = this.#budget;
    budget.reset();
    while (this.#width === 0 && budget.remaining > 0) this.#makeRun();
    while (this.#width > 0 && this.#width < this.#count && budget.remaining > 0) this.#merge();
    return this.#width >= this.#count && this.#width > 0;
  }

  #makeRun(): void {
    this.#budget.remaining -= 2 * INITIAL_RUN_LENGTH;
    const order = this.#from;
    const start = this.#at;
    const end = Math.min(start + INITIAL_RUN_LENGTH, this.#count);
    for (let i = start; i < end; i++) {
      let at = i;
      while (at > start && this.#compare(order[at - 1]!, i) > 0) {
        order[at] = order[at - 1]!;
        at--;
      }
      order[at] = i;
    }
    this.#at = end;
    if (end === this.#count) {
      this.#width = INITIAL_RUN_LENGTH;
      this.#beginPair(0);
    }
  }

  #beginPair(start: number): void {
    this.#left = this.#at = start;
    this.#middle = this.#right = Math.min(start + this.#width, this.#count);
    this.#end = Math.min(start + 2 * this.#width, this.#count);
  }

  #merge(): void {
    const budget = this.#budget;
    const from = this.#from;
    const to = this.#to;
    const middle = this.#middle;
    const end = this.#end;
    let left = this.#left;
    let right = this.#right;
    const isSorted =
      right === middle && (right === end || this.#compare(from[middle - 1]!, from[middle]!) <= 0);
    let at = this.#at;
    for (budget.remaining--; at < end && budget.remaining > 0; at++) {
      budget.remaining--;
      const takesLeft =
        left < middle &&
        (isSorted || right === end || this.#compare(from[left]!, from[right]!) <= 0);
      to[at] = takesLeft ? from[left++]! : from[right++]!;
    }
    this.#left = left;
    this.#right = right;
    this.#at = at;
    if (at === end) this.#endPair();
  }

  #endPair(): void {
    if (this.#end < this.#count) {
      this.#beginPair(this.#end);
      return;
    }
    [this.#from, this.#to] = [this.#to, this.#from];
    this.#width *= 2;
    this.#beginPair(0);
  }
}
