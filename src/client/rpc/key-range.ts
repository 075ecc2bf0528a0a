// Ranges of keys as requests express them: [key, rangeEnd), with two special values for the end.

/** As the end of a range: no upper bound. As both key and end: all keys. */
export const EVERYTHING_AFTER: Uint8Array = Uint8Array.of(0);

/** Returns the end of the range of all keys that begin with `prefix`. */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  for (let i = prefix.length - 1; i >= 0; i--) {
    if (prefix[i]! === 0xff) continue;
    // Not slice(): a Buffer's slice shares its memory.
    const end = new Uint8Array(prefix.subarray(0, i + 1));
    end[i]!++;
    return end;
  }
  // The prefix is all ff bytes, so no key is greater than all keys that begin with it.
  return EVERYTHING_AFTER;
}
