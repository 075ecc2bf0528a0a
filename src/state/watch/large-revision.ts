// Reads a revision that is too large for one step, such as the deletion of a million keys.
//
// Clients must receive a revision in one message, and a message begins with its size. So a first
// pass encodes the events, once per group of watchers with the same range and options, and adds up
// their sizes. If the events fit in `WatchLimits.retainedEventBytes`, they are kept and the group's
// watchers share them. Otherwise each watcher's events are read again while its client receives
// them (revision-transfer.ts), from the revision that this reader keeps pinned.

import { assert } from "../../base/assert.ts";
import { pushAll } from "../../base/lists.ts";
import type { RecordVisitor } from "../../storage/overlay.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { copyRange } from "../../wire/protobuf/writer.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import type { Pin } from "../mvcc/pins.ts";
import { keyOfRecord } from "../mvcc/record-key.ts";
import { EventBatch } from "./event-batch.ts";
import { MAX_RESPONSE_HEAD_BYTES } from "./event-sender.ts";
import type { Watcher, WatchLimits } from "./watcher.ts";
import { type WatcherGroup, WatcherIndex } from "./watcher-index.ts";

/** The fewest events that a step looks for. See `RevisionCursor.maxEvents`. */
const MIN_STEP_EVENTS = 16;

/** Consecutive encoded events. It exceeds the fragment size only if it has a single event. */
export interface EventChunk {
  readonly bytes: Uint8Array;
  readonly count: number;
}

/** What one group of watchers receives. */
export interface GroupEvents {
  sizeBytes: number;
  readonly firstSub: number;
  lastSub: number;
  /** Empty unless the revision `isRetained`. */
  readonly chunks: EventChunk[];
}

/** The position of a pass over the revision's records. */
export interface RevisionCursor {
  nextSub: number;
  readonly lastSub: number;
  /**
   * How many events the next step looks for. A step drops those that it cannot encode, because of
   * their size or a cache miss, so this follows what the previous step has achieved.
   */
  maxEvents: number;
  state: "ready" | "needs disk" | "done";
}

export function newCursor(nextSub: number, lastSub: number): RevisionCursor {
  return { nextSub, lastSub, maxEvents: MIN_STEP_EVENTS, state: "ready" };
}

/** The memory of the events that all large revisions of a member have retained. */
export interface RetainedEvents {
  sizeBytes: number;
}

/** An event in the batch, and the groups that want it. */
interface Match {
  readonly sub: number;
  readonly groups: readonly WatcherGroup[];
}

/** Scratch space, which is used only within a call. */
const recordView = new KeyValueView();

export class LargeRevision {
  readonly revision: number;
  /** The watchers that have not been released yet. */
  readonly watchers: Set<Watcher>;
  /** True if one of the events read so far has changed or deleted a key that existed. */
  hasPreviousValues = false;
  /** True if `GroupEvents.chunks` has all events read so far. */
  isRetained = true;
  /** Called when the events can no longer be read, because their pin was revoked. */
  onAborted: () => void = () => this.close();
  readonly #mvcc: Mvcc;
  readonly #limits: WatchLimits;
  readonly #retained: RetainedEvents;
  readonly #batch: EventBatch;
  readonly #index = new WatcherIndex();
  readonly #events = new Map<WatcherGroup, GroupEvents>();
  readonly #cursor = newCursor(/* nextSub */ 0, Number.POSITIVE_INFINITY);
  #pin: Pin | undefined;
  #retainedBytes = 0;

