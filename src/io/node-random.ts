import { assert } from "../base/assert.ts";
import type { HashKey } from "../base/keyed-hash.ts";
import type { Random } from "./io.ts";

const UINT48_RANGE = 2 ** 48;
/** How many random bytes to fetch per system call. */
const POOL_BYTES = 4096;

/**
 * Loads node:crypto lazily, because loading it takes 20% of an etcdctl command's run time and most
 * commands need no randomness.
 */
function randomFill<Bytes extends Uint8Array>(target: Bytes): Bytes {
  return process.getBuiltinModule("node:crypto").randomFillSync(target);
}

/** Uses the operating system's random generator. */
export class NodeRandom implements Random {
  readonly #pool = Buffer.alloc(POOL_BYTES);
  #used = POOL_BYTES;

  below(bound: number): number {
    assert(
      Number.isInteger(bound) && bound > 0 && bound <= UINT48_RANGE,
      "random bound out of range",
      bound,
    );
    // Rejection sampling avoids modulo bias.
    const limit = UINT48_RANGE - (UINT48_RANGE % bound);
    for (;;) {
      const value = this.#nextUint48();
      if (value < limit) return value % bound;
    }
  }

  bytes(length: number): Uint8Array {
    return randomFill(new Uint8Array(length));
  }

  /** Returns this instance, because values from the OS generator are already independent. */
  fork(_label: string): Random {
    return this;
  }

  #nextUint48(): number {
    if (this.#used + 6 > POOL_BYTES) {
      randomFill(this.#pool);
      this.#used = 0;
    }
    const value = this.#pool.readUIntLE(this.#used, 6);
    this.#used += 6;
    return value;
  }
}

/** Generates the secret key for a hash table with client-chosen keys, to prevent hash flooding. */
export function randomHashKey(random: Random): HashKey {
  // The high half comes from a fork, so that a key consumes only one value of `random`'s sequence
  // in a simulation.
  return { low: random.below(2 ** 32), high: random.fork("hash key").below(2 ** 32) };
}
