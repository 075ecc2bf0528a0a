// Selects the first items of a long sequence by some order, in bounded memory.

import { Heap } from "./heap.ts";

export class TopList<Item> {
  /** The number of items that were added, including those that were dropped. */
  count = 0;
  readonly #limit: number;
  /** The item that sorts last is on top. */
  readonly #heap: Heap<Item>;

  /** `compare` is as for `Array.sort`. */
  constructor(limit: number, compare: (a: Item, b: Item) => number) {
    this.#limit = limit;
    this.#heap = new Heap((a, b) => compare(a, b) > 0);
  }

  /** Returns the item that no longer fits, if any. */
  add(item: Item): Item | undefined {
    this.count++;
    this.#heap.push(item);
    return this.#heap.size > this.#limit ? this.#heap.pop() : undefined;
  }

  /** Removes the items, and returns them in order. */
  take(): Item[] {
    return Array.from({ length: this.#heap.size }, () => this.#heap.pop()!).reverse();
  }
}
