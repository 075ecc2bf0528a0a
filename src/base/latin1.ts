// Conversions between bytes and latin1 strings (one character per byte). Keys are held in memory as
// such strings because the strings sort in byte order, compare with memcmp, and take one byte per
// character.

interface Latin1Methods {
  readonly latin1Slice: (this: Uint8Array, start: number, end: number) => string;
  readonly latin1Write: (this: Uint8Array, text: string, offset: number, length: number) => number;
}

/** The native methods behind `toString("latin1")`. Unlike `toString`, they do not need a Buffer. */
const methods = Buffer.prototype as unknown as Latin1Methods;
const slice = methods.latin1Slice;
const write = methods.latin1Write;

/** Up to this length, a loop is faster than the native call. */
const MAX_LOOP_LENGTH = 12;

export function latin1(bytes: Uint8Array, start = 0, end: number = bytes.length): string {
  return slice.call(bytes, start, end);
}

/** Writes one byte per character. Returns the end offset. */
export function writeLatin1(text: string, target: Uint8Array, offset: number): number {
  const length = text.length;
  if (length > MAX_LOOP_LENGTH) {
    write.call(target, text, offset, length);
  } else {
    for (let i = 0; i < length; i++) target[offset + i] = text.charCodeAt(i);
  }
  return offset + length;
}

export function latin1Bytes(text: string): Uint8Array {
  const bytes = new Uint8Array(text.length);
  writeLatin1(text, bytes, 0);
  return bytes;
}
