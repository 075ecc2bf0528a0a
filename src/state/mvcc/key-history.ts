// The revision history of every key, indexed by slot (a small integer that identifies a key). This
// is the equivalent of etcd's keyIndex.
//
// A key's revisions form generations: a put starts a generation and a tombstone ends it. Most keys
// have few revisions between compactions, so the newest revision is stored in a fixed-size row, and
// only older revisions go into a linked list. Both live in typed arrays, so a put creates no
// garbage.
//
// `main` and `sub` are the two parts of a revision, `created` is the key's create revision, and
// `list` points to the first node of the list.
//
//   row of a slot (32 bytes)                       node (24 bytes), newest first
//   ┌──────┬─────────┬─────────┬─────┬──────┐      ┌──────┬─────┬──────┬──────┬──────────┐
//   │ main │ created │ version │ sub │ list ┼─────►│ main │ sub │ next │ size │ checksum │
//   └──────┴─────────┴─────────┴─────┴──────┘      └──────┴─────┴──────┴──────┴──────────┘
//   version > 0: the key is live, and this is its KeyValue.version plus 1 (the offset is needed
//                because `etcdutl` can write a record with version 0)
//   version < 0: the key is deleted, `main` is the revision of its tombstone, and -version is the
//                last KeyValue.version plus 2 (the tombstone counts as one more version)
//   version = 0: the slot is unused
//
// In the list, each earlier generation starts with its tombstone, which has TOMBSTONE_FLAG set in
// `sub`. The next two nodes hold that generation's `created` and `version` instead of revisions:
//
//   [tombstone] → [created] → [version] → older revisions → [tombstone] → …
//
// A node has the size and checksum of its record (both 0 for a tombstone), so that a read can
// verify the record, and compaction can delete it without reading it.
//
// Nodes are allocated in segments, always from the lowest one with space. Compaction frees the
// oldest revisions, so the higher segments drain after a burst. An empty segment is released,
// because keys and leases could not use its memory.
//
// As in etcd, lookups walk from newest to oldest, because most reads are for recent revisions.
// Results are returned in the `found*` fields to avoid allocating.

import { assert } from "../../base/assert.ts";
import { HistoryShortcuts, NODES_PER_SHORTCUT, type Shortcut } from "./history-shortcuts.ts";
import { BLOCK_BITS, BLOCK_MASK, BLOCK_SLOTS } from "./slot-blocks.ts";

/** Size of a row in doubles. `sub` and `list` are 32-bit words that share the fourth double. */
export const ROW_DOUBLES = 4;
/** Offsets within a row, in doubles. */
const MAIN = 0;
const CREATED = 1;
const VERSION = 2;
/** Offsets within a row, in 32-bit words. */
const SUB = 6;
const LIST = 7;

/** Size of a node in doubles. `main` is the first, and the rest are 32-bit words. */
const NODE_DOUBLES = 3;
export const NODE_BYTES: number = 8 * NODE_DOUBLES;
const NODE_WORDS = 2 * NODE_DOUBLES;
/** Offsets within a node, in 32-bit words. */
const NODE_SUB = 2;
const NODE_NEXT = 3;
/** @fixed The position of a field in a node. */
const NODE_SIZE = 4;
const NODE_CHECKSUM = 5;
const NODE_BITS = 14;
const SEGMENT_NODES = 1 << NODE_BITS;
const NODE_MASK = SEGMENT_NODES - 1;
/** Set in a node's `sub` if the node is a tombstone that ends an older generation. */
const TOMBSTONE_FLAG = 0x8000_0000;

/** A fixed-size block of rows or of list nodes. Both arrays are views of the same memory. */
interface Segment {
  readonly doubles: Float64Array;
  readonly words: Uint32Array;
}

function newSegment(doubleCount: number): Segment {
  const doubles = new Float64Array(doubleCount);
  return { doubles, words: new Uint32Array(doubles.buffer) };
}

const NO_SEGMENT = newSegment(0);

/** Which nodes of a segment are in use. */
interface SegmentUsage {
  /** The nodes that are in a key's list, or in a released list that is not reclaimed yet. */
  usedCount: number;
  /** The first reclaimed node, or 0. Its `next` word points to another one. */
  freeNode: number;
}

