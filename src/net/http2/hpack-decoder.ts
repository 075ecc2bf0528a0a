// HPACK decoder (RFC 7541). Its state is per connection, so every header block must be decoded,
// even for a rejected request, or the dynamic table would diverge from the client's. The leading
// bits of a field's first byte select its representation:
//
//   1xxxxxxx  indexed field                01xxxxxx  literal, added to the table
//   001xxxxx  table size update            000xxxxx  literal, not added (0001: never indexed)

import { latin1 } from "../../base/latin1.ts";
import { ConnectionError, ErrorCode } from "./frames.ts";
import { HeaderField } from "./headers.ts";
import { huffmanDecode } from "./hpack-huffman.ts";
import { HpackTable, MAX_TABLE_BYTES } from "./hpack-table.ts";

/** Receives the fields of a block in order. */
export interface FieldSink {
  onField(field: HeaderField): void;
}

/**
 * The maximum number of continuation bytes in an integer. Integers are string lengths or table
 * indices, so only an attacker would send a longer encoding.
 * @atLeast 2 The length of an ordinary header must fit.
 */
const MAX_INTEGER_BYTES = 4;

/** The longest value that is kept for reuse. Every gRPC path is shorter. */
const MAX_REUSED_VALUE_BYTES = 64;
/** The static table's indexes of the names `:path` and `content-length`. */
const PATH_INDEX = 4;
const CONTENT_LENGTH_INDEX = 28;

const MIN_SCRATCH_BYTES = 4096;
let scratch = Buffer.alloc(0);

export class HpackDecoder {
  readonly #table = new HpackTable();
  /**
   * Once the decoded header list (RFC 9113, 6.5.2) exceeds this size, further fields are dropped.
   */
  readonly #maxListBytes: number;
  #bytes: Uint8Array = scratch;
  #at = 0;
  #end = 0;
  /**
   * Clients and proxies that use nghttp2 never index these two fields, but usually repeat them.
   * Reusing the previous field saves building, validating and parsing its value.
   */
  #lastPath: HeaderField | undefined;
  #lastContentLength: HeaderField | undefined;

  constructor(maxListBytes: number) {
    this.#maxListBytes = maxListBytes;
  }

  /**
   * Returns false if the header list exceeded the limit. `sink` has then received only part of it,
   * but the table is still correct.
   * @throws ConnectionError if the block is malformed
   */
  decode(bytes: Uint8Array, start: number, end: number, sink: FieldSink): boolean {
    const table = this.#table;
    let listBytes = 0;
    let isFirst = true;
    this.#bytes = bytes;
    this.#at = start;
    this.#end = end;
    while (this.#at < end) {
      const first = bytes[this.#at]!;
      let field: HeaderField;
      if (first >= 0x80) {
        // Fast path: unless the byte is 0xff, its low seven bits are the whole index.
        const index = first === 0xff ? this.#readInteger(0x7f) : first & 0x7f;
        if (first !== 0xff) this.#at++;
        field = this.#entry(index);
      } else if (first >= 0x40) {
        field = this.#readLiteral(0x3f);
        table.add(field);
      } else if (first >= 0x20) {
        if (!isFirst) throw compressionError("table size update inside a header block");
        const limitBytes = this.#readInteger(0x1f);
        if (limitBytes > MAX_TABLE_BYTES) throw compressionError("table size above the limit");
        table.setLimit(limitBytes);
        continue;
      } else {
        field = this.#readLiteral(0x0f);
      }
      isFirst = false;
      listBytes += field.sizeBytes;
      if (listBytes <= this.#maxListBytes) sink.onField(field);
    }
    // Drop the reference to the input, so that an idle connection does not keep the buffer of its
    // last socket read in memory.
    this.#bytes = scratch;
    return listBytes <= this.#maxListBytes;
  }

  #readLiteral(indexMask: number): HeaderField {
    const index = this.#readInteger(indexMask);
    const name = index === 0 ? this.#readString() : this.#entry(index).name;
    if (index !== PATH_INDEX && index !== CONTENT_LENGTH_INDEX) {
      return new HeaderField(name, this.#readString());
    }
    const last = index === PATH_INDEX ? this.#lastPath : this.#lastContentLength;
    const value = this.#readString(last?.value);
    if (last !== undefined && value === last.value) return last;
    const field = new HeaderField(name, value);
    if (value.length > MAX_REUSED_VALUE_BYTES) return field;
    if (index === PATH_INDEX) this.#lastPath = field;
    else this.#lastContentLength = field;
    return field;
  }

  #entry(index: number): HeaderField {
    const field = this.#table.get(index);
    if (field === undefined) throw compressionError("index out of range");
    return field;
  }

  /** Reads a prefix-coded integer that starts in the current byte (RFC 7541, 5.1). */
  #readInteger(mask: number): number {
    let value = this.#readByte() & mask;
    if (value < mask) return value;
    for (let count = 0; count < MAX_INTEGER_BYTES; count++) {
      const byte = this.#readByte();
      value += (byte & 0x7f) << (7 * count);
      if (byte < 0x80) return value;
    }
    throw compressionError("integer too large");
  }

  #readByte(): number {
    if (this.#at >= this.#end) throw compressionError("header block ends inside a field");
    return this.#bytes[this.#at++]!;
  }

  /** Returns `likely` itself if the string equals it. */
  #readString(likely = ""): string {
    const isHuffman = this.#bytes[this.#at]! >= 0x80;
    const length = this.#readInteger(0x7f);
    const start = this.#at;
    const end = start + length;
    if (end > this.#end) throw compressionError("header block ends inside a string");
    this.#at = end;
    if (!isHuffman) return decodeString(this.#bytes, start, end, likely);
    // The shortest Huffman code has five bits, so decoding less than doubles the length.
    if (scratch.length < length * 2) {
      scratch = Buffer.allocUnsafeSlow(Math.max(MIN_SCRATCH_BYTES, length * 2));
    }
    const decodedBytes = huffmanDecode(this.#bytes, start, end, scratch);
    if (decodedBytes < 0) throw compressionError("invalid Huffman code");
    return decodeString(scratch, 0, decodedBytes, likely);
  }
}

function decodeString(bytes: Uint8Array, start: number, end: number, likely: string): string {
  return equalsLatin1(bytes, start, end, likely) ? likely : latin1(bytes, start, end);
}

function equalsLatin1(bytes: Uint8Array, start: number, end: number, text: string): boolean {
  if (end - start !== text.length) return false;
  for (let at = start; at < end; at++) if (bytes[at] !== text.charCodeAt(at - start)) return false;
  return true;
}

function compressionError(message: string): ConnectionError {
  return new ConnectionError(ErrorCode.CompressionError, message);
}
