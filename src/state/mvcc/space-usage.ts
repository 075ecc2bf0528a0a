// Incremental space accounting by key prefix. A record is one stored revision of a key. A live (not
// deleted) key's newest record counts as live data, and all other records count as history until
// compaction deletes them.
//
//   put       live += new record - old record     history += old record
//   delete    live -= old record                  history += old record + tombstone
//   compact                                       history -= each deleted record
//   restore   replays each record as a put or a delete
//
// The counters are in a `PrefixTree`, which has one node per "directory" (a key prefix that ends
// with a slash). A slot is a key's integer ID in the in-memory key index. For each slot, we cache
// the size of the key's newest record and the node that counts the key, so a put costs only a few
// additions. The tree is walked only for a new key.
//
// A record's size is its size in the "key" bucket: a 17- or 18-byte revision plus the KeyValue.
// Page overhead is not included. `valueBytes` always means the size of the encoded KeyValue.
//
// An index checkpoint is a file with a copy of the key index and of this accounting data. With it,
// startup does not have to read every record.

import { REVISION_BYTES, TOMBSTONE_KEY_BYTES } from "../../storage/schema.ts";
import { sizeUint32 } from "../../wire/protobuf/writer.ts";
import {
  COLUMN_COUNT,
  Column,
  MAX_PREFIX_NODES,
  PrefixTree,
  type SavedTree,
} from "../accounting/prefix-tree.ts";
import { padToLength } from "./key-arena.ts";
import { BLOCK_BITS, BLOCK_MASK, BLOCK_SLOTS } from "./slot-blocks.ts";

/** The number of columns, counted from the first, that describe the current content. */
export const CONTENT_COLUMNS: number = Column.Tombstones + 1;

/**
 * Returns the size of a tombstone's KeyValue, which has only the key field: tag, length and key.
 */
export function tombstoneValueBytes(key: string): number {
  return key.length === 0 ? 0 : 1 + sizeUint32(key.length) + key.length;
}

export function tombstoneRecordBytes(key: string): number {
  return TOMBSTONE_KEY_BYTES + tombstoneValueBytes(key);
}

interface Block {
  /** Size of the newest record; 0 when the key is deleted. */
  readonly sizes: Uint32Array;
  /** The prefix tree node that counts the key. */
  readonly nodes: Uint16Array;
}

export class SpaceUsage {
  readonly tree: PrefixTree;
  /** The number of slots ever used. `sizeOf` and `nodeOf` accept any slot below it. */
  slotCount = 0;
  /** The totals of these four columns, which admission control reads for every write. */
  liveBytes = 0;
  historyBytes = 0;
  historyRecords = 0;
  tombstones = 0;
  readonly #blocks: Block[] = [];
  readonly #trackedPrefixes: readonly string[];

  /** Each of `trackedPrefixes` gets its own tree node, which is never pruned. */
  constructor(trackedPrefixes: readonly string[] = []) {
    this.#trackedPrefixes = trackedPrefixes;
    this.tree = new PrefixTree(MAX_PREFIX_NODES);
    for (const prefix of trackedPrefixes) this.tree.pin(prefix);
  }

  get memoryBytes(): number {
    // Each slot has a 4-byte size and a 2-byte node ID.
    return this.#blocks.length * BLOCK_SLOTS * 6 + this.tree.counters.byteLength;
  }

  /** Returns the size of a key's newest record, or 0 when it is deleted. */
  sizeOf(slot: number): number {
    return this.#blocks[slot >>> BLOCK_BITS]!.sizes[slot & BLOCK_MASK]!;
  }

  nodeOf(slot: number): number {
    return this.#blocks[slot >>> BLOCK_BITS]!.nodes[slot & BLOCK_MASK]!;
  }

  /** Records that the index has a new key in this slot. */
  addKey(slot: number, key: string): void {
    if (this.tree.isFull) this.#prune();
    this.addKeyToNode(slot, this.tree.findOrAdd(key));
  }

