// Encodes a lease's keys, in byte order, as the `keys` field of a LeaseTimeToLiveResponse. It works
// incrementally, because a lease may have a million keys.

import { IncrementalSort } from "../../base/incremental-sort.ts";
import type { Job } from "../../base/job.ts";
import { writeLatin1 } from "../../base/latin1.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { KeyIndex } from "../mvcc/key-index.ts";
import type { Lease } from "./leases.ts";

/** Keys collected or written per step: about 0.25 ms. */
const KEYS_PER_STEP = 1000;
const BLOCK_BITS = 12;
const BLOCK_MASK = (1 << BLOCK_BITS) - 1;
/** The protobuf tag of `keys`: field 5, length-delimited. */
const KEYS_TAG = (5 << 3) | 2;

export class LeaseKeysEncoder implements Job {
  readonly #index: KeyIndex;
  readonly #keySlots: Iterator<number>;
  readonly #headBytes: number;
  /**
   * The collected keys. They are stored as strings, because a key's slot (its ID in the key index)
   * may be reused between steps. They are split into blocks, because growing one large array is
   * slow.
   */
  readonly #blocks: string[][] = [];
  #count = 0;
  #sort: IncrementalSort | undefined;
  /** While keys are collected, the size to allocate. While they are written, the write offset. */
  #endOffset: number;
  #target: Uint8Array | undefined;
  #keysWritten = 0;

  /** Reserves `headBytes` before the keys for the caller to fill. */
  constructor(index: KeyIndex, lease: Lease, headBytes: number) {
    this.#index = index;
    this.#keySlots = lease.keySlots.keys();
    this.#endOffset = this.#headBytes = headBytes;
  }

  /** The reserved bytes followed by the encoded keys. Valid once `step` has returned true. */
  get bytes(): Uint8Array {
    return this.#target!.subarray(0, this.#endOffset);
  }

  step(): boolean {
    // There are three phases: collect the keys, sort them, and write them to `#target`.
    if (this.#sort === undefined) this.#collect();
    else if (this.#target !== undefined) return this.#write();
    else if (this.#sort.step()) {
      // Bypass Buffer's pool, because a long-lived result would keep the pool's memory alive. The
      // buffer need not be zeroed, because every byte of the result is overwritten.
      this.#target = Buffer.allocUnsafeSlow(this.#endOffset);
      this.#endOffset = this.#headBytes;
    }
    return false;
  }

  /**
   * Collects the next batch of keys. Keys that are attached to the lease between steps may be
   * missed.
   */
  #collect(): void {
    for (let remaining = KEYS_PER_STEP; remaining > 0; remaining--) {
      const { value: slot, done } = this.#keySlots.next();
      if (done === true) {
        this.#sort = new IncrementalSort(this.#count, (a, b) => {
          const [keyA, keyB] = [this.#keyAt(a), this.#keyAt(b)];
          return keyA < keyB ? -1 : keyA > keyB ? 1 : 0;
        });
        return;
      }
      const key = this.#index.keyOf(slot);
      const at = this.#count++;
      if (at >>> BLOCK_BITS === this.#blocks.length) this.#blocks.push([]);
      this.#blocks[at >>> BLOCK_BITS]!.push(key);
      this.#endOffset += 1 + sizeDelimited(key.length);
    }
  }

  #keyAt(at: number): string {
    return this.#blocks[at >>> BLOCK_BITS]![at & BLOCK_MASK]!;
  }

  #write(): boolean {
    const target = this.#target!;
    const { order } = this.#sort!;
    const end = Math.min(this.#count, this.#keysWritten + KEYS_PER_STEP);
    let at = this.#endOffset;
    for (; this.#keysWritten < end; this.#keysWritten++) {
      const key = this.#keyAt(order[this.#keysWritten]!);
      // A key that was detached and attached again was collected twice.
      if (this.#keysWritten > 0 && key === this.#keyAt(order[this.#keysWritten - 1]!)) continue;
      target[at] = KEYS_TAG;
      at = writeLatin1(key, target, writeUint32(target, at + 1, key.length));
    }
    this.#endOffset = at;
    return end === this.#count;
  }
}