/**
 * Makes a segment from an array that was loaded from a checkpoint (a copy of the index on disk). A
 * full array is used without copying. A shorter one is copied, so that the segment has space to
 * grow.
 */
function segmentOf(saved: Float64Array, doubleCount: number): Segment {
  if (saved.length === doubleCount) {
    const { buffer, byteOffset } = saved;
    return { doubles: saved, words: new Uint32Array(buffer, byteOffset, 2 * doubleCount) };
  }
  const segment = newSegment(doubleCount);
  segment.doubles.set(saved);
  return segment;
}

export class KeyHistory {
  /** The result of the last successful `find*` or `compact` call. */
  foundMainRevision = 0;
  foundSubRevision = 0;
  foundCreateRevision = 0;
  foundVersion = 0;
  /** Set by `find` and `findNewest`. */
  isFoundNewest = false;
  /** These two are set by `readNode`, and by `find` unless it finds the newest revision. */
  foundSizeBytes = 0;
  foundChecksum = 0;
  /** Totals over the records that were copied into this history. The caller may reset them. */
  readonly copied = { putBytes: 0, puts: 0, tombstones: 0 };
  /** The number of list nodes that the last lookup visited. */
  visitedNodeCount = 0;

  readonly #shortcuts = new HistoryShortcuts();
  readonly #rows: Segment[] = [];
  readonly #nodes: Segment[] = [];
  /** Has an entry for each of `#nodes`. Node 0 counts as used, because 0 is the end of a list. */
  readonly #usage: SegmentUsage[] = [];
  /** All segments below this one are full. */
  #openSegment = 0;
  #segmentCount = 0;
  /** The next node of a copy, which is filled in order and never frees a node. */
  #nodeCount = 1;
  /** The number of node segments that `takeNodes` has removed. */
  #takenSegmentCount = 0;
  /**
   * The first node of the list that was released last, or 0. Its `size` word points to the list
   * that was released before it, so these lists form a stack that needs no memory of its own.
   */
  #releasedList = 0;

  /** The number of nodes that were copied into this history. */
  get nodeCount(): number {
    return this.#nodeCount - 1;
  }

  /** The memory of the nodes, including the free ones in segments that are partly in use. */
  get nodeMemoryBytes(): number {
    return this.#segmentCount * SEGMENT_NODES * NODE_BYTES;
  }

  get memoryBytes(): number {
    return 8 * this.#rows.length * BLOCK_SLOTS * ROW_DOUBLES + this.nodeMemoryBytes;
  }

