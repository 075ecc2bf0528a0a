// Distributes events to watchers. `offer` matches an event against the groups of an index and keeps
// it in the batch if a group wants it; `deliver` sends each group its events. One instance serves
// the synced watchers, another the lagging ones.
//
// A response contains whole revisions, several if they are small: one response with fifty changes
// costs a client less than fifty responses.
//
// A delivery may take several calls, between which watchers may leave, but not join, and no event
// may be offered. A paused delivery remembers the group, the response, and the members that still
// need it.

import type { Mvcc } from "../mvcc/mvcc.ts";
import { EventBatch, type EventSender, type PreviousRecords } from "./event-sender.ts";
import type { Watcher, WatchLimits } from "./watcher.ts";
import { type WatcherGroup, WatcherIndex } from "./watcher-index.ts";

/** Decides before each response whether a watcher gets it. */
export interface Gate {
  /**
   * Reports whether the watcher's stream accepts more. If not, the gate must remove the watcher
   * from the index; `revision` is the first that it has not received.
   */
  admit(watcher: Watcher, revision: number): boolean;
}

export class FanOut {
  index: WatcherIndex = new WatcherIndex();
  readonly #records: Mvcc["records"];
  readonly #batch: EventBatch;
  readonly #limits: WatchLimits;
  readonly #found: WatcherGroup[] = [];
  #dirty: WatcherGroup[] = [];
  /** The group in `#dirty` that is being served, and the response: some of its pending events. */
  #at = 0;
  #from = 0;
  #to = 0;

  constructor(mvcc: Mvcc, limits: WatchLimits) {
    this.#records = mvcc.records;
    this.#batch = new EventBatch(mvcc);
    this.#limits = limits;
  }

  get isEmpty(): boolean {
    return this.#dirty.length === 0;
  }

  /** Events that a watcher wants and has not been sent. */
  get count(): number {
    return this.#batch.count;
  }

  /** The revision of the first pending event; Infinity if there is none. */
  get firstRevision(): number {
    return this.isEmpty ? Number.POSITIVE_INFINITY : this.#batch.revisions[0]!;
  }

  /** True when the pending events fill a response. */
  get isFull(): boolean {
    const { count, sizeBytes } = this.#batch;
    return count >= this.#limits.responseRevisions || sizeBytes >= this.#limits.responseBytes;
  }

  /**
   * Returns true if a watcher wants the event. `before` is the previous record, if reading in order
   * has passed it.
   */
  offer(
    revision: number,
    key: string,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
    before: PreviousRecords | null,
  ): boolean {
    const found = this.#found;
    found.length = 0;
    this.index.find(key, found);
    let place = -1;
    for (let i = 0; i < found.length; i++) {
      const group = found[i]!;
      if (!group.wants(revision, tombstone)) continue;
      if (place < 0) place = this.#batch.add(revision, key, tombstone, bytes, start, end, before);
      if (group.pendingCount === 0) this.#dirty.push(group);
      group.addPending(place);
    }
    return place >= 0;
  }

