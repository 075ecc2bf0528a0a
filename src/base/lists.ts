// Replacements for `list.push(...more)` and `Math.max(...numbers)`, which overflow the stack at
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
