// Runs bcrypt off the main thread, so that hashing does not block the event loop.
//
// The native addon runs on libuv's thread pool, and needs no warm-up for the first login. A
// worker thread has to start and compile bcrypt first. That takes four times the CPU time, which
// under a small CPU limit exceeds etcdctl's timeout of 2 s. The worker is therefore only the
// fallback, for hosts that cannot load the addon and for hashes that may have to be aborted.

import { randomBytes, timingSafeEqual } from "node:crypto";
import { encodeBase64 } from "bcryptjs";
import { loadAddon } from "../../io/addons.ts";
import { isSingleExecutable } from "../../io/embedded-files.ts";
import { workerSource } from "../../io/worker-source.ts";
import { WorkerThread } from "../../io/worker-thread.ts";
import type { PasswordHasher } from "../../server/auth/passwords.ts";
import type { PasswordRequest } from "./worker.ts";

/**
 * Each request has a timeout, because other requests queue behind it. Each increment of the bcrypt
 * cost doubles the work: cost 10 takes 50 ms, and cost 31, which a stored hash may specify, takes a
 * day.
 */
const TIMEOUT_MS = 30_000;
/** The addon cannot be interrupted, so it gets only hashes that take about a second at most. */
const MAX_NATIVE_COST = 14;
/** @fixed bcrypt defines it. */
const SALT_BYTES = 16;
/** Captures the cost, the salt and the digest. Like Go, it treats all minor versions alike. */
const HASH = /^\$2[a-z]?\$(0[4-9]|[12]\d|3[01])\$([./A-Za-z\d]{22})([./A-Za-z\d]{31})$/;

type NativeBcrypt = (
  password: string,
  setting: string,
  done: (error: Error | undefined, hash: string) => void,
) => void;

/** Returns undefined if the optional package is missing or the host cannot load it. */
export function loadNativeBcrypt(fallbackDir?: string): NativeBcrypt | undefined {
  try {
    const addon = loadAddon("bcrypt", fallbackDir) as Record<"encrypt" | "hash", NativeBcrypt>;
    // The package's wrapper calls it `hash`.
    return isSingleExecutable() ? addon.encrypt : addon.hash;
  } catch {
    return undefined;
  }
}

export class BcryptHasher implements PasswordHasher {
  readonly #loadNative: () => NativeBcrypt | undefined;
  #native: NativeBcrypt | undefined;
  readonly #worker = new WorkerThread<PasswordRequest, string>(
    "password hashing",
    workerSource("passwords.cjs", new URL("./worker.ts", import.meta.url)),
  );

  /** `loadNative` is called for each password until it succeeds. */
  constructor(loadNative: () => NativeBcrypt | undefined) {
    this.#loadNative = loadNative;
  }

  hash(password: string, cost: number, done: (hash: string | Error) => void): void {
    const salt = encodeBase64(randomBytes(SALT_BYTES), SALT_BYTES);
    this.#run({ password, cost, salt }, (hash) =>
      done(typeof hash === "string" ? `$2a$${hash.slice("$2b$".length)}` : hash),
    );
  }

  matches(password: string, hash: string, done: (isMatch: boolean | Error) => void): void {
    const [, cost, salt, digest] = HASH.exec(hash) ?? [];
    if (salt === undefined || digest === undefined) {
      setImmediate(done, false);
      return;
    }
    this.#run({ password, cost: Number(cost), salt }, (actual) => {
      if (typeof actual !== "string") done(actual);
      else done(timingSafeEqual(Buffer.from(actual.slice(-digest.length)), Buffer.from(digest)));
    });
  }

  #run(
    { password, cost, salt }: { password: string; cost: number; salt: string },
    done: (hash: string | Error) => void,
  ): void {
    // Go writes $2a$, but computes what the addon calls $2b$. They differ from 255 bytes on.
    const setting = `$2b$${String(cost).padStart(2, "0")}$${salt}`;
    this.#native ??= this.#loadNative();
    if (this.#native !== undefined && cost <= MAX_NATIVE_COST) {
      this.#native(password, setting, (error, hash) => done(error ?? hash));
      return;
    }
    let timeout: Error | undefined;
    const timer = setTimeout(() => {
      timeout = new Error("hashing the password took too long");
      this.#worker.stop();
    }, TIMEOUT_MS);
    this.#worker.request({ password, setting }, (reply) => {
      clearTimeout(timer);
      done(timeout ?? reply);
    });
  }
}
