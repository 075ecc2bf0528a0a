// The watch subsystem's entry point, equivalent to etcd's watchableStore.
//
// The MVCC store doubles as the event log, and a watcher is just a position in it, so no events are
// buffered for slow watchers. An active watcher is in one of three states:
//
//   synced     receives each change after it is applied (synced-watchers.ts)
//   unsynced   reads history from the store until it catches up (catch-up.ts)
//   future     waits until its start revision is next, and then becomes synced
//
// A watcher starts out unsynced if it asks for a past revision. A synced watcher becomes unsynced
// when its stream exceeds its byte budget because the client is not reading.
//
// Each watcher receives every matching event exactly once and in revision order, or is canceled
// because a compaction may have removed one or its prev_kv. The output queue of each stream is
// bounded, and events for many watchers are delivered in several steps, so watchers never block the
// applying of Raft entries.

import { assert } from "../../base/assert.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { HeaderTemplate } from "../../wire/kv-responses.ts";
import type { TxnChanges } from "../mvcc/changes.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { CatchUp } from "./catch-up.ts";
import { EventSender } from "./event-sender.ts";
import { type KeyListener, KeyListeners } from "./listeners.ts";
import { SyncedWatchers } from "./synced-watchers.ts";
import {
  defaultWatchLimits,
  resumeThresholdBytes,
  streamBudgetBytes,
  Watcher,
  type WatcherOptions,
  type WatchLimits,
  type WatchSink,
  WatchStream,
} from "./watcher.ts";

interface WatchableStoreDeps {
  readonly mvcc: Mvcc;
  readonly header: HeaderTemplate;
  readonly term: () => number;
  /** Larger responses are split for watchers that allow it. */
  readonly fragmentBytes: number;
  /** The member's memory limit. Default: unlimited. */
  readonly memoryBytes?: number | undefined;
  /** Called when there is work for `continueDelivery` or `continueCatchUp`. */
  readonly onWork: () => void;
  /**
   * Called with the next revision of an unsynced watcher that is removed, because its client is
   * likely to reconnect and resume from that revision.
   */
  readonly onUnsyncedRemoved?: (nextRevision: number) => void;
}

export class WatchableStore {
  readonly streams: Set<WatchStream> = new Set();
  /** Streams that are closed but still have watchers. */
  readonly #closedStreams = new Set<WatchStream>();
  readonly limits: WatchLimits;
  readonly #deps: WatchableStoreDeps;
  readonly #mvcc: Mvcc;
  readonly #sender: EventSender;
  readonly #synced: SyncedWatchers;
  readonly #catchUp: CatchUp;
  readonly #listeners = new KeyListeners();
  /** True if `callPendingListeners` has work to do. */
  hasPendingListeners = false;
  #watcherCount = 0;
  /** The memory of all watchers. */
  memoryBytes = 0;

