// Formats errors as etcd's tools print them.

import {
  CONTEXT_CANCELED,
  CONTEXT_DEADLINE_EXCEEDED,
  NO_AVAILABLE_ENDPOINTS,
} from "../../net/grpc/client-errors.ts";
import { type ErrorName, Errors } from "../../wire/errors.ts";
import { RpcError } from "../../wire/status.ts";
import { statusText } from "../../wire/status-text.ts";

/** Server errors that etcd's clients do not recognize, and therefore print with their gRPC code. */
const unrecognizedErrors: ReadonlySet<ErrorName> = new Set<ErrorName>([
  "Canceled",
  "WatchCanceled",
  "DeadlineExceeded",
  "InvalidClientAPIVersion",
  "PermissionNotGiven",
  "TimeoutWaitAppliedIndex",
]);

const knownMessages: ReadonlySet<string> = new Set(
  Object.entries(Errors)
    .filter(([name]) => !unrecognizedErrors.has(name as ErrorName))
    .map(([, error]) => error.message),
);

const clientErrors: readonly RpcError[] = [
  CONTEXT_CANCELED,
  CONTEXT_DEADLINE_EXCEEDED,
  NO_AVAILABLE_ENDPOINTS,
];

/**
 * Formats an error as etcd's tools print it: errors that etcd's clients recognize are printed as
 * their message alone, and other RPC errors as the full gRPC status.
 */
export function errorText(error: unknown): string {
  if (error instanceof RpcError) {
    if (clientErrors.includes(error) || knownMessages.has(error.message)) return error.message;
    return statusText(error);
  }
  return error instanceof Error ? error.message : String(error);
}
