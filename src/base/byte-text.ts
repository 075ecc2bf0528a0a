// Lossless conversion between strings and arbitrary bytes.
//
// A name is its bytes, as in Go. By default, `TextDecoder` drops a leading byte order mark, and
// decodes every invalid byte as U+FFFD, so it would confuse different users, roles or keys. Such
// bytes occur in command-line arguments, as in `etcdctl get $'\xff'`, and in the names that etcd
// 3.5 has stored. Like Python's "surrogateescape" (PEP 383), we map each invalid byte to a lone
// surrogate in U+DC80..U+DCFF, which valid text never contains, and map it back when encoding.

const SURROGATE_BASE = 0xdc00;
/** With the `u` flag, this matches only unpaired surrogates. */
const ESCAPED_BYTE = /([\udc80-\udcff])/u;

const encoder = new TextEncoder();

/** Created lazily, because constructing a TextDecoder slows down short-lived commands. */
// biome-ignore lint/style/noRestrictedGlobals: This is the one decoder, and it keeps every byte.
const newDecoder = () => new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
let decoder: ReturnType<typeof newDecoder> | undefined;

/** Decodes UTF-8. Returns undefined if it is invalid. */
export function validText(bytes: Uint8Array): string | undefined {
  decoder ??= newDecoder();
  try {
    return decoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * Decodes UTF-8, mapping each invalid byte to a lone surrogate. `bytesOf` is the inverse. Invalid
 * input is slow to decode, so do not use this for a large value from a client.
 */
export function byteText(bytes: Uint8Array): string {
  const text = validText(bytes);
  if (text !== undefined) return text;
  let decoded = "";
  for (let at = 0; at < bytes.length; ) {
    const length = utf8SequenceLength(bytes, at);
    const end = at + Math.max(length, 1);
    decoded +=
      length === 0
        ? String.fromCharCode(SURROGATE_BASE + bytes[at]!)
        : validText(bytes.subarray(at, end));
    at = end;
  }
  return decoded;
}

/**
 * Encodes a string as UTF-8, mapping the lone surrogates from `byteText` back to their original
 * bytes.
 */
export function bytesOf(text: string): Uint8Array {
  if (!ESCAPED_BYTE.test(text)) return encoder.encode(text);
  // The pattern has a capture group, so the surrogates end up at the odd indexes.
  const parts = text
    .split(ESCAPED_BYTE)
    .map((part, at) =>
      at % 2 === 0 ? encoder.encode(part) : Uint8Array.of(part.charCodeAt(0) - SURROGATE_BASE),
    );
  // This module also runs in the console, where there is no Buffer.
  return Uint8Array.from(parts.flatMap((part) => [...part]));
}

/**
 * Reports whether `text` comes from invalid UTF-8, which Node.js decodes as U+FFFD and `byteText`
 * as lone surrogates. As a path, such text would not reach the file that its bytes name.
 */
export function hasInvalidBytes(text: string): boolean {
  return text.includes("\ufffd") || ESCAPED_BYTE.test(text);
}

/** Returns the length of the valid UTF-8 sequence at `at`, or 0. */
export function utf8SequenceLength(bytes: Uint8Array, at: number): number {
  const first = bytes[at]!;
  if (first < 0x80) return 1;
  const length = first >= 0xf0 ? 4 : first >= 0xe0 ? 3 : 2;
  if (first < 0xc2 || first > 0xf4 || at + length > bytes.length) return 0;
  const second = bytes[at + 1]!;
  // These bounds on the second byte exclude overlong encodings, surrogates and code points above
  // U+10FFFF (RFC 3629, section 4).
  const low = first === 0xe0 ? 0xa0 : first === 0xf0 ? 0x90 : 0x80;
  const high = first === 0xed ? 0x9f : first === 0xf4 ? 0x8f : 0xbf;
  if (second < low || second > high) return 0;
  for (let i = 2; i < length; i++) if ((bytes[at + i]! & 0xc0) !== 0x80) return 0;
  return length;
}
