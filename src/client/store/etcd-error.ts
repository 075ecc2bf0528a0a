// The error type of all client calls: a real Error whose stack shows the calling line.

import type { ErrorName } from "../../wire/errors.ts";
import type { Code } from "../../wire/status.ts";

/** Errors that the client detects without a response from the server. */
export type ClientErrorName =
  | "Closed"
  | "Conflict"
  | "InvalidValue"
  | "LockLost"
  | "NoLeaderYet"
  | "NotFound";

/**
 * etcd's name of the error if it has one, else the name of the gRPC status or the client's own
 * code.
 */
export type EtcdErrorCode = ErrorName | Exclude<keyof typeof Code, "OK"> | ClientErrorName;

/** The details of an `EtcdError`. */
export interface EtcdErrorOptions {
  /** The error behind this one. */
  readonly cause?: unknown;
  /** See `EtcdError.mayHaveHappened`. */
  readonly mayHaveHappened?: boolean;
  /** See `EtcdError.key`. */
  readonly key?: string | Uint8Array;
  /** See `EtcdError.revision`. */
  readonly revision?: number;
}

/**
 * The error of all calls.
 *
 * @example
 * try {
 *   await etcd.put("a", "1");
 * } catch (error) {
 *   if (!isEtcdError(error, "PermissionDenied")) throw error;
 * }
 */
export class EtcdError extends Error {
  /** `instanceof` also holds for the errors of other copies of the package. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return isEtcdError(value);
  }
  /** Bundlers rename classes, and Node prints errors with the name of their class. */
  static override readonly name = "EtcdError";
  /** Always "EtcdError". */
  override readonly name = "EtcdError";
  /** Identifies the error: `error.code === "Compacted"`. */
  readonly code: EtcdErrorCode;
  /**
   * True if a write may have been applied although the call failed. The client never retries such a
   * write: read the key to find out.
   */
  readonly mayHaveHappened: boolean;
  /** The key of an `InvalidValue` as the store's methods take it: bytes if it is not UTF-8. */
  readonly key: string | Uint8Array | undefined;
  /**
   * Of an `InvalidValue`: the revision at which it was written; a watch can continue after it. Of a
   * watch's `Compacted`: the first revision from which it can continue.
   */
  readonly revision: number | undefined;

  constructor(code: EtcdErrorCode, message: string, options: EtcdErrorOptions = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.code = code;
    this.mayHaveHappened = options.mayHaveHappened ?? false;
    this.key = options.key;
    this.revision = options.revision;
  }
}

/** Reports whether `error` is an EtcdError, from this or another copy of the package. */
export function isEtcdError(error: unknown, code?: EtcdErrorCode): error is EtcdError {
  return (
    error instanceof Error &&
    error.name === "EtcdError" &&
    (code === undefined || (error as EtcdError).code === code)
  );
}
