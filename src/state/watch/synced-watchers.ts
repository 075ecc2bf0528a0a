// Delivers changes to synced watchers. As in etcd, a synced watcher receives changes as they are
// applied, while an unsynced watcher has to catch up by reading history. Sending one change to
// 100,000 watchers takes about 500 ms, so delivery is incremental. Changes applied in the meantime
// are queued, so that the watchers can stay synced. The fan-out (fan-out.ts) indexes the watchers
// by key, matches events to them and sends the responses.
//
//   changes ─ usually ───────────────► fan-out ──► responses, a few thousand per step
//      └───── during a delivery ─► queue ──┘ ▲
//                                            └─ watchers created during the delivery join here
//
// Invariant: all synced watchers share one position. They have been sent everything up to
// `sentRevision`, except for the events pending in the fan-out. A watcher that is created during a
// delivery is treated as a "future" watcher: it waits until its start revision is the next revision
// to be delivered.
//
// If the queue overflows, or a transaction has too many changes for `TxnChanges` to list, events
// are dropped. All synced watchers then receive the events before the first dropped revision and
// become unsynced.

import { assert } from "../../base/assert.ts";
import { Heap } from "../../base/heap.ts";
import type { TxnChanges } from "../mvcc/changes.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import type { EventSender } from "./event-sender.ts";
import { type DeliveryGate, FanOut } from "./fan-out.ts";
import type { KeyEvent } from "./listeners.ts";
import type { Watcher, WatchLimits } from "./watcher.ts";

interface SyncedHooks {
  /** Reports whether the watcher's stream can accept another response. */
  canSend(watcher: Watcher): boolean;
  /** The watcher has become unsynced and must read history starting at `nextRevision`. */
  fellBehind(watcher: Watcher, nextRevision: number): void;
  /** Returns the watchers of all streams. */
  allWatchers(): Iterator<Watcher>;
}

export class SyncedWatchers implements DeliveryGate {
  /** True while a delivery needs further calls of `step`. */
  isDelivering = false;
  readonly #mvcc: Mvcc;
  readonly #sender: EventSender;
  readonly #limits: WatchLimits;
  readonly #hooks: SyncedHooks;
  readonly #fanOut: FanOut;
  readonly #future = new FutureWatchers();
  /** During a delivery: all events up to this revision have been passed to the fan-out. */
  #offeredRevision = 0;
  #queue: KeyEvent[] = [];
  #queueAt = 0;
  #queuedBytes = 0;
  /** The first revision whose events were dropped, or 0 if none were. */
  #firstDroppedRevision = 0;
  /** The watchers still to be marked unsynced after events were dropped. */
  #watchersToUnsync: Iterator<Watcher> | undefined;

  constructor(deps: {
    mvcc: Mvcc;
    sender: EventSender;
    limits: WatchLimits;
    hooks: SyncedHooks;
  }) {
    this.#mvcc = deps.mvcc;
    this.#sender = deps.sender;
    this.#limits = deps.limits;
    this.#hooks = deps.hooks;
    this.#fanOut = new FanOut(deps.mvcc, deps.limits, "changes");
    // The fan-out and the queue have views of the records of unsent events.
    deps.mvcc.records.lendRecords?.(() => this.oldestUnsentRevision);
  }

  /** The number of events that are being delivered or are waiting for the next flush. */
  get pendingEventCount(): number {
    return this.#fanOut.count;
  }

  /** The size of the records of the events that wait for the delivery in progress. */
  get queuedBytes(): number {
    return this.#queuedBytes;
  }

  /** True if the last step stopped at a page that is not in memory. */
  get needsDisk(): boolean {
    return this.#fanOut.needsDisk;
  }

  /**
   * True if events are pending, but the caller may postpone `flush` to batch more events with them.
   */
  get canDeferFlush(): boolean {
    const { isEmpty, isFull } = this.#fanOut;
    return !isEmpty && !isFull && this.#firstDroppedRevision === 0 && !this.isDelivering;
  }

  /**
   * Synced watchers without pending events have received everything up to this revision. It is the
   * current revision, except during a delivery.
   */
  get sentRevision(): number {
    return this.isDelivering ? this.#offeredRevision : this.#mvcc.currentRevision;
  }

