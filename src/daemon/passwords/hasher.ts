// Runs bcrypt on a worker thread, so that hashing does not block the event loop. The worker starts
// on first use.

import { workerSource } from "../../io/worker-source.ts";
import { WorkerThread } from "../../io/worker-thread.ts";
import type { PasswordHasher } from "../../server/auth/passwords.ts";
import type { PasswordReply, PasswordRequest } from "./worker.ts";

/**
 * Each request has a timeout, because other requests queue behind it. Each increment of the bcrypt
 * cost doubles the work: cost 10 takes 50 ms, and cost 31, which a stored hash may specify, takes a
 * day.
 */
const TIMEOUT_MS = 30_000;

export class BcryptHasher implements PasswordHasher {
  readonly #worker = new WorkerThread<PasswordRequest, PasswordReply>(
    "password hashing",
    workerSource("passwords.cjs", new URL("./worker.ts", import.meta.url)),
  );

  hash(password: string, cost: number, done: (hash: string | Error) => void): void {
    this.#submit({ password, cost }, (reply) =>
      done(reply instanceof Error ? reply : String(reply)),
    );
  }

  matches(password: string, hash: string, done: (isMatch: boolean | Error) => void): void {
    this.#submit({ password, hash }, (reply) =>
      done(reply instanceof Error ? reply : reply === true),
    );
  }

  #submit(request: PasswordRequest, done: (reply: PasswordReply | Error) => void): void {
    let timeout: Error | undefined;
    const timer = setTimeout(() => {
      timeout = new Error("hashing the password took too long");
      this.#worker.stop();
    }, TIMEOUT_MS);
    this.#worker.request(request, (reply) => {
      clearTimeout(timer);
      done(timeout ?? reply);
    });
  }
}
