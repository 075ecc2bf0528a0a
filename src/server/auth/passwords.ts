// Verifies and hashes passwords with bcrypt, which is deliberately slow (50 ms or more). To keep
// logins from delaying other requests, bcrypt runs off the main thread (`PasswordHasher`), one job
// at a time, behind a bounded queue (base/fair-queue.ts). Hosts are served round-robin, so that a
// client that guesses passwords delays only its own host.
//
// A verified password is cached as a keyed hash, so repeated logins take microseconds. Identical
// concurrent checks share one bcrypt run.
//
// For an unknown user, the password is compared with a dummy hash, so that the response time does
// not reveal which users exist.

import { createHmac } from "node:crypto";
import { FairQueue } from "../../base/fair-queue.ts";
import type { Random } from "../../io/io.ts";
import { type AuthStore, noPasswordUser } from "../../state/auth/auth-store.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";

/** Runs bcrypt outside this thread; calls back later, exactly once. */
export interface PasswordHasher {
  hash(password: string, cost: number, done: (hash: string | Error) => void): void;
  matches(password: string, hash: string, done: (isRight: boolean | Error) => void): void;
}

/**
 * Maximum number of queued jobs. At 50 ms each, the last one starts about when its request times
 * out. Above the limit, the oldest job of the host with the most is rejected.
 */
const WAITING_MAX = 100;
/** Maximum number of logins that share one check, because they all complete in one step. */
const JOINED_MAX = 500;
/** Maximum number of cached passwords. There is one 32-byte hash per user. */
const REMEMBERED_MAX = 10_000;
/** Maximum length of a new password: bcrypt ignores all further bytes. */
const PASSWORD_BYTES_MAX = 72;

const passwordTooLong = new RpcError(Code.Unknown, "bcrypt: password length exceeds 72 bytes");

/** Length of "$2a$", the cost and "$": a bcrypt hash without its salt and digest. */
const COST_TEXT_LENGTH = 7;
/** A salt and digest that match no known password. */
const NO_PASSWORD = "abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyz01234";

type PasswordDone = (error: RpcError | null) => void;

interface Job {
  run(done: () => void): void;
  /** Called instead of `run` if the job is evicted from the queue. */
  refuse(): void;
}

interface PasswordsParts {
  readonly accounts: AuthStore;
  readonly random: Random;
  readonly hasher: PasswordHasher;
  readonly cost: number;
}

export class Passwords {
  readonly #parts: PasswordsParts;
  readonly #key: Uint8Array;
  #right = new Map<string, string>();
  /** Calls that wait for the same check: same user, password and hash. */
  readonly #asked = new Map<string, PasswordDone[]>();
  /** Queued jobs by host. */
  readonly #waiting = new FairQueue<Job>();
  #isBusy = false;

  constructor(parts: PasswordsParts) {
    this.#parts = parts;
    this.#key = parts.random.bytes(32);
  }

  /** Checks a user's current password. Calls `done(null)` if it is correct. */
  check(username: string, password: string, host: string, done: PasswordDone): void {
    const user = this.#parts.accounts.user(username);
    // The same error as in etcd. Users without a password log in by certificate.
    if (user?.options?.noPassword === true) {
      done(noPasswordUser);
      return;
    }
    const hash = user === undefined ? this.#unknownHash() : Buffer.from(user.password).toString();
    const key = this.#keyOf(username, password, hash);
    if (this.#right.get(username) === key) {
      done(null);
      return;
    }
    const others = this.#asked.get(key);
    if (others !== undefined && others.length < JOINED_MAX) {
      others.push(done);
      return;
    }
    const callers = [done];
    this.#asked.set(key, callers);
    const finish = (error: RpcError | null): void => {
      if (this.#asked.get(key) === callers) this.#asked.delete(key);
      for (const caller of callers) caller(error);
    };
    this.#enqueue(host, {
      run: (next) => {
        this.#parts.hasher.matches(password, hash, (response) => {
          next();
          const isRight = response === true && user !== undefined;
          if (isRight) this.#remember(username, key);
          finish(isRight ? null : Errors.AuthFailed);
        });
      },
      refuse: () => finish(Errors.RequestTooManyRequests),
    });
  }

  /** Hashes a new password. The result is base64, as requests carry it. */
  hash(password: string, host: string, done: (result: string | RpcError) => void): void {
    if (Buffer.byteLength(password) > PASSWORD_BYTES_MAX) {
      done(passwordTooLong);
      return;
    }
    this.#enqueue(host, {
      run: (next) => {
        this.#parts.hasher.hash(password, this.#parts.cost, (hash) => {
          next();
          if (hash instanceof Error) done(new RpcError(Code.Unknown, hash.message));
          else done(Buffer.from(hash).toString("base64"));
        });
      },
      refuse: () => done(Errors.RequestTooManyRequests),
    });
  }

  #remember(username: string, key: string): void {
    if (this.#right.size >= REMEMBERED_MAX) this.#right = new Map();
    this.#right.set(username, key);
  }

  /**
   * Returns a keyed hash, which reveals nothing about the password without the key. It changes when
   * the user's stored hash changes.
   */
  #keyOf(username: string, password: string, hash: string): string {
    const hmac = createHmac("sha256", this.#key);
    return hmac.update(JSON.stringify([username, password, hash])).digest("base64");
  }

  /**
   * Returns the dummy hash for unknown users, with the cost of root's hash or the configured cost.
   */
  #unknownHash(): string {
    const { accounts, cost } = this.#parts;
    const root = Buffer.from(accounts.user("root")?.password ?? []).toString();
    const usual = `$2a$${String(cost).padStart(2, "0")}$`;
    return (root === "" ? usual : root.slice(0, COST_TEXT_LENGTH)) + NO_PASSWORD;
  }

  #enqueue(host: string, job: Job): void {
    this.#waiting.add(host, job);
    if (this.#waiting.size > WAITING_MAX) this.#waiting.evict()!.refuse();
    this.#next();
  }

  #next(): void {
    if (this.#isBusy) return;
    const job = this.#waiting.next();
    if (job === undefined) return;
    this.#isBusy = true;
    job.run(() => {
      this.#isBusy = false;
      this.#next();
    });
  }
}
