// Converts between strings and the bytes of keys and values.

const encoder = new TextEncoder();

/** Returns the UTF-8 bytes of a string. */
export function bytes(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Decodes a key or value that is UTF-8. A leading byte order mark is kept. */
export function text(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString();
}
