// Waiting items by owner. Owners take turns, so an owner with a thousand items does not delay
// another one with a single item. The newest item of an owner comes first: when there are more than
// can be served, the clients behind the old ones have given up or soon will. When there is no room,
// the owner with the most items loses its oldest one.

export class FairQueue<Item> {
  readonly #queues = new Map<string, Set<Item>>();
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

  /** Removes and returns the newest item of the owner whose turn it is. */
  next(): Item | undefined {
    return this.#next((queue) => {
      let newest: Item | undefined;
      for (const item of queue) newest = item;
      return newest!;
    });
  }

  /** Removes and returns the oldest item of that owner, for work that nobody gives up. */
  nextOldest(): Item | undefined {
    return this.#next((queue) => queue.values().next().value!);
  }

  #next(choose: (queue: ReadonlySet<Item>) => Item): Item | undefined {
    const [first] = this.#queues;
    if (first === undefined) return undefined;
    const [owner, queue] = first;
    // Move the owner to the end, so that the others have their turn first.
    this.#queues.delete(owner);
    this.#queues.set(owner, queue);
    const item = choose(queue);
    this.delete(owner, item);
    return item;
  }

  /** Removes and returns the oldest item of the owner with the most items. */
  evict(): Item | undefined {
    const [owner, queue] = this.#longest();
    const [oldest] = queue;
    if (oldest !== undefined) this.delete(owner, oldest);
    return oldest;
  }

  /**
   * Removes and returns the newest item of the owner with the most items. If `owner` has as many,
   * it is the one.
   */
  evictNewest(owner: string): Item | undefined {
    const [longest, queue] = this.#longest();
    const own = this.#queues.get(owner);
    const isOwn = own !== undefined && own.size === queue.size;
    let newest: Item | undefined;
    for (const item of isOwn ? own : queue) newest = item;
    if (newest !== undefined) this.delete(isOwn ? owner : longest, newest);
    return newest;
  }

  #longest(): readonly [string, ReadonlySet<Item>] {
    let longest: readonly [string, ReadonlySet<Item>] = ["", new Set()];
    for (const entry of this.#queues) if (entry[1].size > longest[1].size) longest = entry;
    return longest;
  }
}
