// Reproduces the exact output order of Go's `sort.Sort` (pattern-defeating quicksort,
// arxiv.org/abs/2106.05123). etcd stores a role's permissions in the order that this unstable sort
// produces, and if two permissions have the same key, a later grant updates whichever comes first.
// Quorate and etcd members must therefore break ties identically. `Array.sort` would match Go only
// for up to 12 items, for which Go uses a stable insertion sort.

/** @fixed Equal elements must end up in the same order as in Go. */
const MAX_INSERTION_SORT = 12;
/**
 * Ranges shorter than this length skip partial insertion sort, and choose their pivot as a median
 * of three instead of a ninther (the median of three such medians).
 * @fixed Equal elements must end up in the same order as in Go.
 */
export const MIN_LONG_RANGE_LENGTH = 50;
/**
 * The number of out-of-order pairs that partial insertion sort fixes before it gives up.
 * @fixed Equal elements must end up in the same order as in Go.
 */
const MAX_SHIFTS = 5;
/**
 * The number of comparisons in a ninther. If all of them find an out-of-order pair (an inversion),
 * the range is probably in descending order.
 * @fixed Equal elements must end up in the same order as in Go.
 */
const MAX_INVERSIONS = 12;

export function goSort<Item>(items: Item[], isLess: (a: Item, b: Item) => boolean): void {
  new Sorter(items, isLess).sort(0, items.length, bitLength(items.length));
}

class Sorter<Item> {
  readonly #items: Item[];
  readonly #isLess: (a: Item, b: Item) => boolean;
  /** The number of inversions seen while choosing the last pivot. */
  #inversions = 0;

  constructor(items: Item[], isLess: (a: Item, b: Item) => boolean) {
    this.#items = items;
    this.#isLess = isLess;
  }

  /**
   * Sorts [from, to). Falls back to heapsort after `badPivotsLeft` more pivots have produced
   * unbalanced partitions.
   */
  sort(from: number, to: number, badPivotsLeft: number): void {
    let start = from;
    let end = to;
    let badPivotBudget = badPivotsLeft;
    let wasBalanced = true;
    let wasPartitioned = true;
    while (end - start > MAX_INSERTION_SORT) {
      if (badPivotBudget === 0) {
        this.#heapSort(start, end);
        return;
      }
      if (!wasBalanced) {
        this.#breakPatterns(start, end);
        badPivotBudget--;
      }
      let pivot = this.#choosePivot(start, end);
      let isAscending = this.#inversions === 0;
      if (this.#inversions === MAX_INVERSIONS) {
        this.#reverse(start, end);
        pivot = end - 1 - (pivot - start);
        isAscending = true;
      }
      if (wasBalanced && wasPartitioned && isAscending && this.#partialInsertionSort(start, end))
        return;
      if (start > 0 && !this.#less(start - 1, pivot)) {
        start = this.#partitionEqual(start, end, pivot);
        continue;
      }
      const length = end - start;
      this.#swap(start, pivot);
      const { middle, hasSwapped } = this.#partition(start, end);
      wasPartitioned = !hasSwapped;
      wasBalanced = Math.min(middle - start, end - middle) >= Math.floor(length / 8);
      if (middle - start < end - middle) {
        this.sort(start, middle, badPivotBudget);
        start = middle + 1;
      } else {
        this.sort(middle + 1, end, badPivotBudget);
        end = middle;
      }
    }
    for (let at = start + 1; at < end; at++) this.#shiftLeft(at, start);
  }

  #less(a: number, b: number): boolean {
    return this.#isLess(this.#items[a]!, this.#items[b]!);
  }

