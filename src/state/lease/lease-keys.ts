// Encodes a lease's keys, in byte order, as the `keys` field of a LeaseTimeToLiveResponse. It works
// incrementally, because a lease may have a million keys.

import { sortIndexes } from "../../base/incremental-sort.ts";
import type { Steps } from "../../base/job.ts";
import { writeLatin1 } from "../../base/latin1.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { KeyIndex } from "../mvcc/key-index.ts";
import type { Lease } from "./leases.ts";

/** The cost of collecting or writing one key. */
const KEY_COST_US = 0.5;
/** Most leases have fewer keys, so they never pay for a yield. */
const KEYS_PER_YIELD = 100;
const BLOCK_BITS = 12;
const BLOCK_MASK = (1 << BLOCK_BITS) - 1;
/** The protobuf tag of `keys`: field 5, length-delimited. */
const KEYS_TAG = (5 << 3) | 2;

/**
 * Returns `headBytes` for the caller to fill, followed by the encoded keys. Keys that are attached
 * to the lease meanwhile may be missed.
 */
export function* encodeLeaseKeys(
  index: KeyIndex,
  lease: Lease,
  headBytes: number,
): Steps<Uint8Array> {
  // The keys are stored as strings, because a key's slot (its ID in the key index) may be reused
  // between steps. They are split into blocks, because growing one large array is slow.
  const blocks: string[][] = [];
  const keyAt = (at: number): string => blocks[at >>> BLOCK_BITS]![at & BLOCK_MASK]!;
  let count = 0;
  let sizeBytes = headBytes;
  for (const slot of lease.keySlots.keys()) {
    const key = index.keyOf(slot);
    if (count >>> BLOCK_BITS === blocks.length) blocks.push([]);
    blocks[count++ >>> BLOCK_BITS]!.push(key);
    sizeBytes += 1 + sizeDelimited(key.length);
    if (count % KEYS_PER_YIELD === 0) yield KEYS_PER_YIELD * KEY_COST_US;
  }

  const order = yield* sortIndexes(count, (a, b) => {
    const [keyA, keyB] = [keyAt(a), keyAt(b)];
    return keyA < keyB ? -1 : keyA > keyB ? 1 : 0;
  });

  // Bypass Buffer's pool, because a long-lived result would keep the pool's memory alive. The
  // buffer need not be zeroed, because every byte of the result is overwritten.
  const target = Buffer.allocUnsafeSlow(sizeBytes);
  let offset = headBytes;
  let previousKey: string | undefined;
  for (let at = 0; at < count; at++) {
    const key = keyAt(order[at]!);
    // A key that was detached and attached again was collected twice.
    if (key !== previousKey) {
      target[offset] = KEYS_TAG;
      offset = writeLatin1(key, target, writeUint32(target, offset + 1, key.length));
    }
    previousKey = key;
    if ((at + 1) % KEYS_PER_YIELD === 0) yield KEYS_PER_YIELD * KEY_COST_US;
  }
  return target.subarray(0, offset);
}
