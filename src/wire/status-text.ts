// gRPC status code names. They are separate from status.ts because a client needs them only after a
// call has failed.

import type { Code, RpcError } from "./status.ts";

/** Indexed by status code. */
export const CODE_NAMES: readonly (keyof typeof Code)[] = [
  "OK",
  "Canceled",
  "Unknown",
  "InvalidArgument",
  "DeadlineExceeded",
  "NotFound",
  "AlreadyExists",
  "PermissionDenied",
  "ResourceExhausted",
  "FailedPrecondition",
  "Aborted",
  "OutOfRange",
  "Unimplemented",
  "Internal",
  "Unavailable",
  "DataLoss",
  "Unauthenticated",
];

/** Returns the name of a status code, such as "NotFound". */
export function codeName(code: Code): string {
  return CODE_NAMES[code] ?? String(code);
}

/** Formats a status like gRPC: `rpc error: code = NotFound desc = …`. */
export function statusText(error: RpcError): string {
  return `rpc error: code = ${codeName(error.code)} desc = ${error.message}`;
}
