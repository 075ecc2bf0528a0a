// Protobuf wire-format primitives that write into a caller-provided buffer. For each value type,
// `sizeX` returns the encoded size in bytes, and `writeX` writes at an offset and returns the
// offset after the value. Generated code composes them.
//
// Numbers are split into two 32-bit words, because JavaScript's bit operations see only 32 bits;
// `Math.floor(value / 2^32)` is exact for all doubles. A negative number takes ten bytes.
// A bigint is split by storing it in `bigScratch` and reading `wordScratch`, which share a buffer.

import { TWO_TO_32 } from "../../base/uint64.ts";
import { bigScratch, HIGH_WORD, LOW_WORD, wordScratch } from "./reader.ts";

/** Below this length a loop is faster than `TypedArray.prototype.set`. */
const SHORT_COPY_BYTES = 16;
/** Below this length a loop copies a subrange faster than `set`, which has to allocate a view. */
const SHORT_RANGE_BYTES = 40;

/** Returns the varint size of a number in 0 … 2^32 - 1. */
export function sizeUint32(value: number): number {
  return sizeOfBits(32 - Math.clz32(value | 1));
}

/** Returns the size of an integer of any sign. */
export function sizeNumber(value: number): number {
  if (value >= 0 && value < TWO_TO_32) return sizeUint32(value);
  return sizeOfBits(64 - Math.clz32(Math.floor(value / TWO_TO_32)));
}

/** Returns the size of a signed or unsigned 64-bit value. */
export function sizeBig(value: bigint): number {
  bigScratch[0] = value;
  const high = wordScratch[HIGH_WORD]!;
  return high === 0 ? sizeUint32(wordScratch[LOW_WORD]!) : sizeOfBits(64 - Math.clz32(high));
}

/** Returns ⌈bits / 7⌉ for 1 … 64 bits, without a division. */
function sizeOfBits(bits: number): number {
  return (bits * 9 + 64) >>> 6;
}

/** Returns the size of a length-delimited value, including its length prefix. */
export function sizeDelimited(length: number): number {
  return sizeUint32(length) + length;
}

export function writeUint32(target: Uint8Array, at: number, value: number): number {
  let rest = value >>> 0;
  let offset = at;
  while (rest > 127) {
    target[offset++] = (rest & 127) | 128;
    rest >>>= 7;
  }
  target[offset] = rest;
  return offset + 1;
}

export function writeNumber(target: Uint8Array, at: number, value: number): number {
  if (value >= 0 && value < TWO_TO_32) return writeUint32(target, at, value);
  return writeUint64Halves(target, at, value >>> 0, Math.floor(value / TWO_TO_32) >>> 0);
}

export function writeBig(target: Uint8Array, at: number, value: bigint): number {
  bigScratch[0] = value;
  return writeUint64Halves(target, at, wordScratch[LOW_WORD]!, wordScratch[HIGH_WORD]!);
}

/** Writes `high` · 2^32 + `low`; both are unsigned. */
export function writeUint64Halves(
  target: Uint8Array,
  at: number,
  low: number,
  high: number,
): number {
  let offset = at;
  let lowRest = low;
  let highRest = high;
  while (highRest > 0) {
    target[offset++] = (lowRest & 127) | 128;
    lowRest = ((lowRest >>> 7) | (highRest << 25)) >>> 0;
    highRest >>>= 7;
  }
  return writeUint32(target, offset, lowRest);
}

export function writeBool(target: Uint8Array, at: number, value: boolean): number {
  target[at] = value ? 1 : 0;
  return at + 1;
}

/**
 * Writes a length prefix and the bytes.
 *
 * @throws TypeError if `bytes` is a string. Its characters would be written as 0x00 bytes, which is
 * dangerous because a range end of 0x00 selects all keys from the start key onward.
 */
export function writeBytes(target: Uint8Array, at: number, bytes: Uint8Array): number {
  if (typeof bytes === "string") throw new TypeError("expected a Uint8Array, got a string");
  return copyBytes(target, writeUint32(target, at, bytes.length), bytes);
}

// Helpers for the common case: a field with a one-byte tag that is omitted if its value is zero.

export function sizeNumberField(value: number | undefined): number {
  return value ? sizeNumber(value) + 1 : 0;
}

