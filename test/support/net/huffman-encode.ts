// An HPACK Huffman encoder for tests. The server sends plain strings, because Huffman coding costs
// more CPU than the saved bytes are worth.

import { CODE_LENGTHS, canonicalCodes } from "../../../src/net/http2/hpack-huffman.ts";

const codes = Array.from(canonicalCodes(), (code, symbol) =>
  code.toString(2).padStart(CODE_LENGTHS[symbol]!, "0"),
);

/** Encodes latin1 text, padding the last byte with ones. */
export function huffmanEncode(text: string): Buffer {
  const bits = Array.from(Buffer.from(text, "latin1"), (symbol) => codes[symbol]).join("");
  const bytes = bits.match(/.{1,8}/g) ?? [];
  return Buffer.from(bytes.map((byte) => Number.parseInt(byte.padEnd(8, "1"), 2)));
}
