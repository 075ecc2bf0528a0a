// Coalesces a connection's output into one write, because the system call is the largest cost of a
// small request.
//
// Callers encode messages directly into `bytes`, at the offset `length`. The buffers are borrowed
// from a pool only while they hold data, so idle connections hold none. A buffer returns to the
// pool immediately if the kernel accepts the write synchronously (`writableLength` is 0), and
// otherwise after the write completes.

import { bufferPool } from "../../base/buffer-pool.ts";
import {
  acquireOutputBuffer,
  BULK_BUFFER_BYTES,
  MIN_TRACKED_BACKLOG_BYTES,
} from "../output-buffers.ts";

/** The part of a socket that this file needs. */
interface ByteSink {
  write(bytes: Uint8Array, onWritten?: (() => void) | undefined): boolean;
  /** Bytes passed to `write` that the kernel has not accepted yet. */
  readonly writableLength: number;
}

/**
 * Backpressure threshold. While the socket has more unsent bytes than this, the connection writes
 * only small control frames and stops reading. TCP then slows the client down, and responses that
 * are not written yet can still be canceled. The threshold is large enough to saturate a fast link
 * for one event-loop iteration.
 * @atLeast 65_536 A socket emits "drain" only after it has exceeded its high-water mark.
 */
export const MAX_SOCKET_BACKLOG_BYTES: number = 1024 * 1024;

/**
 * Output up to this size is moved to a larger buffer instead of being flushed to make room, because
 * that costs less than a socket write. Responses to writes then share one with their watch events.
 */
const MAX_MOVED_BYTES = 16 * 1024;

const EMPTY = Buffer.alloc(0);

export class OutputBuffer {
  bytes: Uint8Array = EMPTY;
  length = 0;
  /** True from when the backlog exceeds `MAX_SOCKET_BACKLOG_BYTES` until `onDrain` is called. */
  isBacklogged = false;
  /** Total bytes passed to the socket, for detecting a stalled client and for tests. */
  writtenBytes = 0;
  /** Called when the kernel has accepted a write. */
  onWritten: (() => void) | undefined;
  /** Called when a large backlog has grown or shrunk. */
  onBacklog: (() => void) | undefined;
  readonly #sink: ByteSink;
  /** Buffers that were passed to the socket and have not been returned to the pool yet. */
  #inFlight: Uint8Array[] = [];
  #isClosed = false;

  constructor(sink: ByteSink) {
    this.#sink = sink;
  }

  /** Bytes that the kernel has not accepted yet. */
  get pendingBytes(): number {
    return this.length + this.#sink.writableLength;
  }

  /** Total bytes that the kernel has accepted. */
  get acceptedBytes(): number {
    return this.writtenBytes - this.#sink.writableLength;
  }

  /** The space that is left in `bytes`. */
  get freeBytes(): number {
    return this.bytes.length - this.length;
  }

  /** Ensures space for `size` more bytes at `length`. May flush and replace `bytes`. */
  ensure(size: number): void {
    if (this.length + size <= this.bytes.length) return;
    const { bytes, length } = this;
    if (length > 0 && length <= MAX_MOVED_BYTES && length + size <= BULK_BUFFER_BYTES) {
      this.bytes = acquireOutputBuffer(length + size);
      this.bytes.set(bytes.subarray(0, length));
      bufferPool.release(bytes);
      return;
    }
    this.flush();
    if (this.bytes.length < size) {
      bufferPool.release(this.bytes);
      // Return the buffers of completed writes to the pool first. TLS writes never complete
      // synchronously, but they have usually completed by the next event-loop iteration.
      if (this.#inFlight.length > 0 && this.#sink.writableLength === 0)
        this.#releaseWrittenBuffers();
      this.bytes = acquireOutputBuffer(size);
    }
  }

  flush(): void {
    const length = this.length;
    if (length === 0) return;
    const bytes = this.bytes;
    this.bytes = EMPTY;
    this.length = 0;
    if (this.#isClosed) {
      bufferPool.release(bytes);
      return;
    }
    this.writtenBytes += length;
    const isTracked = length + this.#sink.writableLength >= MIN_TRACKED_BACKLOG_BYTES;
    this.#sink.write(bytes.subarray(0, length), isTracked ? this.#onTracked : this.onWritten);
    const backlogBytes = this.#sink.writableLength;
    if (backlogBytes === 0) {
      bufferPool.release(bytes);
    } else {
      this.#inFlight.push(bytes);
      this.isBacklogged = backlogBytes > MAX_SOCKET_BACKLOG_BYTES;
      if (isTracked) this.onBacklog?.();
    }
  }

  readonly #onTracked = (): void => {
    this.onBacklog?.();
    this.onWritten?.();
  };

  /** Discards all further output. */
  close(): void {
    this.#isClosed = true;
  }

  onDrain(): void {
    this.isBacklogged = false;
    this.#releaseWrittenBuffers();
  }

  #releaseWrittenBuffers(): void {
    for (const bytes of this.#inFlight) bufferPool.release(bytes);
    this.#inFlight = [];
  }
}
