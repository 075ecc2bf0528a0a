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

/** An `RpcError` in a form that can be thrown, for example in a task. It has the same message. */
export class RpcFailure extends Error {
  readonly rpcError: RpcError;

  constructor(rpcError: RpcError) {
    super(rpcError.message);
    this.rpcError = rpcError;
  }
}
