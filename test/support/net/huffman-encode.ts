// The encoder for HPACK's Huffman code. Only tests need one: the server sends plain strings, which
// cost less time than they save bytes.

import { CODE_LENGTHS, canonicalCodes } from "../../../src/net/http2/hpack-huffman.ts";

const codes = Array.from(canonicalCodes(), (code, symbol) =>
  code.toString(2).padStart(CODE_LENGTHS[symbol]!, "0"),
);

/** Encodes latin1 text. The last byte is filled up with ones. */
export function huffmanEncode(text: string): Buffer {
  const bits = Array.from(Buffer.from(text, "latin1"), (symbol) => codes[symbol]).join("");
  const bytes = bits.match(/.{1,8}/g) ?? [];
  return Buffer.from(bytes.map((byte) => Number.parseInt(byte.padEnd(8, "1"), 2)));
}
