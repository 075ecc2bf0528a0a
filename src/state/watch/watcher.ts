// Watchers, watch streams and their limits. A watcher tracks its own next revision only while it is
// catching up (unsynced) or waiting for a future revision. All synced watchers share one position.

import { KeyedMap } from "../../base/keyed-map.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import type { StreamCall } from "../../wire/rpc.ts";
import type { WatcherGroup } from "./watcher-index.ts";

/**
 * The options of a WatchCreateRequest, as bits:
 *
 * - PrevKv: include the previous KeyValue in events.
 * - NoPut, NoDelete: filter out put or delete events.
 * - Fragments: allow a revision to be split across responses.
 * - Progress: send periodic progress notifications while there are no events.
 */
export const WatchFlag = { PrevKv: 1, NoPut: 2, NoDelete: 4, Fragments: 8, Progress: 16 } as const;

/** The flags that affect which events a watcher gets or how they are encoded. */
export const EVENT_FLAGS: number = WatchFlag.PrevKv | WatchFlag.NoPut | WatchFlag.NoDelete;

/**
 * - synced: receives each event after it is applied.
 * - unsynced: reads history starting at `nextRevision`.
 * - future: waits until the store reaches the revision before `nextRevision`.
 * - inactive: canceled, or between two of the other states.
 */
type WatcherState = "synced" | "unsynced" | "future" | "inactive";

/** A validated WatchCreateRequest. */
export interface WatcherOptions {
  /**
   * The range [from, to) as latin1 strings. If `to` equals `from`, it is a single key. If `to` is
   * undefined, there is no upper bound.
   */
  readonly from: string;
  readonly to: string | undefined;
  /** Bits of WatchFlag. */
  readonly flags: number;
  /** 0 starts after the current revision. */
  readonly startRevision: number;
  /** 0 assigns an unused ID. */
  readonly id: bigint;
}

/** A watcher with a group of its own, and its entries in the index and in its stream. */
const WATCHER_OVERHEAD_BYTES = 400;

export class Watcher {
  readonly stream: WatchStream;
  readonly id: bigint;
  /**
   * The watched range, as in `WatcherOptions`. When the watcher joins a group (see `group`), these
   * are replaced by the group's equal strings, so that the range is stored only once.
   */
  from: string;
  to: string | undefined;
  readonly flags: number;
  /** The requested start revision, or 0 to start at creation. */
  readonly startRevision: number;
  state: WatcherState = "inactive";
  /** The first revision that the watcher has not received; unused while it is synced. */
  nextRevision = 0;
  /**
   * While unsynced: the store revision by which the watcher should have caught up. A watcher that
   * starts n revisions behind has the next n revisions to do so, which means that it must read
   * history twice as fast as history is written.
   */
  dueRevision = 0;
  /** True when the watcher has received events since its last progress notification was due. */
  hasRecentEvents = false;
  /**
   * True if the stream became blocked while this watcher was being sent a slice. A slice is a batch
   * of past revisions (see catch-up.ts). The watcher missed the rest of the slice, so
   * `nextRevision` must not advance to its end.
   */
  isBlockedInSlice = false;
  /** The last revision whose events for this watcher were too large to encode in one step. */
  largeRevision = 0;
  /**
   * The group of watchers with the same range, flags and start revision (watcher-index.ts), and
   * this watcher's position in the group's `watchers`.
   */
  group: WatcherGroup | null = null;
  indexInGroup = -1;

  constructor(stream: WatchStream, id: bigint, options: WatcherOptions) {
    this.stream = stream;
    this.id = id;
    this.from = options.from;
    this.to = options.to;
    this.flags = options.flags;
    this.startRevision = options.startRevision;
  }

  /** The memory that the watcher takes until it is removed. */
  get memoryBytes(): number {
    return WATCHER_OVERHEAD_BYTES + this.from.length + (this.to?.length ?? 0);
  }

  /** Returns by how many revisions an unsynced watcher is behind schedule; see `dueRevision`. */
  overdueRevisions(currentRevision: number): number {
    const lag = currentRevision + 1 - this.nextRevision;
    return lag - (this.dueRevision - currentRevision);
  }

  get wantsFragments(): boolean {
    return (this.flags & WatchFlag.Fragments) !== 0;
  }

  get wantsProgress(): boolean {
    return (this.flags & WatchFlag.Progress) !== 0;
  }

