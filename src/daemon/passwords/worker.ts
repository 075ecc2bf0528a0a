// The worker thread that hashes passwords, one at a time.

import { randomBytes } from "node:crypto";
import { readlinkSync } from "node:fs";
import { setPriority } from "node:os";
import { parentPort } from "node:worker_threads";
import { compareSync, encodeBase64, hashSync } from "bcryptjs";

export interface PasswordQuestion {
  readonly id: number;
  readonly question:
    | { readonly password: string; readonly cost: number }
    | { readonly password: string; readonly hash: string };
}

export interface PasswordReply {
  readonly id: number;
  /** The hash, or whether the password matches. */
  readonly reply: string | boolean;
}

const SALT_BYTES = 16;

/** Lets the main thread run first. With 5, logins took over 5 s beside 12 busy threads. */
const NICENESS = 2;

/** Lowers the priority of this thread. On Linux each thread has its own, addressed by thread id. */
function yieldToOthers(): void {
  try {
    const thread = Number(readlinkSync("/proc/thread-self").split("/").pop());
    setPriority(thread, NICENESS);
  } catch {
    // Other systems have no priority per thread; their scheduler has to cope.
  }
}

/**
 * Returns a salt with the version prefix of Go's library, so that all members write the same kind
 * of hash.
 */
function newSalt(cost: number): string {
  return `$2a$${String(cost).padStart(2, "0")}$${encodeBase64(randomBytes(SALT_BYTES), SALT_BYTES)}`;
}

yieldToOthers();
parentPort!.on("message", ({ id, question }: PasswordQuestion) => {
  const reply =
    "hash" in question
      ? compareSync(question.password, question.hash)
      : hashSync(question.password, newSalt(question.cost));
  parentPort!.postMessage({ id, reply } satisfies PasswordReply);
});
