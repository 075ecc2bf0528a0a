// Converts the errors of failed calls to EtcdErrors.

import {
  CLIENT_IS_CLOSING,
  codeName,
  type ErrorName,
  Errors,
  isError,
  isOutcomeUnknown,
  RpcError,
  Unreachable,
  type WatchResponse,
} from "../../../src/client/index.ts";
import { EtcdError, type EtcdErrorCode } from "./etcd-error.ts";

const errorNameByMessage = new Map<string, ErrorName>(
  Object.entries(Errors).map(([name, error]) => [error.message, name as ErrorName]),
);

/**
 * Wraps an RpcError in an EtcdError and returns other errors unchanged. The message starts with
 * `operation`, as in `put "a": etcdserver: …`. The `cause` of a known server error is its constant
 * in `Errors`, so it can be compared by identity: `error.cause === Errors.Compacted`.
 */
export function toEtcdError(thrown: unknown, operation: string, effect: "read" | "write"): unknown {
  if (!(thrown instanceof RpcError)) return thrown;
  if (isError(thrown, CLIENT_IS_CLOSING)) {
    return new EtcdError("Closed", `${operation}: the client is closed`, { cause: thrown });
  }
  const code = errorNameByMessage.get(thrown.message) ?? (codeName(thrown.code) as EtcdErrorCode);
  const cause = Errors[code as ErrorName] ?? thrown;
  const wasSent = !(thrown instanceof Unreachable);
  const outcomeUnknown = effect === "write" && wasSent && isOutcomeUnknown(thrown);
  const hint = outcomeUnknown ? " (the write may have been applied)" : "";
  const text = wasSent ? thrown.message : dialErrorReason(thrown);
  return new EtcdError(code, `${operation}: ${text}${hint}`, { cause, outcomeUnknown });
}

/** Strips gRPC's wrapper from a dial error, leaving a reason like "connect: connection refused". */
function dialErrorReason({ message }: RpcError): string {
  const wrapped = /desc = "(?:transport: )?(?:Error while dialing: )?(.*)"$/s.exec(message);
  return wrapped?.[1] ?? message;
}

/** Converts the server's cancellation of a watch to an error. */
export function watchCancelError(response: WatchResponse, operation: string): unknown {
  const { compactRevision: revision, cancelReason: reason } = response;
  if (revision > 0) {
    const text = `${operation}: changes before revision ${revision} are compacted`;
    return new EtcdError("Compacted", text, { cause: Errors.Compacted, revision });
  }
  const serverError = Object.values(Errors).find(({ message }) => reason.includes(message));
  return serverError === undefined
    ? new EtcdError("Unknown", `${operation}: ${reason}`)
    : toEtcdError(serverError, operation, "read");
}

/** Converts a failure to connect to an EtcdError, with a hint if the cause is a common mistake. */
export function connectError(thrown: unknown, endpoints: readonly string[]): unknown {
  const error = toEtcdError(thrown, `cannot connect to ${endpoints.join(", ")}`, "read");
  if (!(error instanceof EtcdError)) return error;
  const { code, message, cause } = error;
  if (code === "Unimplemented" || /content-type|HTTP status|HTTP\/1\.1 header/.test(message)) {
    const text = `${endpoints.join(", ")} responded, but is not an etcd server (${message})`;
    return new EtcdError(code, text, { cause });
  }
  const hint = HINTS.find(([symptom]) => symptom.test(message))?.[1];
  return hint === undefined ? error : new EtcdError(code, `${message} (${hint})`, { cause });
}

/** Hints for common endpoint mistakes, keyed by the error message that they cause. */
const HINTS: readonly (readonly [RegExp, string])[] = [
  [/missing port in address/, "use host:port, such as localhost:2379"],
  [/server preface: EOF/, "if the server uses TLS, use an https:// endpoint"],
  [/ https:.*connection reset/, "if the server does not use TLS, use an http:// endpoint"],
];
