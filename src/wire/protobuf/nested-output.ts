// Streaming protobuf output. A message's length prefix is known only when the message ends, so we
// reserve one byte and shift the message if the prefix turns out longer. Shifting a large message
// once per nesting level would cost O(depth × size), so the prefixes of large messages are instead
// inserted in one final pass.

import { sizeUint32, writeUint32 } from "./writer.ts";

/**
 * The maximum size of a "small" message, which is shifted as soon as it ends. The shift takes about
 * a microsecond.
 */
const MAX_SHIFT_BYTES: number = 16 * 1024;
const INITIAL_BYTES = 256;
const RESERVED_PREFIX_BYTES = 1;
/** Buffers larger than this are not reused for the next message. */
const MAX_RETAINED_BYTES: number = 64 * 1024;

export class NestedOutput {
  bytes: Uint8Array;
  length = 0;
  /**
   * The offsets, in ascending order, of the length prefixes that are not written yet because their
   * messages are unfinished or large.
   */
  readonly #prefixOffsets: number[] = [];
  /** The lengths of large messages, parallel to `#prefixOffsets`. */
  readonly #lengths: number[] = [];
  /** The total bytes that the length prefixes of large messages need beyond their reserved byte. */
  #extraBytes = 0;

  /** `bytes` is the initial buffer. */
  constructor(bytes: Uint8Array = Buffer.allocUnsafeSlow(INITIAL_BYTES)) {
    this.bytes = bytes;
  }

  /** Grows the buffer so that `bytes` more fit. */
  ensure(bytes: number): void {
    const needed = this.length + bytes;
    if (needed <= this.bytes.length) return;
    const larger = Buffer.allocUnsafeSlow(Math.max(needed, 2 * this.bytes.length));
    larger.set(this.bytes.subarray(0, this.length));
    this.bytes = larger;
  }

  /** Begins a message; pass the result to `end`. */
  begin(): Nesting {
    this.ensure(RESERVED_PREFIX_BYTES);
    const nesting = { prefixIndex: this.#prefixOffsets.length, extraBytes: this.#extraBytes };
    this.#prefixOffsets.push(this.length);
    this.length += RESERVED_PREFIX_BYTES;
    return nesting;
  }

  end({ prefixIndex, extraBytes }: Nesting): void {
    const at = this.#prefixOffsets[prefixIndex]!;
    const bufferedBytes = this.length - at - RESERVED_PREFIX_BYTES;
    const length = bufferedBytes + this.#extraBytes - extraBytes;
    const moreBytes = sizeUint32(length) - RESERVED_PREFIX_BYTES;
    if (bufferedBytes > MAX_SHIFT_BYTES) {
      this.#lengths[prefixIndex] = length;
      this.#extraBytes += moreBytes;
      return;
    }
    // A small message cannot contain a large message, so its prefix is last in the list.
    this.#prefixOffsets.pop();
    if (moreBytes > 0) {
      this.ensure(moreBytes);
      const start = at + RESERVED_PREFIX_BYTES;
      this.bytes.copyWithin(start + moreBytes, start, this.length);
      this.length += moreBytes;
    }
    writeUint32(this.bytes, at, length);
  }

  /** Reports whether the message is still empty. */
  isEmpty({ prefixIndex }: Nesting): boolean {
    return this.length === this.#prefixOffsets[prefixIndex]! + RESERVED_PREFIX_BYTES;
  }

  /** Discards an empty message and truncates the output to `length`. */
  undo({ prefixIndex }: Nesting, length: number): void {
    this.#prefixOffsets.length = prefixIndex;
    this.length = length;
  }

  /** Returns the whole output, valid until the next use. */
  finish(): Uint8Array {
    const size = this.length + this.#extraBytes;
    const whole = this.#prefixOffsets.length === 0 ? this.bytes : this.#insertPrefixes(size);
    this.clear();
    return whole.subarray(0, size);
  }

  clear(): void {
    this.length = 0;
    this.#prefixOffsets.length = 0;
    this.#extraBytes = 0;
    if (this.bytes.length > MAX_RETAINED_BYTES) this.bytes = Buffer.allocUnsafeSlow(INITIAL_BYTES);
  }

  #insertPrefixes(size: number): Uint8Array {
    const whole = Buffer.allocUnsafeSlow(size);
    let from = 0;
    let at = 0;
    this.#prefixOffsets.forEach((prefixOffset, index) => {
      whole.set(this.bytes.subarray(from, prefixOffset), at);
      at = writeUint32(whole, at + prefixOffset - from, this.#lengths[index]!);
      from = prefixOffset + RESERVED_PREFIX_BYTES;
    });
    whole.set(this.bytes.subarray(from, this.length), at);
    return whole;
  }
}

/** A handle for a nested message or packed list that `NestedOutput.begin` has started. */
export interface Nesting {
  /** The index of its length prefix in `#prefixOffsets`. */
  readonly prefixIndex: number;
  /** The value of `#extraBytes` when it was started. */
  readonly extraBytes: number;
}
