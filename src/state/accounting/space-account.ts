// Tracks how much space each part of the key space uses, with every change. The newest record of a
// live key is live; all others are history until compaction deletes them. A put costs a few
// additions in typed arrays. Only a new key, or the compaction of a dead one, walks through the
// tree of prefixes.
//
//   put       live += new record     history += the one before
//   delete    live -= it             history += it and the tombstone
//   compact   history -= each record that goes
//   restore   record by record, with the index: the same as put and delete
//
// A record counts with its size in bucket "key": 17 or 18 bytes of revision and the KeyValue. The
// overhead of pages is not included.

import { REVISION_BYTES, TOMBSTONE_BYTES } from "../../storage/schema.ts";
import { fullArray } from "../mvcc/key-texts.ts";
import { COLUMNS, Column, PREFIX_NODES_MAX, PrefixTree, type SavedTree } from "./prefix-tree.ts";

/** Rows of keys are stored in pieces, so that growing does not copy all of them. */
const PIECE_BITS = 13;
const PIECE_SLOTS = 1 << PIECE_BITS;
const PIECE_MASK = PIECE_SLOTS - 1;

/** Values per node in `recordTotals`: bytes, records, tombstones. */
const TOTALS = 3;

interface Piece {
  /** Size of the newest record; 0 when the key is deleted. */
  readonly sizes: Uint32Array;
  /** The node that counts the key. */
  readonly nodes: Uint16Array;
}

export class SpaceAccount {
  readonly tree: PrefixTree;
  /** Number of slots ever used: `sizeOf` and `nodeOf` accept smaller ones. */
  slotCount = 0;
  readonly #pieces: Piece[] = [];
  readonly #pinnedPrefixes: readonly string[];

  /** `pinnedPrefixes` always have accounts of their own. */
  constructor(pinnedPrefixes: readonly string[] = []) {
    this.#pinnedPrefixes = pinnedPrefixes;
    this.tree = new PrefixTree(PREFIX_NODES_MAX);
    for (const prefix of pinnedPrefixes) this.tree.pin(prefix);
  }

  get memoryBytes(): number {
    return this.#pieces.length * PIECE_SLOTS * 6 + this.tree.counters.byteLength;
  }

  /** Returns the size of a key's newest record, or 0 when it is deleted. */
  sizeOf(slot: number): number {
    return this.#pieces[slot >>> PIECE_BITS]!.sizes[slot & PIECE_MASK]!;
  }

  nodeOf(slot: number): number {
    return this.#pieces[slot >>> PIECE_BITS]!.nodes[slot & PIECE_MASK]!;
  }

