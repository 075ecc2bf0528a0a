// Limits the memory used by responses that are still being built, which is that of the keys of
// ranges that are being sorted.
//
// While total usage is above the limit, a response may grow only if it is the oldest or uses less
// than its fair share (the limit divided by the number of responses). The other responses wait
// until a response completes. The oldest response always proceeds, so there is no deadlock.
// io/shared-budget.ts explains how this limit relates to the other memory limits.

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

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** Updates the holder's usage. Call this each time the holder's job yields to other work. */
  update(holder: MemoryHolder): void {
    const { heldBytes } = holder;
    this.#usedBytes += heldBytes - (this.#holders.get(holder) ?? 0);
    this.#holders.set(holder, heldBytes);
  }

  /** Reports whether a holder may keep growing its response. If not, it must call `wait`. */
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
