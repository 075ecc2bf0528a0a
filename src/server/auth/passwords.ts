// Verifies and hashes passwords with bcrypt, which is deliberately slow (50 ms or more). To keep
// logins from delaying other requests, bcrypt runs off the main thread (`PasswordHasher`), one job
// at a time, behind a bounded queue (base/fair-queue.ts). Client hosts are served round-robin, so
// that a client that guesses passwords delays only the logins from its own host.
//
// A verified password is cached as an HMAC with a random key, so repeated logins take microseconds.
// Identical concurrent checks share one bcrypt run.
//
// For an unknown user, the password is compared with a dummy hash, so that the response time does
// not reveal which users exist.

import { createHmac } from "node:crypto";
import { FairQueue } from "../../base/fair-queue.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Random } from "../../io/io.ts";
import { type AuthStore, NO_PASSWORD_USER_ERROR } from "../../state/auth/auth-store.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";

/** Runs bcrypt outside this thread; calls back later, exactly once. */
export interface PasswordHasher {
  hash(password: string, cost: number, done: (hash: string | Error) => void): void;
  matches(password: string, hash: string, done: (isMatch: boolean | Error) => void): void;
}

/**
 * Maximum number of queued jobs. At 50 ms each, they take longer than any client waits. Above the
 * limit, the host with the most queued jobs has its oldest job rejected.
 */
const MAX_QUEUED_JOBS = 1000;
/**
 * Maximum number of identical logins that share one bcrypt run. It is limited because their
 * callbacks all run together, without yielding to the event loop.
 */
const MAX_COALESCED_CHECKS = 500;
/** Maximum number of cached passwords. There is one 32-byte hash per user. */
const MAX_CACHED_PASSWORDS = 10_000;
/**
 * Maximum length of a new password: bcrypt ignores all further bytes.
 * @fixed bcrypt defines it.
 */
const MAX_PASSWORD_BYTES = 72;

/** Returns the password that a file or a variable holds, without final newlines. */
export function passwordFromText(text: string): string | Error {
  const password = text.replace(/\n+$/, "");
  // The user would get a password that its owner cannot type.
  if (/[\0\ufffd]/.test(password)) return new Error("the file is not valid UTF-8 text");
  if (password !== "" && Buffer.byteLength(password) <= MAX_PASSWORD_BYTES) return password;
  return new Error(`the password must have 1 to ${MAX_PASSWORD_BYTES} bytes`);
}

const passwordTooLong = new RpcError(Code.Unknown, "bcrypt: password length exceeds 72 bytes");

/**
 * Length of "$2a$", the cost and "$": a bcrypt hash without its salt and digest.
 * @fixed bcrypt defines it.
 */
const HASH_PREFIX_LENGTH = 7;
/** A salt and digest that match no known password. */
const DUMMY_SALT_AND_DIGEST = "abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyz01234";

type PasswordDone = (error: RpcError | null) => void;

interface HashJob {
  run(done: () => void): void;
  /** Called instead of `run` if the job is evicted from the queue. */
  reject(): void;
}

interface PasswordsDeps {
  readonly authStore: AuthStore;
  readonly random: Random;
  readonly hasher: PasswordHasher;
  readonly cost: number;
}

export class Passwords {
  readonly #deps: PasswordsDeps;
  readonly #hmacKey: Uint8Array;
  /** Maps a user name to the `#cacheKey` of the password that was last verified. */
  #verified = new KeyedMap<string, string>();
  /** Calls that wait for the same check: same user, password and hash. */
  readonly #inFlight = new KeyedMap<string, PasswordDone[]>();
  /** Queued jobs by host. */
  readonly #queue = new FairQueue<HashJob>();
  #isBusy = false;

  constructor(deps: PasswordsDeps) {
    this.#deps = deps;
    this.#hmacKey = deps.random.bytes(32);
  }

