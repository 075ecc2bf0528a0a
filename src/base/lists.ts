// Helpers for long lists. `list.push(...more)` and `Math.max(...numbers)` overflow the stack at
// about 100,000 arguments.

/** Appends all of `more` to `list`. */
export function pushAll<T>(list: T[], more: Iterable<T>): void {
  for (const item of more) list.push(item);
}

/** Returns the maximum of `numbers` and `floor`. */
export function maxOf(numbers: Iterable<number>, floor: number = Number.NEGATIVE_INFINITY): number {
  let max = floor;
  for (const item of numbers) if (item > max) max = item;
  return max;
}

/** Returns the minimum of `numbers` and `ceiling`. */
export function minOf(
  numbers: Iterable<number>,
  ceiling: number = Number.POSITIVE_INFINITY,
): number {
  let min = ceiling;
  for (const item of numbers) if (item < min) min = item;
  return min;
}

/** Binary search: returns the number of leading items for which `isBefore` holds. */
export function partitionPoint<T>(list: readonly T[], isBefore: (item: T) => boolean): number {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBefore(list[middle]!)) low = middle + 1;
    else high = middle;
  }
  return low;
}