  /** Like `addKey`, for a caller that knows the node of the key's directory. */
  addKeyToNode(slot: number, node: number): void {
    if (slot >= this.slotCount) this.slotCount = slot + 1;
    while (slot >>> BLOCK_BITS >= this.#blocks.length) {
      this.#blocks.push({
        sizes: new Uint32Array(BLOCK_SLOTS),
        nodes: new Uint16Array(BLOCK_SLOTS),
      });
    }
    const block = this.#blocks[slot >>> BLOCK_BITS]!;
    block.sizes[slot & BLOCK_MASK] = 0;
    block.nodes[slot & BLOCK_MASK] = node;
  }

  /**
   * Records a put. `lease` is 0n for none. The key itself is looked up only if the put creates it
   * with a lease.
   */
  countPut(
    slot: number,
    valueBytes: number,
    lease: bigint,
    index: { keyOf(slot: number): string },
  ): void {
    const { sizes, nodes } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const row = nodes[at]! * COLUMN_COUNT;
    const { counters } = this.tree;
    const sizeBytes = REVISION_BYTES + valueBytes;
    const previousBytes = sizes[at]!;
    sizes[at] = sizeBytes;
    this.#addLive(row, sizeBytes - previousBytes);
    counters[row + Column.WrittenBytes]! += sizeBytes;
    if (previousBytes > 0) {
      this.#addHistory(row, previousBytes, 1);
      counters[row + Column.Updates]!++;
      return;
    }
    counters[row + Column.Keys]!++;
    counters[row + Column.Creates]!++;
    if (lease === 0n) return;
    counters[row + Column.LeasedCreates]!++;
    if (endsWithLease(index.keyOf(slot), lease)) counters[row + Column.LockCreates]!++;
  }

  /** Records a deletion; `valueBytes` is the size of the tombstone's KeyValue. */
  countDelete(slot: number, valueBytes: number): void {
    const row = this.nodeOf(slot) * COLUMN_COUNT;
    const { counters } = this.tree;
    this.#countTombstone(slot, row, valueBytes);
    counters[row + Column.Deletes]!++;
    counters[row + Column.WrittenBytes]! += TOMBSTONE_KEY_BYTES + valueBytes;
  }

  /** Counts a record at startup, in revision order. Call `addKey` before a key's first record. */
  countRestoredRecord(slot: number, tombstone: boolean, valueBytes: number): void {
    const { sizes, nodes } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const row = nodes[at]! * COLUMN_COUNT;
    if (tombstone) {
      this.#countTombstone(slot, row, valueBytes);
      return;
    }
    const { counters } = this.tree;
    const previousBytes = sizes[at]!;
    sizes[at] = REVISION_BYTES + valueBytes;
    this.#addLive(row, REVISION_BYTES + valueBytes - previousBytes);
    if (previousBytes === 0) {
      counters[row + Column.Keys]!++;
    } else {
      this.#addHistory(row, previousBytes, 1);
    }
  }

  /** Subtracts a compacted record. `sizeBytes` includes its revision. */
  countCompactedRecord(slot: number, tombstone: boolean, sizeBytes: number): void {
    const row = this.nodeOf(slot) * COLUMN_COUNT;
    const { counters } = this.tree;
    this.#addHistory(row, -sizeBytes, -1);
    if (!tombstone) return;
    counters[row + Column.Tombstones]!--;
    this.tombstones--;
  }

  /** Appends a checkpointed block of sizes and nodes. Every block but the last must be full. */
  load(sizes: Uint32Array, nodes: Uint16Array): void {
    this.slotCount += sizes.length;
    this.#blocks.push({
      sizes: padToLength(sizes, Uint32Array, BLOCK_SLOTS),
      nodes: padToLength(nodes, Uint16Array, BLOCK_SLOTS),
    });
  }

  /** Finishes loading a checkpoint. `content` holds the first `CONTENT_COLUMNS` of each node. */
  finishLoad(tree: SavedTree, content: readonly number[]): void {
    this.tree.load(tree);
    for (let node = 0; node < tree.names.length; node++) {
      const at = node * CONTENT_COLUMNS;
      this.tree.counters.set(content.slice(at, at + CONTENT_COLUMNS), node * COLUMN_COUNT);
    }
    this.liveBytes = this.total(Column.LiveBytes);
    this.historyBytes = this.total(Column.HistoryBytes);
    this.historyRecords = this.total(Column.HistoryRecords);
    this.tombstones = this.total(Column.Tombstones);
    for (const prefix of this.#trackedPrefixes) this.tree.pin(prefix);
  }

  /**
   * Protects the tree nodes of the prefixes that have a quota from pruning, so that their usage is
   * tracked separately. Unlike pinning, the protection lasts only until the next call.
   */
  setProtectedPrefixes(prefixes: readonly string[]): void {
    this.tree.setProtectedPrefixes(prefixes, () => this.#prune());
  }

  /** Returns the sum of one counter (a `Column` value) over all prefixes. */
  total(column: number): number {
    const { counters, nodeIdLimit } = this.tree;
    let sum = 0;
    for (let at = column; at < nodeIdLimit * COLUMN_COUNT; at += COLUMN_COUNT) sum += counters[at]!;
    return sum;
  }

  /** The size of all records, both live and history. */
  get recordBytes(): number {
    return this.liveBytes + this.historyBytes;
  }

  #countTombstone(slot: number, row: number, valueBytes: number): void {
    const { sizes } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const { counters } = this.tree;
    const previousBytes = sizes[at]!;
    sizes[at] = 0;
    if (previousBytes > 0) {
      counters[row + Column.Keys]!--;
      this.#addLive(row, -previousBytes);
      this.#addHistory(row, previousBytes, 1);
    }
    this.#addHistory(row, TOMBSTONE_KEY_BYTES + valueBytes, 1);
    counters[row + Column.Tombstones]!++;
    this.tombstones++;
  }

  #addLive(row: number, bytes: number): void {
    this.tree.counters[row + Column.LiveBytes]! += bytes;
    this.liveBytes += bytes;
  }

  #addHistory(row: number, bytes: number, records: number): void {
    this.tree.counters[row + Column.HistoryBytes]! += bytes;
    this.tree.counters[row + Column.HistoryRecords]! += records;
    this.historyBytes += bytes;
    this.historyRecords += records;
  }

  /**
   * Frees tree nodes by merging the smallest directories into their parents, and updates the cached
   * node of every slot. This takes a few milliseconds per million keys. Pruning is rare, because
   * directories that were merged into their parents stay merged.
   */
  #prune(): void {
    const newNodeIds = this.tree.prune();
    for (const { nodes } of this.#blocks) {
      for (let i = 0; i < nodes.length; i++) nodes[i] = newNodeIds[nodes[i]!]!;
    }
  }
}

/**
 * Reports whether the key is named like etcd's lock and election keys: `<prefix>/<lease in hex>`.
 */
export function endsWithLease(key: string, lease: bigint): boolean {
  return key.endsWith(`/${lease.toString(16)}`);
}