  /** The oldest revision that some watcher has not received, or Infinity. */
  get oldestUnsentRevision(): number {
    const next = this.isDelivering ? this.#offeredRevision + 1 : Number.POSITIVE_INFINITY;
    return Math.min(this.#fanOut.firstRevision, next);
  }

  /** Reports whether the watcher has received everything up to `sentRevision`. */
  isCaughtUp(watcher: Watcher): boolean {
    return watcher.state === "synced" && watcher.group!.pendingCount === 0;
  }

  /** Adds a watcher whose `nextRevision` is greater than the current revision. */
  add(watcher: Watcher, nextRevision: number): void {
    if (!this.isDelivering && nextRevision === this.#mvcc.currentRevision + 1) this.#join(watcher);
    else this.#future.add(watcher, nextRevision);
  }

  /** Removes a synced or future watcher. */
  remove(watcher: Watcher): void {
    const { state } = watcher;
    watcher.state = "inactive";
    if (state === "future") this.#future.noteCanceled();
    else this.#fanOut.index.remove(watcher);
  }

  /** Receives the changes of a transaction, before its revision becomes current. */
  onChanges(changes: TxnChanges): void {
    if (this.#firstDroppedRevision > 0) return;
    if (this.#fanOut.index.count === 0 && !this.isDelivering) return;
    const { revision, count, slots, buffers, starts, ends, tombstones } = changes;
    if (changes.isTooLarge || this.#isQueueFull) {
      this.#firstDroppedRevision = revision;
      return;
    }
    const { index } = this.#mvcc;
    for (let i = 0; i < count; i++) {
      const key = index.keyOf(slots[i]!);
      const bytes = buffers[i]!;
      const start = starts[i]!;
      const end = ends[i]!;
      const tombstone = tombstones[i]!;
      if (this.isDelivering) {
        this.#queue.push({ key, revision, tombstone, bytes, start, end });
        this.#queuedBytes += end - start;
      } else {
        this.#fanOut.offer(revision, key, tombstone, bytes, start, end, /* previousCache */ null);
      }
    }
  }

  /**
   * Called after a snapshot has replaced the store, which was at `oldRevision`. The changes after
   * that revision are treated as dropped events, so all synced watchers become unsynced.
   */
  onStoreReplaced(oldRevision: number): void {
    if (!this.isDelivering) {
      this.isDelivering = true;
      this.#offeredRevision = oldRevision;
    }
    if (this.#firstDroppedRevision === 0) this.#firstDroppedRevision = oldRevision + 1;
    this.step();
  }

  /** Starts delivering the pending events. If `isDelivering` is true afterward, call `step`. */
  flush(): void {
    if (this.isDelivering) return;
    this.isDelivering = true;
    this.#offeredRevision = this.#lastRevision;
    this.step();
  }

  /** Continues a delivery. */
  step(): void {
    let remaining = this.#limits.stepBudget;
    while (remaining > 0) {
      remaining = this.#fanOut.deliver(this.#sender, this, /* throughRevision */ 0, remaining);
      if (!this.#fanOut.isEmpty) return;
      if (this.#firstDroppedRevision === this.#offeredRevision + 1) {
        remaining = this.#unsyncAll(remaining);
        if (this.#watchersToUnsync !== undefined) return;
      }
      remaining = this.#activateDueWatchers(remaining);
      // More future watchers are due. They must join before any further events are offered.
      if (this.#future.firstRevision <= this.#offeredRevision + 1) continue;
      if (this.#offeredRevision === this.#mvcc.currentRevision) {
        this.isDelivering = false;
        return;
      }
      remaining -= this.#offerQueued();
    }
  }

  /**
   * Implements `DeliveryGate`. Returns true if a response may be sent to the watcher. If the
   * watcher's stream is blocked, marks the watcher unsynced and returns false.
   */
  admit(watcher: Watcher, revision: number): boolean {
    if (this.#hooks.canSend(watcher)) return true;
    this.postpone(watcher, revision);
    return false;
  }

  /** Implements `DeliveryGate`. */
  postpone(watcher: Watcher, revision: number): void {
    this.#fanOut.index.remove(watcher);
    this.#hooks.fellBehind(watcher, revision);
  }

  #join(watcher: Watcher): void {
    assert(this.#fanOut.isEmpty, "watcher joined while older events were pending: ID", watcher.id);
    watcher.state = "synced";
    this.#fanOut.index.add(watcher, /* startRevision */ 0);
  }

  get #isQueueFull(): boolean {
    const { maxQueuedEvents, maxQueuedBytes } = this.#limits;
    return (
      this.#queue.length - this.#queueAt >= maxQueuedEvents || this.#queuedBytes >= maxQueuedBytes
    );
  }

  /** The last revision whose events are in the fan-out or the queue. */
  get #lastRevision(): number {
    return this.#firstDroppedRevision > 0
      ? this.#firstDroppedRevision - 1
      : this.#mvcc.currentRevision;
  }

  /**
   * Turns the future watchers whose start revision is delivered next into synced watchers. Those
   * whose start revision has already passed become unsynced. Returns what is left of `budget`, the
   * amount of work allowed in this step.
   */
  #activateDueWatchers(budget: number): number {
    let remaining = budget;
    const next = this.#offeredRevision + 1;
    while (remaining > 0) {
      const watcher = this.#future.takeDue(next);
      if (watcher === undefined) break;
      remaining--;
      if (watcher.nextRevision === next) this.#join(watcher);
      else this.#hooks.fellBehind(watcher, watcher.nextRevision);
    }
    return remaining;
  }

  /** Marks all synced watchers unsynced after events were dropped. Returns the remaining budget. */
  #unsyncAll(budget: number): number {
    this.#watchersToUnsync ??= this.#hooks.allWatchers();
    for (let remaining = budget; remaining > 0; remaining--) {
      const { done, value: watcher } = this.#watchersToUnsync.next();
      if (done === true) {
        assert(this.#fanOut.index.count === 0, "watchers are still synced after dropped events");
        this.#watchersToUnsync = undefined;
        this.#firstDroppedRevision = 0;
        this.#offeredRevision = this.#mvcc.currentRevision;
        return remaining;
      }
      if (watcher.state === "synced") this.postpone(watcher, this.#firstDroppedRevision);
    }
    return 0;
  }

  /**
   * Moves whole revisions from the queue to the fan-out, until the fan-out is full or the start
   * revision of a future watcher is reached. Returns the number of events moved.
   */
  #offerQueued(): number {
    const firstAt = this.#queueAt;
    const stopRevision = this.#future.firstRevision;
    let lastOffered = 0;
    for (;;) {
      const event = this.#queue[this.#queueAt];
      if (event === undefined) {
        this.#offeredRevision = this.#lastRevision;
        break;
      }
      const { revision, key, tombstone, bytes, start, end } = event;
      if (revision !== lastOffered && (revision >= stopRevision || this.#fanOut.isFull)) {
        this.#offeredRevision = revision - 1;
        break;
      }
      lastOffered = revision;
      this.#fanOut.offer(revision, key, tombstone, bytes, start, end, /* previousCache */ null);
      this.#queuedBytes -= end - start;
      this.#queueAt++;
    }
    const count = this.#queueAt - firstAt;
    // Compact the array once more than half of it has been consumed.
    if (this.#queueAt > this.#queue.length / 2) {
      this.#queue = this.#queue.slice(this.#queueAt);
      this.#queueAt = 0;
    }
    return count;
  }
}

// A min-heap of the watchers whose start revision is in the future.

/**
 * Canceled watchers are deleted lazily. The heap is purged only once their number exceeds this
 * limit.
 */
const MAX_CANCELED_IN_HEAP = 1000;

class FutureWatchers {
  readonly #heap = new Heap<Watcher>((a, b) => a.nextRevision < b.nextRevision);
  #canceledCount = 0;

  /** The lowest revision that a watcher waits for; Infinity if there is none. */
  get firstRevision(): number {
    return this.#heap.peek()?.nextRevision ?? Number.POSITIVE_INFINITY;
  }

  add(watcher: Watcher, nextRevision: number): void {
    watcher.state = "future";
    watcher.nextRevision = nextRevision;
    this.#heap.push(watcher);
  }

  /** Removes and returns a watcher whose start is at or before `revision`, if there is any. */
  takeDue(revision: number): Watcher | undefined {
    for (;;) {
      const watcher = this.#heap.peek();
      if (watcher === undefined) return undefined;
      const isWaiting = watcher.state === "future";
      if (isWaiting && watcher.nextRevision > revision) return undefined;
      this.#heap.pop();
      if (isWaiting) return watcher;
      this.#canceledCount--;
    }
  }

  /**
   * Called for each canceled watcher. The watcher stays in the heap until `takeDue` reaches it or
   * the heap is purged.
   */
  noteCanceled(): void {
    const isMany = ++this.#canceledCount > MAX_CANCELED_IN_HEAP;
    if (!isMany || this.#canceledCount < this.#heap.size / 2) return;
    this.#heap.retain((watcher) => watcher.state === "future");
    this.#canceledCount = 0;
  }
}
