// Texts of the command line may contain bytes that are not UTF-8, as in `etcdctl get a $'\xff'`.
// Strings cannot hold them, and Node replaces each by U+FFFD: the command would then read or write
// another key. So each such byte becomes a character that no valid text has, a lone surrogate from
// U+DC80 to U+DCFF, and later the same byte again.

import { readFileSync } from "node:fs";
import { text as fromUtf8, bytes as utf8 } from "../client/rpc/bytes.ts";

const REPLACED = "\ufffd";
const FIRST_SURROGATE = 0xdc00;
/** With the flag "u" a surrogate matches only if it is alone. */
const BYTE_CHARACTERS = /([\udc80-\udcff])/u;

/** Decodes bytes, of which some may not be UTF-8. */
export function byteText(bytes: Uint8Array): string {
  const text = fromUtf8(bytes);
  if (!text.includes(REPLACED)) return text;
  let kept = "";
  for (let at = 0; at < bytes.length; ) {
    const length = sequenceLength(bytes, at);
    const end = at + Math.max(length, 1);
    kept +=
      length === 0
        ? String.fromCharCode(FIRST_SURROGATE + bytes[at]!)
        : Buffer.from(bytes.subarray(at, end)).toString();
    at = end;
  }
  return kept;
}

/** Returns the bytes of a text, also of those that are not UTF-8. */
export function bytesOf(text: string): Uint8Array {
  if (!BYTE_CHARACTERS.test(text)) return utf8(text);
  // `split` also returns the separators, in every second place.
  const parts = text
    .split(BYTE_CHARACTERS)
    .map((part, at) =>
      at % 2 === 0 ? utf8(part) : Uint8Array.of(part.charCodeAt(0) - FIRST_SURROGATE),
    );
  return Buffer.concat(parts);
}

/**
 * Restores the bytes that Node has replaced in this process's arguments. Linux still has them until
 * the process gets another title.
 */
export function restoreArguments(): void {
  const { argv } = process;
  if (!argv.some((word) => word.includes(REPLACED))) return;
  try {
    const words = byteText(readFileSync("/proc/self/cmdline")).split("\0").slice(0, -1);
    // The arguments are at the end, behind Node's own flags.
    process.argv = [...argv.slice(0, 2), ...words.slice(2 - argv.length)];
  } catch {
    // Other systems do not have this file.
  }
}

/** Returns the length of the valid UTF-8 sequence at `at`, or 0. */
export function sequenceLength(bytes: Uint8Array, at: number): number {
  const first = bytes[at]!;
  if (first < 0x80) return 1;
  const length = first >= 0xf0 ? 4 : first >= 0xe0 ? 3 : 2;
  if (first < 0xc2 || first > 0xf4 || at + length > bytes.length) return 0;
  const second = bytes[at + 1]!;
  const low = first === 0xe0 ? 0xa0 : first === 0xf0 ? 0x90 : 0x80;
  const high = first === 0xed ? 0x9f : first === 0xf4 ? 0x8f : 0xbf;
  if (second < low || second > high) return 0;
  for (let i = 2; i < length; i++) if ((bytes[at + i]! & 0xc0) !== 0x80) return 0;
  return length;
}
