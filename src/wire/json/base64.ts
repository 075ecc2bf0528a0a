// Base64 with the semantics of Go's protojson. Decoding accepts the standard and URL-safe
// alphabets, with or without padding, and ignores line breaks. Encoding uses the padded standard
// alphabet.

/** The method behind `toString("base64")`, which works on any Uint8Array. */
const { base64Slice } = Buffer.prototype as unknown as {
  readonly base64Slice: (this: Uint8Array, start: number, end: number) => string;
};

export function encodeBase64(bytes: Uint8Array, start = 0, end: number = bytes.length): string {
  return base64Slice.call(bytes, start, end);
}

/**
 * Returns the decoded bytes, or undefined if `text` is not valid base64.
 *
 * protojson expects padding if and only if the length, including line breaks, is a multiple of 4.
 * It therefore rejects most output of encoders that wrap lines, such as Ruby's `encode64`, which
 * etcd 3.5 accepts. `allowsWrapping` accepts it too.
 */
export function decodeBase64(text: string, allowsWrapping = false): Uint8Array | undefined {
  const isUrlSafe = text.includes("-") || text.includes("_");
  if (isUrlSafe && (text.includes("+") || text.includes("/"))) return undefined;
  // Reject non-ASCII characters, because Node would decode their low byte as if it were ASCII.
  if (Buffer.byteLength(text) !== text.length) return undefined;
  const hasLineBreaks = text.includes("\n") || text.includes("\r");
  let digitCount = text.length - (hasLineBreaks ? countLineBreaks(text) : 0);
  if (text.length % 4 === 0 || (allowsWrapping && digitCount % 4 === 0)) {
    if (digitCount % 4 !== 0) return undefined;
    digitCount -= countPadding(text);
  }
  if (digitCount % 4 === 1) return undefined;
  const bytes = Buffer.from(text, "base64");
  // Node silently skips invalid characters, so a result that is too short means invalid input.
  return bytes.length === Math.floor((digitCount * 3) / 4) ? bytes : undefined;
}

function countLineBreaks(text: string): number {
  let count = 0;
  for (let at = 0; at < text.length; at++) if (isLineBreak(text.charCodeAt(at))) count++;
  return count;
}

/** Counts the trailing `=` characters (at most two), skipping line breaks. */
function countPadding(text: string): number {
  let count = 0;
  for (let at = text.length - 1; at >= 0 && count < 2; at--) {
    const code = text.charCodeAt(at);
    if (code === 0x3d) count++;
    else if (!isLineBreak(code)) break;
  }
  return count;
}

function isLineBreak(code: number): boolean {
  return code === 10 || code === 13;
}
