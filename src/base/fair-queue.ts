// A queue with per-owner fairness. Owners are served round-robin, so an owner with a thousand items
// does not starve an owner with one.
//
// `popNewest` returns an owner's items in LIFO order, because under overload the oldest requests
// are the most likely to have timed out. To shed load, `evictOldest` drops an item from the longest
// queue.

import { KeyedMap } from "./keyed-map.ts";

export class FairQueue<Item> {
  readonly #queues = new KeyedMap<string, Set<Item>>();
  #size = 0;

  get size(): number {
    return this.#size;
  }

  add(owner: string, item: Item): void {
    let queue = this.#queues.get(owner);
    if (queue === undefined) {
      queue = new Set();
      this.#queues.set(owner, queue);
    }
    if (queue.has(item)) return;
    queue.add(item);
    this.#size++;
  }

  *items(): Iterable<Item> {
    for (const queue of this.#queues.values()) yield* queue;
  }

  /** Removes an item. Returns false if it was not queued. */
  delete(owner: string, item: Item): boolean {
    const queue = this.#queues.get(owner);
    if (queue === undefined || !queue.delete(item)) return false;
    if (queue.size === 0) this.#queues.delete(owner);
    this.#size--;
    return true;
  }

  /** Removes and returns the newest item of the next owner in round-robin order. */
  popNewest(): Item | undefined {
    return this.#pop((queue) => {
      let newest: Item | undefined;
      for (const item of queue) newest = item;
      return newest!;
    });
  }

  /** Like `popNewest`, but FIFO within an owner. */
  popOldest(): Item | undefined {
    return this.#pop((queue) => queue.values().next().value!);
  }

  #pop(choose: (queue: ReadonlySet<Item>) => Item): Item | undefined {
    const [first] = this.#queues;
    if (first === undefined) return undefined;
    const [owner, queue] = first;
    // Move the owner to the back of the round-robin order.
    this.#queues.delete(owner);
    this.#queues.set(owner, queue);
    const item = choose(queue);
    this.delete(owner, item);
    return item;
  }

  /** Removes and returns the oldest item of the owner with the most items. */
  evictOldest(): Item | undefined {
    const [owner, queue] = this.longest();
    const [oldest] = queue;
    if (oldest !== undefined) this.delete(owner, oldest);
    return oldest;
  }

  /**
   * Removes and returns the newest item of the owner with the most items. If the given `owner` is
   * tied for the most items, the item is taken from that owner.
   */
  evictNewest(owner: string): Item | undefined {
    const [longest, queue] = this.longest();
    const ownerQueue = this.#queues.get(owner);
    const isOwnerLongest = ownerQueue !== undefined && ownerQueue.size === queue.size;
    let newest: Item | undefined;
    for (const item of isOwnerLongest ? ownerQueue : queue) newest = item;
    if (newest !== undefined) this.delete(isOwnerLongest ? owner : longest, newest);
    return newest;
  }

  /** Returns the owner with the most items, and those items. The owner is "" if there are none. */
  longest(): readonly [string, ReadonlySet<Item>] {
    let longest: readonly [string, ReadonlySet<Item>] = ["", new Set()];
    for (const entry of this.#queues) if (entry[1].size > longest[1].size) longest = entry;
    return longest;
  }
}
