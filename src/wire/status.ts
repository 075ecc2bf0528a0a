// gRPC status codes, and the type of all errors that clients receive.

export const Code = {
  OK: 0,
  Canceled: 1,
  Unknown: 2,
  InvalidArgument: 3,
  DeadlineExceeded: 4,
  NotFound: 5,
  AlreadyExists: 6,
  PermissionDenied: 7,
  ResourceExhausted: 8,
  FailedPrecondition: 9,
  Aborted: 10,
  OutOfRange: 11,
  Unimplemented: 12,
  Internal: 13,
  Unavailable: 14,
  DataLoss: 15,
  Unauthenticated: 16,
} as const;
export type Code = (typeof Code)[keyof typeof Code];

/**
 * A gRPC error status. This class does not extend Error, because capturing a stack trace is too
 * slow for an expected result on the hot path. etcd's well-known errors are constants in errors.ts
 * and are compared by identity.
 */
export class RpcError {
  readonly code: Code;
  /** The full error message, as sent in `grpc-message`. */
  readonly message: string;
  constructor(code: Code, message: string) {
    this.code = code;
    this.message = message;
  }
}

/**
 * An error that says nothing about the member's health, although its code may suggest so. The
 * request is malformed or too large, or exceeds a limit that applies only to its caller or prefix.
 */
export class CallerError extends RpcError {}

/** Reports whether `error` equals `expected`. Compares messages, so it works for remote errors. */
export function isError(error: unknown, expected: RpcError): boolean {
  return error instanceof RpcError && error.message === expected.message;
}

/** Clients take any other code for a request that had no effect, and may send it again. */
const OUTCOME_UNKNOWN_CODES: ReadonlySet<Code> = new Set([
  Code.Canceled,
  Code.Unknown,
  Code.DeadlineExceeded,
  Code.Internal,
  Code.Unavailable,
]);

/**
 * etcd's Go client retries a write on another endpoint after this exact error, which promises that
 * the write was not attempted.
 */
export const NO_CONNECTION_ERROR: RpcError = new RpcError(
  Code.Unavailable,
  "there is no connection available",
);

/** Reports whether a write that has failed with `error` may have been applied. */
export function isOutcomeUnknown(error: RpcError): boolean {
  return OUTCOME_UNKNOWN_CODES.has(error.code) && !isError(error, NO_CONNECTION_ERROR);
}

/**
 * Returns the error with which a call ends. Every transport passes its errors through this
 * function, so that none says "no effect" about a write that may have been applied.
 */
export function reportedError(
  call: { readonly mayHaveWritten?: boolean | undefined },
  error: RpcError,
): RpcError {
  if (call.mayHaveWritten !== true || isOutcomeUnknown(error)) return error;
  const text = `etcdserver: the request may have been applied, but its call failed: ${error.message}`;
  return new RpcError(Code.Unknown, text);
}

/** An `RpcError` in a form that can be thrown, for example in a task. It has the same message. */
export class RpcFailure extends Error {
  readonly rpcError: RpcError;

  constructor(rpcError: RpcError) {
    super(rpcError.message);
    this.rpcError = rpcError;
  }
}