  /** The next revision of each of the `watchers` must be `revision`. */
  constructor(
    deps: { mvcc: Mvcc; limits: WatchLimits; retained: RetainedEvents },
    revision: number,
    watchers: readonly Watcher[],
  ) {
    const { mvcc } = deps;
    this.revision = revision;
    this.watchers = new Set(watchers);
    this.#mvcc = mvcc;
    this.#limits = deps.limits;
    this.#retained = deps.retained;
    for (const watcher of watchers) this.#index.add(watcher, revision);
    // Protect this revision from compaction, and also the one before it, because events may include
    // the previous KeyValue. A compaction that is already scheduled is not held back.
    const pinned = Math.max(revision - 1, mvcc.compactRevision);
    this.#pin = mvcc.pins.acquire(pinned, { onRevoked: () => this.onAborted() });
    this.#batch = new EventBatch(mvcc, pinned);
  }

  /** True when the first pass is complete. */
  get isRead(): boolean {
    return this.#cursor.state === "done";
  }

  /** True once all watchers are released, for example because a snapshot is replacing the store. */
  get isClosed(): boolean {
    return this.watchers.size === 0;
  }

  /**
   * Continues the first pass, or closes this reader if none of its watchers is still unsynced.
   * Returns false if it stopped at a page that is not in memory.
   */
  read(): boolean {
    for (const watcher of this.watchers) {
      if (watcher.state === "unsynced") break;
      this.release(watcher);
    }
    if (this.isClosed) return true;
    this.#step(this.#cursor, /* only */ undefined, (matches) => this.#record(matches));
    if (this.isRead && this.isRetained) this.#unpin();
    return this.#cursor.state !== "needs disk";
  }

  /** Returns undefined if the revision has no events for the watcher. */
  eventsOf(watcher: Watcher): GroupEvents | undefined {
    assert(this.isRead, "the events of a large revision are used too early", this.revision);
    return this.#events.get(watcher.group!);
  }

  /** Encodes the watcher's next events again. The result can be empty before the cursor is done. */
  reread(watcher: Watcher, cursor: RevisionCursor): EventChunk[] {
    assert(this.#pin !== undefined, "read of an unpinned revision", this.revision);
    const group = watcher.group!;
    return this.#step(cursor, group, (matches) => this.#chunksOf(group, [...matches.keys()]));
  }

  /** Lets the watcher join another index. Releasing the last one frees the pin and the events. */
  release(watcher: Watcher): void {
    this.watchers.delete(watcher);
    this.#index.remove(watcher);
    if (!this.isClosed) return;
    this.#unpin();
    this.#dropChunks();
  }

  /** Releases all remaining watchers. */
  close(): void {
    for (const watcher of this.watchers) this.release(watcher);
  }

  #unpin(): void {
    this.#pin?.release();
    this.#pin = undefined;
  }

  #dropChunks(): void {
    this.isRetained = false;
    this.#retained.sizeBytes -= this.#retainedBytes;
    this.#retainedBytes = 0;
    for (const { chunks } of this.#events.values()) chunks.length = 0;
  }

  /** Adds encoded events to the results of the first pass. */
  #record(matches: readonly Match[]): void {
    const indexesByGroup = new Map<WatcherGroup, number[]>();
    let addedBytes = 0;
    for (const [at, { sub, groups }] of matches.entries()) {
      for (const group of groups) {
        let events = this.#events.get(group);
        if (events === undefined) {
          events = { sizeBytes: 0, firstSub: sub, lastSub: sub, chunks: [] };
          this.#events.set(group, events);
        }
        const sizeBytes = this.#batch.encode(at, group.wantsPrevious);
        events.sizeBytes += sizeBytes;
        events.lastSub = sub;
        addedBytes += sizeBytes;
        if (!indexesByGroup.get(group)?.push(at)) indexesByGroup.set(group, [at]);
      }
    }
    if (!this.isRetained) return;
    this.#retainedBytes += addedBytes;
    this.#retained.sizeBytes += addedBytes;
    if (this.#retained.sizeBytes > this.#limits.retainedEventBytes) {
      this.#dropChunks();
      return;
    }
    for (const [group, indexes] of indexesByGroup)
      pushAll(this.#events.get(group)!.chunks, this.#chunksOf(group, indexes));
  }