  /**
   * Checks a user's current password. Calls `done(null)` if it is correct. While it waits, it keeps
   * neither an unknown user's name nor the ignored part of a password, which can be megabytes long.
   */
  check(givenName: string, givenPassword: string, host: string, done: PasswordDone): void {
    const user = this.#deps.authStore.user(givenName);
    const username = user === undefined ? "" : givenName;
    // A substring would keep the whole password in memory. One more code unit completes a pair.
    const password = Buffer.from(givenPassword.slice(0, MAX_PASSWORD_BYTES + 1)).toString();
    // The same error as in etcd. Users without a password log in by certificate.
    if (user?.options?.noPassword === true) {
      done(NO_PASSWORD_USER_ERROR);
      return;
    }
    const hash = user === undefined ? this.#dummyHash() : Buffer.from(user.password).toString();
    const key = this.#cacheKey(givenName, password, hash);
    if (this.#verified.get(givenName) === key) {
      done(null);
      return;
    }
    const pendingCallers = this.#inFlight.get(key);
    if (pendingCallers !== undefined && pendingCallers.length < MAX_COALESCED_CHECKS) {
      pendingCallers.push(done);
      return;
    }
    const callers = [done];
    this.#inFlight.set(key, callers);
    const finish = (error: RpcError | null): void => {
      if (this.#inFlight.get(key) === callers) this.#inFlight.delete(key);
      for (const caller of callers) caller(error);
    };
    this.#enqueue(host, {
      run: (startNextJob) => {
        this.#deps.hasher.matches(password, hash, (result) => {
          startNextJob();
          const isMatch = result === true && user !== undefined;
          if (isMatch) this.#cache(username, key);
          finish(isMatch ? null : Errors.AuthFailed);
        });
      },
      reject: () => finish(Errors.RequestTooManyRequests),
    });
  }

  /** Hashes a new password. The result is base64, as requests carry it. */
  hash(password: string, host: string, done: (result: string | RpcError) => void): void {
    if (Buffer.byteLength(password) > MAX_PASSWORD_BYTES) {
      done(passwordTooLong);
      return;
    }
    this.#enqueue(host, {
      run: (startNextJob) => {
        this.#deps.hasher.hash(password, this.#deps.cost, (hash) => {
          startNextJob();
          if (hash instanceof Error) done(new RpcError(Code.Unknown, hash.message));
          else done(Buffer.from(hash).toString("base64"));
        });
      },
      reject: () => done(Errors.RequestTooManyRequests),
    });
  }

  #cache(username: string, key: string): void {
    if (this.#verified.size >= MAX_CACHED_PASSWORDS) this.#verified = new KeyedMap();
    this.#verified.set(username, key);
  }

  /**
   * Returns a keyed hash, which reveals nothing about the password without the key. It changes when
   * the user's stored hash changes.
   */
  #cacheKey(username: string, password: string, hash: string): string {
    const hmac = createHmac("sha256", this.#hmacKey);
    return hmac.update(JSON.stringify([username, password, hash])).digest("base64");
  }

  /**
   * Returns the dummy hash for unknown users. It has the same bcrypt cost as the root user's hash,
   * or the configured cost if root has no hash.
   */
  #dummyHash(): string {
    const { authStore, cost } = this.#deps;
    const root = Buffer.from(authStore.user("root")?.password ?? []).toString();
    const defaultPrefix = `$2a$${String(cost).padStart(2, "0")}$`;
    return (
      (root === "" ? defaultPrefix : root.slice(0, HASH_PREFIX_LENGTH)) + DUMMY_SALT_AND_DIGEST
    );
  }

  #enqueue(host: string, job: HashJob): void {
    this.#queue.add(host, job);
    if (this.#queue.size > MAX_QUEUED_JOBS) this.#queue.evictOldest()!.reject();
    this.#runNextJob();
  }

  #runNextJob(): void {
    if (this.#isBusy) return;
    // Newest first, because under overload the oldest requests have probably timed out.
    const job = this.#queue.popNewest();
    if (job === undefined) return;
    this.#isBusy = true;
    job.run(() => {
      this.#isBusy = false;
      this.#runNextJob();
    });
  }
}