  #swap(a: number, b: number): void {
    const items = this.#items;
    const kept = items[a]!;
    items[a] = items[b]!;
    items[b] = kept;
  }

  /** Moves an item left past all larger items, but not past `start`. */
  #shiftLeft(from: number, start: number): void {
    for (let at = from; at > start && this.#less(at, at - 1); at--) this.#swap(at, at - 1);
  }

  /** Partitions around the pivot at `start`: smaller items go before it, all others after it. */
  #partition(start: number, end: number): { middle: number; hasSwapped: boolean } {
    let low = start + 1;
    let high = end - 1;
    for (let hasSwapped = false; ; hasSwapped = true) {
      while (low <= high && this.#less(low, start)) low++;
      while (low <= high && !this.#less(high, start)) high--;
      if (low > high) {
        this.#swap(high, start);
        return { middle: high, hasSwapped };
      }
      this.#swap(low++, high--);
    }
  }

  /**
   * Partitions a range that has no item smaller than the pivot, putting equal items first. Returns
   * the position of the first larger item.
   */
  #partitionEqual(start: number, end: number, pivot: number): number {
    this.#swap(start, pivot);
    let low = start + 1;
    let high = end - 1;
    for (;;) {
      while (low <= high && !this.#less(start, low)) low++;
      while (low <= high && this.#less(start, high)) high--;
      if (low > high) return low;
      this.#swap(low++, high--);
    }
  }

  /** Fixes a few misplaced items in a nearly sorted range. Returns true if it ends up sorted. */
  #partialInsertionSort(start: number, end: number): boolean {
    let at = start + 1;
    for (let shifts = 0; shifts < MAX_SHIFTS; shifts++) {
      while (at < end && !this.#less(at, at - 1)) at++;
      if (at === end) return true;
      if (end - start < MIN_LONG_RANGE_LENGTH) return false;
      this.#swap(at, at - 1);
      // As in Go, the bound is 0, not `start`. This is safe because no item before `start` is
      // larger than an item in the range.
      if (at - start >= 2) this.#shiftLeft(at - 1, 0);
      for (let next = at + 1; next < end && this.#less(next, next - 1); next++) {
        this.#swap(next, next - 1);
      }
    }
    return false;
  }

  /** Swaps three middle items with pseudorandom others, using xorshift seeded with the length. */
  #breakPatterns(start: number, end: number): void {
    const length = end - start;
    const mask = (1n << BigInt(bitLength(length))) - 1n;
    const middle = start + Math.floor(length / 4) * 2;
    let random = BigInt(length);
    for (let at = middle - 1; at <= middle + 1; at++) {
      random ^= BigInt.asUintN(64, random << 13n);
      random ^= random >> 7n;
      random ^= BigInt.asUintN(64, random << 17n);
      const other = Number(random & mask);
      this.#swap(at, start + (other >= length ? other - length : other));
    }
  }

  #choosePivot(start: number, end: number): number {
    const length = end - start;
    const quarter = Math.floor(length / 4);
    this.#inversions = 0;
    const samples = [1, 2, 3].map((part) => {
      const at = start + quarter * part;
      return length < MIN_LONG_RANGE_LENGTH ? at : this.#median(at - 1, at, at + 1);
    });
    return this.#median(samples[0]!, samples[1]!, samples[2]!);
  }

  #median(first: number, second: number, third: number): number {
    let [a, b, c] = [first, second, third];
    if (this.#less(b, a)) [a, b] = this.#countInversion(b, a);
    if (this.#less(c, b)) [b, c] = this.#countInversion(c, b);
    return this.#less(b, a) ? this.#countInversion(a, b)[0] : b;
  }

  /** Counts an out-of-order pair, and returns its arguments unchanged. */
  #countInversion(a: number, b: number): [number, number] {
    this.#inversions++;
    return [a, b];
  }

  #reverse(start: number, end: number): void {
    for (let low = start, high = end - 1; low < high; low++, high--) this.#swap(low, high);
  }

  #heapSort(start: number, end: number): void {
    const length = end - start;
    for (let root = (length - 1) >> 1; root >= 0; root--) this.#siftDown(start, root, length);
    for (let last = length - 1; last >= 0; last--) {
      this.#swap(start, start + last);
      this.#siftDown(start, 0, last);
    }
  }

  #siftDown(start: number, from: number, length: number): void {
    for (let root = from; ; ) {
      let child = 2 * root + 1;
      if (child >= length) return;
      if (child + 1 < length && this.#less(start + child, start + child + 1)) child++;
      if (!this.#less(start + root, start + child)) return;
      this.#swap(start + root, start + child);
      root = child;
    }
  }
}

/** Returns the number of bits needed to represent `value`. */
function bitLength(value: number): number {
  return 32 - Math.clz32(value);
}