  /** Copies encoded events out of the batch. */
  #chunksOf({ wantsPrevious }: WatcherGroup, indexes: readonly number[]): EventChunk[] {
    const batch = this.#batch;
    const { starts, ends } = wantsPrevious ? batch.withPrevious : batch.withoutPrevious;
    const sizeAt = (i: number): number => ends[indexes[i]!]! - starts[indexes[i]!]!;
    const maxBytes = this.#limits.fragmentBytes - MAX_RESPONSE_HEAD_BYTES;
    const chunks: EventChunk[] = [];
    for (let from = 0; from < indexes.length; ) {
      let sizeBytes = sizeAt(from);
      let to = from + 1;
      while (to < indexes.length && sizeBytes + sizeAt(to) < maxBytes) sizeBytes += sizeAt(to++);
      const bytes = new Uint8Array(sizeBytes);
      chunks.push({ bytes, count: to - from });
      for (let offset = 0; from < to; from++) {
        const at = indexes[from]!;
        offset = copyRange(bytes, offset, batch.arena, starts[at]!, ends[at]!);
      }
    }
    return chunks;
  }

  /**
   * Encodes the next events of the group `only`, or of all groups, and advances the cursor. `use`
   * receives one match for each event in the batch, which is cleared afterward.
   */
  #step<Result>(
    cursor: RevisionCursor,
    only: WatcherGroup | undefined,
    use: (matches: readonly Match[]) => Result,
  ): Result {
    const { sliceRecords, sliceBytes } = this.#limits;
    const batch = this.#batch;
    try {
      const matches = this.#scan(cursor, only);
      let count = 0;
      const wasCached = this.#mvcc.records.tryNonBlocking(() => {
        for (; count < matches.length && batch.encodedBytes < sliceBytes; count++) {
          for (const group of matches[count]!.groups) batch.encode(count, group.wantsPrevious);
        }
      });
      if (count < matches.length) {
        cursor.nextSub = matches[count]!.sub;
        cursor.state = wasCached ? "ready" : "needs disk";
        matches.length = count;
      }
      cursor.maxEvents = Math.min(sliceRecords, Math.max(MIN_STEP_EVENTS, 2 * count));
      return use(matches);
    } finally {
      batch.clear();
    }
  }

  /** Adds the next matching records to the batch, and moves the cursor past them. */
  #scan(cursor: RevisionCursor, only: WatcherGroup | undefined): Match[] {
    const { sliceRecords, sliceBytes } = this.#limits;
    const mvcc = this.#mvcc;
    const matches: Match[] = [];
    let workUnits = 0;
    let scannedBytes = 0;
    let isFull = false;
    const visit: RecordVisitor = (main, sub, tombstone, bytes, start, end) => {
      if (main !== this.revision || sub > cursor.lastSub) return false;
      const key = keyOfRecord(bytes, start, end);
      const found: WatcherGroup[] = [];
      this.#index.find(key, found);
      const groups = found.filter(
        (group) => group === (only ?? group) && group.wants(main, tombstone),
      );
      if (groups.length > 0) {
        matches.push({ sub, groups });
        this.#batch.add(main, key, tombstone, bytes, start, end, /* previousCache */ null);
        viewKeyValue(bytes, start, end, recordView);
        this.hasPreviousValues ||= recordView.createRevision !== main;
      }
      cursor.nextSub = sub + 1;
      workUnits += Math.max(1, found.length);
      scannedBytes += end - start;
      isFull =
        matches.length >= cursor.maxEvents ||
        workUnits >= sliceRecords ||
        scannedBytes >= sliceBytes;
      return !isFull;
    };
    const read = (): void => mvcc.scanRecords(this.revision, cursor.nextSub, visit);
    const wasCached = mvcc.records.tryNonBlocking(read);
    cursor.state = !wasCached ? "needs disk" : isFull ? "ready" : "done";
    return matches;
  }
}
