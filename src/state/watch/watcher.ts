// One watcher: what it watches, and its position. A synced watcher needs no position, because its
// stream has received everything up to the current revision. Only lagging and future ones have a
// cursor.

import type { StreamCall } from "../../wire/rpc.ts";
import type { WatcherGroup } from "./watcher-index.ts";

/**
 * PrevKv     events come with the KeyValue before
 * NoPut      … without those of puts
 * NoDelete   … without those of deletions
 * Fragments  a revision may come in several responses
 * Progress   the client wants a response from time to time even without events
 */
export const WatchFlag = { PrevKv: 1, NoPut: 2, NoDelete: 4, Fragments: 8, Progress: 16 } as const;

/** The flags that make the events of two watchers of a range, or their bytes, differ. */
export const EVENT_FLAGS: number = WatchFlag.PrevKv | WatchFlag.NoPut | WatchFlag.NoDelete;

/**
 * synced    gets each event as it happens
 * lagging   reads history from `nextRevision` on
 * future    waits until `nextRevision` is next
 * gone      cancelled, or its stream is closed
 */
type WatcherState = "synced" | "lagging" | "future" | "gone";

/** A client's request after checks and defaults. */
export interface WatcherOptions {
  /**
   * The range [from, to) as latin1 strings. `to` equal to `from` means one key, undefined means no
   * end.
   */
  readonly from: string;
  readonly to: string | undefined;
  /** Bits of WatchFlag. */
  readonly flags: number;
  /** 0 means from now on. */
  readonly startRevision: number;
  /** 0 means any unused id. */
  readonly id: number;
}

export class Watcher {
  readonly stream: WatchStream;
  readonly id: number;
  /** Shared with the group, once the watcher has one: of a thousand equal strings one is kept. */
  from: string;
  to: string | undefined;
  readonly flags: number;
  /** The requested start; 0 means from the creation on. */
  readonly startRevision: number;
  state: WatcherState = "gone";
  /** The first revision that the watcher has not received; unused while it is synced. */
  nextRevision = 0;
  /** True when the watcher has received events since its last progress notification was due. */
  hasNews = false;
  /** True when the stream accepted no more during this slice; `nextRevision` tells where. */
  isHeld = false;
  /** The group of the watcher in the index. */
  group: WatcherGroup | null = null;
  at = -1;

  constructor(stream: WatchStream, id: number, options: WatcherOptions) {
    this.stream = stream;
    this.id = id;
    this.from = options.from;
    this.to = options.to;
    this.flags = options.flags;
    this.startRevision = options.startRevision;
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

// The watchers of one client stream, and the budget of its queue.
//
//   open ── more queued than the budget ──► blocked: nothing more is sent, its watchers lag
//     ▲                                        │
//     └──── client has read most of it ────────┘   lagging watchers catch up from history

/** The part of a call that watchers write to. */
export type WatchSink = Pick<
  StreamCall,
  "buffer" | "reserve" | "sendMessage" | "sendMessageChunks" | "queuedBytes" | "whenDrained"
>;

export class WatchStream {
  readonly sink: WatchSink;
  readonly onCompacted: (id: number, compactRevision: number) => void;
  readonly watchers: Map<number, Watcher> = new Map();
  /** Called when history that a watcher needs cannot be read. Must close the stream. */
  onFault: (error: unknown) => void = (error) => {
    throw error;
  };
  isBlocked = false;
  isClosed = false;
  laggingCount = 0;
  #nextId = 0;

  constructor(sink: WatchSink, onCompacted: WatchStream["onCompacted"]) {
    this.sink = sink;
    this.onCompacted = onCompacted;
  }

  /** Returns the lowest unused id, from 0 on. */
  takeId(): number {
    while (this.watchers.has(this.#nextId)) this.#nextId++;
    return this.#nextId++;
  }
}

/** A blocked stream continues when at most this fraction of its budget is in use. */
const DRAINED_PART = 0.25;

export function drainedBytes(budgetBytes: number): number {
  return Math.floor(budgetBytes * DRAINED_PART);
}

// Limits how much is done for watchers at once, and how much may wait. All parts share one object,
// so that a simulation can make every limit small.

/** The cost of a write to a connection, its buffer included, in small responses. */
export const WRITE_COST = 40;

export interface WatchLimits {
  /** Limits the bytes queued for one stream. */
  streamBytesMax: number;
  /** Limits the bytes queued for all streams together. */
  totalBytes: number;
  /** Each stream may always have this many bytes queued, whatever `totalBytes` says. */
  streamBytesMin: number;
  /**
   * Limits what is sent in one step, to some milliseconds. The unit is a small response, about half
   * a microsecond; large ones cost more, and so do writes (see `WRITE_COST`).
   */
  stepCost: number;
  /**
   * Limits the events that wait while older ones are being delivered. Above it watchers read them
   * from history, in slices. A change for a hundred thousand watchers may take half a second, and
   * the member applies up to thirty thousand others meanwhile.
   */
  queuedEvents: number;
  /** Limits the records of these events, which stay in memory so long. */
  queuedBytes: number;
  /** A response of this size gets no further revision. */
  responseBytes: number;
  /** Limits the events of a response, as etcd does: clients may not expect more. */
  responseRevisions: number;
  /** Size of a slice of history: about a millisecond, and never more revisions than a response. */
  sliceRecords: number;
  sliceBytes: number;
  /** A revision with more records is read in several steps. */
  revisionRecords: number;
  /** Larger responses are split for watchers that allow it. */
  fragmentBytes: number;
  /** After sending responses, the member pauses for this long per response and gathers changes. */
  pauseMsPerResponse: number;
  /** The member does not make a pause that would be shorter than this. */
  pauseMsMin: number;
  /** Limits the pause. */
  pauseMsMax: number;
}

const KIB = 1024;
const MIB = 1024 * KIB;

export function defaultWatchLimits(fragmentBytes: number): WatchLimits {
  return {
    // As much as a hundred watchers of a stream receive at once after changes were gathered.
    streamBytesMax: MIB,
    totalBytes: 256 * MIB,
    streamBytesMin: 16 * KIB,
    stepCost: 2500,
    queuedEvents: 50_000,
    queuedBytes: 64 * MIB,
    responseBytes: 256 * KIB,
    responseRevisions: 1000,
    sliceRecords: 1000,
    sliceBytes: MIB,
    revisionRecords: 4000,
    fragmentBytes,
    // A response costs its client ten times as much as an event in it (measured: 9 µs and 1 µs with
    // etcd's Go client). When one change goes to a thousand watchers, the next one would arrive
    // before the client has handled the first: so later ones come together.
    pauseMsPerResponse: 0.02,
    // A shorter pause is not worth a timer.
    pauseMsMin: 4,
    // Limits how much later a watcher may receive a change because others have much to receive.
    pauseMsMax: 25,
  };
}

/** Returns the budget of a stream when there are `streamCount`. */
export function streamBudgetBytes(limits: WatchLimits, streamCount: number): number {
  const share = Math.floor(limits.totalBytes / Math.max(1, streamCount));
  return Math.min(limits.streamBytesMax, Math.max(limits.streamBytesMin, share));
}
