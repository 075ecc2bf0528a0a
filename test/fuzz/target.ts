/** A parser under test, with the properties that must hold for every input. */
export interface FuzzTarget {
  /** True if `run` returns a promise. Synchronous targets are fuzzed faster. */
  readonly isAsync?: boolean;
  /** Returns valid inputs from which the fuzzer starts. */
  seeds(): Uint8Array[];
  /** Throws or rejects if `input` violates a property. Must not modify `input`. */
  run(input: Uint8Array): void | Promise<void>;
}

type ErrorClass = abstract new (...args: never[]) => Error;

/**
 * Returns the result of `parse`, or undefined if it rejects its input with the documented error.
 * Any other exception is a finding, because callers catch only the documented one.
 */
export function tryParse<Result>(expected: ErrorClass, parse: () => Result): Result | undefined {
  try {
    return parse();
  } catch (error) {
    if (error instanceof expected) return undefined;
    throw error;
  }
}

/** Copies `bytes` into chunks of `sizeBytes`, like reads from a socket. 0 means a single chunk. */
export function chunksOf(bytes: Uint8Array, sizeBytes: number): Buffer[] {
  const step = sizeBytes || bytes.length;
  const chunks: Buffer[] = [];
  for (let offset = 0; offset < bytes.length; offset += step) {
    chunks.push(Buffer.from(bytes.subarray(offset, offset + step)));
  }
  return chunks;
}

/** Prepends the byte with which an input selects a message type or a chunk size. */
export function withSelector(selector: number, ...parts: (Uint8Array | string)[]): Uint8Array {
  return Buffer.concat([Uint8Array.of(selector), ...parts.map((part) => Buffer.from(part))]);
}
