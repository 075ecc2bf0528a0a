// A FIFO queue with amortized O(1) operations. `Array.prototype.shift` is O(n) on long arrays.

export class Fifo<Item> {
  #items: (Item | undefined)[] = [];
  #next = 0;

  get length(): number {
    return this.#items.length - this.#next;
  }

  /** The item that `shift` would return; undefined if the queue is empty. */
  get first(): Item | undefined {
    return this.#items[this.#next];
  }

  /** Returns a copy of the items, oldest first. */
  toArray(): Item[] {
    return this.#items.slice(this.#next) as Item[];
  }

  push(item: Item): void {
    this.#items.push(item);
  }

  /** Removes and returns the first item, which must exist. */
  shift(): Item {
    const item = this.#items[this.#next]!;
    // Drop the reference now, or the queue would keep up to twice its items alive.
    this.#items[this.#next++] = undefined;
    if (this.#next * 2 >= this.#items.length) {
      this.#items = this.#items.slice(this.#next);
      this.#next = 0;
    }
    return item;
  }

  clear(): void {
    this.#items = [];
    this.#next = 0;
  }
}