export function sizeBytesField(bytes: Uint8Array | undefined): number {
  return bytes?.length ? sizeDelimited(bytes.length) + 1 : 0;
}

export function writeNumberField(
  target: Uint8Array,
  at: number,
  tag: number,
  value: number | undefined,
): number {
  if (!value) return at;
  target[at] = tag;
  return writeNumber(target, at + 1, value);
}

export function writeBoolField(
  target: Uint8Array,
  at: number,
  tag: number,
  value: boolean | undefined,
): number {
  if (!value) return at;
  target[at] = tag;
  target[at + 1] = 1;
  return at + 2;
}

export function writeBytesField(
  target: Uint8Array,
  at: number,
  tag: number,
  bytes: Uint8Array | undefined,
): number {
  if (!bytes?.length) return at;
  target[at] = tag;
  return writeBytes(target, at + 1, bytes);
}

/** Writes bytes without a length prefix. */
export function copyBytes(target: Uint8Array, at: number, bytes: Uint8Array): number {
  const length = bytes.length;
  if (length < SHORT_COPY_BYTES) {
    for (let i = 0; i < length; i++) target[at + i] = bytes[i]!;
  } else {
    target.set(bytes, at);
  }
  return at + length;
}

/** Copies `source[start … end)` to `at`; returns the offset after it. */
export function copyRange(
  target: Uint8Array,
  at: number,
  source: Uint8Array,
  start: number,
  end: number,
): number {
  const shift = at - start;
  if (end - start < SHORT_RANGE_BYTES) {
    for (let i = start; i < end; i++) target[shift + i] = source[i]!;
  } else if (end - start === source.length) {
    target.set(source, at);
  } else {
    target.set(source.subarray(start, end), at);
  }
  return shift + end;
}

export function concatBytes(chunks: readonly Uint8Array[]): Uint8Array {
  let size = 0;
  for (const chunk of chunks) size += chunk.length;
  const result = new Uint8Array(size);
  let at = 0;
  for (const chunk of chunks) at = copyBytes(result, at, chunk);
  return result;
}

/** Returns the length in UTF-8; a lone surrogate counts as U+FFFD. */
export function utf8Length(text: string): number {
  let length = text.length;
  for (let i = 0; i < text.length; i++) {
    const unit = text.charCodeAt(i);
    if (unit < 0x80) continue;
    if (unit < 0x800) {
      length++;
    } else {
      length += 2;
      if (isSurrogatePair(text, i)) i++;
    }
  }
  return length;
}

/** Writes a length prefix and the string as UTF-8. */
export function writeString(target: Uint8Array, at: number, text: string): number {
  let offset = writeUint32(target, at, utf8Length(text));
  for (let i = 0; i < text.length; i++) {
    const unit = text.charCodeAt(i);
    if (unit < 0x80) {
      target[offset++] = unit;
    } else if (unit < 0x800) {
      target[offset++] = 0xc0 | (unit >> 6);
      target[offset++] = 0x80 | (unit & 63);
    } else if (isSurrogatePair(text, i)) {
      offset = writeFourBytes(target, offset, text.codePointAt(i)!);
      i++;
    } else {
      const scalar = unit >= 0xd800 && unit < 0xe000 ? 0xfffd : unit;
      target[offset++] = 0xe0 | (scalar >> 12);
      target[offset++] = 0x80 | ((scalar >> 6) & 63);
      target[offset++] = 0x80 | (scalar & 63);
    }
  }
  return offset;
}

function writeFourBytes(target: Uint8Array, at: number, point: number): number {
  target[at] = 0xf0 | (point >> 18);
  target[at + 1] = 0x80 | ((point >> 12) & 63);
  target[at + 2] = 0x80 | ((point >> 6) & 63);
  target[at + 3] = 0x80 | (point & 63);
  return at + 4;
}

/** Reports whether a surrogate pair starts at `index`: two UTF-16 units, four bytes in UTF-8. */
function isSurrogatePair(text: string, index: number): boolean {
  const unit = text.charCodeAt(index);
  if (unit < 0xd800 || unit >= 0xdc00) return false;
  const next = text.charCodeAt(index + 1);
  return next >= 0xdc00 && next < 0xe000;
}
