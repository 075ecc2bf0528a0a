// Converts between strings and the bytes of keys and values.

const encoder = new TextEncoder();
/** Created lazily, because constructing a TextDecoder slows down short-lived commands. */
let decoder: InstanceType<typeof TextDecoder> | undefined;

/** Returns the UTF-8 bytes of a string. */
export function bytes(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Decodes a key or value that is UTF-8. */
export function text(bytes: Uint8Array): string {
  decoder ??= new TextDecoder();
  return decoder.decode(bytes);
}
