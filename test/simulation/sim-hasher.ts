// A fake bcrypt that takes as long in virtual time but uses no CPU. The "hash" is a reversible
// encoding of the password.

import type { Clock } from "../../src/io/io.ts";
import type { PasswordHasher } from "../../src/server/auth/passwords.ts";

const HASHING_MS = 50;

export class SimHasher implements PasswordHasher {
  readonly #clock: Clock;
  /** The number of comparisons so far. */
  comparisons = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  hash(password: string, cost: number, done: (hash: string | Error) => void): void {
    this.#clock.after(HASHING_MS, () => done(hashOf(password, cost)));
  }

  matches(password: string, hash: string, done: (isRight: boolean | Error) => void): void {
    this.comparisons++;
    const cost = Number(hash.slice(4, 6));
    this.#clock.after(HASHING_MS, () => done(hash === hashOf(password, cost)));
  }
}

function hashOf(password: string, cost: number): string {
  const digits = [...Buffer.from(password)].map((byte) => (byte ^ 0x5a).toString(16));
  return `$2a$${String(cost).padStart(2, "0")}$${digits.join("")}`;
}
