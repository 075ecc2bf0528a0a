// Splits a byte stream into HTTP/2 frames. A chunk may end anywhere, even inside the 9-byte frame
// header. Complete frames are passed to the handler without copying. A frame that spans chunks is
// copied into a buffer for its whole size, because repeated concatenation takes quadratic time.

import { bufferPool } from "../../base/buffer-pool.ts";
import { copyOf } from "../../base/copy-bytes.ts";
import { OVERWRITES_LOANS } from "../../base/loans.ts";
import {
  ConnectionError,
  DEFAULT_MAX_FRAME_BYTES,
  ErrorCode,
  FRAME_HEADER_BYTES,
} from "./frames.ts";

/**
 * The number of input bytes between two `shouldPause` checks, which is enough for up to 20 small
 * requests. At least one frame is always handled between checks.
 */
const PAUSE_CHECK_BYTES = 1024;

interface FrameHandler {
  /** The payload is `bytes[start, end)`. See `PayloadUse` for how long it is valid. */
  onFrame(
    type: number,
    flags: number,
    streamId: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void;
}

/** With "borrow", a payload is valid only during `onFrame`. Otherwise, for as long as its chunk. */
type PayloadUse = "borrow" | "retain";

export class FrameReader {
  readonly #handler: FrameHandler;
  readonly #header = Buffer.allocUnsafeSlow(FRAME_HEADER_BYTES);
  #headerBytesRead = 0;
  #payload: Uint8Array | null = null;
  #payloadBytes = 0;
  #payloadBytesRead = 0;
  readonly #isPooled: boolean;

  constructor(handler: FrameHandler, use: PayloadUse = "retain") {
    this.#handler = handler;
    this.#isPooled = use === "borrow";
  }

  /** Memory reserved for a partially received frame. */
  get bufferedBytes(): number {
    return this.#payload === null ? 0 : this.#payload.length;
  }

  /**
   * Passes each complete frame to the handler. Returns the number of bytes consumed, which is the
   * whole chunk unless `shouldPause` returned true.
   *
   * @throws ConnectionError for an oversized frame, and any error from the handler
   */
  push(chunk: Uint8Array, shouldPause: () => boolean = never): number {
    const end = chunk.length;
    let at = this.#headerBytesRead > 0 ? this.#resume(chunk) : 0;
    let checkAt = at + PAUSE_CHECK_BYTES;
    while (end - at >= FRAME_HEADER_BYTES) {
      const length = frameLength(chunk, at);
      const payloadAt = at + FRAME_HEADER_BYTES;
      if (payloadAt + length > end) break;
      at = payloadAt + length;
      const headerAt = payloadAt - FRAME_HEADER_BYTES;
      // In tests, every frame is lent like a split one, because few of their frames are split.
      if (OVERWRITES_LOANS && this.#isPooled) {
        this.#suspend(chunk.subarray(0, at), headerAt);
        this.#emitBuffered();
      } else this.#emit(chunk, headerAt, chunk, payloadAt, at);
      if (at < checkAt) continue;
      if (shouldPause()) return at;
      checkAt = at + PAUSE_CHECK_BYTES;
    }
    if (at < end) this.#suspend(chunk, at);
    return end;
  }

  /** Continues the frame that an earlier chunk began. Returns the number of bytes consumed. */
  #resume(chunk: Uint8Array): number {
    let at = this.#fillHeader(chunk, 0);
    const payload = this.#payload;
    if (payload === null) return at;
    at = this.#fillPayload(payload, chunk, at);
    if (this.#payloadBytesRead < this.#payloadBytes) return at;
    this.#emitBuffered();
    return at;
  }

  #emitBuffered(): void {
    const payload = this.#payload!;
    this.#payload = null;
    this.#headerBytesRead = 0;
    this.#emit(this.#header, 0, payload, 0, this.#payloadBytes);
    if (this.#isPooled) bufferPool.release(payload);
  }