  get wantsPrevious(): boolean {
    return (this.flags & WatchFlag.PrevKv) !== 0;
  }
}

// The watchers of one client stream, with backpressure. A stream is blocked when its queued bytes
// exceed its budget: nothing more is sent, and its watchers become unsynced. Once the client has
// read most of the queue, the stream is unblocked and its watchers catch up from history.

/** The part of a call that watchers write to. */
export type WatchSink = Pick<
  StreamCall,
  | "buffer"
  | "reserve"
  | "sendMessage"
  | "beginMessage"
  | "sendPart"
  | "maxMessageBytes"
  | "charge"
  | "trySendParts"
  | "queuedBytes"
  | "queuedAtMs"
  | "whenDrained"
>;

export class WatchStream {
  readonly sink: WatchSink;
  readonly onCompacted: (id: bigint, compactRevision: number) => void;
  readonly watchers: Map<bigint, Watcher> = new KeyedMap();
  /** Called if reading history for one of the watchers fails. It must close the stream. */
  onError: (error: unknown) => void = (error) => {
    throw error;
  };
  /**
   * Called if a response cannot be completed. It must close the stream, for the client to retry.
   */
  onInterrupted: () => void = () => this.onError(new Error("a watch response was interrupted"));
  /** Called when a watcher was removed because it cannot receive its next revision. */
  onRefused: (id: bigint, reason: string) => void = (_, reason) => this.onError(new Error(reason));
  /** While a large revision is being sent, nothing else may be sent until `onTransferEnded`. */
  transfer: { resume(): void; close(): void } | undefined;
  onTransferEnded: () => void = () => {};
  isBlocked = false;
  isClosed = false;
  unsyncedCount = 0;
  #nextId = 0n;

  constructor(sink: WatchSink, onCompacted: WatchStream["onCompacted"]) {
    this.sink = sink;
    this.onCompacted = onCompacted;
  }

  get isAvailable(): boolean {
    return !this.isClosed && !this.isBlocked && this.transfer === undefined;
  }

