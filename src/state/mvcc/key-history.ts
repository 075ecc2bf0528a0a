// All revisions of all keys, by slot (a small number that stands for a key).
//
// The revisions of a key form generations: a put begins one, and a tombstone ends it. Most keys
// have few revisions between two compactions, so the newest one lies in a row of a fixed size and
// only older ones go to a list. Both are typed arrays: a put leaves no garbage behind.
//
//   row of a slot (32 bytes)                       node (16 bytes), newest first
//   ┌──────┬─────────┬─────────┬─────┬──────┐      ┌──────┬─────┬──────┐   ┌──────┬─────┬──────┐
//   │ main │ created │ version │ sub │ list ┼─────►│ main │ sub │ next ┼──►│ main │ sub │ next ┼─►
//   └──────┴─────────┴─────────┴─────┴──────┘      └──────┴─────┴──────┘   └──────┴─────┴──────┘
//   version > 0: live; one more than the number of revisions since creation, those that
//                compaction took included (a record that `etcdutl` made may have version 0)
//   version < 0: `main` is the tombstone that closed the generation; otherwise as above
//   version = 0: the slot is not in use
//
// A generation before that of the row starts in the list with its tombstone, marked by
// CLOSES in `sub`, followed by two nodes that hold no revision but its `created` and `version`:
//
//   [tombstone | CLOSES] → [created] → [version] → older revisions → [tombstone | CLOSES] → …
//
// Finding a revision walks from the newest, as etcd does: readers mostly want what is recent.

import { assert } from "../../base/assert.ts";

const ROW_BITS = 13;
const ROWS = 1 << ROW_BITS;
const ROW_MASK = ROWS - 1;
/** Size of a row in 64-bit words; `sub` and `list` share the fourth. */
const ROW_WORDS = 4;
const MAIN = 0;
const CREATED = 1;
const VERSION = 2;
/** Offset in 32-bit words. */
const SUB = 6;
const LIST = 7;

const NODE_BITS = 14;
const NODES = 1 << NODE_BITS;
const NODE_MASK = NODES - 1;
/** A flag in `sub` of a node: a tombstone that ends an older generation. */
const CLOSES = 0x8000_0000;

interface Segment {
  readonly doubles: Float64Array;
  readonly words: Uint32Array;
}

function newSegment(words: number): Segment {
  const doubles = new Float64Array(words);
  return { doubles, words: new Uint32Array(doubles.buffer) };
}

const NO_SEGMENT = newSegment(0);

/** Uses the memory of a saved array; a short one is copied to make room for more. */
function segmentOf(saved: Float64Array, words: number): Segment {
  if (saved.length === words) {
    const { buffer, byteOffset } = saved;
    return { doubles: saved, words: new Uint32Array(buffer, byteOffset, 2 * words) };
  }
  const segment = newSegment(words);
  segment.doubles.set(saved);
  return segment;
}

export class KeyHistory {
  /** The result of the last successful `find`, `compact` or `search`. */
  foundMain = 0;
  foundSub = 0;
  foundCreated = 0;
  foundVersion = 0;
  /** The number of nodes visited by the last walk. */
  walked = 0;

  readonly #rows: Segment[] = [];
  readonly #nodes: Segment[] = [];
  #nodeCount = 1; // 0 is the end of a list
  /** How many arrays of nodes `takeNodes` has taken. */
  #takenNodes = 0;
  /** First nodes of lists that are free, the current one last. */
  readonly #freeLists: number[] = [];

  /** The number of nodes ever created, in lists or free. */
  get nodeCount(): number {
    return this.#nodeCount - 1;
  }

