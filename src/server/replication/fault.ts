// Contains bugs that a single request triggers: the client gets an error, the log gets the stack,
// and the member keeps serving the others. This is safe because requests only read the state and
// propose changes; the state changes only through the log, so nothing is left half done. A broken
// invariant still ends the process.

import { InvariantError } from "../../base/assert.ts";
import { CorruptionError } from "../../base/corruption-error.ts";
import type { Fields, Logger } from "../../base/log.ts";
import { Code, RpcError } from "../../wire/status.ts";

/** A code with which clients do not retry: the request may or may not have taken effect. */
const faulty: RpcError = new RpcError(
  Code.Internal,
  "etcdserver: the request failed because of a fault in this member; see its log",
);

/** Clients retry reads that fail with this code on another member. */
export const quarantined: RpcError = new RpcError(
  Code.Unavailable,
  "etcdserver: member is quarantined because its database is corrupted",
);

/**
 * Logs the fault and returns the error for the client. @throws InvariantError if that is what
 * `error` is
 */
export function faultOf(log: Logger, error: unknown, fields: Fields = {}): RpcError {
  if (error instanceof InvariantError) throw error;
  if (error instanceof CorruptionError && error.isContained) return quarantined;
  const { message, stack } = error instanceof Error ? error : new Error(String(error));
  log.error("a request failed because of a fault in this member", {
    ...fields,
    error: message,
    stacktrace: stack,
  });
  return faulty;
}
