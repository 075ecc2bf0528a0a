// Lets the periodic requests to a peer share one connection. HTTP/1.1 carries one request at a
// time, so two requests that overlap would open a second connection, which then expires unused.
// Timers with the same period overlap every time. Periodic requests therefore run one after the
// other, which usually delays them less than a TLS handshake would. No other request ever waits.

import { KeyedMap } from "../../base/keyed-map.ts";

/**
 * A request leaves the queue after this time, so that one that hangs does not hold up the next. It
 * covers a round trip between continents.
 */
const MAX_QUEUED_MS = 300;

export class PeriodicQueue {
  /**
   * By URL, the functions that start the queued requests, oldest first. The first has started. Each
   * periodic task has at most one request in a queue.
   */
  readonly #queues = new KeyedMap<string, Set<() => void>>();

  /**
   * Calls `start` once, when the earlier requests to `url` have left the queue. Returns a
   * function to call when the request ends or is canceled, after which `start` is not called.
   */
  add(url: string, start: () => void): () => void {
    const queue = this.#queues.get(url) ?? new Set();
    this.#queues.set(url, queue);
    let isWaiting = true;
    const startOnce = (): void => {
      if (!isWaiting) return;
      isWaiting = false;
      start();
    };
    const leave = (): void => {
      if (!queue.delete(startOnce)) return;
      const [next] = queue;
      // The caller gets its response first, because it may be measuring the round trip.
      if (next !== undefined) setImmediate(next);
      else this.#queues.delete(url);
    };
    const timer = setTimeout(() => {
      startOnce();
      leave();
    }, MAX_QUEUED_MS);
    queue.add(startOnce);
    if (queue.size === 1) startOnce();
    return () => {
      isWaiting = false;
      clearTimeout(timer);
      leave();
    };
  }
}
