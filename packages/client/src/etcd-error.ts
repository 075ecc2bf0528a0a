// The error type for all client calls. It extends Error, so its stack points to the call site.

import type { Code, ErrorName } from "../../../src/client/index.ts";

/** Codes for errors that originate in the client rather than the server. */
export type ClientErrorName = "Closed" | "Conflict" | "InvalidValue" | "LockLost" | "NotFound";

/** The etcd error name if there is one, otherwise the gRPC status name or a `ClientErrorName`. */
export type EtcdErrorCode = ErrorName | Exclude<keyof typeof Code, "OK"> | ClientErrorName;

/** Options for the `EtcdError` constructor. */
export interface EtcdErrorOptions {
  /** The underlying error. */
  readonly cause?: unknown;
  /** See `EtcdError.outcomeUnknown`. */
  readonly outcomeUnknown?: boolean;
  /** See `EtcdError.key`. */
  readonly key?: string | Uint8Array;
  /** See `EtcdError.revision`. */
  readonly revision?: number;
}

/**
 * The error that client calls throw. Use `code` to identify it.
 *
 * @example
 * try {
 *   await etcd.put("a", "1");
 * } catch (error) {
 *   if (!isEtcdError(error, "PermissionDenied")) throw error;
 * }
 */
export class EtcdError extends Error {
  /** Makes `instanceof` match errors from other copies of the package. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    return isEtcdError(value);
  }
  /** Set explicitly because bundlers rename classes, and Node prints the class name. */
  static override readonly name = "EtcdError";
  /** Always "EtcdError". */
  override readonly name = "EtcdError";
  /** Identifies the error: `error.code === "Compacted"`. */
  readonly code: EtcdErrorCode;
  /**
   * True if the write may have been applied even though the call failed. Read the key to find out,
   * or pass `retry: "idempotent"` to let the client retry such writes.
   */
  readonly outcomeUnknown: boolean;
  /** For `InvalidValue`: the key without the store's prefix, as bytes if it is not valid UTF-8. */
  readonly key: string | Uint8Array | undefined;
  /**
   * For `InvalidValue`: the revision at which the value was written, so that a watch can resume
   * after it. For `Compacted` from a watch: the oldest revision that is still available.
   */
  readonly revision: number | undefined;

  constructor(code: EtcdErrorCode, message: string, options: EtcdErrorOptions = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.code = code;
    this.outcomeUnknown = options.outcomeUnknown ?? false;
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
