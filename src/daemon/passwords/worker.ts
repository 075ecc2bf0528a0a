// The worker thread that hashes passwords, one at a time.

import { randomBytes } from "node:crypto";
import { compareSync, encodeBase64, hashSync } from "bcryptjs";
import { serveRequests } from "../../io/worker-thread.ts";

export type PasswordRequest =
  | { readonly password: string; readonly cost: number }
  | { readonly password: string; readonly hash: string };

/** The hash, or whether the password matches. */
export type PasswordReply = string | boolean;

const SALT_BYTES = 16;

/**
 * Returns a salt with the bcrypt version prefix that Go uses ($2a$), so that hashes have the same
 * format as etcd's.
 */
function newSalt(cost: number): string {
  return `$2a$${String(cost).padStart(2, "0")}$${encodeBase64(randomBytes(SALT_BYTES), SALT_BYTES)}`;
}

serveRequests<PasswordRequest, PasswordReply>((request) =>
  "hash" in request
    ? compareSync(request.password, request.hash)
    : hashSync(request.password, newSalt(request.cost)),
);
