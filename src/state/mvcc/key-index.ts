// The in-memory index of all keys and their revisions, equivalent to etcd's treeIndex. It finds the
// revision to read for a key without touching the disk.
//
// Each key is identified by a slot, a small integer that indexes several typed arrays. Keeping the
// index off the V8 heap means that garbage collection pauses do not grow with the number of keys.
//
//   key bytes  ──► KeyTable ──► slot  ──► KeyHistory  (point lookups: a hash table)
//   [from, to) ──► KeyOrder ──► slots ──► KeyHistory  (range scans: a B+ tree)
//   slot       ──► KeyArena ──► key
//
// A key costs about 80 bytes plus its prefix-compressed suffix. Compaction frees slots for reuse.
//
// At startup, the index is loaded from a checkpoint (a saved copy of the index), or "restored" by
// reading the database's records, or both. `main` and `sub` are the two parts of a revision, as in
// etcd.

import { assert } from "../../base/assert.ts";
import { Job, STEP_US, type Steps } from "../../base/job.ts";
import { type HashKey, keyedHash } from "../../base/keyed-hash.ts";
import { latin1, writeLatin1 } from "../../base/latin1.ts";
import { KeyArena, type KeyArenaBlock } from "./key-arena.ts";
import { KeyHistory, NODE_BYTES } from "./key-history.ts";
import { KeyOrder, LEAF_SLOTS } from "./key-order.ts";
import { sortSlots } from "./key-sort.ts";
import { RevisionHeap } from "./revision-heap.ts";

/**
 * The number of keys from a checkpoint that are added to the hash table per step (about 0.5 ms).
 */
const HASH_SLOTS_PER_STEP = 2048;
const NUMBERED_SLOTS_PER_STEP: number = 128 * HASH_SLOTS_PER_STEP;
const APPEND_SLOTS_PER_STEP: number = 8 * LEAF_SLOTS;

/**
 * The memory of a slot in all the arrays that it indexes: 32 bytes of history, 6 of the arena, 6 of
 * space usage, a checksum of 4, and on average 16 of the hash table. It stays allocated for reuse.
 * @fixed It follows from the layout of those arrays.
 */
const SLOT_BYTES = 64;
/**
 * A deleted key also has its place in `KeyOrder`, and an entry in `dueKeys`.
 * @fixed It follows from their layout.
 */
const DELETED_KEY_BYTES = SLOT_BYTES + 12 + 16;

/**
 * What deleting a key adds: a history node, an entry in `dueKeys`, and its slot in the
 * transaction's `TombstoneGenerator`.
 * @fixed It follows from their layout.
 */
const DELETION_BYTES: number = NODE_BYTES + 16 + 4;

export interface RestoredRecord {
  main: number;
  sub: number;
  tombstone: boolean;
  created: number;
  version: number;
}

export class KeyIndex {
  readonly history: KeyHistory = new KeyHistory();
  /** The number of keys, including those that only have a tombstone. */
  keyCount = 0;

  /** The keys whose newest revision is a tombstone, and the memory that they take. */
  deletedKeyCount = 0;
  deletedKeyBytes = 0;

  /**
   * Each key that is `KeyHistory.isCompactable`, once, under a revision that is at most its
   * `dueRevision`. A popped key must be passed to `compact`.
   */
  readonly dueKeys: RevisionHeap = new RevisionHeap("keys");
  /** Incremented by each call to `compact`. */
  compactCount = 0;

  readonly #arena = new KeyArena();
  readonly #freeSlots: number[] = [];
  #slotCount = 0;
  /** Slots in [#hashedEnd, #loadedEnd) came from a checkpoint and are not in the hash table yet. */
  #hashedEnd = 0;
  #loadedEnd = 0;
  /** True if a restore keeps `#order` up to date. Otherwise it sorts all keys at the end. */
  #keepsOrder: boolean;
  readonly #savesMemory: boolean;
  readonly #table: KeyTable;
  #order: KeyOrder;

  /**
   * With `savesMemory`, a restore inserts each key into the B+ tree immediately instead of sorting
   * all keys at the end. That needs no memory beyond the index itself, but takes longer.
   */
  constructor(hashKey: HashKey, savesMemory = false) {
    this.#savesMemory = this.#keepsOrder = savesMemory;
    this.#table = new KeyTable(this.#arena, hashKey);
    this.#order = this.#newOrder();
  }

  keyOf(slot: number): string {
    return this.#arena.keyOf(slot);
  }

