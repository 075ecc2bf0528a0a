// Reassembles a TLS ClientHello. Handshakes are expensive, so they take turns in a queue
// (handshake-queue.ts). A connection gets a turn only once its ClientHello is complete. This
// ensures that OpenSSL does the expensive work during that turn. Otherwise, many clients could
// withhold the last byte until their turns have passed and then send it simultaneously, bypassing
// the queue.
//
//   record  = { 0x16, version (2 bytes), length (2 bytes), a fragment of the message }
//   message = { 0x01, length (3 bytes), … }
//
// A client may send one-byte records in one-byte packets. Parsing therefore resumes where it
// stopped, so that the total time is linear in the size of the input.

import { UnreadBytes } from "../unread-bytes.ts";

const HANDSHAKE_RECORD = 0x16;
const CLIENT_HELLO = 0x01;
const RECORD_HEADER_BYTES = 5;
const MESSAGE_HEADER_BYTES = 4;
/**
 * The maximum size of a ClientHello, including its record headers. Even a large ClientHello, with a
 * post-quantum key share and many extensions, is only 2 KiB.
 * @atLeast 4096 An ordinary ClientHello must fit.
 */
const MAX_HELLO_BYTES: number = 32 * 1024;

export class ClientHello {
  readonly #input = new UnreadBytes();
  /** The offset in `#input` of the record that is being parsed. */
  #recordAt = 0;
  /** The number of ClientHello bytes in the records before `#recordAt`. */
  #parsedBytes = 0;
  /** The message header as a uint32, and how many of its bytes have arrived. */
  #header = 0;
  #headerBytes = 0;

  /** All bytes pushed so far. */
  get bytes(): Buffer {
    const { bytes, end } = this.#input;
    return Buffer.from(bytes.buffer, bytes.byteOffset, end);
  }

  /**
   * Appends received bytes. Returns "complete" if the ClientHello is complete, "partial" if more
   * bytes are needed, and "invalid" if the input is not TLS or is too large.
   */
  push(chunk: Buffer): "complete" | "partial" | "invalid" {
    this.#input.append(chunk);
    for (;;) {
      const state = this.#readRecord();
      if (state !== "next") return state;
    }
  }

  #readRecord(): "complete" | "partial" | "invalid" | "next" {
    const { bytes, end } = this.#input;
    const start = this.#recordAt + RECORD_HEADER_BYTES;
    if (this.#recordAt < end && bytes[this.#recordAt] !== HANDSHAKE_RECORD) return "invalid";
    if (start > end) return this.#isTooLong() ? "invalid" : "partial";
    const sizeBytes = (bytes[start - 2]! << 8) | bytes[start - 1]!;
    if (sizeBytes === 0) return "invalid";
    const arrivedBytes = this.#parsedBytes + Math.min(sizeBytes, end - start);
    while (this.#headerBytes < Math.min(arrivedBytes, MESSAGE_HEADER_BYTES)) {
      const byte = bytes[start + this.#headerBytes - this.#parsedBytes]!;
      this.#header = this.#header * 256 + byte;
      this.#headerBytes++;
    }
    if (this.#headerBytes === MESSAGE_HEADER_BYTES) {
      const messageBytes = MESSAGE_HEADER_BYTES + (this.#header & 0xff_ffff);
      if (this.#header >>> 24 !== CLIENT_HELLO || messageBytes > MAX_HELLO_BYTES) return "invalid";
      if (arrivedBytes >= messageBytes) return "complete";
    }
    if (this.#isTooLong()) return "invalid";
    if (start + sizeBytes > end) return "partial";
    this.#parsedBytes = arrivedBytes;
    this.#recordAt = start + sizeBytes;
    return "next";
  }

  #isTooLong(): boolean {
    return this.#input.end > MAX_HELLO_BYTES;
  }
}
