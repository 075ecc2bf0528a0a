// Runs bcrypt on a worker thread, so that hashing does not block the event loop. The worker starts
// on first use and runs at a lower priority than the main thread.

import { Worker } from "node:worker_threads";
import { workerSource } from "../../io/worker-source.ts";
import type { PasswordHasher } from "../../server/auth/passwords.ts";
import type { PasswordReply, PasswordRequest } from "./worker.ts";

/**
 * Each request has a timeout, because other requests queue behind it. Each increment of the bcrypt
 * cost doubles the work: cost 10 takes 50 ms, and cost 31, which a stored hash may specify, takes a
 * day.
 */
const TIMEOUT_MS = 30_000;

type Done = (reply: PasswordReply["reply"] | Error) => void;

export class BcryptHasher implements PasswordHasher {
  readonly #source = workerSource("passwords.cjs", new URL("./worker.ts", import.meta.url));
  readonly #pending = new Map<number, Done>();
  #worker: Worker | undefined;
  #nextId = 1;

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

  #submit(task: PasswordRequest["task"], done: Done): void {
    const worker = (this.#worker ??= this.#start());
    const id = this.#nextId++;
    const timer = setTimeout(() => {
      this.#onWorkerFailure(worker, new Error("hashing the password took too long"));
      worker.terminate();
    }, TIMEOUT_MS);
    this.#pending.set(id, (reply) => {
      clearTimeout(timer);
      done(reply);
    });
    worker.ref();
    worker.postMessage({ id, task } satisfies PasswordRequest);
  }

  #start(): Worker {
    const worker = new Worker(this.#source, { eval: typeof this.#source === "string" });
    worker.on("message", ({ id, reply }: PasswordReply) => {
      const done = this.#pending.get(id);
      this.#pending.delete(id);
      // An idle worker must not keep the process alive.
      if (this.#pending.size === 0) worker.unref();
      done?.(reply);
    });
    // The worker never exits on its own. If it crashes, the next request starts a new worker.
    worker.on("error", (error: Error) => this.#onWorkerFailure(worker, error));
    worker.on("exit", () =>
      this.#onWorkerFailure(worker, new Error("the password hashing worker exited")),
    );
    return worker;
  }

  #onWorkerFailure(worker: Worker, error: Error): void {
    if (this.#worker !== worker) return;
    this.#worker = undefined;
    const waiting = [...this.#pending.values()];
    this.#pending.clear();
    for (const done of waiting) done(error);
  }
}
