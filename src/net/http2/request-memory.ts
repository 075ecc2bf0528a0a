// Admission control for partially received requests. A message that fits in the initial stream
// window needs no admission. Larger messages are admitted (granted enough flow-control window) in
// FIFO order, up to a limit per connection, so that 1,000 puts of 1 MiB are not all buffered
// half-complete at the same time.
//
// A message that stops making progress is aborted, so that it does not block the queue.

import { MAX_LARGE_REQUEST_BYTES, REQUEST_STALL_MS, STREAM_WINDOW_BYTES } from "../limits.ts";

export interface PartialMessage {
  /** Size of the whole message. */
  readonly totalBytes: number;
  /** Bytes received so far. */
  readonly receivedBytes: number;
  /** Called when the client may send the whole message. */
  onAdmitted(): void;
  onStalled(): void;
}

interface Progress {
  receivedBytes: number;
  sinceMs: number;
}

export class RequestMemory {
  /** Every partial message, in order of arrival. */
  readonly #partial = new Map<PartialMessage, Progress>();
  readonly #waiting = new Set<PartialMessage>();
  /** Total size of the admitted large messages. */
  #admittedBytes = 0;

  get count(): number {
    return this.#partial.size;
  }

  /** Starts tracking a partially received message, and calls its `onAdmitted` now or later. */
  begin(message: PartialMessage, nowMs: number): void {
    this.#partial.set(message, { receivedBytes: 0, sinceMs: nowMs });
    if (isLarge(message)) {
      this.#waiting.add(message);
      this.#admit();
    } else message.onAdmitted();
  }

  /** Called when a message is complete or aborted. */
  end(message: PartialMessage): void {
    if (!this.#partial.delete(message) || !isLarge(message)) return;
    if (!this.#waiting.delete(message)) this.#admittedBytes -= message.totalBytes;
    this.#admit();
  }

  /**
   * Calls `onStalled` for each admitted message that has received no bytes for `REQUEST_STALL_MS`.
   * Called about once a second.
   */
  checkStalls(nowMs: number): void {
    for (const [message, progress] of this.#partial) {
      if (message.receivedBytes !== progress.receivedBytes || this.#waiting.has(message)) {
        progress.receivedBytes = message.receivedBytes;
        progress.sinceMs = nowMs;
      } else if (nowMs - progress.sinceMs >= REQUEST_STALL_MS) {
        message.onStalled();
      }
    }
  }

  #admit(): void {
    for (const message of this.#waiting) {
      const bytes = this.#admittedBytes + message.totalBytes;
      // Always admit at least one message, even if it exceeds the limit by itself.
      if (this.#admittedBytes > 0 && bytes > MAX_LARGE_REQUEST_BYTES) return;
      this.#admittedBytes = bytes;
      this.#waiting.delete(message);
      message.onAdmitted();
    }
  }
}

function isLarge({ totalBytes }: PartialMessage): boolean {
  return totalBytes > STREAM_WINDOW_BYTES;
}
