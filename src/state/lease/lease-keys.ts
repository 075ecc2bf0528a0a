// Lists a lease's keys in byte order. It works incrementally, because a lease may have a million.

import type { Steps } from "../../base/job.ts";
import { writeLatin1 } from "../../base/latin1.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { KeyIndex } from "../mvcc/key-index.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";

/** The part of a lease that lists its keys. */
interface WithKeys {
  readonly keySlots: { readonly size: number; keys(): Iterable<number> };
}

/** The cost of collecting or moving one slot. */
const SLOT_COST_US = 0.2;
/** Most leases have fewer keys, so they never pay for a yield. */
const SLOTS_PER_YIELD = 500;
/** The cost of measuring or writing one key. */
const KEY_COST_US = 0.5;
/** The protobuf tag of `LeaseTimeToLiveResponse.keys`: field 5, length-delimited. */
const KEYS_TAG = (5 << 3) | 2;

/**
 * Returns the slots of a lease's keys, in the order of the keys. Keys that are attached meanwhile
 * may be missed. Unless it is applying an entry, the caller must pin the current revision while it
 * uses the slots, because a compaction could otherwise reuse them.
 */
export function* sortLeaseKeys(index: KeyIndex, { keySlots }: WithKeys): Steps<Uint32Array> {
  let slots = new Uint32Array(keySlots.size);
  let count = 0;
  for (const slot of keySlots.keys()) {
    if (count === slots.length) {
      const grown = new Uint32Array(2 * count);
      grown.set(slots);
      slots = grown;
    }
    slots[count++] = slot;
    if (count % SLOTS_PER_YIELD === 0) yield SLOTS_PER_YIELD * SLOT_COST_US;
  }

  yield* index.sortSlots(slots.subarray(0, count));
  let length = 0;
  for (let at = 0; at < count; at++) {
    const slot = slots[at]!;
    // A key that was detached and attached again was collected twice.
    if (length === 0 || slot !== slots[length - 1]) slots[length++] = slot;
    if ((at + 1) % SLOTS_PER_YIELD === 0) yield SLOTS_PER_YIELD * SLOT_COST_US;
  }
  return slots.subarray(0, length);
}

/** Encodes a slot's key as one element of `LeaseTimeToLiveResponse.keys`. */
export function leaseKeyEncoder(index: KeyIndex): {
  size(slot: number): number;
  write(slot: number, target: Uint8Array, at: number): number;
} {
  return {
    size: (slot) => 1 + sizeDelimited(index.keyLengthOf(slot)),
    write(slot, target, at) {
      const key = index.keyOf(slot);
      target[at] = KEYS_TAG;
      return writeLatin1(key, target, writeUint32(target, at + 1, key.length));
    },
  };
}

/**
 * Returns `headBytes` for the caller to fill, followed by the `keys` field of a
 * LeaseTimeToLiveResponse. Returns undefined if that exceeds `maxBytes`.
 */
export function* encodeLeaseKeys(
  { index, pins, currentRevision }: Mvcc,
  lease: WithKeys,
  { headBytes, maxBytes }: { readonly headBytes: number; readonly maxBytes: number },
): Steps<Uint8Array | undefined> {
  const pin = pins.acquire(currentRevision);
  try {
    const slots = yield* sortLeaseKeys(index, lease);
    const encoder = leaseKeyEncoder(index);
    let sizeBytes = headBytes;
    for (const slot of slots) {
      sizeBytes += encoder.size(slot);
      if (sizeBytes > maxBytes) return undefined;
      yield KEY_COST_US;
    }
    const target = new Uint8Array(sizeBytes);
    let offset = headBytes;
    for (const slot of slots) {
      offset = encoder.write(slot, target, offset);
      yield KEY_COST_US;
    }
    return target;
  } finally {
    pin.release();
  }
}
