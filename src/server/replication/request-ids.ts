// Generates 64-bit proposal IDs, as in etcd (pkg/idutil). From high to low, an ID consists of 16
// bits of the member ID, 40 bits of the startup time in milliseconds, and 8 bits of counter. This
// keeps IDs unique across members and restarts. The lower 48 bits are stored as one increasing
// number, so the counter carries into the timestamp bits. The upper 16 bits never change.

const MILLISECOND_BITS = 40;
const COUNTER_RANGE = 256;
const LOW_RANGE = 2 ** 48;

export class RequestIds {
  /** The upper 16 bits of the ID. */
  readonly high: number;
  #low: number;

  constructor(memberId: bigint, wallMs: number) {
    this.high = Number(memberId & 0xffffn);
    this.#low = (Math.floor(wallMs) % 2 ** MILLISECOND_BITS) * COUNTER_RANGE;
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
