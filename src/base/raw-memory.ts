/**
 * Allocates memory without clearing it. Not a Buffer, because its `slice` is a window: code that
 * takes it for a copy would see it overwritten.
 */
export function rawMemory(length: number): Uint8Array {
  return new Uint8Array(Buffer.allocUnsafeSlow(length).buffer);
}
