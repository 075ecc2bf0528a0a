// Limits the memory used by responses that must be fully buffered before they are sent:
// transactions, and ranges that are not sorted by key. Each can be as large as the store.
//
// Above the limit, only the oldest response and responses below their fair share may grow. The
// others wait until a response completes. The oldest always proceeds, so there is no deadlock.
// io/shared-budget.ts explains how this relates to the other memory limits.

export const MAX_RESPONSE_MEMORY_BYTES: number = 256 * 1024 * 1024;

/** A job that buffers a response. */
export interface MemoryHolder {
  readonly heldBytes: number;
}

export class ResponseMemoryLimiter {
  /** The bytes accounted to each holder, in arrival order. */
  readonly #holders = new Map<MemoryHolder, number>();
  readonly #maxBytes: number;
  #usedBytes = 0;
  #waiting: (() => void)[] = [];

  constructor(maxBytes: number = MAX_RESPONSE_MEMORY_BYTES) {
    this.#maxBytes = maxBytes;
  }

  /** Updates the holder's usage. Call this after each slice of its job. */
  update(holder: MemoryHolder): void {
    const { heldBytes } = holder;
    this.#usedBytes += heldBytes - (this.#holders.get(holder) ?? 0);
    this.#holders.set(holder, heldBytes);
  }

  /** Reports whether a tracked holder may continue. If not, it must `wait`. */
  canProceed(holder: MemoryHolder): boolean {
    if (this.#usedBytes <= this.#maxBytes) return true;
    const isSmall = holder.heldBytes * this.#holders.size < this.#maxBytes;
    return isSmall || this.#holders.keys().next().value === holder;
  }

  /** Calls `retry` when another holder releases its memory. */
  wait(retry: () => void): void {
    this.#waiting.push(retry);
  }

  /** Releases the holder's memory. Call this once, when its response is sent or abandoned. */
  release(holder: MemoryHolder): void {
    this.#usedBytes -= this.#holders.get(holder) ?? 0;
    this.#holders.delete(holder);
    for (const retry of this.#waiting.splice(0)) retry();
  }
}
