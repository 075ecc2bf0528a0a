// Replacements for `list.push(...more)` and `Math.max(...numbers)`, which overflow the stack at
// about 100,000 arguments.

/** Appends all of `more` to `list`. */
export function pushAll<T>(list: T[], more: Iterable<T>): void {
  for (const one of more) list.push(one);
}

/** Returns the maximum of `numbers` and `floor`. */
export function largest(
  numbers: Iterable<number>,
  least: number = Number.NEGATIVE_INFINITY,
): number {
  let found = least;
  for (const one of numbers) if (one > found) found = one;
  return found;
}
