// Serves watchers. The store itself is the log of events: its records are immutable, and a watcher
// is a position in them. A synced watcher gets each change when it is applied. A lagging one, which
// asked for the past or whose client does not read, reads the store's history.
//
//               create(now)                         end of a batch: flush()
//   client ──────────────────► synced ◄── onChanges ── state.apply
//     │  create(past)            │  ▲
//     ├──────────► lagging ◄─────┘  │   its stream is over its budget
//     │              └── step() ────┘   slices of history, in rounds
//     └──────────► future ───────► synced            when its revision is next
//       create(later)
//
// All synced watchers are at the same place; see synced-watchers.ts. The queues of streams are
// bounded and a change for very many watchers is sent in steps, so watchers never delay apply.

import { assert } from "../../base/assert.ts";
import type { HeaderTemplate } from "../../wire/kv-responses.ts";
import type { Changes } from "../mvcc/changes.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { CatchUp } from "./catch-up.ts";
import { EventSender } from "./event-sender.ts";
import { type Listener, Listeners } from "./listeners.ts";
import { SyncedWatchers } from "./synced-watchers.ts";
import {
  defaultWatchLimits,
  drainedBytes,
  streamBudgetBytes,
  Watcher,
  type WatcherOptions,
  type WatchLimits,
  type WatchSink,
  WatchStream,
} from "./watcher.ts";

interface WatchableStoreParts {
  readonly mvcc: Mvcc;
  readonly header: HeaderTemplate;
  readonly term: () => number;
  /** Larger responses are split for watchers that allow it. */
  readonly fragmentBytes: number;
  /** Called when there is work for `continueDelivery` or `step`. */
  readonly onWork: () => void;
}

export class WatchableStore {
  readonly streams: Set<WatchStream> = new Set();
  /** Streams that are closed but still have watchers. */
  readonly #closed = new Set<WatchStream>();
  readonly limits: WatchLimits;
  /**
   * Called with the next revision of a watcher that was cancelled while it was lagging: its client
   * will probably reconnect and continue from there.
   */
  onLeftBehind: (nextRevision: number) => void = () => {};
  readonly #parts: WatchableStoreParts;
  readonly #mvcc: Mvcc;
  readonly #sender: EventSender;
  readonly #synced: SyncedWatchers;
  readonly #catchUp: CatchUp;
  readonly #listeners = new Listeners();
  /** True when `callListeners` must call the rest of the listeners. */
  areListenersBehind = false;
  #watcherCount = 0;

