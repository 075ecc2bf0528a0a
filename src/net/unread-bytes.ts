// A buffer of received bytes that are not parsed yet. If the parser consumes all of a chunk from
// the socket before the next one arrives, the chunk is never copied, and callers may keep views
// into it. Only data that spans reads is copied, into a buffer that grows geometrically, so the
// cost stays linear however small the packets are. A caller that reuses its read buffer must call
// `detach` before the next read, and before it creates a view that it keeps.

/** Extra capacity, because the last read of a large frame may include the start of the next. */
const EXTRA_CAPACITY_BYTES = 64 * 1024;

const EMPTY = new Uint8Array(0);

export class UnreadBytes {
  bytes: Uint8Array = EMPTY;
  /** Start offset of the unread bytes. */
  at = 0;
  /** End offset of the unread bytes, exclusive. */
  end = 0;
  /** Allocation hint: the size of the frame that the parser is waiting for, or 0. */
  wantedBytes = 0;
  /** True if we allocated `bytes`, so it is safe to write beyond `end`. */
  #isOwned = false;

  get available(): number {
    return this.end - this.at;
  }

  append(chunk: Uint8Array): void {
    if (this.end === this.at) {
      this.bytes = chunk;
      this.at = 0;
      this.end = chunk.length;
      this.#isOwned = false;
      return;
    }
    if (!this.#isOwned || this.bytes.length - this.end < chunk.length)
      this.#moveTo(Math.max(2 * (this.available + chunk.length), this.#wantedCapacity));
    this.bytes.set(chunk, this.end);
    this.end += chunk.length;
  }

  /** Marks all bytes before the offset `next` as parsed. */
  consumeTo(next: number): void {
    this.at = next;
    this.wantedBytes = 0;
  }

  /** True while `bytes` is the chunk that was passed to `append`. */
  get isBorrowed(): boolean {
    return !this.#isOwned;
  }

  /** Copies the unread bytes out of the last chunk, so that the caller may reuse the chunk. */
  detach(): void {
    if (this.#isOwned || this.at === this.end) return;
    this.#moveTo(Math.max(this.available, this.#wantedCapacity));
  }

  /** Drops the buffer if it has been fully consumed. */
  releaseIfEmpty(): void {
    if (this.at === this.end) this.append(EMPTY);
  }

  get #wantedCapacity(): number {
    return this.wantedBytes > 0 ? this.wantedBytes + EXTRA_CAPACITY_BYTES : 0;
  }

  #moveTo(capacity: number): void {
    const rest = this.available;
    const moved = Buffer.allocUnsafeSlow(capacity);
    moved.set(this.bytes.subarray(this.at, this.end));
    this.bytes = moved;
    this.at = 0;
    this.end = rest;
    this.#isOwned = true;
  }
}
