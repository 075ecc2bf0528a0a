// In-process subscriptions to key changes, used by the Lock and Election services. Thousands of
// clients may observe one election, so listeners are called incrementally. If the queue overflows,
// its events are dropped and all listeners are told to re-read their keys.

import { IntervalTree } from "../../base/interval-tree.ts";

export interface KeyEvent {
  readonly key: string;
  readonly revision: number;
  readonly tombstone: boolean;
  /** The record: a KeyValue, with only the key for a tombstone. */
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

/** A null event means that events may have been missed, so the listener must re-read its keys. */
export type Listener = (event: KeyEvent | null) => void;

/** Listeners called per step. Each may search a lock's queue, which takes under a millisecond. */
const CALLS_PER_STEP = 16;
/** The maximum length of the notification queue. */
const EVENTS_MAX = 10_000;

/** A queued event and the listeners to call for it. */
interface Notice {
  readonly set: ReadonlySet<Listener>;
  readonly event: KeyEvent | null;
  /**
   * A snapshot of `set`, taken at the first call, because callbacks may add and remove listeners.
   */
  listeners: readonly Listener[] | undefined;
  next: number;
}

export class Listeners {
  readonly #exact = new Map<string, Set<Listener>>();
  readonly #ranges = new IntervalTree<Set<Listener>>();
  readonly #found: Set<Listener>[] = [];
  #notices: Notice[] = [];
  #first = 0;
  #isCalling = false;

  get isEmpty(): boolean {
    return this.#exact.size === 0 && this.#ranges.size === 0;
  }

  /**
   * Subscribes to [from, to), or to one key if `to` equals `from`. Returns an unsubscribe function.
   */
  add(from: string, to: string | undefined, listener: Listener): () => void {
    let set = from === to ? this.#exact.get(from) : this.#ranges.get(from, to);
    if (set === undefined) {
      set = new Set();
      if (from === to) this.#exact.set(from, set);
      else this.#ranges.set(from, to, set);
    }
    const own = set;
    own.add(listener);
    return () => {
      if (!own.delete(listener) || own.size > 0) return;
      if (from === to) this.#exact.delete(from);
      else this.#ranges.delete(from, to);
    };
  }

  /** True if there are queued notifications. */
  get isBehind(): boolean {
    return this.#first < this.#notices.length;
  }

  /** Queues the event for its listeners, which `step` calls. */
  offer(event: KeyEvent): void {
    const found = this.#found;
    found.length = 0;
    const exact = this.#exact.get(event.key);
    if (exact !== undefined) found.push(exact);
    this.#ranges.find(event.key, found);
    if (found.length === 0) return;
    if (this.#notices.length - this.#first >= EVENTS_MAX) this.offerAll();
    else for (const set of found) this.#notices.push(newNotice(set, event));
  }

  /** Replaces the queue with a null event for every listener. */
  offerAll(): void {
    const sets = [...this.#exact.values(), ...this.#ranges.values()];
    this.#notices = sets.map((set) => newNotice(set, null));
    this.#first = 0;
  }

  /** Calls some of the notified listeners. They may subscribe and unsubscribe during the call. */
  step(): void {
    if (this.#isCalling) return;
    this.#isCalling = true;
    try {
      for (let left = CALLS_PER_STEP; left > 0 && this.isBehind; left--) this.#callNext();
    } finally {
      this.#isCalling = false;
    }
  }

  #callNext(): void {
    const notice = this.#notices[this.#first]!;
    notice.listeners ??= [...notice.set];
    const listener = notice.listeners[notice.next++];
    if (notice.next >= notice.listeners.length && ++this.#first === this.#notices.length) {
      this.#notices = [];
      this.#first = 0;
    }
    if (listener !== undefined && notice.set.has(listener)) listener(notice.event);
  }
}

function newNotice(set: ReadonlySet<Listener>, event: KeyEvent | null): Notice {
  return { set, event, listeners: undefined, next: 0 };
}
