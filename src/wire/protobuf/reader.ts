// Protobuf wire-format reader. One Reader decodes a message and everything nested in it. `end` is
// always the end of the innermost message, so no read can escape that message's bounds.
//
//   decodeTxnRequest(bytes, start, end)
//     └─ readTxnRequest(reader)              at ──────────────► end
//          enter() ── readCompare ── leave()     at ──► end
//
// The arrows on the right show the readable range, from `at` to `end`, which `enter` narrows.
//
// As in Go, a known field with an unexpected wire type is treated as unknown. Where the schema maps
// a 64-bit field to `number`, values are clamped to the largest double that still fits in 64 bits,
// so that they can be encoded again.

import { validText } from "../../base/byte-text.ts";
import { TWO_TO_32 } from "../../base/uint64.ts";

export const EMPTY_BYTES: Uint8Array = new Uint8Array(0);

/**
 * Limits message nesting to protect the stack, which holds several thousand levels. Valid requests
 * stay below the limit, because each nested transaction uses up one of the 128 allowed operations.
 * @fixed It affects the result of apply.
 */
const MAX_DEPTH = 1000;

/**
 * Limits the nesting of groups (protobuf's deprecated wire types 3 and 4) exactly as Go does.
 * Groups are skipped without recursion.
 * @fixed It affects the result of apply.
 */
const MAX_GROUP_DEPTH = 10_001;

/** The largest doubles below 2^63 and 2^64. */
const MAX_INT64_DOUBLE = 2 ** 63 - 1024;
const MAX_UINT64_DOUBLE = 2 ** 64 - 2048;

/**
 * Strings up to this length are built byte by byte, which is faster than calling the decoder.
 * Longer strings use the decoder, because building them byte by byte allocates a string per byte.
 */
const SHORT_STRING_BYTES = 12;

/** Scratch memory for splitting a 64-bit value into two 32-bit words, or for joining the words. */
export const bigScratch: BigUint64Array = new BigUint64Array(1);
const bigSignedScratch = new BigInt64Array(bigScratch.buffer);
export const wordScratch: Uint32Array = new Uint32Array(bigScratch.buffer);
/** The indexes of the two words in `wordScratch`, which depend on the CPU's byte order. */
export const LOW_WORD: number = new Uint8Array(new Uint32Array([1]).buffer)[0] === 1 ? 0 : 1;
export const HIGH_WORD: number = 1 - LOW_WORD;

export class Reader {
  bytes: Uint8Array = EMPTY_BYTES;
  at = 0;
  end = 0;
  /** The last varint, as two signed 32-bit words. */
  low = 0;
  high = 0;
  depth = 0;

  constructor(bytes: Uint8Array, start: number, end: number) {
    this.reset(bytes, start, end);
  }

  /** Prepares the reader for another message, without an allocation. */
  reset(bytes: Uint8Array, start: number, end: number): void {
    if (start < 0 || end > bytes.length || start > end) throw new RangeError("range outside bytes");
    this.bytes = bytes;
    this.at = start;
    this.end = end;
    this.depth = 0;
  }

  tag(): number {
    const first = this.bytes[this.at]!;
    // Fast path for a one-byte tag. A tag below 8 would have the invalid field number 0.
    if (first < 128 && first > 7) {
      this.at++;
      return first;
    }
    this.varint();
    const tag = this.low >>> 0;
    if (this.high !== 0 || tag < 8) throw malformed();
    return tag;
  }

  /** Reads a varint of up to ten bytes into `low` and `high`. */
  varint(): void {
    const bytes = this.bytes;
    const end = this.end;
    let at = this.at;
    let low = 0;
    for (let shift = 0; shift < 28; shift += 7) {
      if (at >= end) throw malformed();
      const byte = bytes[at++]!;
      low |= (byte & 127) << shift;
      if (byte < 128) {
        this.at = at;
        this.low = low;
        this.high = 0;
        return;
      }
    }
    if (at >= end) throw malformed();
    const fifth = bytes[at++]!;
    this.low = low | ((fifth & 127) << 28);
    this.at = at;
    this.high = (fifth & 127) >>> 4;
    if (fifth >= 128) this.#readVarintTail();
  }

