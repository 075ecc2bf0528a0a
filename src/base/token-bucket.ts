/** A token bucket whose capacity is one second's worth of tokens. It starts full. */
export class TokenBucket {
  readonly #ratePerSecond: number;
  #tokens: number;
  #refilledAtMs: number;

  /**
   * `nowMs` is a monotonic time here and in all methods. With a rate of 0, the bucket stays empty.
   */
  constructor(ratePerSecond: number, nowMs: number) {
    this.#ratePerSecond = ratePerSecond;
    this.#tokens = ratePerSecond;
    this.#refilledAtMs = nowMs;
  }

  hasToken(nowMs: number): boolean {
    return this.#refill(nowMs) >= 1;
  }

  isFull(nowMs: number): boolean {
    return this.#refill(nowMs) === this.#ratePerSecond;
  }

  /** Consumes a token. Check `hasToken` first. */
  take(): void {
    this.#tokens--;
  }

  #refill(nowMs: number): number {
    const added = ((nowMs - this.#refilledAtMs) / 1000) * this.#ratePerSecond;
    this.#tokens = Math.min(this.#ratePerSecond, this.#tokens + added);
    this.#refilledAtMs = nowMs;
    return this.#tokens;
  }
}