  constructor(parts: WatchableStoreParts) {
    this.#parts = parts;
    this.#mvcc = parts.mvcc;
    this.limits = defaultWatchLimits(parts.fragmentBytes);
    this.#sender = new EventSender({ ...parts, limits: this.limits });
    this.#synced = new SyncedWatchers({
      mvcc: parts.mvcc,
      sender: this.#sender,
      limits: this.limits,
      hooks: {
        canTake: (watcher) => this.#canTake(watcher.stream),
        fellBehind: (watcher, nextRevision) => this.#beginLag(watcher, nextRevision),
        all: () => allWatchers(this.streams, this.#closed),
      },
    });
    this.#catchUp = new CatchUp({
      mvcc: parts.mvcc,
      sender: this.#sender,
      limits: this.limits,
      hooks: {
        canTake: (watcher) => watcher.state === "lagging" && this.#canTake(watcher.stream),
        caughtUp: (watcher) => {
          this.#endLag(watcher);
          this.#synced.add(watcher, this.revision + 1);
        },
        compacted: (watcher) => this.#cancelCompacted(watcher),
        failed: (watchers, error) => {
          const lagging = watchers.filter(({ state }) => state === "lagging");
          for (const stream of new Set(lagging.map((one) => one.stream))) stream.onFault(error);
        },
      },
    });
  }

  get revision(): number {
    return this.#mvcc.currentRevision;
  }

  get watcherCount(): number {
    return this.#watcherCount;
  }

  get eventsSent(): number {
    return this.#sender.eventsSent;
  }

  get responsesSent(): number {
    return this.#sender.responsesSent;
  }

  /** True when events have to be delivered by `continueDelivery`. */
  get isDelivering(): boolean {
    return this.#synced.isDelivering;
  }

  /**
   * Watchers that are in step have been sent everything up to this revision. It is the current one,
   * except during a delivery.
   */
  get sentRevision(): number {
    return this.#synced.sentRevision;
  }

  /** True when watchers can catch up, or have to be removed. */
  get hasWork(): boolean {
    return this.#catchUp.hasWork || this.#closed.size > 0;
  }

  /** `onCompacted` is called when a watcher was removed because its next revision was compacted. */
  openStream(sink: WatchSink, onCompacted: WatchStream["onCompacted"]): WatchStream {
    const stream = new WatchStream(sink, onCompacted);
    this.streams.add(stream);
    return stream;
  }

  /** Ends a stream whose client has gone: its watchers receive no more. `step` removes them. */
  closeStream(stream: WatchStream): void {
    if (stream.isClosed) return;
    stream.isClosed = true;
    this.streams.delete(stream);
    this.#catchUp.ready.delete(stream);
    if (stream.watchers.size === 0) return;
    this.#closed.add(stream);
    this.#parts.onWork();
  }

  /** Removes watchers of closed streams, as many as one step allows. */
  #leaveClosed(): void {
    let left = this.limits.stepCost;
    for (const stream of this.#closed) {
      for (const watcher of stream.watchers.values()) {
        if (left-- <= 0) return;
        stream.watchers.delete(watcher.id);
        this.#leave(watcher);
      }
      this.#closed.delete(stream);
    }
  }

  /** Creates a watcher. The id in the options, if it is not 0, must be unused. */
  create(stream: WatchStream, options: WatcherOptions): Watcher {
    // Deliver pending events first: they are older than what the new watcher may see.
    this.flush();
    const { startRevision } = options;
    const id = options.id === 0 ? stream.takeId() : options.id;
    assert(!stream.watchers.has(id), "watcher id is in use", id);
    const watcher = new Watcher(stream, id, options);
    stream.watchers.set(id, watcher);
    this.#watcherCount++;
    const nextRevision = startRevision === 0 ? this.revision + 1 : startRevision;
    if (nextRevision > this.revision) this.#synced.add(watcher, nextRevision);
    else this.#beginLag(watcher, nextRevision);
    return watcher;
  }

  /**
   * Removes a watcher, which receives nothing more. Returns false when there is no such watcher.
   */
  cancel(stream: WatchStream, id: number): boolean {
    this.flush();
    const watcher = stream.watchers.get(id);
    if (watcher === undefined) return false;
    stream.watchers.delete(id);
    this.#leave(watcher);
    return true;
  }

  /**
   * Reports whether the watcher has received everything up to `sentRevision` and its stream accepts
   * more. Never true before its start revision: a client that continued after the reported revision
   * would see events that it did not ask for.
   */
  isInStep(watcher: Watcher): boolean {
    if (!this.#synced.isServed(watcher) || this.sentRevision < watcher.startRevision) return false;
    return this.#canTake(watcher.stream);
  }

  /** Reports the same for all watchers of a stream, which must have at least one. */
  isStreamInStep(stream: WatchStream): boolean {
    if (stream.watchers.size === 0) return false;
    for (const watcher of stream.watchers.values()) if (!this.isInStep(watcher)) return false;
    return true;
  }

  /** Calls the listener for each event in [from, to) that is flushed from now on. */
  listen(from: string, to: string | undefined, listener: Listener): () => void {
    this.flush();
    return this.#listeners.add(from, to, listener);
  }

  /** Receives the changes of a transaction from the store, before its revision is current. */
  onChanges(changes: Changes): void {
    this.#synced.offer(changes);
    if (this.#listeners.isEmpty) return;
    if (changes.isTooLarge) {
      this.#listeners.offerAll();
      return;
    }
    const { index } = this.#mvcc;
    const { revision, count, slots, buffers, starts, ends, tombstones } = changes;
    for (let i = 0; i < count; i++) {
      this.#listeners.offer({
        key: index.keyOf(slots[i]!),
        revision,
        tombstone: tombstones[i]!,
        bytes: buffers[i]!,
        start: starts[i]!,
        end: ends[i]!,
      });
    }
  }

  /** The number of events that are being delivered or will be by the next flush. */
  get gatheredCount(): number {
    return this.#synced.gatheredCount;
  }

  /** True when events are pending and more may be added before they must be delivered. */
  get canHold(): boolean {
    return this.#synced.canHold;
  }

  /** Keeps the pending events of watchers for a later `flush`; only listeners receive theirs. */
  hold(): void {
    this.#serveListeners();
  }

  /**
   * Delivers the pending events. Called after each batch of entries. Events for very many watchers
   * are delivered in steps: `isDelivering` is then true until `continueDelivery` has sent the rest.
   */
  flush(): void {
    if (!this.isDelivering) {
      this.#synced.flush();
      if (this.isDelivering) this.#parts.onWork();
    }
    this.#serveListeners();
  }

  /** Sends the next responses of a delivery, a few milliseconds' worth. */
  continueDelivery(): void {
    this.#synced.step();
  }

  /** Calls the next listeners that wait for events. Returns true when none is left. */
  callListeners(): boolean {
    this.#listeners.step();
    this.areListenersBehind = this.#listeners.isBehind;
    return !this.areListenersBehind;
  }

  #serveListeners(): void {
    if (this.areListenersBehind || !this.#listeners.isBehind) return;
    if (!this.callListeners()) this.#parts.onWork();
  }

  /**
   * Handles the replacement of the store by a newer one. Watchers that were synced at revision
   * `before` read what they have missed from history.
   */
  replaced(before: number): void {
    if (this.revision > before) this.#synced.replaced(before);
    if (this.isDelivering) this.#parts.onWork();
    this.#listeners.offerAll();
    this.flush();
  }

  /** Removes watchers of closed streams, or sends a slice of history to lagging watchers. */
  step(): void {
    if (this.#closed.size > 0) {
      this.#leaveClosed();
      return;
    }
    this.flush();
    this.#catchUp.step();
  }

  /**
   * Returns how far lagging watchers are behind: their number, the sum of their revisions, and the
   * maximum.
   */
  lag(): { watchers: number; revisions: number; revisionsMax: number; queuedBytes: number } {
    const lag = { watchers: 0, revisions: 0, revisionsMax: 0, queuedBytes: 0 };
    for (const stream of this.streams) {
      lag.queuedBytes += stream.sink.queuedBytes;
      if (stream.laggingCount === 0) continue;
      lag.watchers += stream.laggingCount;
      for (const watcher of stream.watchers.values()) {
        if (watcher.state !== "lagging") continue;
        const behind = this.revision + 1 - watcher.nextRevision;
        lag.revisions += behind;
        lag.revisionsMax = Math.max(lag.revisionsMax, behind);
      }
    }
    return lag;
  }

  /** Returns the oldest revision that a watcher has not received; Infinity if all have all. */
  oldestNeeded(): number {
    let oldest = this.#synced.oldestNeeded;
    for (const stream of this.streams) {
      if (stream.laggingCount === 0) continue;
      for (const { state, nextRevision } of stream.watchers.values()) {
        if (state === "lagging") oldest = Math.min(oldest, nextRevision);
      }
    }
    return oldest;
  }

  #leave(watcher: Watcher): void {
    this.#watcherCount--;
    if (watcher.state !== "lagging") {
      this.#synced.remove(watcher);
      return;
    }
    this.onLeftBehind(watcher.nextRevision);
    this.#endLag(watcher);
  }

  #beginLag(watcher: Watcher, nextRevision: number): void {
    const { stream } = watcher;
    assert(
      nextRevision <= this.revision,
      "watcher lags behind nothing: next revision",
      nextRevision,
    );
    watcher.state = "lagging";
    watcher.nextRevision = nextRevision;
    stream.laggingCount++;
    if (this.#canTake(stream)) this.#makeReady(stream);
  }

  #endLag(watcher: Watcher): void {
    const { stream } = watcher;
    assert(watcher.state === "lagging", "watcher caught up without lagging: state", watcher.state);
    watcher.state = "gone";
    if (--stream.laggingCount === 0) this.#catchUp.ready.delete(stream);
  }

  #cancelCompacted(watcher: Watcher): void {
    const { stream, id } = watcher;
    stream.watchers.delete(id);
    this.#leave(watcher);
    stream.onCompacted(id, this.#mvcc.compactRevision);
  }

  #makeReady(stream: WatchStream): void {
    this.#catchUp.ready.add(stream);
    this.#parts.onWork();
  }

  /**
   * Returns false when the stream is over its budget. Its watchers continue when the client has
   * read most of the queue.
   */
  #canTake(stream: WatchStream): boolean {
    if (stream.isClosed || stream.isBlocked) return false;
    const budgetBytes = streamBudgetBytes(this.limits, this.streams.size);
    if (stream.sink.queuedBytes <= budgetBytes) return true;
    stream.isBlocked = true;
    this.#catchUp.ready.delete(stream);
    stream.sink.whenDrained(drainedBytes(budgetBytes), () => {
      stream.isBlocked = false;
      if (!stream.isClosed && stream.laggingCount > 0) this.#makeReady(stream);
    });
    return false;
  }
}

function* allWatchers(...sets: ReadonlySet<WatchStream>[]): Iterator<Watcher> {
  for (const streams of sets) for (const stream of streams) yield* stream.watchers.values();
}
