// Backpressure for one streamed response. A source returns each item whole, so a chunk can be much
// larger than what the client is ready to take, and the rest is then held in memory. While unsent
// output fills its share of the budget, such a chunk is not requested until it is the response's
// turn. A response whose chunks have the requested size holds little, and so does not wait again.
//
// While a response waits, the connections evict the clients that have stopped reading
// (`ReadMeter`).

import type { MemoryAccount } from "../io/shared-budget.ts";
import { MIN_READ_BYTES_PER_SECOND, STOPPED_READER_SECONDS } from "./limits.ts";

export class ChunkGate {
  readonly #account: MemoryAccount;
  #mayHaveLargeItem = true;
  #hasTurn = false;
  #cancelWait: (() => void) | undefined;

  constructor(account: MemoryAccount) {
    this.#account = account;
  }

  /** A response that is waiting is not held up by its own client, so it has not stalled. */
  get isWaiting(): boolean {
    return this.#cancelWait !== undefined;
  }

  /**
   * Reports whether the next chunk may be requested. If not, calls `retry` at the response's turn,
   * which lasts until `retry` returns.
   */
  tryPass(retry: () => void): boolean {
    const { budget, network } = this.#account;
    if (this.isWaiting) return false;
    if (this.#hasTurn || !this.#mayHaveLargeItem || !budget.isCongested) return true;
    this.#cancelWait = budget.waitForRoom(network, () => {
      this.#cancelWait = undefined;
      this.#hasTurn = true;
      retry();
      this.#hasTurn = false;
    });
    return false;
  }

  /** A short chunk, such as a header, may have ended because a large item follows. */
  recordChunk(sizeBytes: number, requestedBytes: number): void {
    this.#mayHaveLargeItem = sizeBytes < requestedBytes / 2 || sizeBytes > 2 * requestedBytes;
  }

  close(): void {
    this.#cancelWait?.();
  }
}

/**
 * Detects that a connection's client has stopped reading. It counts sweeps instead of measuring
 * time, so that a pause of this process is not blamed on the client.
 */
export class ReadMeter {
  /** What the accepted bytes must reach at the minimum rate. */
  #dueBytes = 0;
  #overdueSeconds = 0;

  /**
   * Call it once a second, with the total that the kernel has accepted and what is left to send.
   */
  hasStopped(acceptedBytes: number, unsentBytes: number): boolean {
    if (unsentBytes === 0 || acceptedBytes >= this.#dueBytes) {
      const minBytes = MIN_READ_BYTES_PER_SECOND * STOPPED_READER_SECONDS;
      this.#dueBytes = acceptedBytes + Math.min(unsentBytes, minBytes);
      this.#overdueSeconds = 0;
    } else this.#overdueSeconds++;
    return this.#overdueSeconds >= STOPPED_READER_SECONDS;
  }
}