  constructor(deps: WatchableStoreDeps) {
    this.#deps = deps;
    this.#mvcc = deps.mvcc;
    this.limits = defaultWatchLimits(deps.fragmentBytes, deps.memoryBytes);
    this.#sender = new EventSender({ ...deps, limits: this.limits });
    this.#synced = new SyncedWatchers({
      mvcc: deps.mvcc,
      sender: this.#sender,
      limits: this.limits,
      hooks: {
        canSend: (watcher) => this.#canSend(watcher.stream),
        fellBehind: (watcher, nextRevision) => this.#addUnsynced(watcher, nextRevision),
        allWatchers: () => allWatchers(this.streams, this.#closedStreams),
      },
    });
    this.#catchUp = new CatchUp({
      mvcc: deps.mvcc,
      sender: this.#sender,
      limits: this.limits,
      hooks: {
        canSend: (watcher) => watcher.state === "unsynced" && this.#canSend(watcher.stream),
        caughtUp: (watcher) => {
          this.#removeUnsynced(watcher);
          this.#synced.add(watcher, this.revision + 1);
        },
        compacted: (watcher) => this.#cancelCompacted(watcher),
        hasCapacity: (stream) => this.#hasCapacity(stream),
        refused: (watcher, reason) => {
          this.#remove(watcher);
          watcher.stream.onRefused(watcher.id, reason);
        },
        began: (stream) => this.#catchUp.readyStreams.delete(stream),
        ended: (stream) => {
          if (stream.isClosed) return;
          stream.onTransferEnded();
          if (stream.unsyncedCount > 0 && this.#canSend(stream)) this.#scheduleCatchUp(stream);
        },
        onWork: deps.onWork,
        failed: (watchers, error) => {
          const unsynced = watchers.filter(({ state }) => state === "unsynced");
          for (const stream of new Set(unsynced.map((watcher) => watcher.stream)))
            stream.onError(error);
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

  /** True if `continueDelivery` has work to do. */
  get isDelivering(): boolean {
    return this.#synced.isDelivering;
  }

  /**
   * Watchers for which `isUpToDate` holds have been sent everything up to this revision. It equals
   * the current revision, except during a delivery.
   */
  get sentRevision(): number {
    return this.#synced.sentRevision;
  }

  /** True if `continueCatchUp` has work to do. */
  get hasCatchUpWork(): boolean {
    return this.#catchUp.hasWork || this.#closedStreams.size > 0;
  }

  /**
   * True if `continueCatchUp` has work for a watcher that catches up too slowly. Watchers on
   * blocked streams do not count, because they wait for their clients.
   */
  get isCatchUpOverdue(): boolean {
    return this.#catchUp.hasWork && this.#catchUp.overdueRevisions > 0;
  }

  /** True if a large backlog of events waits for this member, rather than for a client. */
  get isBehind(): boolean {
    const { behindBytes, behindRevisions } = this.limits;
    if (this.#synced.queuedBytes > behindBytes) return true;
    return this.#catchUp.hasWork && this.#catchUp.overdueRevisions > behindRevisions;
  }

  /** True if the last step of the delivery stopped at a page that is not in memory. */
  get deliveryNeedsDisk(): boolean {
    return this.#synced.needsDisk;
  }

  /** True if the last step of the catch-up stopped at a page that is not in memory. */
  get catchUpNeedsDisk(): boolean {
    return this.#catchUp.needsDisk;
  }

  /** `onCompacted` is called when a watcher was removed because its next revision was compacted. */
  openStream(sink: WatchSink, onCompacted: WatchStream["onCompacted"]): WatchStream {
    const stream = new WatchStream(sink, onCompacted);
    this.streams.add(stream);
    return stream;
  }

  /**
   * Closes a stream whose client has disconnected. `continueCatchUp` removes its watchers
   * incrementally.
   */
  closeStream(stream: WatchStream): void {
    if (stream.isClosed) return;
    stream.isClosed = true;
    stream.transfer?.close();
    this.streams.delete(stream);
    this.#catchUp.readyStreams.delete(stream);
    if (stream.watchers.size === 0) return;
    this.#closedStreams.add(stream);
    this.#deps.onWork();
  }

  /** Removes up to `limits.stepBudget` watchers from closed streams. */
  #removeClosedWatchers(): void {
    let remaining = this.limits.stepBudget;
    for (const stream of this.#closedStreams) {
      for (const watcher of stream.watchers.values()) {
        if (remaining-- <= 0) return;
        this.#remove(watcher);
      }
      this.#closedStreams.delete(stream);
    }
  }

  /** Creates a watcher. A nonzero `options.id` must not be in use on the stream. */
  create(stream: WatchStream, options: WatcherOptions): Watcher {
    // Flush first, because the pending events predate the new watcher.
    this.flush();
    const { startRevision } = options;
    const id = options.id === 0n ? stream.allocateId() : options.id;
    assert(!stream.watchers.has(id), "watch ID is already in use", id);
    const watcher = new Watcher(stream, id, options);
    stream.watchers.set(id, watcher);
    this.#watcherCount++;
    this.memoryBytes += watcher.memoryBytes;
    const nextRevision = startRevision === 0 ? this.revision + 1 : startRevision;
    if (nextRevision > this.revision) this.#synced.add(watcher, nextRevision);
    else this.#addUnsynced(watcher, nextRevision);
    return watcher;
  }

  /** Removes a watcher, which receives no further events. Returns false if it does not exist. */
  cancel(stream: WatchStream, id: bigint): boolean {
    this.flush();
    const watcher = stream.watchers.get(id);
    if (watcher === undefined) return false;
    this.#remove(watcher);
    return true;
  }

  /**
   * Reports whether a progress notification at `sentRevision` may be sent: the watcher has received
   * everything up to that revision, and its stream is not blocked. This is never true before the
   * watcher's start revision, because a client resuming from the notification would get events that
   * it did not request.
   */
  isUpToDate(watcher: Watcher): boolean {
    if (!this.#synced.isCaughtUp(watcher) || this.sentRevision < watcher.startRevision)
      return false;
    return this.#canSend(watcher.stream);
  }

  /** Reports whether the stream has watchers and `isUpToDate` holds for all of them. */
  isStreamUpToDate(stream: WatchStream): boolean {
    if (stream.watchers.size === 0) return false;
    for (const watcher of stream.watchers.values()) if (!this.isUpToDate(watcher)) return false;
    return true;
  }

  /**
   * Subscribes in-process code, such as the Lock service. Calls `listener` for each future event on
   * a key in [from, to), or on the single key `from` if `to` equals it. If `to` is undefined, the
   * range has no upper bound. Returns an unsubscribe function.
   */
  listen(from: string, to: string | undefined, listener: KeyListener): () => void {
    this.flush();
    return this.#listeners.add(from, to, listener);
  }

  /**
   * Called by the MVCC store with a transaction's changes, before the store advances its current
   * revision to that transaction's revision.
   */
  onChanges(changes: TxnChanges): void {
    this.#synced.onChanges(changes);
    if (this.#listeners.isEmpty) return;
    if (changes.isTooLarge) {
      // `changes` does not list all keys, so have every listener read its keys again.
      this.#listeners.invalidateAll();
      return;
    }
    const { index } = this.#mvcc;
    const { revision, count, slots, buffers, starts, ends, tombstones } = changes;
    for (let i = 0; i < count; i++) {
      this.#listeners.enqueue({
        key: index.keyOf(slots[i]!),
        revision,
        tombstone: tombstones[i]!,
        bytes: buffers[i]!,
        start: starts[i]!,
        end: ends[i]!,
      });
    }
  }

  /** The number of events that are being delivered or are waiting for the next flush. */
  get pendingEventCount(): number {
    return this.#synced.pendingEventCount;
  }

  /** True when events are pending and more may be added before they must be delivered. */
  get canDeferFlush(): boolean {
    return this.#synced.canDeferFlush;
  }

  /**
   * Notifies in-process listeners, but leaves the watchers' events pending until a later `flush`.
   */
  deferFlush(): void {
    this.#notifyListeners();
  }

  /**
   * Delivers the pending events. Call it after applying each batch of Raft entries. If there are
   * too many watchers for one step, `isDelivering` stays true until `continueDelivery` has sent the
   * rest.
   */
  flush(): void {
    if (!this.isDelivering) {
      this.#synced.flush();
      if (this.isDelivering) this.#deps.onWork();
    }
    this.#notifyListeners();
  }

  /** Spends a few milliseconds sending events that `flush` could not send in one step. */
  continueDelivery(): void {
    this.#synced.step();
  }

  /** Calls some of the listeners that have pending events. Returns true when none are left. */
  #callListeners(): boolean {
    this.#listeners.step(this.#mvcc.keysPerStep);
    this.hasPendingListeners = this.#listeners.hasPending;
    return !this.hasPendingListeners;
  }

  *callPendingListeners(): Steps {
    while (!this.#callListeners()) yield STEP_US;
  }

  #notifyListeners(): void {
    if (this.hasPendingListeners || !this.#listeners.hasPending) return;
    if (!this.#callListeners()) this.#deps.onWork();
  }

  /**
   * Called after a snapshot has replaced the store. Watchers that were synced at `oldRevision`, the
   * old store's revision, catch up on the missed events from history.
   */
  onStoreReplaced(oldRevision: number): void {
    if (this.revision > oldRevision) this.#synced.onStoreReplaced(oldRevision);
    if (this.isDelivering) this.#deps.onWork();
    this.#listeners.invalidateAll();
    this.flush();
  }

  /**
   * Removes watchers of closed streams, or sends the next part of the history to unsynced watchers.
   */
  continueCatchUp(): void {
    if (this.#closedStreams.size > 0) {
      this.#removeClosedWatchers();
      return;
    }
    this.flush();
    this.#catchUp.step();
  }

  /** Called at shutdown, after the last `continueCatchUp`. */
  stopCatchUp(): void {
    this.#catchUp.stop();
  }

  /**
   * Returns the number of unsynced watchers, their total and maximum lag in revisions, and the
   * bytes queued on all streams.
   */
  lag(): { watchers: number; revisions: number; maxRevisions: number; queuedBytes: number } {
    const lag = { watchers: 0, revisions: 0, maxRevisions: 0, queuedBytes: 0 };
    for (const stream of this.streams) {
      lag.queuedBytes += stream.sink.queuedBytes;
      if (stream.unsyncedCount === 0) continue;
      lag.watchers += stream.unsyncedCount;
      for (const watcher of stream.watchers.values()) {
        if (watcher.state !== "unsynced") continue;
        const behind = this.revision + 1 - watcher.nextRevision;
        lag.revisions += behind;
        lag.maxRevisions = Math.max(lag.maxRevisions, behind);
      }
    }
    return lag;
  }

  /** Returns the oldest revision that some watcher has not received, or Infinity. */
  oldestUnsentRevision(): number {
    let oldest = this.#synced.oldestUnsentRevision;
    for (const stream of this.streams) {
      if (stream.unsyncedCount === 0) continue;
      for (const { state, nextRevision } of stream.watchers.values()) {
        if (state === "unsynced") oldest = Math.min(oldest, nextRevision);
      }
    }
    return oldest;
  }

  #remove(watcher: Watcher): void {
    watcher.stream.watchers.delete(watcher.id);
    this.#watcherCount--;
    this.memoryBytes -= watcher.memoryBytes;
    if (watcher.state !== "unsynced") {
      this.#synced.remove(watcher);
      return;
    }
    this.#deps.onUnsyncedRemoved?.(watcher.nextRevision);
    this.#removeUnsynced(watcher);
  }

  #addUnsynced(watcher: Watcher, nextRevision: number): void {
    const { stream } = watcher;
    assert(
      nextRevision <= this.revision,
      "unsynced watcher is ahead of the store: next revision",
      nextRevision,
    );
    watcher.state = "unsynced";
    watcher.nextRevision = nextRevision;
    watcher.dueRevision = this.revision + (this.revision + 1 - nextRevision);
    stream.unsyncedCount++;
    if (this.#canSend(stream)) this.#scheduleCatchUp(stream);
  }

  #removeUnsynced(watcher: Watcher): void {
    const { stream } = watcher;
    assert(watcher.state === "unsynced", "expected an unsynced watcher: state", watcher.state);
    watcher.state = "inactive";
    if (--stream.unsyncedCount === 0) this.#catchUp.readyStreams.delete(stream);
  }

  #cancelCompacted(watcher: Watcher): void {
    const { stream, id } = watcher;
    this.#remove(watcher);
    // Some clients restart at the revision that they are told. For a watcher that lacks the
    // previous values at the compact revision, that must be the next one, or it would be canceled
    // forever.
    stream.onCompacted(id, Math.max(this.#mvcc.compactRevision, watcher.nextRevision + 1));
  }

  #scheduleCatchUp(stream: WatchStream): void {
    this.#catchUp.readyStreams.add(stream);
    this.#deps.onWork();
  }

  /** Reports whether the stream can accept a response. */
  #canSend(stream: WatchStream): boolean {
    return stream.isAvailable && this.#hasCapacity(stream);
  }

  /** If the stream is over its budget, marks it as blocked until it has mostly drained. */
  #hasCapacity(stream: WatchStream): boolean {
    const budgetBytes = streamBudgetBytes(this.limits, this.streams.size);
    if (stream.sink.queuedBytes <= budgetBytes) return true;
    stream.isBlocked = true;
    this.#catchUp.readyStreams.delete(stream);
    stream.sink.whenDrained(resumeThresholdBytes(budgetBytes), () => {
      stream.isBlocked = false;
      if (stream.transfer !== undefined) stream.transfer.resume();
      else if (!stream.isClosed && stream.unsyncedCount > 0) this.#scheduleCatchUp(stream);
    });
    return false;
  }
}

function* allWatchers(...sets: ReadonlySet<WatchStream>[]): Iterator<Watcher> {
  for (const streams of sets) for (const stream of streams) yield* stream.watchers.values();
}