  keyLengthOf(slot: number): number {
    return this.#arena.lengthOf(slot);
  }

  /** Returns an array that begins with the key. The next call to any index may overwrite it. */
  borrowKey(slot: number): Uint8Array {
    return this.#arena.borrow(slot);
  }

  /** Sorts slots in place by their keys, none of which may be removed meanwhile. */
  sortSlots(slots: Uint32Array): Steps {
    return sortSlots(this.#arena, slots);
  }

  /** The number of keys that exist now. */
  get liveCount(): number {
    return this.#order.liveCount;
  }

  /** The most by which `memoryBytes` grows if all keys are deleted. */
  get deletionBytes(): number {
    return DELETION_BYTES * this.liveCount;
  }

  /** The off-heap memory that the index uses. */
  get memoryBytes(): number {
    return (
      this.history.memoryBytes +
      this.#arena.memoryBytes +
      this.#table.memoryBytes +
      this.dueKeys.memoryBytes +
      this.#order.memoryBytes
    );
  }

  /** The V8 heap memory used by long keys, which are stored as strings. */
  get longKeyBytes(): number {
    return this.#arena.longKeyBytes;
  }

  /** The memory of the slots that new keys can reuse. */
  get freeSlotBytes(): number {
    return SLOT_BYTES * this.#freeSlots.length;
  }

  /** About the most bytes of key names that one section of a checkpoint can have. */
  get maxSectionKeyBytes(): number {
    return this.#arena.largestBlockBytes + this.#arena.longKeyBytes;
  }

  /** Returns a key's hash, for a caller that passes it to `find` and then adds the key. */
  hashOf(bytes: Uint8Array, start: number, end: number): number {
    return this.#table.hash(bytes, start, end);
  }

  /** Returns the slot of a live or deleted key, or -1 if the key is not in the index. */
  find(
    bytes: Uint8Array,
    start: number,
    end: number,
    hash: number = this.hashOf(bytes, start, end),
  ): number {
    const slot = this.#table.find(hash, bytes, start, end);
    if (slot >= 0 || this.#hashedEnd === this.#loadedEnd) return slot;
    return this.#order.find(latin1(bytes, start, end));
  }

  /** Like `find`, for a key given as a latin1 string. */
  findLatin1(key: string): number {
    const slot = this.#table.findLatin1(key);
    return slot < 0 && this.#hashedEnd < this.#loadedEnd ? this.#order.find(key) : slot;
  }

  /** Adds a key that is not in the index, and returns its slot. */
  add(
    bytes: Uint8Array,
    start: number,
    end: number,
    hash: number,
    main: number,
    sub: number,
  ): number {
    const slot = this.#addSlot(bytes, start, end, hash);
    this.history.put(slot, main, sub);
    this.#order.insert(slot, latin1(bytes, start, end), /* isLive */ true);
    return slot;
  }

  /** Records a put of a key that is in the index. See `KeyHistory.put` for the arguments. */
  put(
    slot: number,
    main: number,
    sub: number,
    replacedBytes: number,
    replacedChecksum: number,
  ): void {
    const wasLive = this.history.isLive(slot);
    this.#beforeChange(slot, main);
    this.history.put(slot, main, sub, replacedBytes, replacedChecksum);
    if (wasLive) return;
    this.#order.adjustLiveCount(slot, 1);
    this.#countDeletedKey(slot, -1);
  }

  /** Records the deletion of a live key. */
  tombstone(
    slot: number,
    main: number,
    sub: number,
    replacedBytes: number,
    replacedChecksum: number,
  ): void {
    this.#beforeChange(slot, main);
    const wasLive = this.history.tombstone(slot, main, sub, replacedBytes, replacedChecksum);
    assert(wasLive, "deletion of a key that does not exist", main);
    this.#order.adjustLiveCount(slot, -1);
    this.#countDeletedKey(slot, 1);
  }

  #countDeletedKey(slot: number, by: 1 | -1): void {
    this.deletedKeyCount += by;
    this.deletedKeyBytes += by * (DELETED_KEY_BYTES + this.#arena.storedBytesOf(slot));
  }

  #beforeChange(slot: number, main: number): void {
    if (!this.history.isCompactable(slot)) this.dueKeys.push(main, /* sub */ 0, slot);
  }

  /**
   * Writes the slots of up to `limit` keys in [from, to) to `target`, in key order, including
   * deleted keys. An undefined `to` means no upper bound. Returns the number of slots.
   */
  collect(from: string, to: string | undefined, target: Uint32Array, limit: number): number {
    return this.#order.collect(from, to, target, limit, /* liveOnly */ false);
  }

  /** Like `collect`, but only for live keys. Skipping even a million deleted keys is cheap. */
  collectLive(from: string, to: string | undefined, target: Uint32Array, limit: number): number {
    return this.#order.collect(from, to, target, limit, /* liveOnly */ true);
  }

  /** Counts the keys in [from, to) that exist now. */
  countLive(from: string, to: string | undefined): number {
    return this.#order.countLive(from, to);
  }

  /**
   * Compacts the history of a key that was popped from `dueKeys`, and removes the key if it has no
   * revision left.
   */
  compact(slot: number, atMain: number): void {
    const { history } = this;
    this.compactCount++;
    if (history.compact(slot, atMain)) this.#removeSlot(slot);
    else if (history.isCompactable(slot)) {
      // One transaction can delete and recreate a key. A compaction to that revision keeps both.
      this.dueKeys.push(Math.max(history.dueRevision(slot), atMain + 1), /* sub */ 0, slot);
    }
  }

  /** Adds the first record of a key at startup, and returns the key's slot. */
  restoreKey(
    bytes: Uint8Array,
    start: number,
    end: number,
    hash: number,
    record: RestoredRecord,
  ): number {
    const { main, sub, tombstone } = record;
    const slot = this.#addSlot(bytes, start, end, hash);
    if (tombstone) {
      this.#beforeChange(slot, main);
      this.history.restoreTombstone(slot, main, sub);
      this.#countDeletedKey(slot, 1);
    } else this.history.restore(slot, main, sub, record.created, record.version);
    if (this.#keepsOrder) this.#order.insert(slot, latin1(bytes, start, end), !tombstone);
    return slot;
  }

  /** Adds a later record of a key at startup. See `KeyHistory.put` for the last two arguments. */
  restoreChange(
    slot: number,
    { main, sub, tombstone }: RestoredRecord,
    replacedBytes: number,
    replacedChecksum: number,
  ): void {
    const { history } = this;
    const wasLive = history.isLive(slot);
    this.#beforeChange(slot, main);
    if (!tombstone) history.put(slot, main, sub, replacedBytes, replacedChecksum);
    else if (wasLive) history.tombstone(slot, main, sub, replacedBytes, replacedChecksum);
    // A second tombstone changes no read, but compaction deletes only what the index lists.
    else history.restoreTombstone(slot, main, sub);
    if (wasLive !== tombstone) return;
    this.#countDeletedKey(slot, tombstone ? 1 : -1);
    if (this.#keepsOrder) this.#order.adjustLiveCount(slot, tombstone ? -1 : 1);
  }

  /** Continues a restore after `finishRestore`. */
  continueRestore(): void {
    // The next `finishRestore` sorts all keys again, old and new.
    if (!this.#keepsOrder) this.#order = this.#newOrder();
  }

  #newOrder(): KeyOrder {
    return new KeyOrder((slot) => this.#arena.keyOf(slot), this.history);
  }

  /**
   * Presizes this empty index for a checkpoint of `keyCount` keys. `isComplete` is false if many
   * more keys will be restored from the database afterward. In that case, sorting all keys once at
   * the end is faster than keeping the B+ tree up to date.
   */
  reserve(keyCount: number, isComplete: boolean): void {
    this.#keepsOrder = isComplete || this.#savesMemory;
    this.#table.reserve(keyCount);
  }

  /** Appends checkpointed keys, which must be sorted and greater than all existing keys. */
  load(historyRows: Float64Array, keyBlock: KeyArenaBlock): void {
    const first = this.#slotCount;
    const count = keyBlock.lengths.length;
    const areLive = this.history.loadRows(historyRows);
    this.#arena.loadBlock(keyBlock);
    this.#slotCount += count;
    this.keyCount += count;
    this.#loadedEnd = this.#slotCount;
    // The exact revision needs the history nodes, which are not loaded yet.
    for (let slot = first; slot < first + count; slot++) {
      if (!this.history.isCompactable(slot)) continue;
      this.dueKeys.push(/* main */ 1, /* sub */ 0, slot);
      if (!this.history.isLive(slot)) this.#countDeletedKey(slot, 1);
    }
    if (!this.#keepsOrder) {
      // Lookups have no B+ tree to fall back to, so complete the hash table now.
      Job.runSync(this.fillHashTable());
      return;
    }
    const slots = new Uint32Array(count);
    for (let i = 0; i < count; i++) slots[i] = first + i;
    this.#order.append(slots, areLive);
  }

  /**
   * Adds the checkpointed keys to the hash table. No key may be removed until all are added.
   * Startup does not have to wait for this, because a lookup that misses in the incomplete hash
   * table falls back to the B+ tree. The index holds the progress, so any run continues the others.
   */
  *fillHashTable(): Steps {
    while (this.#hashedEnd < this.#loadedEnd) {
      this.#hashNextSlots();
      yield STEP_US;
    }
  }

  #hashNextSlots(): void {
    const first = this.#hashedEnd;
    const count = Math.min(HASH_SLOTS_PER_STEP, this.#loadedEnd - first);
    const hashes = new Int32Array(count);
    for (let i = 0; i < count; i++) hashes[i] = this.#arena.hashAt(first + i, this.#table);
    // A separate loop lets the CPU overlap the cache misses of several keys.
    for (let i = 0; i < count; i++) this.#table.insert(hashes[i]!, first + i);
    this.#hashedEnd += count;
  }

  /** Copies the key of a slot to slot `to` of `target`. */
  copyKey(slot: number, target: KeyArena, to: number): void {
    target.copy(to, this.#arena, slot);
  }

  /**
   * Sorts all restored keys once, instead of inserting each in order. The index is complete when
   * the generator returns.
   */
  *finishRestore(): Steps {
    if (this.#keepsOrder) return;
    const order = new Uint32Array(this.#slotCount);
    for (let slot = 0; slot < order.length; slot++) {
      order[slot] = slot;
      if (slot % NUMBERED_SLOTS_PER_STEP === 0) yield STEP_US;
    }
    yield* this.sortSlots(order);
    for (let start = 0; start < order.length; start += APPEND_SLOTS_PER_STEP) {
      yield STEP_US;
      this.#order.append(order.slice(start, start + APPEND_SLOTS_PER_STEP));
    }
  }

  #addSlot(bytes: Uint8Array, start: number, end: number, hash: number): number {
    let slot = this.#freeSlots.pop();
    if (slot === undefined) {
      slot = this.#slotCount++;
      this.history.ensureRow(slot);
    }
    this.#arena.set(slot, bytes, start, end);
    this.#table.insert(hash, slot);
    this.keyCount++;
    return slot;
  }

  #removeSlot(slot: number): void {
    assert(this.#hashedEnd === this.#loadedEnd, "key removed before the hash table was complete");
    this.#countDeletedKey(slot, -1);
    this.#order.remove(slot);
    this.#table.remove(this.#arena.hashAt(slot, this.#table), slot);
    this.history.clear(slot);
    this.#arena.clear(slot);
    this.#freeSlots.push(slot);
    this.keyCount--;
  }
}

// A sharded, open-addressing hash table in typed arrays that maps a key's bytes to its slot.
//
// A Map with a million keys would use 30 to 60 bytes per key, all scanned by the garbage collector,
// and would block for 100 ms when it doubles. This table uses 11 to 21 bytes per key, and each
// shard grows independently, in a fraction of a millisecond even at ten million keys.
//
//   hash   │ top 10 bits: shard │ low bits: first cell to probe │
//   cell   │ slot + 1, or 0 if empty │ hash │
//
// It uses linear probing with backward-shift deletion, so it needs no tombstones. Each cell stores
// the full hash, so neither growing nor probing has to read other keys.

const SHARD_BITS = 10;
const SHARDS = 1 << SHARD_BITS;
const SHARD_SHIFT = 32 - SHARD_BITS;

/** log2(CELL_WORDS). A cell consists of two 32-bit words. */
const CELL_SHIFT = 1;
const CELL_WORDS = 1 << CELL_SHIFT;
const INITIAL_CELLS = 8;
/**
 * A shard doubles above this load factor. That keeps probe sequences short. The table then has 1.3
 * to 2.7 cells for each key.
 */
const MAX_LOAD_FACTOR = 0.75;

export class KeyTable {
  readonly #arena: Pick<KeyArena, "equals">;
  readonly #hashKey: HashKey;
  readonly #shards: Int32Array[] = [];
  /** The total size of the shards. */
  memoryBytes = 0;
  readonly #counts = new Uint32Array(SHARDS);
  #scratch = new Uint8Array(256);

  /** `hashKey` must be secret, or clients could mount a hash-flooding attack. */
  constructor(arena: Pick<KeyArena, "equals">, hashKey: HashKey) {
    this.#arena = arena;
    this.#hashKey = hashKey;
    for (let i = 0; i < SHARDS; i++) this.#allocateShard(i, INITIAL_CELLS);
  }

  /** Presizes an empty table for `keyCount` keys, plus 10% because the shards fill unevenly. */
  reserve(keyCount: number): void {
    let cells = INITIAL_CELLS;
    while (MAX_LOAD_FACTOR * cells < (1.1 * keyCount) / SHARDS) cells *= 2;
    for (let i = 0; i < SHARDS; i++) this.#allocateShard(i, cells);
  }

  /** Returns a signed 32-bit integer, which V8 passes around without boxing. */
  hash(bytes: Uint8Array, start: number, end: number): number {
    return keyedHash(this.#hashKey, bytes, start, end);
  }

  hashText(key: string): number {
    if (key.length > this.#scratch.length) this.#scratch = new Uint8Array(2 * key.length);
    return this.hash(this.#scratch, 0, writeLatin1(key, this.#scratch, 0));
  }

  /** Returns the slot, or -1. `hash` is the hash of the bytes. */
  find(hash: number, bytes: Uint8Array, start: number, end: number): number {
    const cells = this.#shards[hash >>> SHARD_SHIFT]!;
    const mask = cells.length - 1;
    for (let at = (hash << CELL_SHIFT) & mask; ; at = (at + CELL_WORDS) & mask) {
      const slotPlusOne = cells[at]!;
      if (slotPlusOne === 0) return -1;
      if (cells[at + 1] !== hash) continue;
      if (this.#arena.equals(slotPlusOne - 1, bytes, start, end)) return slotPlusOne - 1;
    }
  }

  findLatin1(key: string): number {
    const hash = this.hashText(key);
    return this.find(hash, this.#scratch, 0, key.length);
  }

  /** Inserts a key that is not in the table. */
  insert(hash: number, slot: number): void {
    const shard = hash >>> SHARD_SHIFT;
    const cells = this.#shards[shard]!;
    const count = ++this.#counts[shard]!;
    insertCell(cells, hash, slot + 1);
    if (count * CELL_WORDS > MAX_LOAD_FACTOR * cells.length) this.#grow(shard);
  }

  remove(hash: number, slot: number): void {
    const shard = hash >>> SHARD_SHIFT;
    const cells = this.#shards[shard]!;
    const mask = cells.length - 1;
    let hole = (hash << CELL_SHIFT) & mask;
    while (cells[hole] !== slot + 1) {
      assert(cells[hole] !== 0, "removed key is not in the table");
      hole = (hole + CELL_WORDS) & mask;
    }
    this.#counts[shard]!--;
    for (let at = (hole + CELL_WORDS) & mask; cells[at] !== 0; at = (at + CELL_WORDS) & mask) {
      const home = (cells[at + 1]! << CELL_SHIFT) & mask;
      // Move the cell into the hole only if its home position (the first cell to probe for its
      // hash) is at or before the hole.
      if (((at - home) & mask) < ((at - hole) & mask)) continue;
      cells[hole] = cells[at]!;
      cells[hole + 1] = cells[at + 1]!;
      hole = at;
    }
    cells[hole] = 0;
  }

  #grow(shard: number): void {
    const old = this.#shards[shard]!;
    const cells = this.#allocateShard(shard, 2 * (old.length / CELL_WORDS));
    for (let at = 0; at < old.length; at += CELL_WORDS) {
      if (old[at] !== 0) insertCell(cells, old[at + 1]!, old[at]!);
    }
  }

  /** Replaces the shard with `cellCount` empty cells. */
  #allocateShard(shard: number, cellCount: number): Int32Array {
    const cells = new Int32Array(CELL_WORDS * cellCount);
    this.memoryBytes += cells.byteLength - (this.#shards[shard]?.byteLength ?? 0);
    this.#shards[shard] = cells;
    return cells;
  }
}

function insertCell(cells: Int32Array, hash: number, slotPlusOne: number): void {
  const mask = cells.length - 1;
  let at = (hash << CELL_SHIFT) & mask;
  while (cells[at] !== 0) at = (at + CELL_WORDS) & mask;
  cells[at] = slotPlusOne;
  cells[at + 1] = hash;
}
