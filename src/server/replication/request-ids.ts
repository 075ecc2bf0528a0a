// Generates 64-bit request IDs. As in etcd (pkg/idutil), an ID consists of 16 bits of the member
// ID, followed by a 48-bit counter.
//
// A member recognizes its own proposal by the ID alone, so a collision would give a client the
// result of another request. etcd starts the counter from the clock, which collides if two member
// IDs share their 16 bits and the members start together, or if the clock is set back. Proposals
// therefore count from a random number.

import type { Random } from "../../io/io.ts";

const LOW_RANGE = 2 ** 48;

export class RequestIds {
  /** The upper 16 bits of the ID. */
  readonly high: number;
  #low: number;

  /** The counter starts after `low`. */
  constructor(memberId: bigint, low: number) {
    this.high = Number(memberId & 0xffffn);
    this.#low = low % LOW_RANGE;
  }

  /** Starts in the lower half of the counter's range, so that it never wraps around. */
  static fromRandom(memberId: bigint, random: Random): RequestIds {
    return new RequestIds(memberId, random.below(LOW_RANGE / 2));
  }

  /** The lower 48 bits of the most recent ID. */
  get lastLow(): number {
    return this.#low;
  }

  /** Returns the lower 48 bits of the next ID. */
  nextLow(): number {
    this.#low = (this.#low + 1) % LOW_RANGE;
    return this.#low;
  }

  /** Returns the whole ID as a bigint, which is slower; not for hot paths. */
  toBigInt(low: number): bigint {
    return (BigInt(this.high) << 48n) | BigInt(low);
  }
}
