// In-process subscriptions to key changes, used by the Lock and Election services. Thousands of
// clients may observe one election, so events are queued, and each `step` calls only a few
// listeners. If the queue overflows, its events are dropped and all listeners are told to re-read
// their keys.

import { copyOf } from "../../base/copy-bytes.ts";
import { IntervalTree } from "../../base/interval-tree.ts";
import { KeyedMap } from "../../base/keyed-map.ts";

export interface KeyEvent {
  readonly key: string;
  readonly revision: number;
  readonly tombstone: boolean;
  /** `bytes[start, end)` is the encoded KeyValue. For a tombstone, it contains only the key. */
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

/** A null event means that events may have been missed, so the listener must re-read its keys. */
export type KeyListener = (event: KeyEvent | null) => void;

/**
 * Listeners called per step. A lock's listener might scan the lock's queue of waiters. One scan
 * takes under a millisecond.
 */
const CALLS_PER_STEP = 16;
/** The maximum length of the notification queue. */
const MAX_QUEUED_EVENTS = 10_000;

/** A queued event and the listeners to call for it. */
interface Notification {
  /** The current subscribers of the key or range. */
  readonly subscribers: ReadonlySet<KeyListener>;
  readonly event: KeyEvent | null;
  /**
   * A copy of `subscribers`, taken before the first listener is called, because listeners may
   * subscribe and unsubscribe during the calls.
   */
  listeners: readonly KeyListener[] | undefined;
  /** The index in `listeners` of the next one to call. */
  next: number;
}

export class KeyListeners {
  readonly #exact = new KeyedMap<string, Set<KeyListener>>();
  readonly #ranges = new IntervalTree<Set<KeyListener>>();
  /** A scratch array that `enqueue` reuses. */
  readonly #found: Set<KeyListener>[] = [];
  #queue: Notification[] = [];
  #queueHead = 0;
  #isCalling = false;

  get isEmpty(): boolean {
    return this.#exact.size === 0 && this.#ranges.size === 0;
  }

  /**
   * Subscribes to [from, to), or to one key if `to` equals `from`. If `to` is undefined, the range
   * has no upper bound. Returns an unsubscribe function.
   */
  add(from: string, to: string | undefined, listener: KeyListener): () => void {
    let set = from === to ? this.#exact.get(from) : this.#ranges.get(from, to);
    if (set === undefined) {
      set = new Set();
      if (from === to) this.#exact.set(from, set);
      else this.#ranges.set(from, to, set);
    }
    const listeners = set;
    listeners.add(listener);
    return () => {
      if (!listeners.delete(listener) || listeners.size > 0) return;
      if (from === to) this.#exact.delete(from);
      else this.#ranges.delete(from, to);
    };
  }

  /** True if there are queued notifications. */
  get hasPending(): boolean {
    return this.#queueHead < this.#queue.length;
  }

  /** Queues a copy of the event for its listeners, which `step` calls. */
  enqueue(event: KeyEvent): void {
    const found = this.#found;
    found.length = 0;
    const exact = this.#exact.get(event.key);
    if (exact !== undefined) found.push(exact);
    this.#ranges.find(event.key, found);
    if (found.length === 0) return;
    if (this.#queue.length - this.#queueHead >= MAX_QUEUED_EVENTS) {
      this.invalidateAll();
      return;
    }
    const bytes = copyOf(event.bytes, event.start, event.end);
    const copy = { ...event, bytes, start: 0, end: bytes.length };
    for (const set of found) this.#queue.push(newNotification(set, copy));
  }

  /** Replaces the queue with a null event for every listener. */
  invalidateAll(): void {
    const sets = [...this.#exact.values(), ...this.#ranges.values()];
    this.#queue = sets.map((set) => newNotification(set, null));
    this.#queueHead = 0;
  }

  /**
   * Calls up to `maxCalls` notified listeners. They may subscribe and unsubscribe during the call.
   */
  step(maxCalls: number = CALLS_PER_STEP): void {
    if (this.#isCalling) return;
    this.#isCalling = true;
    try {
      const count = Math.min(maxCalls, CALLS_PER_STEP);
      for (let done = 0; done < count && this.hasPending; done++) this.#callNext();
    } finally {
      this.#isCalling = false;
    }
  }

  #callNext(): void {
    const notification = this.#queue[this.#queueHead]!;
    notification.listeners ??= [...notification.subscribers];
    const listener = notification.listeners[notification.next++];
    if (
      notification.next >= notification.listeners.length &&
      ++this.#queueHead === this.#queue.length
    ) {
      this.#queue = [];
      this.#queueHead = 0;
    }
    if (listener !== undefined && notification.subscribers.has(listener))
      listener(notification.event);
  }
}

function newNotification(set: ReadonlySet<KeyListener>, event: KeyEvent | null): Notification {
  return { subscribers: set, event, listeners: undefined, next: 0 };
}