  /** Ensures that `slot` has a row. New slots must be added in ascending order. */
  ensureRow(slot: number): void {
    if (slot >>> BLOCK_BITS === this.#rows.length)
      this.#rows.push(newSegment(BLOCK_SLOTS * ROW_DOUBLES));
  }

  isLive(slot: number): boolean {
    return (
      this.#rows[slot >>> BLOCK_BITS]!.doubles[(slot & BLOCK_MASK) * ROW_DOUBLES + VERSION]! > 0
    );
  }

  /** Returns the main revision of the newest change, which may be a tombstone. */
  modRevision(slot: number): number {
    return this.#rows[slot >>> BLOCK_BITS]!.doubles[(slot & BLOCK_MASK) * ROW_DOUBLES + MAIN]!;
  }

  /** Reports whether the key's newest change is at or after (`main`, `sub`). */
  hasChangeSince(slot: number, main: number, sub: number): boolean {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const newest = doubles[row + MAIN]!;
    return newest > main || (newest === main && words[2 * row + SUB]! >= sub);
  }

  /** Finds the newest revision. Returns false when it is a tombstone. */
  findNewest(slot: number): boolean {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const version = doubles[row + VERSION]!;
    if (version <= 0) return false;
    this.foundMainRevision = doubles[row + MAIN]!;
    this.foundCreateRevision = doubles[row + CREATED]!;
    this.foundVersion = version - 1;
    this.foundSubRevision = words[2 * row + SUB]!;
    this.isFoundNewest = true;
    return true;
  }

  /**
   * Finds the revision of the key at `atMain`. Returns false when the key did not exist. With
   * `endSub`, only that number of the changes in `atMain` are visible, as in mid-transaction.
   */
  find(slot: number, atMain: number, endSub: number = TOMBSTONE_FLAG - 1): boolean {
    this.visitedNodeCount = 0;
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const newest = doubles[row + MAIN]!;
    if (newest < atMain || (newest === atMain && words[2 * row + SUB]! < endSub))
      return this.findNewest(slot);
    this.isFoundNewest = false;
    const node = this.findNode(slot, atMain, endSub);
    return node !== 0 && !this.isTombstoneNode(node);
  }

  /**
   * Like `find`, but searches only the older revisions. Returns the node of the first visible one,
   * which may be a tombstone, or 0.
   */
  findNode(slot: number, atMain: number, endSub: number): number {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const start = this.#shortcuts.above(slot, atMain);
    let created = start?.created ?? doubles[row + CREATED]!;
    let version = start?.version ?? Math.abs(doubles[row + VERSION]!) - 1;
    let node = start?.node ?? words[2 * row + LIST]!;
    let added: Shortcut[] | undefined;
    let count = 0;
    while (node !== 0) {
      const segment = this.#nodes[node >>> NODE_BITS]!;
      const at = (node & NODE_MASK) * NODE_DOUBLES;
      const main = segment.doubles[at]!;
      const sub = segment.words[2 * at + NODE_SUB]!;
      count++;
      if (main < atMain || (main === atMain && (sub & ~TOMBSTONE_FLAG) < endSub)) {
        this.readNode(node);
        this.foundCreateRevision = created;
        this.foundVersion = version - 1;
        break;
      }
      node = segment.words[2 * at + NODE_NEXT]!;
      if (sub >= TOMBSTONE_FLAG) {
        created = this.#mainOf(node);
        node = this.#nextOf(node);
        version = this.#mainOf(node);
        node = this.#nextOf(node);
      } else version--;
      if (count % NODES_PER_SHORTCUT === 0 && main > atMain) {
        added ??= [];
        added.push({ main, node, created, version });
      }
    }
    this.visitedNodeCount = count;
    if (added !== undefined) this.#shortcuts.add(slot, atMain, added);
    return node;
  }

  /**
   * `replacedBytes` and `replacedChecksum` describe the key's newest record, if the key is live.
   */
  put(slot: number, main: number, sub: number, replacedBytes = 0, replacedChecksum = 0): void {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const version = doubles[row + VERSION]!;
    if (version !== 0) this.#demoteNewest(slot, main, sub, replacedBytes, replacedChecksum);
    doubles[row + MAIN] = main;
    words[2 * row + SUB] = sub;
    if (version > 0) {
      doubles[row + VERSION] = version + 1;
    } else {
      doubles[row + CREATED] = main;
      doubles[row + VERSION] = 2; // KeyValue.version 1, plus the offset of 1
    }
  }

  /** Records a deletion, with the arguments of `put`. Returns false when the key does not exist. */
  tombstone(
    slot: number,
    main: number,
    sub: number,
    replacedBytes = 0,
    replacedChecksum = 0,
  ): boolean {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const version = doubles[row + VERSION]!;
    if (version <= 0) return false;
    this.#demoteNewest(slot, main, sub, replacedBytes, replacedChecksum);
    doubles[row + MAIN] = main;
    words[2 * row + SUB] = sub;
    doubles[row + VERSION] = -(version + 1);
    return true;
  }

  /** Initializes a slot from the key's first record at startup. */
  restore(slot: number, main: number, sub: number, created: number, version: number): void {
    this.put(slot, main, sub);
    this.restoreVersion(slot, created, version);
  }

  /** Sets the create revision and version of a live key, from its newest record at startup. */
  restoreVersion(slot: number, created: number, version: number): void {
    const { doubles } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    this.#shortcuts.drop(slot);
    doubles[row + CREATED] = created;
    doubles[row + VERSION] = version + 1;
  }

  /** Records a tombstone at startup, for a key that is new or already deleted. */
  restoreTombstone(slot: number, main: number, sub: number): void {
    this.restore(slot, main, sub, /* created */ 0, /* version */ 1);
    const { doubles } = this.#rows[slot >>> BLOCK_BITS]!;
    // Deleted, with a last KeyValue.version of 0 (see the encoding at the top of this file).
    doubles[(slot & BLOCK_MASK) * ROW_DOUBLES + VERSION] = -2;
  }

  /** Reports whether the key has an older revision or a tombstone, which compaction will drop. */
  isCompactable(slot: number): boolean {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    return words[2 * row + LIST] !== 0 || doubles[row + VERSION]! < 0;
  }

  /** Returns the lowest compact revision that drops a revision of the key, or Infinity. */
  dueRevision(slot: number): number {
    let due = Infinity;
    let newerMain = Infinity;
    this.forEach(slot, (main, _sub, tombstone) => {
      due = tombstone ? main + 1 : newerMain;
      newerMain = main;
    });
    return due;
  }

  /**
   * Leaves the revision of the key's newest change, which may be a tombstone, in the `found*`
   * fields. Returns the node of the next older revision, or 0.
   */
  readNewest(slot: number): number {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    this.foundMainRevision = doubles[row + MAIN]!;
    this.foundSubRevision = words[2 * row + SUB]!;
    return words[2 * row + LIST]!;
  }

  /** Finds the key's newest revision if it is a tombstone that a compaction at `atMain` drops. */
  findObsoleteTombstone(slot: number, atMain: number): boolean {
    const { doubles } = this.#rows[slot >>> BLOCK_BITS]!;
    const isDeleted = doubles[(slot & BLOCK_MASK) * ROW_DOUBLES + VERSION]! < 0;
    this.readNewest(slot);
    return isDeleted && this.foundMainRevision < atMain;
  }

  /**
   * Returns the first list node that a compaction at `atMain` drops, or 0. It also drops all nodes
   * after that one. They do not change until `compact` is called for the key.
   */
  firstObsoleteNode(slot: number, atMain: number): number {
    const lastRetained = this.findKeptByCompaction(slot, atMain);
    if (lastRetained !== 0) return this.#nextOf(lastRetained);
    return this.firstNode(slot);
  }

  /** Returns the list node of the key's second newest revision, or 0. */
  firstNode(slot: number): number {
    return this.#rows[slot >>> BLOCK_BITS]!.words[2 * (slot & BLOCK_MASK) * ROW_DOUBLES + LIST]!;
  }

  /**
   * Leaves a node's revision, size and checksum in the `found*` fields. Returns the node of the
   * next older revision, or 0.
   */
  readNode(node: number): number {
    const sub = this.#wordOf(node, NODE_SUB);
    const isTombstone = sub >= TOMBSTONE_FLAG;
    this.foundMainRevision = this.#mainOf(node);
    this.foundSubRevision = isTombstone ? sub - TOMBSTONE_FLAG : sub;
    this.foundSizeBytes = this.#wordOf(node, NODE_SIZE);
    this.foundChecksum = this.#wordOf(node, NODE_CHECKSUM) | 0;
    return this.#nextOf(isTombstone ? this.#nextOf(this.#nextOf(node)) : node);
  }

  isTombstoneNode(node: number): boolean {
    return this.#wordOf(node, NODE_SUB) >= TOMBSTONE_FLAG;
  }

  /** Drops all revisions of the slot. */
  clear(slot: number): void {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    this.#shortcuts.drop(slot);
    this.#releaseList(words[2 * row + LIST]!);
    doubles.fill(0, row, row + ROW_DOUBLES);
  }

  /**
   * Drops the revisions that no read at or above `atMain` can see. Returns true if none remain and
   * the key must be removed. Leaves the kept revision in the `found*` fields, as
   * `findKeptByCompaction` does.
   */
  compact(slot: number, atMain: number): boolean {
    const { words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    this.#shortcuts.drop(slot);
    if (this.findObsoleteTombstone(slot, atMain)) {
      this.foundMainRevision = this.visitedNodeCount = 0;
      return true;
    }
    const lastRetained = this.findKeptByCompaction(slot, atMain);
    if (lastRetained === 0) {
      this.#releaseList(words[2 * row + LIST]!);
      words[2 * row + LIST] = 0;
    } else {
      const segment = this.#nodes[lastRetained >>> NODE_BITS]!;
      const next = NODE_WORDS * (lastRetained & NODE_MASK) + NODE_NEXT;
      this.#releaseList(segment.words[next]!);
      segment.words[next] = 0;
    }
    return false;
  }

  /**
   * Finds the one revision at or below `atMain` that a compaction at `atMain` keeps.
   * `foundMainRevision` is 0 if there is none, and `foundVersion` is negative for a tombstone.
   * Returns the last list node to retain, or 0.
   *
   * As in etcd, it picks the oldest generation that is still open or was closed at or after
   * `atMain`, and within that generation the newest revision at or below `atMain`.
   */
  findKeptByCompaction(slot: number, atMain: number): number {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const closed = doubles[row + VERSION]! < 0;
    this.foundMainRevision = 0;
    this.foundVersion = 1;
    this.visitedNodeCount = 0;
    if (doubles[row + MAIN]! <= atMain) {
      if (closed && doubles[row + MAIN]! < atMain) return 0;
      this.foundMainRevision = doubles[row + MAIN]!;
      this.foundSubRevision = words[2 * row + SUB]!;
      this.foundVersion = closed ? -1 : 1;
      if (this.foundMainRevision < atMain) return 0;
    }
    return this.#searchList(words[2 * row + LIST]!, atMain);
  }

  /** Continues `findKeptByCompaction` in the list of older revisions, with the same results. */
  #searchList(list: number, atMain: number): number {
    let lastRetained = 0;
    let node = list;
    while (node !== 0) {
      const segment = this.#nodes[node >>> NODE_BITS]!;
      const at = (node & NODE_MASK) * NODE_DOUBLES;
      const main = segment.doubles[at]!;
      const sub = segment.words[2 * at + NODE_SUB]!;
      this.visitedNodeCount++;
      if (sub >= TOMBSTONE_FLAG) {
        if (main < atMain) return lastRetained;
        // This older generation was closed at or after `atMain`, so it takes precedence.
        this.foundMainRevision = 0;
        this.foundVersion = 1;
        lastRetained = this.#nextOf(this.#nextOf(node));
        if (main === atMain) {
          this.foundMainRevision = main;
          this.foundSubRevision = sub - TOMBSTONE_FLAG;
          this.foundVersion = -1;
        }
        node = this.#nextOf(lastRetained);
        continue;
      }
      if (this.foundMainRevision === 0) {
        lastRetained = node;
        if (main <= atMain) {
          this.foundMainRevision = main;
          this.foundSubRevision = sub;
          if (main < atMain) return lastRetained;
        }
      }
      node = segment.words[2 * at + NODE_NEXT]!;
    }
    return lastRetained;
  }

  /** Visits all revisions, newest first. */
  forEach(slot: number, visit: (main: number, sub: number, tombstone: boolean) => void): void {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const version = doubles[row + VERSION]!;
    if (version === 0) return;
    visit(doubles[row + MAIN]!, words[2 * row + SUB]!, version < 0);
    let node = words[2 * row + LIST]!;
    while (node !== 0) {
      const sub = this.#wordOf(node, NODE_SUB);
      const isTombstone = sub >= TOMBSTONE_FLAG;
      visit(this.#mainOf(node), isTombstone ? sub - TOMBSTONE_FLAG : sub, isTombstone);
      if (isTombstone) node = this.#nextOf(this.#nextOf(node));
      node = this.#nextOf(node);
    }
  }

  /**
   * Copies a slot's row to row `to` of `target`, along with up to `maxNodes` list nodes. Returns
   * the first node that was not copied, or 0.
   */
  copyRow(slot: number, target: KeyHistory, to: number, maxNodes: number): number {
    const { doubles } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    target.ensureRow(to);
    const copy = target.#rows[to >>> BLOCK_BITS]!;
    const at = (to & BLOCK_MASK) * ROW_DOUBLES;
    for (let i = 0; i < ROW_DOUBLES; i++) copy.doubles[at + i] = doubles[row + i]!;
    if (doubles[row + VERSION]! < 0) target.copied.tombstones++;
    const list = copy.words[2 * at + LIST]!;
    if (list === 0) return 0;
    copy.words[2 * at + LIST] = target.#nodeCount;
    return this.copyNodes(list, target, maxNodes);
  }

  /**
   * Copies up to `maxNodes` more nodes of the list that `copyRow` started to copy. Returns the
   * first node that was not copied, or 0. A list's nodes are contiguous in `target`.
   */
  copyNodes(first: number, target: KeyHistory, maxNodes: number): number {
    let node = first;
    for (let remaining = maxNodes; node !== 0 && remaining > 0; remaining--) {
      const next = this.#nextOf(node);
      const copy = target.#nodeCount++;
      if (copy >>> NODE_BITS === target.#nodes.length) target.#allocateSegment(copy >>> NODE_BITS);
      const sub = this.#wordOf(node, NODE_SUB);
      const sizeBytes = this.#wordOf(node, NODE_SIZE);
      const checksum = this.#wordOf(node, NODE_CHECKSUM);
      target.#writeNode(
        copy,
        this.#mainOf(node),
        sub,
        next === 0 ? 0 : copy + 1,
        sizeBytes,
        checksum,
      );
      if (sub >= TOMBSTONE_FLAG) target.copied.tombstones++;
      if (sizeBytes > 0) target.copied.puts++;
      target.copied.putBytes += sizeBytes;
      node = next;
    }
    return node;
  }

  /** Returns a view of `count` rows starting at `slot`, which must be the first in its segment. */
  rowsAt(slot: number, count: number): Float64Array {
    return this.#rows[slot >>> BLOCK_BITS]!.doubles.subarray(0, count * ROW_DOUBLES);
  }

  /**
   * Removes and returns the full node segments, and also the partly filled last segment if
   * `isLast` says that no more nodes will be added.
   */
  takeNodes(isLast: boolean): Float64Array[] {
    const taken: Float64Array[] = [];
    const end = isLast ? this.#nodes.length : this.#nodeCount >>> NODE_BITS;
    for (; this.#takenSegmentCount < end; this.#takenSegmentCount++) {
      const usedNodes = Math.min(
        SEGMENT_NODES,
        this.#nodeCount - this.#takenSegmentCount * SEGMENT_NODES,
      );
      taken.push(
        this.#nodes[this.#takenSegmentCount]!.doubles.subarray(0, NODE_DOUBLES * usedNodes),
      );
      this.#nodes[this.#takenSegmentCount] = NO_SEGMENT;
    }
    return taken;
  }

  /** Releases the row segment that contains `slot`, after it has been checkpointed. */
  dropRows(slot: number): void {
    this.#rows[slot >>> BLOCK_BITS] = NO_SEGMENT;
  }

  /**
   * Appends a segment of checkpointed rows, and reports whether all its keys are live. Every
   * segment but the last must be full.
   */
  loadRows(saved: Float64Array): boolean {
    this.#rows.push(segmentOf(saved, BLOCK_SLOTS * ROW_DOUBLES));
    for (let at = VERSION; at < saved.length; at += ROW_DOUBLES) if (saved[at]! <= 0) return false;
    return true;
  }

  loadNodes(saved: Float64Array): void {
    this.#nodes.push(segmentOf(saved, NODE_DOUBLES * SEGMENT_NODES));
    this.#usage.push({ usedCount: saved.length / NODE_DOUBLES, freeNode: 0 });
    this.#segmentCount++;
  }

  /** Finishes loading a checkpoint. Returns false if nodes are missing. */
  finishLoad(nodeCount: number): boolean {
    const loadedCount = this.#usage.reduce((sum, { usedCount }) => sum + usedCount, 0);
    return loadedCount === (nodeCount === 0 ? 0 : nodeCount + 1);
  }

  /**
   * Frees up to `maxNodes` of the nodes that `compact` and `clear` have dropped, and releases the
   * segments that become empty. Returns true if none are left.
   */
  reclaim(maxNodes: number): boolean {
    for (let count = 0; count < maxNodes && this.#releasedList !== 0; count++) {
      const node = this.#releasedList;
      this.#releasedList = this.#wordOf(node, NODE_SIZE);
      this.#releaseList(this.#nextOf(node));
      const index = node >>> NODE_BITS;
      const usage = this.#usage[index]!;
      this.#nodes[index]!.words[(node & NODE_MASK) * NODE_WORDS + NODE_NEXT] = usage.freeNode;
      usage.freeNode = node;
      this.#openSegment = Math.min(this.#openSegment, index);
      if (--usage.usedCount > 0) continue;
      usage.freeNode = 0;
      this.#nodes[index] = NO_SEGMENT;
      this.#segmentCount--;
    }
    return this.#releasedList === 0;
  }

  /**
   * Moves the newest revision from the row to the list, before the revision (`main`, `sub`)
   * replaces it.
   */
  #demoteNewest(
    slot: number,
    main: number,
    sub: number,
    sizeBytes: number,
    checksum: number,
  ): void {
    const { doubles, words } = this.#rows[slot >>> BLOCK_BITS]!;
    const row = (slot & BLOCK_MASK) * ROW_DOUBLES;
    const oldMain = doubles[row + MAIN]!;
    const oldSub = words[2 * row + SUB]!;
    assert(
      main > oldMain || (main === oldMain && sub > oldSub),
      "revision of a key is not newer: main, previous main",
      main,
      oldMain,
    );
    const version = doubles[row + VERSION]!;
    let list = words[2 * row + LIST]!;
    if (version < 0) {
      list = this.#newNode(-version - 1, 0, list);
      list = this.#newNode(doubles[row + CREATED]!, 0, list);
      list = this.#newNode(oldMain, oldSub + TOMBSTONE_FLAG, list);
    } else {
      list = this.#newNode(oldMain, oldSub, list, sizeBytes, checksum);
    }
    words[2 * row + LIST] = list;
  }

  #newNode(main: number, sub: number, next: number, sizeBytes = 0, checksum = 0): number {
    while (this.#usage[this.#openSegment]?.usedCount === SEGMENT_NODES) this.#openSegment++;
    const index = this.#openSegment;
    if ((this.#usage[index]?.usedCount ?? 0) === 0) this.#allocateSegment(index);
    const usage = this.#usage[index]!;
    let node = usage.freeNode;
    // A segment without reclaimed nodes is in use from its beginning, without gaps.
    if (node === 0) node = index * SEGMENT_NODES + usage.usedCount;
    else usage.freeNode = this.#nextOf(node);
    usage.usedCount++;
    this.#writeNode(node, main, sub, next, sizeBytes, checksum);
    return node;
  }

  #allocateSegment(index: number): void {
    this.#nodes[index] = newSegment(NODE_DOUBLES * SEGMENT_NODES);
    this.#usage[index] = { usedCount: index === 0 ? 1 : 0, freeNode: 0 };
    this.#segmentCount++;
  }

  #writeNode(
    node: number,
    main: number,
    sub: number,
    next: number,
    sizeBytes: number,
    checksum: number,
  ): void {
    const { doubles, words } = this.#nodes[node >>> NODE_BITS]!;
    const at = (node & NODE_MASK) * NODE_DOUBLES;
    doubles[at] = main;
    words[2 * at + NODE_SUB] = sub;
    words[2 * at + NODE_NEXT] = next;
    words[2 * at + NODE_SIZE] = sizeBytes;
    words[2 * at + NODE_CHECKSUM] = checksum;
  }

  /** Leaves a whole list to `reclaim`, in O(1). */
  #releaseList(list: number): void {
    if (list === 0) return;
    const { words } = this.#nodes[list >>> NODE_BITS]!;
    words[(list & NODE_MASK) * NODE_WORDS + NODE_SIZE] = this.#releasedList;
    this.#releasedList = list;
  }

  #mainOf(node: number): number {
    return this.#nodes[node >>> NODE_BITS]!.doubles[(node & NODE_MASK) * NODE_DOUBLES]!;
  }

  #nextOf(node: number): number {
    return this.#wordOf(node, NODE_NEXT);
  }

  #wordOf(node: number, offset: number): number {
    return this.#nodes[node >>> NODE_BITS]!.words[(node & NODE_MASK) * NODE_WORDS + offset]!;
  }
}