  /** Records that the index has a new key in this slot. */
  added(slot: number, key: string): void {
    if (slot >= this.slotCount) this.slotCount = slot + 1;
    while (slot >>> PIECE_BITS >= this.#pieces.length) {
      this.#pieces.push({
        sizes: new Uint32Array(PIECE_SLOTS),
        nodes: new Uint16Array(PIECE_SLOTS),
      });
    }
    const piece = this.#pieces[slot >>> PIECE_BITS]!;
    piece.sizes[slot & PIECE_MASK] = 0;
    if (this.tree.isFull) this.#prune();
    piece.nodes[slot & PIECE_MASK] = this.tree.findOrAdd(key);
  }

  /** Records a put. `lease` 0n means none. The key is decoded only where it matters. */
  put(
    slot: number,
    valueBytes: number,
    lease: bigint,
    keyOf: { keyOf(slot: number): string },
  ): void {
    const { sizes, nodes } = this.#pieces[slot >>> PIECE_BITS]!;
    const at = slot & PIECE_MASK;
    const row = nodes[at]! * COLUMNS;
    const { counters } = this.tree;
    const sizeBytes = REVISION_BYTES + valueBytes;
    const previousBytes = sizes[at]!;
    sizes[at] = sizeBytes;
    counters[row + Column.LiveBytes]! += sizeBytes - previousBytes;
    counters[row + Column.WrittenBytes]! += sizeBytes;
    if (previousBytes > 0) {
      counters[row + Column.HistoryBytes]! += previousBytes;
      counters[row + Column.HistoryRecords]!++;
      counters[row + Column.Updates]!++;
      return;
    }
    counters[row + Column.Keys]!++;
    counters[row + Column.Creates]!++;
    if (lease === 0n) return;
    counters[row + Column.LeasedCreates]!++;
    if (endsWithLease(keyOf.keyOf(slot), lease)) counters[row + Column.LockCreates]!++;
  }

  /** Records a deletion; `valueBytes` is the size of the tombstone's record. */
  deleted(slot: number, valueBytes: number): void {
    const row = this.nodeOf(slot) * COLUMNS;
    const { counters } = this.tree;
    this.#bury(slot, row, valueBytes);
    counters[row + Column.Deletes]!++;
    counters[row + Column.WrittenBytes]! += TOMBSTONE_BYTES + valueBytes;
  }

  /**
   * Counts a record at start, in the order of revisions. `added` must precede the first record of a
   * key.
   */
  restored(slot: number, tombstone: boolean, valueBytes: number): void {
    const { sizes, nodes } = this.#pieces[slot >>> PIECE_BITS]!;
    const at = slot & PIECE_MASK;
    const row = nodes[at]! * COLUMNS;
    if (tombstone) {
      this.#bury(slot, row, valueBytes);
      return;
    }
    const { counters } = this.tree;
    const previousBytes = sizes[at]!;
    sizes[at] = REVISION_BYTES + valueBytes;
    counters[row + Column.LiveBytes]! += REVISION_BYTES + valueBytes - previousBytes;
    if (previousBytes === 0) {
      counters[row + Column.Keys]!++;
    } else {
      counters[row + Column.HistoryBytes]! += previousBytes;
      counters[row + Column.HistoryRecords]!++;
    }
  }

  /**
   * Records that compaction deleted a record. `slot` -1 means that the index has no such key any
   * more.
   */
  compacted(slot: number, key: string, tombstone: boolean, valueBytes: number): void {
    const node = slot >= 0 ? this.nodeOf(slot) : this.tree.find(key);
    const row = node * COLUMNS;
    const { counters } = this.tree;
    counters[row + Column.HistoryBytes]! -=
      (tombstone ? TOMBSTONE_BYTES : REVISION_BYTES) + valueBytes;
    counters[row + Column.HistoryRecords]!--;
    if (tombstone) counters[row + Column.Tombstones]!--;
  }

  /** Returns the tree's counts of all records, which `load` needs together with the keys. */
  recordTotals(): Float64Array {
    const { counters, idEnd } = this.tree;
    const totals = new Float64Array(TOTALS * idEnd);
    for (let node = 0; node < idEnd; node++) {
      const row = node * COLUMNS;
      const at = node * TOTALS;
      totals[at] = counters[row + Column.LiveBytes]! + counters[row + Column.HistoryBytes]!;
      totals[at + 1] = counters[row + Column.Keys]! + counters[row + Column.HistoryRecords]!;
      totals[at + 2] = counters[row + Column.Tombstones]!;
    }
    return totals;
  }

  /** Uses the saved sizes and nodes of the next slots. All arrays but the last must be full. */
  load(sizes: Uint32Array, nodes: Uint16Array): void {
    this.slotCount += sizes.length;
    this.#pieces.push({
      sizes: fullArray(sizes, Uint32Array, PIECE_SLOTS),
      nodes: fullArray(nodes, Uint16Array, PIECE_SLOTS),
    });
  }

  /**
   * Ends the loading. `live` has the bytes and the number of the loaded keys in each node. `totals`
   * may be older than the keys: then `passed` must follow for each record between the two.
   */
  loaded(tree: SavedTree, live: readonly number[], totals: readonly number[]): void {
    this.tree.load(tree);
    const { counters } = this.tree;
    for (let node = 0; node < tree.names.length; node++) {
      const row = node * COLUMNS;
      const at = node * TOTALS;
      const [liveBytes, keys] = [live[2 * node]!, live[2 * node + 1]!];
      counters[row + Column.LiveBytes] = liveBytes;
      counters[row + Column.Keys] = keys;
      // Some nodes are younger than the totals.
      counters[row + Column.HistoryBytes] = (totals[at] ?? 0) - liveBytes;
      counters[row + Column.HistoryRecords] = (totals[at + 1] ?? 0) - keys;
      counters[row + Column.Tombstones] = totals[at + 2] ?? 0;
    }
    for (const prefix of this.#pinnedPrefixes) this.tree.pin(prefix);
  }

  /** Counts a record that the loaded keys already include. */
  passed(slot: number, tombstone: boolean, valueBytes: number): void {
    const row = this.nodeOf(slot) * COLUMNS;
    const { counters } = this.tree;
    counters[row + Column.HistoryBytes]! +=
      (tombstone ? TOMBSTONE_BYTES : REVISION_BYTES) + valueBytes;
    counters[row + Column.HistoryRecords]!++;
    if (tombstone) counters[row + Column.Tombstones]!++;
  }

  /** Keeps separate accounts for these prefixes, and no longer for those of the previous call. */
  hold(prefixes: readonly string[]): void {
    this.tree.hold(prefixes, () => this.#prune());
  }

  /** Returns the sum of a column over all prefixes. */
  total(column: number): number {
    const { counters, idEnd } = this.tree;
    let sum = 0;
    for (let at = column; at < idEnd * COLUMNS; at += COLUMNS) sum += counters[at]!;
    return sum;
  }

  /** The size of all records, live ones and history. */
  get recordBytes(): number {
    return this.total(Column.LiveBytes) + this.total(Column.HistoryBytes);
  }

  #bury(slot: number, row: number, valueBytes: number): void {
    const { sizes } = this.#pieces[slot >>> PIECE_BITS]!;
    const at = slot & PIECE_MASK;
    const { counters } = this.tree;
    const previousBytes = sizes[at]!;
    sizes[at] = 0;
    if (previousBytes > 0) {
      counters[row + Column.Keys]!--;
      counters[row + Column.HistoryRecords]!++;
    }
    counters[row + Column.LiveBytes]! -= previousBytes;
    counters[row + Column.HistoryBytes]! += previousBytes + TOMBSTONE_BYTES + valueBytes;
    counters[row + Column.HistoryRecords]!++;
    counters[row + Column.Tombstones]!++;
  }

  /** Takes some milliseconds per million keys and is rare, because folded nodes stay folded. */
  #prune(): void {
    const moved = this.tree.prune();
    for (const { nodes } of this.#pieces) {
      for (let i = 0; i < nodes.length; i++) nodes[i] = moved[nodes[i]!]!;
    }
  }
}

/**
 * Reports whether the key is named like those of etcd's locks and elections: prefix, slash, lease
 * in hex.
 */
function endsWithLease(key: string, lease: bigint): boolean {
  return key.endsWith(`/${lease.toString(16)}`);
}