  /** Reads bytes six to ten of a varint. */
  #readVarintTail(): void {
    const bytes = this.bytes;
    const end = this.end;
    let at = this.at;
    let high = this.high;
    for (let shift = 3; shift < 31; shift += 7) {
      if (at >= end) throw malformed();
      const byte = bytes[at++]!;
      high |= (byte & 127) << shift;
      if (byte < 128) {
        this.at = at;
        this.high = high;
        return;
      }
    }
    if (at >= end) throw malformed();
    const tenth = bytes[at++]!;
    if (tenth > 1) throw malformed();
    this.at = at;
    this.high = high | (tenth << 31);
  }

  int64(): number {
    this.varint();
    const high = this.high;
    if (high === 0) return this.low >>> 0;
    const value = high * TWO_TO_32 + (this.low >>> 0);
    return Math.min(value, MAX_INT64_DOUBLE);
  }

  uint64(): number {
    this.varint();
    const high = this.high;
    if (high === 0) return this.low >>> 0;
    const value = (high >>> 0) * TWO_TO_32 + (this.low >>> 0);
    return Math.min(value, MAX_UINT64_DOUBLE);
  }

  bigInt64(): bigint {
    this.varint();
    if ((this.low | this.high) === 0) return 0n;
    wordScratch[LOW_WORD] = this.low;
    wordScratch[HIGH_WORD] = this.high;
    return bigSignedScratch[0]!;
  }

  bigUint64(): bigint {
    this.varint();
    if ((this.low | this.high) === 0) return 0n;
    wordScratch[LOW_WORD] = this.low;
    wordScratch[HIGH_WORD] = this.high;
    return bigScratch[0]!;
  }

  int32(): number {
    this.varint();
    return this.low;
  }

  uint32(): number {
    this.varint();
    return this.low >>> 0;
  }

  bool(): boolean {
    this.varint();
    return (this.low | this.high) !== 0;
  }

  /**
   * Reads the length of a length-delimited field and checks that the field fits in the current
   * message.
   */
  length(): number {
    const first = this.bytes[this.at]!;
    let length = first;
    if (first < 128 && this.at < this.end) {
      this.at++;
    } else {
      this.varint();
      length = this.low >>> 0;
      if (this.high !== 0) throw malformed();
    }
    if (length > this.end - this.at) throw malformed();
    return length;
  }

  /** Returns a view of the field, not a copy. */
  view(): Uint8Array {
    const length = this.length();
    if (length === 0) return EMPTY_BYTES;
    const start = this.at;
    this.at = start + length;
    return this.bytes.subarray(start, start + length);
  }

  string(): string {
    const length = this.length();
    const start = this.at;
    this.at = start + length;
    return decodeUtf8(this.bytes, start, start + length);
  }

  /** Narrows the range to the nested message that follows; pass the result to `leave`. */
  enter(): number {
    const length = this.length();
    this.incrementDepth();
    const outer = this.end;
    this.end = this.at + length;
    return outer;
  }

  incrementDepth(): void {
    checkDepth(++this.depth);
  }

  leave(outer: number): void {
    this.depth--;
    this.end = outer;
  }

  /** Skips the value of an unknown field. */
  skip(tag: number): void {
    switch (tag & 7) {
      case 0: // varint
        this.varint();
        return;
      case 1: // fixed64
        this.#advance(8);
        return;
      case 2: // length-delimited
        this.#advance(this.length());
        return;
      case 3: // start of a group
        this.#skipGroup(tag);
        return;
      case 5: // fixed32
        this.#advance(4);
        return;
      default:
        throw malformed();
    }
  }

  /**
   * Skips a group. No etcd message uses groups, but Go members accept them as unknown fields and
   * keep them in the log. Rejecting such an entry would make this member diverge.
   */
  #skipGroup(tag: number): void {
    const open = [tag >>> 3];
    while (open.length > 0) {
      this.varint();
      const type = this.low & 7;
      // Inside groups, Go accepts larger field numbers than elsewhere.
      const field = (this.high >>> 0) * 2 ** 29 + (this.low >>> 3);
      if (field === 0 || field > 0x7fff_ffff) throw malformed();
      // Wire type 3 starts a group, and wire type 4 ends one. Any other type can be passed to
      // `skip` in place of a tag, because `skip` then ignores the field number.
      if (type === 3) {
        if (open.push(field) > MAX_GROUP_DEPTH) throw malformed();
      } else if (type !== 4) this.skip(type);
      else if (field !== open.pop()) throw malformed();
    }
  }

  #advance(count: number): void {
    if (count > this.end - this.at) throw malformed();
    this.at += count;
  }
}

/** @throws ProtoError if a message inside `depth` others is nested too deeply */
export function checkDepth(depth: number): void {
  if (depth > MAX_DEPTH) throw new ProtoError(TOO_DEEP_MESSAGE);
}

export function decodeUtf8(bytes: Uint8Array, start: number, end: number): string {
  if (end - start <= SHORT_STRING_BYTES) {
    let text = "";
    let at = start;
    while (at < end) {
      const byte = bytes[at]!;
      if (byte >= 128) break;
      text += String.fromCharCode(byte);
      at++;
    }
    if (at === end) return text;
  }
  const text = validText(end - start === bytes.length ? bytes : bytes.subarray(start, end));
  if (text === undefined) throw new ProtoError(INVALID_UTF8_MESSAGE);
  return text;
}

function malformed(): ProtoError {
  return new ProtoError(MALFORMED_MESSAGE);
}

// Errors for malformed protobuf. Clients see the messages in grpc-message, so they match Go's.

export class ProtoError extends Error {
  override readonly name: string = "ProtoError";
}

export const MALFORMED_MESSAGE = "proto: cannot parse invalid wire-format data";
export const INVALID_UTF8_MESSAGE = "string field contains invalid UTF-8";
const TOO_DEEP_MESSAGE = "proto: exceeded maximum recursion depth";
/**
 * The error for an InternalRaftRequest in which several request fields are set. This is stricter
 * than etcd, which would pick one of the requests, but no member relies on that behavior.
 */
export const TWO_REQUESTS_MESSAGE = "an entry holds more than one request";
