// Incrementally sums the record sizes under a prefix that has no node in the space accounting. That
// happens if the accounting tree merged the prefix's counters into its parent's node before the
// prefix had a quota.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";

const KEYS_PER_STEP = 2000;
/**
 * A buffer for slots (the numeric IDs of keys in the key index). It is used only within one step,
 * so all scans share it.
 */
const slots = new Uint32Array(KEYS_PER_STEP);

export function* sumPrefixBytes(mvcc: Mvcc, prefix: string): Steps<number> {
  const end = rangeEndOfPrefix(prefix);
  let from = prefix;
  let bytes = 0;
  for (;;) {
    // Read these fields again in each step, because installing a snapshot replaces them.
    const { index, spaceUsage } = mvcc;
    const count = index.collectLive(from, end, slots, KEYS_PER_STEP);
    for (let at = 0; at < count; at++) bytes += spaceUsage.sizeOf(slots[at]!);
    if (count < KEYS_PER_STEP) return bytes;
    from = `${index.keyOf(slots[count - 1]!)}\0`;
    yield STEP_US;
  }
}

/**
 * Returns the first key after all keys with `prefix`, or undefined if there is none. Keys are
 * Latin-1 strings.
 */
export function rangeEndOfPrefix(prefix: string): string | undefined {
  for (let at = prefix.length - 1; at >= 0; at--) {
    const code = prefix.charCodeAt(at);
    if (code < 0xff) return prefix.slice(0, at) + String.fromCharCode(code + 1);
  }
  return undefined;
}
