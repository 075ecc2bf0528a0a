// Keeps all keys of the key index in sorted order (`KeyOrder`). Each key is represented by its
// slot, an integer ID. A key is live if it is not deleted at the current revision.

import { pushAll } from "../../base/lists.ts";
import { padToLength } from "./key-arena.ts";
import type { KeyHistory } from "./key-history.ts";

// Binary search over a short sorted list using abbreviated keys. A key's abbreviation, or "head",
// is the four bytes that follow the prefix shared by all keys in the list.
//
//   key                             head, with `prefixLength` = 14 (for "/registry/pods")
//   /registry/pods/default/a7       "/def"
//   /registry/pods/kube-system/b    "/kub"
//   /registry/pods/monitoring/c     "/mon"
//
// Heads are contiguous in memory, whereas comparing full keys costs three CPU cache misses per
// search step, which would dominate the cost of an insert. Full keys are compared only to break
// ties.

/** Flipping the top bit makes signed comparison of heads match unsigned byte order. */
const SIGN = 1 << 31;
const MAX_HEAD = 0x7fff_ffff;

/** A `prefixLength` value meaning that the heads will be computed on the first search. */
const UNCOMPUTED = -1;
const NO_HEADS = new Int32Array(0);

/** Maintains the heads and searches them. Subclasses store the keys. */
export abstract class AbbreviatedKeys {
  size = 0;
  /** Signed, because V8 handles int32 values without boxing. */
  heads: Int32Array = NO_HEADS;
  /** A lower bound on the length of the prefix that all keys share. */
  prefixLength = 0;

  readonly #capacity: number;

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  protected abstract keyAt(at: number): string;

