// Maps a key to its watchers. Watchers with the same range, flags and start revision form a group,
// so that matching and encoding are done once per group instead of once per watcher.
//
//   key ──► exact: Map ──────────► group ──next──► group …     same key, different flags
//     └───► ranges: IntervalTree ► group ──next──► group …

import { assert } from "../../base/assert.ts";
import { IntervalTree } from "../../base/interval-tree.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { EVENT_FLAGS, type Watcher, WatchFlag } from "./watcher.ts";

/** A group releases its `pending` array after a delivery if the array exceeds this length. */
const MAX_RETAINED_PENDING = 256;

// Shared empty arrays for new groups. Most groups have a single watcher, so this saves about 200
// bytes per watcher.
const noWatchers: Watcher[] = [];
const nothingPending: number[] = [];

export class WatcherGroup {
  /** The watched key range, as in `WatcherOptions`. */
  readonly from: string;
  readonly to: string | undefined;
  readonly flags: number;
  /** The group's watchers do not receive events before this revision. */
  readonly startRevision: number;
  watchers: Watcher[] = noWatchers;
  next: WatcherGroup | null = null;
  /**
   * While a response is being delivered to the group, the first `unservedCount` watchers in
   * `watchers` have not been sent it yet.
   */
  unservedCount = 0;
  /**
   * The events that match this group, as ascending indexes into the batch of events that is being
   * delivered. Only the first `pendingCount` elements are valid.
   */
  pending: number[] = nothingPending;
  pendingCount = 0;

  constructor(watcher: Watcher, startRevision: number) {
    this.from = watcher.from;
    this.to = watcher.to;
    this.flags = watcher.flags & EVENT_FLAGS;
    this.startRevision = startRevision;
  }

  get isSingleKey(): boolean {
    return this.to === this.from;
  }

  get wantsPrevious(): boolean {
    return (this.flags & WatchFlag.PrevKv) !== 0;
  }

  wants(revision: number, tombstone: boolean): boolean {
    const unwanted = tombstone ? WatchFlag.NoDelete : WatchFlag.NoPut;
    return (this.flags & unwanted) === 0 && revision >= this.startRevision;
  }

  /** Adds a watcher and returns its position in `watchers`. */
  join(watcher: Watcher): number {
    // Use a literal, because V8 grows an empty array to a capacity of 17 on the first push.
    if (this.watchers === noWatchers) this.watchers = [watcher];
    else this.watchers.push(watcher);
    return this.watchers.length - 1;
  }

  addPending(eventIndex: number): void {
    if (this.pending === nothingPending) this.pending = [eventIndex];
    else this.pending[this.pendingCount] = eventIndex;
    this.pendingCount++;
  }

  clearPending(): void {
    if (this.pending.length > MAX_RETAINED_PENDING) this.pending = nothingPending;
    this.pendingCount = 0;
  }
}

export class WatcherIndex {
  count = 0;
  readonly #exact = new KeyedMap<string, WatcherGroup>();
  readonly #ranges = new IntervalTree<WatcherGroup>();

  /** Adds a watcher that receives no events before `startRevision`. */
  add(watcher: Watcher, startRevision: number): void {
    assert(watcher.group === null, "watcher added to a second index");
    const group = this.#groupFor(watcher, startRevision);
    watcher.group = group;
    // The strings are equal. Share the group's copies to save memory.
    watcher.from = group.from;
    watcher.to = group.to;
    watcher.indexInGroup = group.join(watcher);
    this.count++;
  }

  remove(watcher: Watcher): void {
    const { group } = watcher;
    assert(group !== null, "removed a watcher that is not in any index");
    const { watchers } = group;
    // Remove the watcher by moving the last element of `watchers` into its position. Watchers that
    // have not been sent the current response yet ("unserved") must stay at the front, so an
    // unserved watcher first trades places with the last unserved one.
    if (watcher.indexInGroup < group.unservedCount) {
      const lastUnserved = watchers[--group.unservedCount]!;
      watchers[watcher.indexInGroup] = lastUnserved;
      lastUnserved.indexInGroup = watcher.indexInGroup;
      watcher.indexInGroup = group.unservedCount;
    }
    const last = watchers.pop()!;
    if (watcher.indexInGroup < watchers.length) {
      watchers[watcher.indexInGroup] = last;
      last.indexInGroup = watcher.indexInGroup;
    }
    watcher.group = null;
    watcher.indexInGroup = -1;
    this.count--;
    if (watchers.length === 0) this.#removeGroup(group);
  }

  /** Fills `found`, which must be empty, with the groups whose range contains the key. */
  find(key: string, found: WatcherGroup[]): void {
    const exact = this.#exact.get(key);
    if (exact !== undefined) found.push(exact);
    if (this.#ranges.size > 0) this.#ranges.find(key, found);
    for (let i = found.length - 1; i >= 0; i--) {
      for (let other = found[i]!.next; other !== null; other = other.next) found.push(other);
    }
  }

  #groupFor(watcher: Watcher, startRevision: number): WatcherGroup {
    const { from, to } = watcher;
    const flags = watcher.flags & EVENT_FLAGS;
    const isSingleKey = to === from;
    const first = isSingleKey ? this.#exact.get(from) : this.#ranges.get(from, to);
    for (let group = first ?? null; group !== null; group = group.next) {
      if (group.flags === flags && group.startRevision === startRevision) return group;
    }
    const group = new WatcherGroup(watcher, startRevision);
    if (first !== undefined) {
      group.next = first.next;
      first.next = group;
    } else if (isSingleKey) {
      this.#exact.set(from, group);
    } else {
      this.#ranges.set(from, to, group);
    }
    return group;
  }

  #removeGroup(group: WatcherGroup): void {
    const { from, to, isSingleKey } = group;
    const first = isSingleKey ? this.#exact.get(from) : this.#ranges.get(from, to);
    assert(first !== undefined, "watcher group is missing from its index");
    if (first !== group) {
      let before = first;
      while (before.next !== group) before = before.next!;
      before.next = group.next;
    } else if (group.next !== null) {
      if (isSingleKey) this.#exact.set(from, group.next);
      else this.#ranges.set(from, to, group.next);
    } else if (isSingleKey) {
      this.#exact.delete(from);
    } else {
      this.#ranges.delete(from, to);
    }
  }
}