  /** Allocates the next unused watch ID, starting at 0. */
  allocateId(): bigint {
    while (this.watchers.has(this.#nextId)) this.#nextId++;
    return this.#nextId++;
  }
}

/**
 * Hysteresis: a blocked stream resumes only when its queue drops to this fraction of its budget.
 */
const DRAINED_FRACTION = 0.25;

/** Returns the queue size at which a blocked stream with this budget resumes. */
export function resumeThresholdBytes(budgetBytes: number): number {
  return Math.floor(budgetBytes * DRAINED_FRACTION);
}

// Limits on work per step and on queued data. All components share one object, so that a simulation
// can lower every limit.

/** The cost of a socket write, including its buffer, in `stepBudget` units. */
export const SOCKET_WRITE_COST = 40;

export interface WatchLimits {
  /** Limits the bytes queued for one stream. */
  maxStreamBytes: number;
  /** Limits the bytes queued for all streams together. */
  totalBytes: number;
  /** The minimum budget per stream, even if that exceeds `totalBytes`. */
  minStreamBytes: number;
  /**
   * Limits the work done before yielding to the event loop (one step) to a few milliseconds. The
   * unit is the cost of one small response, about 0.5 µs. Large responses cost more, and so do
   * socket writes (see `SOCKET_WRITE_COST`).
   */
  stepBudget: number;
  /** Each time that records of this size have been written, delivery may take one extra step. */
  writtenBytesPerStep: number;
  /**
   * Limits the new events that are queued while earlier events are still being delivered. Beyond
   * this limit, all watchers become unsynced. Delivering one change to 100,000 watchers can take
   * 500 ms, during which up to 30,000 more changes are applied.
   */
  maxQueuedEvents: number;
  /** Limits the size of the records that the queued events keep in memory. */
  maxQueuedBytes: number;
  /**
   * Delivery is behind (see `WatchableStore.isBehind`) while the records of the queued events
   * exceed this size, or while a watcher that could be served is overdue by more than
   * `behindRevisions`.
   */
  behindBytes: number;
  behindRevisions: number;
  /** No further revision is added to a response that has reached this size. */
  responseBytes: number;
  /** Limits the revisions per response, as etcd does, because clients may rely on it. */
  responseRevisions: number;
  /**
   * A delivery of new changes sends each revision separately if that takes at most this many
   * responses.
   */
  unbatchedResponses: number;
  /**
   * Unsynced watchers catch up in batches of history, called slices. This is the maximum number of
   * records in a slice. A slice takes about 1 ms, and has no more revisions than one response.
   */
  sliceRecords: number;
  sliceBytes: number;
  /** A revision whose records or events exceed one of these limits is read in several steps. */
  largeRevisionRecords: number;
  largeRevisionBytes: number;
  /** Limits the encoded events of such revisions that are kept for watchers to share. */
  retainedEventBytes: number;
  /** Larger responses are split for watchers that allow it. */
  fragmentBytes: number;
  /**
   * After a delivery, sending pauses so that new events are batched. The length of the pause is
   * this value multiplied by the number of responses that the delivery sent.
   */
  pauseMsPerResponse: number;
  /** Shorter pauses are skipped. */
  minPauseMs: number;
  /** The upper limit for the pause. */
  maxPauseMs: number;
}

const KIB = 1024;
const MIB = 1024 * KIB;

// The defaults of `WatchLimits`.

/** Enough for one batched delivery to 100 watchers on the same stream. */
const MAX_STREAM_BYTES = MIB;
const MIN_STREAM_BYTES = 16 * KIB;
const STEP_BUDGET = 2500;
/**
 * A step sends about 1.25 MB, so this keeps up with four watchers that each get every record
 * and its previous value.
 */
const WRITTEN_BYTES_PER_STEP = 128 * KIB;
const MAX_QUEUED_EVENTS = 50_000;
/** Both are about 100 ms of writes at the highest rate with values of 10 KB. */
const BEHIND_BYTES = 2 * MIB;
const BEHIND_REVISIONS = 200;
const RESPONSE_BYTES = 256 * KIB;
const RESPONSE_REVISIONS = 1000;
/** More responses than this would be followed by a pause; see `pauseMsPerResponse`. */
const MAX_UNBATCHED_RESPONSES = 200;
const SLICE_RECORDS = 1000;
const SLICE_BYTES = MIB;
const LARGE_REVISION_RECORDS = 4000;
/** More than the largest request by default, with a previous value of the same size. */
const LARGE_REVISION_BYTES = 3 * MIB + 256 * KIB;
/** The deletion of about 100,000 usual keys. */
const RETAINED_EVENT_BYTES = 8 * MIB;

/** `memoryBytes` is the member's memory limit. Default: unlimited. */
export function defaultWatchLimits(fragmentBytes: number, memoryBytes?: number): WatchLimits {
  const { watchStreams, watchQueue } = memoryPlan(memoryBytes);
  return {
    maxStreamBytes: MAX_STREAM_BYTES,
    totalBytes: watchStreams,
    minStreamBytes: MIN_STREAM_BYTES,
    stepBudget: STEP_BUDGET,
    writtenBytesPerStep: WRITTEN_BYTES_PER_STEP,
    maxQueuedEvents: MAX_QUEUED_EVENTS,
    // Writes must be slowed down before the queue overflows.
    maxQueuedBytes: Math.max(watchQueue, 4 * BEHIND_BYTES),
    behindBytes: BEHIND_BYTES,
    behindRevisions: BEHIND_REVISIONS,
    responseBytes: RESPONSE_BYTES,
    responseRevisions: RESPONSE_REVISIONS,
    unbatchedResponses: MAX_UNBATCHED_RESPONSES,
    sliceRecords: SLICE_RECORDS,
    sliceBytes: SLICE_BYTES,
    largeRevisionRecords: LARGE_REVISION_RECORDS,
    largeRevisionBytes: LARGE_REVISION_BYTES,
    retainedEventBytes: RETAINED_EVENT_BYTES,
    fragmentBytes,
    // A response costs a client about ten times as much as an event (9 µs versus 1 µs, measured
    // with etcd's Go client). With 1000 watchers, the next change would arrive before the client
    // had handled the previous responses, so it is better to batch.
    pauseMsPerResponse: 0.02,
    // A shorter pause is not worth a timer.
    minPauseMs: 4,
    // Bounds the latency that batching adds for any watcher.
    maxPauseMs: 25,
  };
}

/** Returns each stream's byte budget when `streamCount` streams are open. */
export function streamBudgetBytes(limits: WatchLimits, streamCount: number): number {
  const share = Math.floor(limits.totalBytes / Math.max(1, streamCount));
  return Math.min(limits.maxStreamBytes, Math.max(limits.minStreamBytes, share));
}
