// Incremental space accounting by key prefix. A live key's newest record counts as live data, and
// all other records count as history until compaction deletes them.
//
//   put       live += new record - old record     history += old record
//   delete    live -= old record                  history += old record + tombstone
//   compact                                       history -= each deleted record
//   restore   replays each record as a put or a delete
//
// Each slot caches its record size and prefix tree node, so a put costs only a few additions. The
// tree is walked only for a new key, or when compacting a key that has left the index.
//
// A record's size is its size in the "key" bucket: a 17- or 18-byte revision plus the KeyValue.
// Page overhead is not included.

import { REVISION_BYTES, TOMBSTONE_BYTES } from "../../storage/schema.ts";
import { fullArray } from "../mvcc/key-texts.ts";
import { COLUMNS, Column, PREFIX_NODES_MAX, PrefixTree, type SavedTree } from "./prefix-tree.ts";

/** Per-slot data is stored in blocks, so that growing never copies all of it. */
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
  /** The number of slots ever used. `sizeOf` and `nodeOf` accept any slot below it. */
  slotCount = 0;
  readonly #pieces: Piece[] = [];
  readonly #pinnedPrefixes: readonly string[];

  /** Each of `pinnedPrefixes` always has its own tree node. */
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

  /**
   * Records a put. `lease` is 0n for none. The key is decoded only if it is created with a lease.
   */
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

  /** Counts a record at startup, in revision order. Call `added` before a key's first record. */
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

  /** Subtracts a compacted record. `slot` is -1 if the key is no longer in the index. */
  compacted(slot: number, key: string, tombstone: boolean, valueBytes: number): void {
    const node = slot >= 0 ? this.nodeOf(slot) : this.tree.find(key);
    const row = node * COLUMNS;
    const { counters } = this.tree;
    counters[row + Column.HistoryBytes]! -=
      (tombstone ? TOMBSTONE_BYTES : REVISION_BYTES) + valueBytes;
    counters[row + Column.HistoryRecords]!--;
    if (tombstone) counters[row + Column.Tombstones]!--;
  }

  /** Returns each node's totals over all records, live and history, for an index checkpoint. */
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

  /** Appends a checkpointed block of sizes and nodes. Every block but the last must be full. */
  load(sizes: Uint32Array, nodes: Uint16Array): void {
    this.slotCount += sizes.length;
    this.#pieces.push({
      sizes: fullArray(sizes, Uint32Array, PIECE_SLOTS),
      nodes: fullArray(nodes, Uint16Array, PIECE_SLOTS),
    });
  }

  /**
   * Finishes loading a checkpoint. `live` holds each node's live bytes and key count. `totals`
   * dates from the start of the checkpoint and may lag the keys, so the caller must then call
   * `replayed` for each later record that the keys already include.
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
      // Nodes created during the checkpoint have no totals.
      counters[row + Column.HistoryBytes] = (totals[at] ?? 0) - liveBytes;
      counters[row + Column.HistoryRecords] = (totals[at + 1] ?? 0) - keys;
      counters[row + Column.Tombstones] = totals[at + 2] ?? 0;
    }
    for (const prefix of this.#pinnedPrefixes) this.tree.pin(prefix);
  }

  /** Counts a record that the checkpointed keys include but the checkpointed totals do not. */
  passed(slot: number, tombstone: boolean, valueBytes: number): void {
    const row = this.nodeOf(slot) * COLUMNS;
    const { counters } = this.tree;
    counters[row + Column.HistoryBytes]! +=
      (tombstone ? TOMBSTONE_BYTES : REVISION_BYTES) + valueBytes;
    counters[row + Column.HistoryRecords]!++;
    if (tombstone) counters[row + Column.Tombstones]!++;
  }

  /** Tracks these prefixes separately, replacing the previous call's prefixes. */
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

  /** The size of all records, both live and history. */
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

  /** Takes a few milliseconds per million keys. It is rare, because folded nodes stay folded. */
  #prune(): void {
    const moved = this.tree.prune();
    for (const { nodes } of this.#pieces) {
      for (let i = 0; i < nodes.length; i++) nodes[i] = moved[nodes[i]!]!;
    }
  }
}

/**
 * Reports whether the key is named like etcd's lock and election keys: `<prefix>/<lease in hex>`.
 */
function endsWithLease(key: string, lease: bigint): boolean {
  return key.endsWith(`/${lease.toString(16)}`);
}