  /**
   * Sends the pending events, until the responses have cost more than `budget`. Returns what is
   * left of it; call this again while `isEmpty` is false. Response headers carry
   * `headerRevision`, or the revision of their last event if that is 0.
   */
  deliver(sender: EventSender, gate: Gate, headerRevision: number, budget: number): number {
    const dirty = this.#dirty;
    if (dirty.length === 0) return budget;
    let left = budget;
    while (this.#at < dirty.length) {
      const group = dirty[this.#at]!;
      left = this.#deliverTo(group, sender, gate, headerRevision, left);
      if (group.pendingCount > 0) return left;
      this.#at++;
    }
    this.#dirty = [];
    this.#at = 0;
    this.#batch.clear();
    return left;
  }

  /** Discards the pending events of `revision`, which must be the newest. */
  forget(revision: number): void {
    const { revisions } = this.#batch;
    for (const group of this.#dirty) {
      const { pending } = group;
      while (group.pendingCount > 0 && revisions[pending[group.pendingCount - 1]!] === revision) {
        group.pendingCount--;
      }
    }
    this.#dirty = this.#dirty.filter((group) => group.pendingCount > 0);
    if (this.#dirty.length === 0) this.#batch.clear();
  }

  /**
   * Encodes the pending events into immutable pieces, instead of sending them. A piece has at most
   * `pieceBytes`, unless it is a single event. Events stay pending if previous KeyValues have to
   * come from the disk.
   */
  encode(
    pieceBytes: number,
    take: (group: WatcherGroup, piece: Uint8Array, count: number) => void,
  ): void {
    const dirty = this.#dirty;
    if (dirty.length === 0) return;
    const batch = this.#batch;
    const isEncoded = this.#records.attempt(() => {
      // Encode in the order of events, so that those of a group are usually adjacent.
      for (const wantsPrevious of [false, true]) {
        if (!dirty.some((group) => group.wantsPrevious === wantsPrevious)) continue;
        for (let place = 0; place < batch.count; place++) batch.encode(place, wantsPrevious);
      }
    });
    if (!isEncoded) return;
    this.#dirty = [];
    const bytes = batch.takeArena();
    for (const group of dirty) {
      const { starts, ends } = group.wantsPrevious ? batch.withPrevious : batch.plain;
      let start = starts[group.pending[0]!]!;
      let end = start;
      let count = 0;
      for (let i = 0; i < group.pendingCount; i++) {
        const place = group.pending[i]!;
        if (count > 0 && (starts[place] !== end || ends[place]! - start > pieceBytes)) {
          take(group, bytes.subarray(start, end), count);
          start = starts[place]!;
          count = 0;
        }
        end = ends[place]!;
        count++;
      }
      take(group, bytes.subarray(start, end), count);
      group.clearPending();
    }
    batch.clear();
  }

  /** Clears the group's pending events when all members were sent them. */
  #deliverTo(
    group: WatcherGroup,
    sender: EventSender,
    gate: Gate,
    headerRevision: number,
    budget: number,
  ): number {
    const { members, pending, pendingCount, wantsPrevious } = group;
    const batch = this.#batch;
    const { revisions } = batch;
    const column = wantsPrevious ? batch.withPrevious : batch.plain;
    let left = budget;
    while (this.#from < pendingCount && members.length > 0) {
      const from = this.#from;
      if (this.#to === from) {
        // Previous KeyValues may have to come from the disk.
        this.#records.attempt(() => {
          this.#to = this.#endOfResponse(group, from);
        });
        if (this.#to === from) return 0;
        group.unserved = members.length;
      }
      const to = this.#to;
      const header = headerRevision || revisions[pending[to - 1]!]!;
      sender.prepare(batch, column, pending, from, to, header, members.length > 1);
      while (group.unserved > 0) {
        if (left <= 0) return left;
        const watcher = members[--group.unserved]!;
        if (!gate.admit(watcher, revisions[pending[from]!]!)) {
          left--;
          continue;
        }
        watcher.hasNews = true;
        left -= sender.sendTo(watcher);
      }
      this.#from = to;
    }
    this.#from = 0;
    this.#to = 0;
    group.clearPending();
    return left;
  }

  /** Encodes whole revisions from `from` on until a response is full. */
  #endOfResponse(group: WatcherGroup, from: number): number {
    const { pending, pendingCount, wantsPrevious } = group;
    const { responseBytes, responseRevisions } = this.#limits;
    const batch = this.#batch;
    let bytes = 0;
    let revisionCount = 0;
    let at = from;
    while (at < pendingCount && bytes < responseBytes && revisionCount < responseRevisions) {
      const revision = batch.revisions[pending[at]!]!;
      for (; at < pendingCount && batch.revisions[pending[at]!] === revision; at++) {
        bytes += batch.encode(pending[at]!, wantsPrevious);
      }
      revisionCount++;
    }
    return at;
  }
}