  /** Returns the first position whose key is >= `key`, or > `key` if `isUpperBound`. */
  search(key: string, isUpperBound: boolean): number {
    if (this.prefixLength === UNCOMPUTED) this.rebuild();
    const { size, heads, prefixLength } = this;
    if (size === 0) return 0;
    if (prefixLength > 0) {
      const sample = this.keyAt(0);
      const shared = sharedLength(key, sample, prefixLength);
      if (shared < prefixLength) {
        // `key` diverges within the shared prefix, so it sorts before or after the whole list.
        if (shared === key.length) return 0;
        return key.charCodeAt(shared) < sample.charCodeAt(shared) ? 0 : size;
      }
    }
    const head = headOf(key, prefixLength);
    let low = lowerBound(heads, 0, size, head);
    if (low === size || heads[low] !== head) return low;
    let high = head === MAX_HEAD ? size : lowerBound(heads, low + 1, size, head + 1);
    while (low < high) {
      const middle = (low + high) >>> 1;
      const other = this.keyAt(middle);
      if (other < key || (isUpperBound && other === key)) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Inserts the head of `key`, which the subclass has already inserted at `at`. */
  protected insertHead(at: number, key: string): void {
    this.heads.copyWithin(at + 1, at, this.size);
    this.size++;
    this.replaceHead(at, key);
  }

  /** Updates the head after the key at `at` was replaced. */
  protected replaceHead(at: number, key: string): void {
    const other = this.size === 1 ? key : this.keyAt(at === 0 ? 1 : 0);
    const shared = sharedLength(key, other, this.prefixLength);
    if (this.size === 1 || shared < this.prefixLength) this.rebuild();
    else this.heads[at] = headOf(key, shared);
  }

  protected removeHead(at: number): void {
    this.heads.copyWithin(at, at + 1, this.size);
    this.size--;
  }

  /**
   * Recomputes the heads if the keys now share a longer prefix. Call it after truncating the list.
   */
  protected rebuildIfPrefixGrew(): void {
    if (this.size > 0 && this.#commonPrefixLength() > this.prefixLength) this.rebuild();
  }

  /** Computes all heads again. */
  protected rebuild(): void {
    if (this.heads === NO_HEADS) this.heads = new Int32Array(this.#capacity);
    const { size, heads } = this;
    if (size === 0) return;
    this.prefixLength = this.#commonPrefixLength();
    for (let at = 0; at < size; at++) heads[at] = headOf(this.keyAt(at), this.prefixLength);
  }

  /** In a sorted list, the prefix shared by all keys is the prefix shared by the first and last. */
  #commonPrefixLength(): number {
    const first = this.keyAt(0);
    return sharedLength(first, this.keyAt(this.size - 1), first.length);
  }
}

/** Packs four characters starting at `at`, zero-padded, into an order-preserving int32. */
function headOf(key: string, at: number): number {
  const remainingBytes = key.length - at;
  let head = 0;
  if (remainingBytes > 0) head = key.charCodeAt(at) << 24;
  if (remainingBytes > 1) head |= key.charCodeAt(at + 1) << 16;
  if (remainingBytes > 2) head |= key.charCodeAt(at + 2) << 8;
  if (remainingBytes > 3) head |= key.charCodeAt(at + 3);
  return head ^ SIGN;
}

/** Returns how many leading characters `a` and `b` share, at most `limit`. */
export function sharedLength(a: string, b: string, limit: number): number {
  const end = Math.min(a.length, b.length, limit);
  let at = 0;
  while (at < end && a.charCodeAt(at) === b.charCodeAt(at)) at++;
  return at;
}

function lowerBound(heads: Int32Array, from: number, to: number, head: number): number {
  let low = from;
  let high = to;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (heads[middle]! < head) low = middle + 1;
    else high = middle;
  }
  return low;
}

// The slots (integer IDs) of all keys, in key order: a B+ tree with a fixed height of three, whose
// nodes count their live keys.
//
//   root        an array of groups
//     group     up to 256 leaves, the first key of each leaf, and the number of live keys
//       leaf    up to 256 slots, and the number of live keys
//
// A group holds up to 65,536 keys, so the root array stays short (about 250 entries at ten million
// keys) and no fourth level is needed. The live counts let `countLive` work without visiting the
// keys in the range. Groups and leaves are searched with `AbbreviatedKeys`.
//
// A position (a group, a leaf, and an index in that leaf) is valid only until the next change, so
// incremental scans remember their next key and seek to it again.

/** @atLeast 2 A split must leave a slot on each side. */
export const LEAF_SLOTS = 256;
const GROUP_LEAVES = LEAF_SLOTS;
/**
 * After a removal, two adjacent leaves are merged if their combined size does not exceed this
 * number of slots.
 */
const MERGED_LEAF_SLOTS = (LEAF_SLOTS * 5) / 8;
/**
 * The number of entries that move to the new node when an append splits a leaf or group.
 * It is 1/16 of a node, rounded up.
 */
const APPEND_SPLIT_ENTRIES = (LEAF_SLOTS + 15) >> 4;

type KeyOf = (slot: number) => string;

class Leaf extends AbbreviatedKeys {
  liveCount = 0;
  /**
   * In leaves that were loaded in bulk (`KeyOrder.append`), this is a view of one shared array. If
   * the view is shorter than `LEAF_SLOTS`, it is copied before the leaf grows.
   */
  slots: Uint32Array;
  readonly #keyOf: KeyOf;
  /** Caches the leaf's first key, because most searches compare with it. */
  #first: string | undefined;

  /** Takes ownership of `slots`. Their heads are computed lazily, on the first search. */
  constructor(keyOf: KeyOf, slots: Uint32Array = new Uint32Array(0)) {
    super(LEAF_SLOTS);
    this.slots = slots;
    this.size = slots.length;
    this.prefixLength = UNCOMPUTED;
    this.#keyOf = keyOf;
  }

  keyAt(at: number): string {
    if (at > 0) return this.#keyOf(this.slots[at]!);
    this.#first ??= this.#keyOf(this.slots[0]!);
    return this.#first;
  }

  insert(at: number, slot: number, key: string): void {
    if (at === 0) this.#first = key;
    this.slots = padToLength(this.slots, Uint32Array, LEAF_SLOTS);
    this.slots.copyWithin(at + 1, at, this.size);
    this.slots[at] = slot;
    this.insertHead(at, key);
  }

  remove(at: number): void {
    if (at === 0) this.#first = undefined;
    this.slots.copyWithin(at, at + 1, this.size);
    this.removeHead(at);
  }

  append(slots: Uint32Array): void {
    this.slots = padToLength(this.slots, Uint32Array, LEAF_SLOTS);
    this.slots.set(slots, this.size);
    this.size += slots.length;
    this.rebuild();
  }

  /** Keeps the first `size` entries. */
  truncate(size: number): void {
    this.size = size;
    this.rebuildIfPrefixGrew();
  }
}

class Group extends AbbreviatedKeys {
  liveCount = 0;
  readonly leaves: Leaf[] = [];
  readonly #firstKeys: string[] = [];

  constructor() {
    // Reserve one extra entry, because a full group is split only after the insertion.
    super(GROUP_LEAVES + 1);
  }

  get first(): string {
    return this.#firstKeys[0]!;
  }

  keyAt(at: number): string {
    return this.#firstKeys[at]!;
  }

  insert(at: number, leaf: Leaf): void {
    const first = leaf.keyAt(0);
    this.leaves.splice(at, 0, leaf);
    this.#firstKeys.splice(at, 0, first);
    this.insertHead(at, first);
  }

  remove(at: number): void {
    this.leaves.splice(at, 1);
    this.#firstKeys.splice(at, 1);
    this.removeHead(at);
  }

  /** Updates the first key of the leaf at `at`. */
  updateFirstKey(at: number): void {
    const first = this.leaves[at]!.keyAt(0);
    this.#firstKeys[at] = first;
    this.replaceHead(at, first);
  }

  /** Moves the leaves from `from` on into a new group. */
  splitOff(from: number): Group {
    const next = new Group();
    pushAll(next.leaves, this.leaves.splice(from));
    pushAll(next.#firstKeys, this.#firstKeys.splice(from));
    next.size = next.leaves.length;
    next.rebuild();
    for (const { liveCount } of next.leaves) next.liveCount += liveCount;
    this.liveCount -= next.liveCount;
    this.size = from;
    this.rebuildIfPrefixGrew();
    return next;
  }
}

export class KeyOrder {
  readonly #keyOf: KeyOf;
  readonly #history: KeyHistory;
  readonly #groups: Group[] = [];
  /**
   * The position that the last `#seek` found: the indices of the group, of the leaf in that group,
   * and of the slot in that leaf.
   */
  #group = 0;
  #leaf = 0;
  #position = 0;

  constructor(keyOf: KeyOf, history: KeyHistory) {
    this.#keyOf = keyOf;
    this.#history = history;
  }

  get liveCount(): number {
    let liveCount = 0;
    for (const group of this.#groups) liveCount += group.liveCount;
    return liveCount;
  }

  get memoryBytes(): number {
    let leaves = 0;
    for (const group of this.#groups) leaves += group.size;
    // A slot and its head take 4 bytes each. This is an upper bound, because leaves that have never
    // been searched have no heads.
    return leaves * LEAF_SLOTS * 8;
  }

  /** Returns the slot of a key, or -1. */
  find(key: string): number {
    this.#seek(key, /* stayInLeaf */ false);
    const leaf = this.#groups[this.#group]?.leaves[this.#leaf];
    if (leaf === undefined || leaf.keyAt(this.#position) !== key) return -1;
    return leaf.slots[this.#position]!;
  }

  /** Adds a slot whose key is new. */
  insert(slot: number, key: string, isLive: boolean): void {
    if (this.#groups.length === 0) {
      const leaf = new Leaf(this.#keyOf);
      leaf.insert(0, slot, key);
      this.#groups.push(new Group());
      this.#groups[0]!.insert(0, leaf);
    } else {
      this.#seek(key, /* stayInLeaf */ true);
      if (this.#groups[this.#group]!.leaves[this.#leaf]!.size === LEAF_SLOTS) {
        this.#split();
        this.#seek(key, /* stayInLeaf */ true);
      }
      const group = this.#groups[this.#group]!;
      group.leaves[this.#leaf]!.insert(this.#position, slot, key);
      if (this.#position === 0) group.updateFirstKey(this.#leaf);
    }
    if (isLive) this.#addLive(1);
  }

  /**
   * Updates the live counts after a deleted key was created again (1) or a key was deleted (-1).
   */
  adjustLiveCount(slot: number, by: 1 | -1): void {
    this.#seekSlot(slot);
    this.#addLive(by);
  }

  /** Adjusts the live counts at the current position. */
  #addLive(by: 1 | -1): void {
    const group = this.#groups[this.#group]!;
    group.liveCount += by;
    group.leaves[this.#leaf]!.liveCount += by;
  }

  /** Removes a key that is not live. */
  remove(slot: number): void {
    this.#seekSlot(slot);
    const group = this.#groups[this.#group]!;
    const leaf = group.leaves[this.#leaf]!;
    leaf.remove(this.#position);
    if (leaf.size === 0) {
      group.remove(this.#leaf);
      if (group.size === 0) this.#groups.splice(this.#group, 1);
      return;
    }
    if (this.#position === 0) group.updateFirstKey(this.#leaf);
    this.#mergeWithNext(group, Math.max(0, this.#leaf - 1));
  }

  /**
   * Appends sorted slots whose keys are greater than all existing keys, and takes ownership of the
   * array. Pass `areLive` if all the keys are known to be live, to skip checking each slot.
   */
  append(slots: Uint32Array, areLive = false): void {
    let group = this.#groups.at(-1);
    for (let at = 0; at < slots.length; at += LEAF_SLOTS) {
      const leaf = new Leaf(this.#keyOf, slots.subarray(at, at + LEAF_SLOTS));
      leaf.liveCount = areLive ? leaf.size : this.#countLiveSlots(leaf, 0, leaf.size);
      // Fill groups to only 75%, which leaves room for later leaf splits.
      if (group === undefined || group.size >= (GROUP_LEAVES * 3) / 4) {
        group = new Group();
        this.#groups.push(group);
      }
      group.insert(group.size, leaf);
      group.liveCount += leaf.liveCount;
    }
  }

  /** Counts the live keys in [from, to); `to` undefined means the end. */
  countLive(from: string, to: string | undefined): number {
    if (to !== undefined && to <= from) return 0;
    this.#seek(from, /* stayInLeaf */ false);
    const fromGroup = this.#group;
    const fromLeaf = this.#leaf;
    const fromPosition = this.#position;
    if (to === undefined) {
      return (
        this.#countLiveBefore(this.#groups.length, 0, 0) -
        this.#countLiveBefore(fromGroup, fromLeaf, fromPosition)
      );
    }
    this.#seek(to, /* stayInLeaf */ false);
    if (fromGroup === this.#group && fromLeaf === this.#leaf) {
      const leaf = this.#groups[fromGroup]?.leaves[fromLeaf];
      return leaf === undefined ? 0 : this.#countLiveSlots(leaf, fromPosition, this.#position);
    }
    return (
      this.#countLiveBefore(this.#group, this.#leaf, this.#position) -
      this.#countLiveBefore(fromGroup, fromLeaf, fromPosition)
    );
  }

  /**
   * Writes the slots of up to `limit` keys in [from, to) to `target`, in order, and returns their
   * number. `liveOnly` skips deleted keys, and skips fully deleted leaves and groups in one step.
   */
  collect(
    from: string,
    to: string | undefined,
    target: Uint32Array,
    limit: number,
    liveOnly: boolean,
  ): number {
    this.#seek(from, /* stayInLeaf */ false);
    let count = 0;
    let position = this.#position;
    let leafAt = this.#leaf;
    for (let groupAt = this.#group; groupAt < this.#groups.length; groupAt++) {
      const group = this.#groups[groupAt]!;
      const leaves = group.leaves;
      if (liveOnly && group.liveCount === 0) leafAt = leaves.length;
      for (; leafAt < leaves.length; leafAt++) {
        const leaf = leaves[leafAt]!;
        const isLeafInRange = to === undefined || this.#keyOf(leaf.slots[leaf.size - 1]!) < to;
        const skipsDead = liveOnly && leaf.liveCount < leaf.size;
        if (skipsDead && leaf.liveCount === 0) position = leaf.size;
        for (; position < leaf.size; position++) {
          const slot = leaf.slots[position]!;
          if (!isLeafInRange && this.#keyOf(slot) >= to) return count;
          if (skipsDead && !this.#history.isLive(slot)) continue;
          if (count === limit) return count;
          target[count++] = slot;
        }
        if (!isLeafInRange) return count;
        position = 0;
      }
      position = 0;
      leafAt = 0;
    }
    return count;
  }

  /** Seeks to a slot that is in the tree. Bulk changes come in key order, and need no search. */
  #seekSlot(slot: number): void {
    const leaf = this.#groups[this.#group]?.leaves[this.#leaf];
    const end = Math.min(leaf?.size ?? 0, this.#position + 2);
    for (; this.#position < end; this.#position++) if (leaf!.slots[this.#position] === slot) return;
    this.#seek(this.#keyOf(slot), /* stayInLeaf */ true);
  }

  /**
   * Seeks to the first key >= `key`. With `stayInLeaf`, it stays in the leaf where `key` would be
   * inserted, so the position may be one past that leaf's last key.
   */
  #seek(key: string, stayInLeaf: boolean): void {
    const groups = this.#groups;
    let low = 0;
    let high = groups.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (groups[middle]!.first <= key) low = middle + 1;
      else high = middle;
    }
    this.#group = low === 0 ? 0 : low - 1;
    this.#leaf = 0;
    this.#position = 0;
    const group = groups[this.#group];
    if (group === undefined) return;
    this.#leaf = Math.max(0, group.search(key, /* isUpperBound */ true) - 1);
    const leaf = group.leaves[this.#leaf]!;
    low = leaf.search(key, /* isUpperBound */ false);
    this.#position = low;
    if (stayInLeaf || low < leaf.size) return;
    this.#position = 0;
    this.#leaf++;
    if (this.#leaf < group.size) return;
    this.#leaf = 0;
    this.#group++;
  }

  #countLiveBefore(groupEnd: number, leafEnd: number, positionEnd: number): number {
    let liveCount = 0;
    for (let i = 0; i < groupEnd; i++) liveCount += this.#groups[i]!.liveCount;
    const group = this.#groups[groupEnd];
    if (group === undefined) return liveCount;
    for (let i = 0; i < leafEnd; i++) liveCount += group.leaves[i]!.liveCount;
    return liveCount + this.#countLiveSlots(group.leaves[leafEnd]!, 0, positionEnd);
  }

  #countLiveSlots(leaf: Leaf, start: number, end: number): number {
    if (leaf.liveCount === leaf.size) return end - start;
    let liveCount = 0;
    for (let i = start; i < end; i++) if (this.#history.isLive(leaf.slots[i]!)) liveCount++;
    return liveCount;
  }

  /** Splits the full leaf at the current position, and its group if that overflows. */
  #split(): void {
    const group = this.#groups[this.#group]!;
    const leaf = group.leaves[this.#leaf]!;
    // If the new key goes at the end of the group, split unevenly, so that ascending inserts leave
    // nearly full leaves and groups.
    const atEnd = this.#position === leaf.size && this.#leaf === group.size - 1;
    const kept = atEnd ? leaf.size - APPEND_SPLIT_ENTRIES : leaf.size >>> 1;
    const next = new Leaf(this.#keyOf);
    next.liveCount = this.#countLiveSlots(leaf, kept, leaf.size);
    next.append(leaf.slots.subarray(kept, leaf.size));
    leaf.truncate(kept);
    leaf.liveCount -= next.liveCount;
    group.insert(this.#leaf + 1, next);
    if (group.size <= GROUP_LEAVES) return;
    const from = atEnd ? GROUP_LEAVES - APPEND_SPLIT_ENTRIES : GROUP_LEAVES >>> 1;
    this.#groups.splice(this.#group + 1, 0, group.splitOff(from));
  }

  #mergeWithNext(group: Group, at: number): void {
    const leaf = group.leaves[at];
    const next = group.leaves[at + 1];
    if (leaf === undefined || next === undefined) return;
    if (leaf.size + next.size > MERGED_LEAF_SLOTS) return;
    leaf.append(next.slots.subarray(0, next.size));
    leaf.liveCount += next.liveCount;
    group.remove(at + 1);
  }
}
