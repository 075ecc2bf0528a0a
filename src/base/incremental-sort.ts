// A stable, incremental sort of the indexes 0 … n-1, for inputs too large to sort without blocking
// the event loop.
//
// It is a bottom-up merge sort. Insertion sort builds short runs, then pairs of runs are merged
// back and forth between two arrays. A pair that is already in order is copied without further
// comparisons.

import { STEP_US, type Steps } from "./job.ts";

const INITIAL_RUN_LENGTH = 8;
/** The cost of comparing and moving one element, if every access is a cache miss. */
export const MOVE_COST_US: number = STEP_US / 4096;
/** A yield after every move would cost more than the move. */
export const MOVES_PER_YIELD = 512;

/** Counts a sort's moves since its last yield. A comparator may add to them for long values. */
export class MoveCounter {
  moves = 0;

  /** Returns the cost of the counted moves, and resets the count. */
  takeCostUs(): number {
    const costUs = this.moves * MOVE_COST_US;
    this.moves = 0;
    return costUs;
  }
}

/** Returns a negative number when `a` comes before `b`. */
export type Compare = (a: number, b: number) => number;

/** Returns the indexes 0 … `count` - 1 in sorted order. */
export function* sortIndexes(
  count: number,
  compare: Compare,
  counter: MoveCounter = new MoveCounter(),
): Steps<Uint32Array> {
  let from = new Uint32Array(count);
  for (let start = 0; start < count; start += INITIAL_RUN_LENGTH) {
    makeRun(from, start, compare);
    counter.moves += 2 * INITIAL_RUN_LENGTH;
    if (counter.moves >= MOVES_PER_YIELD) yield counter.takeCostUs();
  }
  if (count <= INITIAL_RUN_LENGTH) return from;

  let to = new Uint32Array(count);
  for (let width = INITIAL_RUN_LENGTH; width < count; width *= 2) {
    for (let start = 0; start < count; start += 2 * width) {
      const middle = Math.min(start + width, count);
      const end = Math.min(middle + width, count);
      const isSorted = middle === end || compare(from[middle - 1]!, from[middle]!) <= 0;
      const merge = { from, to, left: start, right: middle, middle, end, isSorted };
      while (!continueMerge(merge, compare, counter)) yield counter.takeCostUs();
    }
    [from, to] = [to, from];
  }
  yield counter.takeCostUs();
  return from;
}

// The inner loops are separate functions, because V8 optimizes loops in a generator poorly.

/** Fills the run that begins at `start` with its own indexes, in sorted order. */
function makeRun(order: Uint32Array, start: number, compare: Compare): void {
  const end = Math.min(start + INITIAL_RUN_LENGTH, order.length);
  for (let index = start; index < end; index++) {
    let at = index;
    while (at > start && compare(order[at - 1]!, index) > 0) {
      order[at] = order[at - 1]!;
      at--;
    }
    order[at] = index;
  }
}

/** The remaining parts of two adjacent runs, `from[left, middle)` and `from[right, end)`. */
interface Merge {
  readonly from: Uint32Array;
  readonly to: Uint32Array;
  left: number;
  right: number;
  readonly middle: number;
  readonly end: number;
  /** True if the first run sorts entirely before the second. */
  readonly isSorted: boolean;
}

/** Merges until it is time to yield. Returns true if both runs are used up. */
function continueMerge(merge: Merge, compare: Compare, counter: MoveCounter): boolean {
  const { from, to, middle, end, isSorted } = merge;
  let { left, right } = merge;
  let at = left + right - middle;
  for (; at < end && counter.moves < MOVES_PER_YIELD; at++) {
    counter.moves++;
    const takesLeft =
      left < middle && (isSorted || right === end || compare(from[left]!, from[right]!) <= 0);
    to[at] = takesLeft ? from[left++]! : from[right++]!;
  }
  merge.left = left;
  merge.right = right;
  return at === end;
}
