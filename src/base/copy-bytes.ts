/** For fewer bytes, the call into Node.js costs more than it can save. */
const MIN_NATIVE_COPY_BYTES = 2048;

/**
 * Like `target.set(source, at)`, for arrays of which one may be in a SharedArrayBuffer. V8 copies
 * shared memory byte by byte unless both sides are equally aligned, whereas `fill` uses `memcpy`.
 */
export function copyBytes(source: Uint8Array, target: Uint8Array, at: number): void {
  if (source.length < MIN_NATIVE_COPY_BYTES) target.set(source, at);
  else Buffer.prototype.fill.call(target, source, at, at + source.length);
}

/** Returns a copy of `bytes[start, end)`. A Buffer's `slice` would return a view. */
export function copyOf(bytes: Uint8Array, start = 0, end: number = bytes.length): Uint8Array {
  return new Uint8Array(bytes.subarray(start, end));
}