  /** Buffers the start of a frame until the next chunk. */
  #suspend(chunk: Uint8Array, start: number): void {
    const at = this.#fillHeader(chunk, start);
    if (this.#payload !== null) this.#fillPayload(this.#payload, chunk, at);
  }

  #fillHeader(chunk: Uint8Array, start: number): number {
    if (this.#payload !== null) return start;
    const count = Math.min(FRAME_HEADER_BYTES - this.#headerBytesRead, chunk.length - start);
    this.#header.set(chunk.subarray(start, start + count), this.#headerBytesRead);
    this.#headerBytesRead += count;
    if (this.#headerBytesRead === FRAME_HEADER_BYTES) {
      const length = (this.#payloadBytes = frameLength(this.#header, 0));
      this.#payload = this.#isPooled ? bufferPool.acquire(length) : Buffer.allocUnsafe(length);
      this.#payloadBytesRead = 0;
    }
    return start + count;
  }

  #fillPayload(payload: Uint8Array, chunk: Uint8Array, start: number): number {
    const count = Math.min(this.#payloadBytes - this.#payloadBytesRead, chunk.length - start);
    payload.set(chunk.subarray(start, start + count), this.#payloadBytesRead);
    this.#payloadBytesRead += count;
    return start + count;
  }

  #emit(header: Uint8Array, at: number, bytes: Uint8Array, start: number, end: number): void {
    const streamId =
      ((header[at + 5]! & 0x7f) << 24) |
      (header[at + 6]! << 16) |
      (header[at + 7]! << 8) |
      header[at + 8]!;
    this.#handler.onFrame(header[at + 3]!, header[at + 4]!, streamId, bytes, start, end);
  }
}

function never(): boolean {
  return false;
}

function frameLength(bytes: Uint8Array, at: number): number {
  const length = (bytes[at]! << 16) | (bytes[at + 1]! << 8) | bytes[at + 2]!;
  if (length > DEFAULT_MAX_FRAME_BYTES) {
    throw new ConnectionError(ErrorCode.FrameSizeError, "frame too large");
  }
  return length;
}

// Collects a header block that spans several frames. Both its size and its frame count are limited,
// to prevent CONTINUATION floods.

export class HeaderBlock {
  isOpen = false;
  streamId = 0;
  /** Flags of the first HEADERS frame. */
  flags = 0;
  readonly #maxBytes: number;
  readonly #maxContinuations: number;
  #fragments: Uint8Array[] = [];
  #bytes = 0;

  constructor(maxBytes: number, maxContinuations: number) {
    this.#maxBytes = maxBytes;
    this.#maxContinuations = maxContinuations;
  }

  get sizeBytes(): number {
    return this.#bytes;
  }

  begin(streamId: number, flags: number, bytes: Uint8Array, start: number, end: number): void {
    this.isOpen = true;
    this.streamId = streamId;
    this.flags = flags;
    this.#add(bytes, start, end);
  }

  /** @throws ConnectionError when the block grows beyond its limits */
  append(bytes: Uint8Array, start: number, end: number): void {
    this.#add(bytes, start, end);
    if (this.#fragments.length > this.#maxContinuations + 1) {
      throw new ConnectionError(ErrorCode.EnhanceYourCalm, "too many CONTINUATION frames");
    }
  }

  finish(): Uint8Array {
    const block = Buffer.concat(this.#fragments);
    this.isOpen = false;
    this.#fragments = [];
    this.#bytes = 0;
    return block;
  }

  #add(bytes: Uint8Array, start: number, end: number): void {
    this.#bytes += end - start;
    if (this.#bytes > this.#maxBytes) {
      throw new ConnectionError(ErrorCode.EnhanceYourCalm, "header block too large");
    }
    // Copy, because a view would pin the whole socket read.
    this.#fragments.push(copyOf(bytes, start, end));
  }
}
