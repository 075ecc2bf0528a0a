import { assert } from "../../src/base/assert.ts";
import type { Random } from "../../src/io/io.ts";

const RANGE_32 = 2 ** 32;
const MAX_BOUND = 2 ** 48;

/** A seeded PRNG (sfc32) that produces the same sequence on every platform. */
export class SimRandom implements Random {
  readonly #seed: string;
  #a: number;
  #b: number;
  #c: number;
  #counter = 1;

  constructor(seed: number | string) {
    this.#seed = String(seed);
    this.#a = hash(this.#seed, 0x9e3779b9);
    this.#b = hash(this.#seed, 0x243f6a88);
    this.#c = hash(this.#seed, 0xb7e15162);
    for (let round = 0; round < 12; round++) this.next32();
  }

  next32(): number {
    const result = (this.#a + this.#b + this.#counter) | 0;
    this.#counter = (this.#counter + 1) | 0;
    this.#a = this.#b ^ (this.#b >>> 9);
    this.#b = (this.#c + (this.#c << 3)) | 0;
    this.#c = (((this.#c << 21) | (this.#c >>> 11)) + result) | 0;
    return result >>> 0;
  }

  below(bound: number): number {
    assert(Number.isInteger(bound) && bound > 0 && bound <= MAX_BOUND, "random bound out of range");
    if (bound <= RANGE_32) return Math.floor((this.next32() / RANGE_32) * bound);
    return ((this.next32() & 0x1fffff) * RANGE_32 + this.next32()) % bound;
  }

  bytes(length: number): Uint8Array {
    const bytes = new Uint8Array(length);
    for (let at = 0, word = 0; at < length; at++, word >>>= 8) {
      if (at % 4 === 0) word = this.next32();
      bytes[at] = word;
    }
    return bytes;
  }

  /** Returns a generator that depends only on the seed and the label, not on earlier draws. */
  fork(label: string): SimRandom {
    return new SimRandom(`${this.#seed}/${label}`);
  }

  /** Returns true with probability 1/`count`. */
  oneIn(count: number): boolean {
    return this.below(count) === 0;
  }

  /** Returns a uniformly distributed real number in [low, high). */
  between(low: number, high: number): number {
    return low + (this.next32() / RANGE_32) * (high - low);
  }

  pick<T>(choices: readonly T[]): T {
    return choices[this.below(choices.length)]!;
  }
}

function hash(text: string, start: number): number {
  let state = start;
  for (let at = 0; at < text.length; at++) {
    state = Math.imul(state ^ text.charCodeAt(at), 0x01000193);
    state = (state << 13) | (state >>> 19);
  }
  return state;
}
