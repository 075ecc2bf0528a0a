// Limits the memory of responses that must be complete before they can be sent: transactions, and
// ranges that are not sorted by key. Each can be as large as the store. Above the limit, only the
// oldest response and those below a fair share continue; the others wait for one to finish.
// io/shared-budget.ts explains how this relates to the other memory limits.

export const HELD_BYTES_MAX: number = 256 * 1024 * 1024;

/** Work that collects a response. */
export interface Holder {
  readonly heldBytes: number;
}

export class HeldMemory {
  /** In the order of arrival, with the bytes that are counted. */
  readonly #holders = new Map<Holder, number>();
  readonly #bytesMax: number;
  #usedBytes = 0;
  #waiting: (() => void)[] = [];

  constructor(bytesMax: number = HELD_BYTES_MAX) {
    this.#bytesMax = bytesMax;
  }

  /** Called after each slice of the work. */
  count(holder: Holder): void {
    const { heldBytes } = holder;
    this.#usedBytes += heldBytes - (this.#holders.get(holder) ?? 0);
    this.#holders.set(holder, heldBytes);
  }

  /** Reports whether work that was counted may go on. Otherwise it must `wait`. */
  mayGoOn(holder: Holder): boolean {
    if (this.#usedBytes <= this.#bytesMax) return true;
    const isSmall = holder.heldBytes * this.#holders.size < this.#bytesMax;
    return isSmall || this.#holders.keys().next().value === holder;
  }

  /** Calls `retry` when other work has ended. */
  wait(retry: () => void): void {
    this.#waiting.push(retry);
  }

  /** Called once for each holder, when its response is sent or given up. */
  end(holder: Holder): void {
    this.#usedBytes -= this.#holders.get(holder) ?? 0;
    this.#holders.delete(holder);
    for (const retry of this.#waiting.splice(0)) retry();
  }
}