  get memoryBytes(): number {
    return 8 * (this.#rows.length * ROWS * ROW_WORDS + this.#nodes.length * NODES * 2);
  }

  /** Creates a row for `slot`. Slots come in ascending order, or again after `clear`. */
  ensure(slot: number): void {
    if (slot >>> ROW_BITS === this.#rows.length) this.#rows.push(newSegment(ROWS * ROW_WORDS));
  }

  isLive(slot: number): boolean {
    return this.#rows[slot >>> ROW_BITS]!.doubles[(slot & ROW_MASK) * ROW_WORDS + VERSION]! > 0;
  }

  /** Returns the main revision of the newest change, even of a tombstone. */
  modified(slot: number): number {
    return this.#rows[slot >>> ROW_BITS]!.doubles[(slot & ROW_MASK) * ROW_WORDS + MAIN]!;
  }

  /** Reports whether the newest change is this one or a later one. */
  isPast(slot: number, main: number, sub: number): boolean {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const newest = doubles[row + MAIN]!;
    return newest > main || (newest === main && words[2 * row + SUB]! >= sub);
  }

  /** Finds the newest revision. Returns false when it is a tombstone. */
  findNewest(slot: number): boolean {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const version = doubles[row + VERSION]!;
    if (version <= 0) return false;
    this.foundMain = doubles[row + MAIN]!;
    this.foundCreated = doubles[row + CREATED]!;
    this.foundVersion = version - 1;
    this.foundSub = words[2 * row + SUB]!;
    return true;
  }

  /** Finds the revision of the key at `atMain`. Returns false when the key did not exist. */
  find(slot: number, atMain: number): boolean {
    this.walked = 0;
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    if (doubles[row + MAIN]! <= atMain) return this.findNewest(slot);
    let created = doubles[row + CREATED]!;
    let version = Math.abs(doubles[row + VERSION]!) - 1;
    let node = words[2 * row + LIST]!;
    while (node !== 0) {
      const segment = this.#nodes[node >>> NODE_BITS]!;
      const at = (node & NODE_MASK) * 2;
      const main = segment.doubles[at]!;
      const sub = segment.words[2 * at + 2]!;
      node = segment.words[2 * at + 3]!;
      this.walked++;
      if (sub >= CLOSES) {
        if (main <= atMain) return false;
        created = this.#mainOf(node);
        node = this.#nextOf(node);
        version = this.#mainOf(node);
        node = this.#nextOf(node);
        continue;
      }
      version--;
      if (main <= atMain) {
        this.foundMain = main;
        this.foundSub = sub;
        this.foundCreated = created;
        this.foundVersion = version;
        return true;
      }
    }
    return false;
  }

  put(slot: number, main: number, sub: number): void {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const version = doubles[row + VERSION]!;
    if (version !== 0) this.#keepNewest(doubles, words, row, main, sub);
    doubles[row + MAIN] = main;
    words[2 * row + SUB] = sub;
    if (version > 0) {
      doubles[row + VERSION] = version + 1;
    } else {
      doubles[row + CREATED] = main;
      doubles[row + VERSION] = 2;
    }
  }

  /** Records a deletion. Returns false when the key does not exist. */
  tombstone(slot: number, main: number, sub: number): boolean {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const version = doubles[row + VERSION]!;
    if (version <= 0) return false;
    this.#keepNewest(doubles, words, row, main, sub);
    doubles[row + MAIN] = main;
    words[2 * row + SUB] = sub;
    doubles[row + VERSION] = -(version + 1);
    return true;
  }

  /** Records the first record of a key that is found at start. */
  restore(slot: number, main: number, sub: number, created: number, version: number): void {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    doubles[row + MAIN] = main;
    doubles[row + CREATED] = created;
    doubles[row + VERSION] = version + 1;
    words[2 * row + SUB] = sub;
    words[2 * row + LIST] = 0;
  }

  restoreTombstone(slot: number, main: number, sub: number): void {
    this.restore(slot, main, sub, 0, 1);
    const { doubles } = this.#rows[slot >>> ROW_BITS]!;
    doubles[(slot & ROW_MASK) * ROW_WORDS + VERSION] = -2;
  }

  /** Drops all revisions of the slot. */
  clear(slot: number): void {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    this.#freeList(words[2 * row + LIST]!);
    doubles.fill(0, row, row + ROW_WORDS);
  }

  /**
   * Drops revisions that are invisible from `atMain` on. Returns true when nothing is left and the
   * key must be removed. A remaining revision that is not newer than `atMain` is in the found
   * fields, with `foundMain` 0 for none.
   */
  compact(slot: number, atMain: number): boolean {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    if (doubles[row + VERSION]! < 0 && doubles[row + MAIN]! < atMain) {
      this.foundMain = 0;
      return true;
    }
    if (words[2 * row + LIST] === 0) {
      this.search(slot, atMain);
      return false;
    }
    const last = this.search(slot, atMain);
    if (last === 0) {
      this.#freeList(words[2 * row + LIST]!);
      words[2 * row + LIST] = 0;
    } else {
      const segment = this.#nodes[last >>> NODE_BITS]!;
      const next = 4 * (last & NODE_MASK) + 3;
      this.#freeList(segment.words[next]!);
      segment.words[next] = 0;
    }
    return false;
  }

  /**
   * Finds the revision that a compaction at `atMain` keeps (`foundMain` 0: none; `foundVersion` <
   * 0: a tombstone). Returns the last node that stays, or 0.
   *
   * The relevant generation is the oldest one that is the newest or was closed at `atMain` or
   * later; within it, the newest revision not after `atMain` counts.
   */
  search(slot: number, atMain: number): number {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const closed = doubles[row + VERSION]! < 0;
    this.foundMain = 0;
    this.foundVersion = 1;
    this.walked = 0;
    if (doubles[row + MAIN]! <= atMain) {
      if (closed && doubles[row + MAIN]! < atMain) return 0;
      this.foundMain = doubles[row + MAIN]!;
      this.foundSub = words[2 * row + SUB]!;
      this.foundVersion = closed ? -1 : 1;
      if (this.foundMain < atMain) return 0;
    }
    return this.#searchList(words[2 * row + LIST]!, atMain);
  }

  #searchList(list: number, atMain: number): number {
    let stays = 0;
    let node = list;
    while (node !== 0) {
      const segment = this.#nodes[node >>> NODE_BITS]!;
      const at = (node & NODE_MASK) * 2;
      const main = segment.doubles[at]!;
      const sub = segment.words[2 * at + 2]!;
      this.walked++;
      if (sub >= CLOSES) {
        if (main < atMain) return stays;
        // An older generation reaches to `atMain`, so that one counts.
        this.foundMain = 0;
        this.foundVersion = 1;
        stays = this.#nextOf(this.#nextOf(node));
        if (main === atMain) {
          this.foundMain = main;
          this.foundSub = sub - CLOSES;
          this.foundVersion = -1;
        }
        node = this.#nextOf(stays);
        continue;
      }
      if (this.foundMain === 0) {
        stays = node;
        if (main <= atMain) {
          this.foundMain = main;
          this.foundSub = sub;
          if (main < atMain) return stays;
        }
      }
      node = segment.words[2 * at + 3]!;
    }
    return stays;
  }

  /** Visits all revisions, newest first. */
  forEach(slot: number, visit: (main: number, sub: number, tombstone: boolean) => void): void {
    const { doubles, words } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    const version = doubles[row + VERSION]!;
    if (version === 0) return;
    visit(doubles[row + MAIN]!, words[2 * row + SUB]!, version < 0);
    let node = words[2 * row + LIST]!;
    while (node !== 0) {
      const sub = this.#subOf(node);
      const closes = sub >= CLOSES;
      visit(this.#mainOf(node), closes ? sub - CLOSES : sub, closes);
      if (closes) node = this.#nextOf(this.#nextOf(node));
      node = this.#nextOf(node);
    }
  }

  /**
   * Copies the row of a slot to row `to` of `target`, and up to `nodesMax` nodes of its list.
   * Returns the first node that is left, or 0.
   */
  copyRow(slot: number, target: KeyHistory, to: number, nodesMax: number): number {
    const { doubles } = this.#rows[slot >>> ROW_BITS]!;
    const row = (slot & ROW_MASK) * ROW_WORDS;
    target.ensure(to);
    const copy = target.#rows[to >>> ROW_BITS]!;
    const at = (to & ROW_MASK) * ROW_WORDS;
    for (let word = 0; word < ROW_WORDS; word++) copy.doubles[at + word] = doubles[row + word]!;
    const list = copy.words[2 * at + LIST]!;
    if (list === 0) return 0;
    copy.words[2 * at + LIST] = target.#nodeCount;
    return this.copyNodes(list, target, nodesMax);
  }

  /** Continues `copyRow`. The nodes of a list follow each other in `target`. */
  copyNodes(first: number, target: KeyHistory, nodesMax: number): number {
    let node = first;
    for (let left = nodesMax; node !== 0 && left > 0; left--) {
      const next = this.#nextOf(node);
      const copy = target.#nodeCount++;
      target.#writeNode(copy, this.#mainOf(node), this.#subOf(node), next === 0 ? 0 : copy + 1);
      node = next;
    }
    return node;
  }

  /** Returns the memory of `count` rows from that of `slot` on, which are in one array. */
  rowsAt(slot: number, count: number): Float64Array {
    return this.#rows[slot >>> ROW_BITS]!.doubles.subarray(0, count * ROW_WORDS);
  }

  /** Takes the memory of full arrays of nodes out of this history, or of all when it is done. */
  takeNodes(isComplete: boolean): Float64Array[] {
    const taken: Float64Array[] = [];
    const end = isComplete ? this.#nodes.length : this.#nodeCount >>> NODE_BITS;
    for (; this.#takenNodes < end; this.#takenNodes++) {
      const usedNodes = Math.min(NODES, this.#nodeCount - this.#takenNodes * NODES);
      taken.push(this.#nodes[this.#takenNodes]!.doubles.subarray(0, 2 * usedNodes));
      this.#nodes[this.#takenNodes] = NO_SEGMENT;
    }
    return taken;
  }

  /** Forgets the rows of an array that was saved. */
  dropRows(slot: number): void {
    this.#rows[slot >>> ROW_BITS] = NO_SEGMENT;
  }

  /**
   * Uses saved rows, those of the next slots, and reports whether all their keys are live. All
   * arrays but the last must be full.
   */
  loadRows(saved: Float64Array): boolean {
    this.#rows.push(segmentOf(saved, ROWS * ROW_WORDS));
    for (let at = VERSION; at < saved.length; at += ROW_WORDS) if (saved[at]! <= 0) return false;
    return true;
  }

  loadNodes(saved: Float64Array): void {
    this.#nodes.push(segmentOf(saved, 2 * NODES));
  }

  /** Ends the loading. Returns false if nodes are missing. */
  loaded(nodeCount: number): boolean {
    this.#nodeCount = nodeCount + 1;
    return this.#nodes.length === (nodeCount === 0 ? 0 : (nodeCount >>> NODE_BITS) + 1);
  }

  /** Moves the newest revision from the row to the list, before a newer one replaces it. */
  #keepNewest(
    doubles: Float64Array,
    words: Uint32Array,
    row: number,
    main: number,
    sub: number,
  ): void {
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
      list = this.#newNode(oldMain, oldSub + CLOSES, list);
    } else {
      list = this.#newNode(oldMain, oldSub, list);
    }
    words[2 * row + LIST] = list;
  }

  #newNode(main: number, sub: number, next: number): number {
    const free = this.#freeLists;
    let node = free.at(-1) ?? 0;
    if (node !== 0) {
      const rest = this.#nextOf(node);
      if (rest === 0) free.pop();
      else free[free.length - 1] = rest;
    } else {
      node = this.#nodeCount++;
    }
    this.#writeNode(node, main, sub, next);
    return node;
  }

  #writeNode(node: number, main: number, sub: number, next: number): void {
    if (node >>> NODE_BITS === this.#nodes.length) this.#nodes.push(newSegment(2 * NODES));
    const { doubles, words } = this.#nodes[node >>> NODE_BITS]!;
    const at = (node & NODE_MASK) * 2;
    doubles[at] = main;
    words[2 * at + 2] = sub;
    words[2 * at + 3] = next;
  }

  /** Frees a whole list at once, however long it is. */
  #freeList(list: number): void {
    if (list !== 0) this.#freeLists.push(list);
  }

  #mainOf(node: number): number {
    return this.#nodes[node >>> NODE_BITS]!.doubles[(node & NODE_MASK) * 2]!;
  }

  #subOf(node: number): number {
    return this.#nodes[node >>> NODE_BITS]!.words[(node & NODE_MASK) * 4 + 2]!;
  }

  #nextOf(node: number): number {
    return this.#nodes[node >>> NODE_BITS]!.words[(node & NODE_MASK) * 4 + 3]!;
  }
}
