// The worker thread that hashes passwords, one at a time.

import { randomBytes } from "node:crypto";
import { readlinkSync } from "node:fs";
import { setPriority } from "node:os";
import { parentPort } from "node:worker_threads";
import { compareSync, encodeBase64, hashSync } from "bcryptjs";

export interface PasswordRequest {
  readonly id: number;
  readonly task:
    | { readonly password: string; readonly cost: number }
    | { readonly password: string; readonly hash: string };
}

export interface PasswordReply {
  readonly id: number;
  /** The hash, or whether the password matches. */
  readonly reply: string | boolean;
}

const SALT_BYTES = 16;

/**
 * The worker's nice value, which slightly favors the main thread. A higher value starves the
 * worker: with a nice value of 5, logins took over 5 s when 12 other threads were busy.
 */
const NICENESS = 2;

/** Lowers this thread's priority. On Linux, priorities are per thread and set by thread ID. */
function lowerPriority(): void {
  try {
    const thread = Number(readlinkSync("/proc/thread-self").split("/").pop());
    setPriority(thread, NICENESS);
  } catch {
    // Other platforms have no per-thread priority, so the worker keeps the default.
  }
}

/**
 * Returns a salt with the bcrypt version prefix that Go uses ($2a$), so that hashes have the same
 * format as etcd's.
 */
function newSalt(cost: number): string {
  return `$2a$${String(cost).padStart(2, "0")}$${encodeBase64(randomBytes(SALT_BYTES), SALT_BYTES)}`;
}

lowerPriority();
parentPort!.on("message", ({ id, task }: PasswordRequest) => {
  const reply =
    "hash" in task
      ? compareSync(task.password, task.hash)
      : hashSync(task.password, newSalt(task.cost));
  parentPort!.postMessage({ id, reply } satisfies PasswordReply);
});
