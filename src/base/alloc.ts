/**
 * Allocates uninitialized memory. Returns a plain Uint8Array because `Buffer.slice` returns a view,
 * which would break callers that expect `slice` to copy.
 */
export function allocUninitialized(length: number): Uint8Array {
  return new Uint8Array(Buffer.allocUnsafeSlow(length).buffer);
}
