// Sorts slots (integer IDs of keys) by their keys: all slots after the key index has been rebuilt
// from the database in revision order, and those of a lease.
//
// This is a most-significant-digit radix sort that reads the keys from their storage (`KeyArena`)
// one byte at a time. A comparison sort would need every key as a string, which takes several times
// as much memory and keeps the garbage collector busy. The radix sort needs 10 bytes per key, and
// it reads each key only up to the byte that makes the key unique.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { KeyArena } from "./key-arena.ts";

/** A digit is a byte plus 1, or 0 after the end of the key, so that a prefix sorts first. */
const DIGITS = 257;
/**
 * A step (the work between two yields) visits between this many and twice this many slots. That
 * takes about 0.5 ms if most visits miss the CPU cache.
 */
const STEP_VISITS = 4096;
/** Comparing this many bytes of two keys costs as much as one visit. */
const BYTES_PER_VISIT = 32;
/**
 * The memory of a sort, including the slots themselves.
 * @fixed It follows from the arrays below.
 */
export const SORT_BYTES_PER_SLOT = 10;

export type KeyBytes = Pick<KeyArena, "byteAt" | "commonPrefixBytes">;

/** Sorts `order` in place. The keys of its slots must not change meanwhile. */
export function* sortSlots(keys: KeyBytes, order: Uint32Array): Steps {
  const count = order.length;
  if (count < 2) return;
  const unsorted = new Uint32Array(count);
  const digits = new Uint16Array(count);
  /**
   * One element per digit. It first counts the keys with that digit, and then holds the position in
   * `order` for the next such key. All elements are reset to 0 after each range is processed.
   */
  const buckets = new Uint32Array(DIGITS);
  /** The lowest and highest digit in the current range. */
  let [lowest, highest] = [0, 0];

  // The inner loops are separate functions, because V8 optimizes loops in a generator poorly.
  const countDigits = (start: number, end: number, depth: number): void => {
    for (let at = start; at < end; at++) {
      const slot = (unsorted[at] = order[at]!);
      const digit = (digits[at] = keys.byteAt(slot, depth) + 1);
      buckets[digit]!++;
      if (digit < lowest) lowest = digit;
      if (digit > highest) highest = digit;
    }
  };
  const distribute = (start: number, end: number): void => {
    for (let at = start; at < end; at++) order[buckets[digits[at]!]!++] = unsorted[at]!;
  };
  let visits = 0;
  const isStepOver = (visited: number): boolean => {
    visits += visited;
    if (visits < STEP_VISITS) return false;
    visits = 0;
    return true;
  };

  /**
   * A stack of the ranges that remain to be sorted, as triples of start, end and depth. The keys of
   * `order[start, end)` have the same first `depth` bytes.
   */
  const ranges = [0, count, 0];
  while (ranges.length > 0) {
    const depth = ranges.pop()!;
    const end = ranges.pop()!;
    const start = ranges.pop()!;
    lowest = DIGITS;
    highest = 0;
    for (let at = start; at < end; at += STEP_VISITS) {
      const until = Math.min(end, at + STEP_VISITS);
      countDigits(at, until, depth);
      if (isStepOver(until - at)) yield STEP_US;
    }
    if (lowest === highest) {
      // Keys often share a long prefix. One more pass finds its end, instead of one for each byte.
      buckets[lowest] = 0;
      if (lowest === 0) continue;
      let prefixBytes = Number.POSITIVE_INFINITY;
      for (let at = start + 1; at < end && prefixBytes > depth + 1; at++) {
        const commonBytes = keys.commonPrefixBytes(order[start]!, order[at]!, depth + 1);
        prefixBytes = Math.min(prefixBytes, commonBytes);
        if (isStepOver(1 + (commonBytes - depth) / BYTES_PER_VISIT)) yield STEP_US;
      }
      ranges.push(start, end, prefixBytes);
      continue;
    }
    for (let digit = lowest, at = start; digit <= highest; digit++) {
      const size = buckets[digit]!;
      if (size > 1 && digit > 0) ranges.push(at, at + size, depth + 1);
      buckets[digit] = at;
      at += size;
    }
    for (let at = start; at < end; at += STEP_VISITS) {
      const until = Math.min(end, at + STEP_VISITS);
      distribute(at, until);
      if (isStepOver(until - at)) yield STEP_US;
    }
    for (let digit = lowest; digit <= highest; digit++) buckets[digit] = 0;
  }
}
