// Formats output directly into one reused buffer. A listing has several short pieces per key, and
// allocating a string or an array for each of them would cost more than the rest of the command.

import { allocUninitialized } from "../../base/alloc.ts";
import { bytesOf } from "../../base/byte-text.ts";
import { writeLatin1 } from "../../base/latin1.ts";
import { terminalText } from "../../base/printable.ts";
import { maxQuotedBytes, writeHexEscape, writeQuoted } from "../../cli/go-text.ts";
import { encodeBase64 } from "../../wire/json/base64.ts";

/** Output is written whenever about this much has been formatted. */
export const WRITE_BYTES: number = 64 << 10;

/** Enough for the output of most commands. The buffer grows as needed. */
const INITIAL_BYTES = 1024;

export class OutputWriter {
  #buffer = allocUninitialized(INITIAL_BYTES);
  #length = 0;

  get length(): number {
    return this.#length;
  }

  /** True once the buffered output is worth a system call. */
  get isFull(): boolean {
    return this.#length >= WRITE_BYTES;
  }

  /** Removes the buffered output. The result is valid until more output is added. */
  take(): Uint8Array {
    const bytes = this.#buffer.subarray(0, this.#length);
    this.#length = 0;
    return bytes;
  }

  /** Appends bytes as they are. */
  raw(bytes: Uint8Array): void {
    this.#ensure(bytes.length).set(bytes, this.#length);
    this.#length += bytes.length;
  }

  /** Appends any text, with its control characters escaped. */
  text(text: string): void {
    this.raw(bytesOf(terminalText(text)));
  }

  /** Appends ASCII text without escaping it. Only for our own literals and for numbers. */
  ascii(text: string): void {
    this.#length = writeLatin1(text, this.#ensure(text.length), this.#length);
  }

  base64(bytes: Uint8Array): void {
    this.ascii(encodeBase64(bytes));
  }

  /** Appends bytes as a quoted Go string, which contains no control characters. */
  quoted(bytes: Uint8Array): void {
    this.#length = writeQuoted(bytes, this.#ensure(maxQuotedBytes(bytes)), this.#length);
  }

  /** Appends bytes as escape sequences such as `\x66\x6f`. */
  hexEscapes(bytes: Uint8Array): void {
    const buffer = this.#ensure(maxQuotedBytes(bytes));
    let at = this.#length;
    for (let i = 0; i < bytes.length; i++) at = writeHexEscape(bytes[i]!, buffer, at);
    this.#length = at;
  }

  /** Appends a message with its generated protobuf codec. */
  protobuf<Message>(
    message: Message,
    size: (message: Message) => number,
    write: (message: Message, target: Uint8Array, at: number) => number,
  ): void {
    this.#length = write(message, this.#ensure(size(message)), this.#length);
  }

  /** Returns the buffer, with at least `count` unused bytes. */
  #ensure(count: number): Uint8Array {
    const neededBytes = this.#length + count;
    if (neededBytes > this.#buffer.length) {
      const larger = allocUninitialized(Math.max(neededBytes, 2 * this.#buffer.length));
      larger.set(this.#buffer.subarray(0, this.#length));
      this.#buffer = larger;
    }
    return this.#buffer;
  }
}
