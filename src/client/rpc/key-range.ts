// Helpers for the half-open key ranges [key, rangeEnd) that requests use.

import { concatBytes } from "../../wire/protobuf/writer.ts";

/**
 * The special key "\0". Used as `rangeEnd`, it means that the range has no upper bound. Used as
 * both `key` and `rangeEnd`, it selects all keys.
 */
export const NO_UPPER_BOUND: Uint8Array = Uint8Array.of(0);

/** Reports whether `rangeEnd` is `NO_UPPER_BOUND`. */
export function isUnbounded(rangeEnd: Uint8Array): boolean {
  return rangeEnd.length === 1 && rangeEnd[0] === 0;
}

/** The first key in byte order, "\0". A key cannot be empty. */
export const SMALLEST_KEY: Uint8Array = Uint8Array.of(0);

/** Returns the smallest key that sorts after `key`. */
export function keyAfter(key: Uint8Array): Uint8Array {
  return concatBytes([key, Uint8Array.of(0)]);
}

/** Returns the end of the range of all keys that begin with `prefix`. */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  for (let i = prefix.length - 1; i >= 0; i--) {
    if (prefix[i]! === 0xff) continue;
    // Copy explicitly, because Buffer's slice() shares memory.
    const end = new Uint8Array(prefix.subarray(0, i + 1));
    end[i]!++;
    return end;
  }
  // The prefix consists only of 0xff bytes, so the range has no upper bound.
  return NO_UPPER_BOUND;
}
