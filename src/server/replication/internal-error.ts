// Limits the damage from a bug that a single request triggers. The client gets an error, the
// stack trace is logged, and the member keeps serving other clients. This is safe because request
// handlers only read the state and submit proposals, so they cannot leave it inconsistent. A broken
// invariant still terminates the process.

import { InvariantError } from "../../base/assert.ts";
import { CorruptionError } from "../../base/corruption-error.ts";
import type { Fields, Logger } from "../../base/log.ts";
import { Code, RpcError } from "../../wire/status.ts";

/**
 * Clients do not retry on the code Internal, which matters because the request may have taken
 * effect.
 */
const INTERNAL_ERROR: RpcError = new RpcError(
  Code.Internal,
  "etcdserver: the request failed because of an internal error; see the member's log",
);

/**
 * The error of a member that is out of service because its database is corrupted. The code is
 * Unavailable, so that clients retry a read on another member.
 */
export const QUARANTINED_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  "etcdserver: member is quarantined because its database is corrupted",
);

export const FILES_DELETED_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  'etcdserver: the data files of this member have been deleted; run "etcdctl snapshot save" against it before you stop it',
);

export const DISPUTED_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  'etcdserver: members have different data, and no majority confirms this one; see "etcdctl status"',
);

/**
 * Logs an unexpected error and returns the error to send to the client.
 *
 * @throws InvariantError if `error` is one
 */
export function toInternalError(log: Logger, error: unknown, fields: Fields = {}): RpcError {
  if (error instanceof InvariantError) throw error;
  // `isContained` means that the member is already quarantined because of this error.
  if (error instanceof CorruptionError && error.isContained) return QUARANTINED_ERROR;
  const { message, stack } = error instanceof Error ? error : new Error(String(error));
  log.error("a request failed because of an internal error", {
    ...fields,
    error: message,
    stacktrace: stack,
  });
  return INTERNAL_ERROR;
}
