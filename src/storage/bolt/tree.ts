// The copy-on-write B+tree of one bucket during a write transaction.
//
// Modifying a key loads its leaf and the branches above it into mutable `Node`s. As in bbolt, an
// `Inode` is one element of a node, and `Inode.child` links a branch to a loaded child. At commit,
// `rebalance` merges underfull nodes. Then `spill` writes every node to newly allocated pages,
// bottom-up, and each node returns the branch elements that replace it in its parent. Here, a leaf
// with the keys f to m has grown and is split into three pages (∙ is an unmodified child):
//
//          [ a  f  n ]          f's leaf has grown        [ a  f  h  k  n ]
//            │  │  │                  ───►                  │  │  │  │  │
//            ∙ [f…m] ∙                                      ∙ [f] [h] [k] ∙
//
// Committed pages are never modified. The hot path, appending records with increasing keys, skips
// the search. `flushFullPages` writes full leaves as records are appended, which spreads the work
// out so that the event loop is never blocked for long.

import { assert } from "../../base/assert.ts";
import {
  branchInode,
  compareInode,
  type Inode,
  inodeSize,
  lowerBound,
  MAX_SHARED_PAGES,
  type Node,
  newBranch,
  newLeaf,
  nodeOf,
  sharingSavesPage,
  sizeOf,
  splitIndex,
  writeNode,
} from "./node.ts";
import type { PageOutput } from "./output.ts";
import { BoltError, checkedNextDepth, PAGE_HEADER_BYTES, Page, PageFlag } from "./page.ts";

/** Selects the nodes that `Tree.relocate` moves to lower pages of the file. */
export interface Relocation {
  /** Nodes that start within pages [from, to) are moved. */
  readonly from: number;
  readonly to: number;
  /**
   * A page ID. A node moves only if enough consecutive pages are free below this ID or below the
   * node's current page ID, whichever is higher.
   */
  readonly targetLimit: number;
  /**
   * The combined and the largest size, in pages, of the nodes that could not move because no run of
   * free pages was long enough.
   */
  stuckPages: number;
  largestStuckPages: number;
  /** Rewrites adjacent leaves into fewer pages, instead of moving single leaves. */
  readonly isRepacking?: true;
}

/**
 * The pages of adjacent leaves that are repacked together. The last one stays partly empty.
 * @atLeast 2 A single leaf cannot save a page.
 */
const MAX_REPACKED_PAGES = 128;

type LeafListener = (leaf: Page) => void;

export class Tree {
  readonly #onLeafWritten: LeafListener | undefined;
  readonly #store: TreeStore;
  readonly #writer: NodeWriter;
  readonly #merger: Merger;
  /** The root as a mutable node. Undefined until the first change loads it. */
  root: Node | undefined;
  #rootPage: number;
  /**
   * A finger (a cached search position) that speeds up changes to nearby keys: the last modified
   * leaf, its upper bound, and its path from the root.
   */
  #finger: Node | undefined;
  #fingerEnd: Inode | undefined;
  #fingerPath: Node[] = [];
  /** The rightmost leaf, cached across consecutive calls to `append`. */
  #lastLeaf: Node | undefined;
  #lastParent: Node | undefined;
  #lastLeafBytes = 0;
  /** The branches that `spillLeaves` has finished since the last change, and can skip. */
  #spilledBranches: Set<Node> | undefined;

  /**
   * @param root a page ID, or the node of an inline bucket (a small bucket without its own pages)
   * @param fill the fraction of each page to fill when a node is split
   */
  constructor(store: TreeStore, root: number | Node, fill: number, onLeafWritten?: LeafListener) {
    this.#store = store;
    this.#onLeafWritten = onLeafWritten;
    const fillBytes = Math.floor(store.pageSize * fill);
    this.#writer = new NodeWriter(store, fillBytes, onLeafWritten);
    this.#merger = new Merger(store, fillBytes / 2);
    this.#rootPage = typeof root === "number" ? root : 0;
    this.root = typeof root === "number" ? undefined : root;
  }

  /**
   * Sets a value. The key is `keySize` bytes at `at`, directly followed by `valueSize` bytes of
   * value. Returns the element that it replaces, if any.
   */
  put(
    bytes: Uint8Array,
    at: number,
    keySize: number,
    valueSize: number,
    flags = 0,
  ): Inode | undefined {
    assert(keySize > 0, "a key is empty");
    const leaf = this.#leafFor(bytes, at, keySize);
    const index = lowerBound(leaf.inodes, bytes, at, keySize);
    const inode = { bytes, at, keySize, valueSize, flags, page: 0, child: undefined };
    const old = leaf.inodes[index];
    if (old !== undefined && compareInode(old, bytes, at, keySize) === 0) {
      if (old.flags !== flags)
        throw new BoltError(`an element has flags ${old.flags}, not ${flags}`);
      leaf.inodes[index] = inode;
      if (inode.valueSize < old.valueSize) this.#markUnbalanced();
      return old;
    }
    if (index === leaf.inodes.length) leaf.inodes.push(inode);
    else leaf.inodes.splice(index, 0, inode);
    return undefined;
  }

  /** Deletes a key. Returns the deleted element, if any. */
  delete(bytes: Uint8Array, at: number, keySize: number): Inode | undefined {
    const leaf = this.#leafFor(bytes, at, keySize);
    const index = lowerBound(leaf.inodes, bytes, at, keySize);
    const inode = leaf.inodes[index];
    if (inode === undefined || compareInode(inode, bytes, at, keySize) !== 0) return undefined;
    leaf.inodes.splice(index, 1);
    this.#markUnbalanced();
    return inode;
  }

  /**
   * Deletes the leaf that starts with `key` if the caller wants to delete all its elements. That
   * saves decoding them, and reading the overflow pages. Returns the number of elements, or 0 if
   * nothing was deleted.
   *
   * @param lastKeyOf receives a count. If the caller is about to delete that many existing keys in
   *   ascending order from `key`, it returns the last of them.
   */
  deleteLeaf(key: Uint8Array, lastKeyOf: (count: number) => Uint8Array | undefined): number {
    if (this.#isAtFinger(key, 0, key.length)) return 0;
    const store = this.#store;
    const path: Node[] = [];
    let end: Inode | undefined;
    for (let node = this.#loadRoot(); !node.isLeaf; checkedNextDepth(path.length)) {
      const index = childIndex(node, key, 0, key.length);
      const inode = node.inodes[index]!;
      end = node.inodes[index + 1] ?? end;
      path.push(node);
      const head = inode.child === undefined ? store.readHead(inode.page) : undefined;
      if (head?.isLeaf !== true) {
        node = loadChild(store, node, index);
        continue;
      }
      const last = lastKeyOf(head.count);
      if (last === undefined || head.compareKey(0, key) !== 0) return 0;
      // If all the keys are in this leaf's range, they are its elements.
      if (end !== undefined && compareInode(end, last, 0, last.length) <= 0) return 0;
      inode.child = { ...newLeaf(), page: head.id, pageCount: 1 + head.overflow, unbalanced: true };
      for (const branch of path) branch.unbalanced = true;
      store.nodesTouched++;
      return head.count;
    }
    return 0;
  }

  /** Like `put`, but the key must be greater than all existing keys. */
  append(bytes: Uint8Array, at: number, keySize: number, valueSize: number): void {
    const leaf = this.#lastLeaf ?? this.#findLastLeaf();
    const last = leaf.inodes[leaf.inodes.length - 1];
    if (last !== undefined && compareInode(last, bytes, at, keySize) >= 0) {
      throw new BoltError("appended key is not greater than the last key");
    }
    const inode = { bytes, at, keySize, valueSize, flags: 0, page: 0, child: undefined };
    leaf.inodes.push(inode);
    this.#lastLeafBytes += inodeSize(inode);
  }

  /** True when the last leaf is large enough to be written as several pages. */
  get isLastLeafFull(): boolean {
    return this.#lastLeafBytes >= 2 * this.#store.pageSize;
  }

  /**
   * Writes the full pages of the rightmost leaf. The remainder stays in memory for more appends.
   */
  flushFullPages(): void {
    const leaf = this.#lastLeaf ?? this.#findLastLeaf();
    const parent = this.#lastParent ?? this.#newRootAbove(leaf);
    const entry = parent.inodes.pop()!;
    const from = this.#writer.writeFullPages(leaf, parent.inodes);
    if (from > 0) {
      freePage(this.#store, leaf);
      leaf.inodes = leaf.inodes.slice(from);
      this.#lastLeafBytes = sizeOf(leaf.inodes);
    }
    const { bytes, at, keySize } = leaf.inodes[0] ?? entry;
    parent.inodes.push({ ...branchInode(bytes, at, keySize, /* page */ 0), child: leaf });
  }

  /**
   * Merges and writes modified leaves, stopping after about `maxWork` nodes. Returns true when no
   * modified leaves remain.
   */
  spillLeaves(maxWork: number): boolean {
    this.#clearCursors();
    if (this.root === undefined || this.root.isLeaf) return true;
    return this.#spillLeavesUnder(this.root, this.#store.nodesTouched + maxWork);
  }

  /**
   * Relocates nodes by rewriting them in key order from `start`, merging underfull nodes on the
   * way. Returns the key to resume at after about `maxWork` nodes, or null when done. Call it after
   * `spillLeaves`.
   */
  relocate(relocation: Relocation, start: Uint8Array | null, maxWork: number): Uint8Array | null {
    this.#clearCursors();
    const root = this.#loadRoot();
    if (root.isLeaf) return null;
    return this.#relocateUnder(
      root,
      this.#levelsBelow(root),
      relocation,
      start,
      this.#store.nodesTouched + maxWork,
    );
  }

  rebalance(): void {
    this.#clearCursors();
    const { root } = this;
    if (root === undefined || root.isLeaf) return;
    if (root.unbalanced) this.#merger.mergeChildren(root);
    let top = root;
    for (let depth = 0; !top.isLeaf && top.inodes.length === 1; depth = checkedNextDepth(depth)) {
      freePage(this.#store, top);
      const onlyChild = top.inodes[0]!;
      // A page that this transaction wrote cannot be read back, so only its ID is kept as the root.
      if (onlyChild.child === undefined && this.#store.wasWritten(onlyChild.page)) {
        this.#rootPage = onlyChild.page;
        this.root = undefined;
        return;
      }
      top = loadChild(this.#store, top, 0);
    }
    if (top.inodes.length === 0 && !top.isLeaf) {
      freePage(this.#store, top);
      top = newLeaf();
    }
    this.root = top;
  }

  /** Writes all modified nodes and returns the root's page ID. */
  spill(): number {
    let { root } = this;
    if (root === undefined) return this.#rootPage;
    for (;;) {
      const entries = this.#writer.spill(root);
      if (entries.length === 1) {
        this.#rootPage = entries[0]!.page;
        this.root = undefined;
        return this.#rootPage;
      }
      root = newBranch(entries);
    }
  }

  /** Frees the root's page, when the bucket becomes inline. */
  freeRoot(): void {
    if (this.root !== undefined) freePage(this.#store, this.root);
  }

  #isAtFinger(bytes: Uint8Array, at: number, keySize: number): boolean {
    const first = this.#finger?.inodes[0];
    if (first === undefined || compareInode(first, bytes, at, keySize) > 0) return false;
    return this.#fingerEnd === undefined || compareInode(this.#fingerEnd, bytes, at, keySize) > 0;
  }

  #leafFor(bytes: Uint8Array, at: number, keySize: number): Node {
    this.#lastLeaf = undefined;
    if (this.#isAtFinger(bytes, at, keySize)) return this.#finger!;
    // Clear the finger first, because the descent may be aborted by a page cache miss.
    this.#finger = undefined;
    let node = this.#loadRoot();
    this.#fingerPath = [node];
    this.#fingerEnd = undefined;
    for (let depth = 0; !node.isLeaf; depth = checkedNextDepth(depth)) {
      const index = childIndex(node, bytes, at, keySize);
      this.#fingerEnd = node.inodes[index + 1] ?? this.#fingerEnd;
      node = loadChild(this.#store, node, index);
      this.#fingerPath.push(node);
    }
    this.#finger = node;
    return node;
  }

  #findLastLeaf(): Node {
    this.#clearCursors();
    let node = this.#loadRoot();
    this.#lastParent = undefined;
    for (let depth = 0; !node.isLeaf; depth = checkedNextDepth(depth)) {
      this.#lastParent = node;
      node = loadChild(this.#store, node, node.inodes.length - 1);
    }
    this.#lastLeaf = node;
    this.#lastLeafBytes = sizeOf(node.inodes);
    return node;
  }

  #newRootAbove(leaf: Node): Node {
    const { bytes, at, keySize } = leaf.inodes[0]!;
    const root = newBranch([{ ...branchInode(bytes, at, keySize, /* page */ 0), child: leaf }]);
    this.root = root;
    this.#lastParent = root;
    return root;
  }

  #clearCursors(): void {
    this.#finger = this.#fingerEnd = this.#lastLeaf = this.#lastParent = undefined;
    this.#fingerPath = [];
  }

  /** Returns the root, for a change to the tree. */
  #loadRoot(): Node {
    this.#spilledBranches = undefined;
    this.root ??= readNode(this.#store, this.#rootPage);
    return this.root;
  }

  #markUnbalanced(): void {
    for (const node of this.#fingerPath) node.unbalanced = true;
  }

  /** Spills leaves depth-first. Returns true once every leaf under `node` has been written. */
  #spillLeavesUnder(node: Node, workEnd: number): boolean {
    const first = node.inodes[0];
    if (first === undefined) return true;
    if (this.#childrenAreLeaves(node)) {
      // `mergeChildren` clears the flag. Restore it, because `rebalance` must still check whether
      // this branch itself is underfull.
      const { unbalanced } = node;
      if (unbalanced) this.#merger.mergeChildren(node);
      node.unbalanced = unbalanced;
      node.inodes = this.#writer.spillChildren(node);
      return this.#store.nodesTouched < workEnd;
    }
    this.#spilledBranches ??= new Set();
    for (const { child } of node.inodes) {
      if (child === undefined || this.#spilledBranches.has(child)) continue;
      if (!this.#spillLeavesUnder(child, workEnd)) return false;
      this.#spilledBranches.add(child);
    }
    return true;
  }

  /** @param levels the height of this branch above the leaves */
  #relocateUnder(
    node: Node,
    levels: number,
    relocation: Relocation,
    start: Uint8Array | null,
    workEnd: number,
  ): Uint8Array | null {
    const first = start === null ? 0 : childIndex(node, start, 0, start.length);
    for (let i = first; i < node.inodes.length; i++) {
      const { bytes, at, keySize, child, page } = node.inodes[i]!;
      const store = this.#store;
      if (
        levels === 1 &&
        (page < relocation.from || page >= relocation.to || store.wasWritten(page))
      )
        continue;
      let childNode = child;
      const read = (): void => {
        childNode ??=
          levels === 1
            ? loadChild(store, node, i)
            : this.#branchToMove(node, i, levels - 1, relocation);
      };
      if (store.nodesTouched >= workEnd || !store.tryNonBlocking(read))
        return bytes.slice(at, at + keySize);
      if (levels === 1 && relocation.isRepacking) {
        const count = this.#repackLeaves(node, i);
        if (count === 0) return bytes.slice(at, at + keySize);
        i += count - 1;
        continue;
      }
      if (levels === 1) {
        // Visit this index again, because merging may have shifted the next leaf to it.
        if (this.#relocateLeaf(node, i, relocation)) i--;
        continue;
      }
      if (childNode === undefined) continue;
      const next = this.#relocateUnder(
        childNode,
        levels - 1,
        relocation,
        i === first ? start : null,
        workEnd,
      );
      // `rebalance` descends only into marked nodes.
      node.unbalanced ||= childNode.unbalanced;
      if (next !== null) return next;
    }
    return null;
  }

  /** Moves a leaf to lower pages. Returns false if no run of free pages is long enough. */
  #relocateLeaf(parent: Node, index: number, relocation: Relocation): boolean {
    const inode = parent.inodes[index]!;
    const { page } = inode;
    const store = this.#store;
    const leaf = loadChild(store, parent, index);
    if (!store.output.canAllocateBelow(Math.max(page, relocation.targetLimit), leaf.pageCount)) {
      relocation.stuckPages += leaf.pageCount;
      relocation.largestStuckPages = Math.max(relocation.largestStuckPages, leaf.pageCount);
      inode.child = undefined;
      return false;
    }
    leaf.unbalanced = true;
    this.#merger.mergeChildren(parent, /* mayBlock */ true);
    parent.unbalanced = true;
    parent.inodes = this.#writer.spillChildren(parent);
    return true;
  }

  /**
   * Rewrites the leaves from index `first` on as full pages, if that saves any. Returns the number
   * of children that the caller can skip, or 0 if it must retry once the leaves are in memory.
   * A leaf that is too large to share pages ends the group.
   */
  #repackLeaves(parent: Node, first: number): number {
    const store = this.#store;
    const leaves: Node[] = [];
    let savedPages = 0;
    let isCached = true;
    for (const inode of parent.inodes.slice(first, first + MAX_REPACKED_PAGES)) {
      const { child, page } = inode;
      assert(child === undefined || leaves.length === 0, "a repacked leaf was not spilled", page);
      // A leaf that stayed attached to its parent would be rewritten at commit.
      inode.child = undefined;
      if (store.wasWritten(page) || savedPages >= MAX_REPACKED_PAGES) break;
      let leaf: Node | undefined;
      const read = (): void => {
        if (2 * store.readHead(page).overflow <= MAX_SHARED_PAGES)
          leaf = child ?? readNode(store, page);
      };
      // Continue after a miss, so that the disk fetches the leaves concurrently.
      if (!store.tryNonBlocking(read)) isCached = false;
      else if (leaf === undefined) break;
      else {
        leaves.push(leaf);
        savedPages += leaf.pageCount;
      }
    }
    if (!isCached) return 0;
    const packed = { ...newLeaf(), inodes: leaves.flatMap(({ inodes }) => inodes) };
    let childCount = parent.inodes.length - leaves.length;
    for (let at = 0; at < packed.inodes.length; childCount++) {
      const end = splitIndex(packed, at, store.pageSize, store.pageSize);
      savedPages -= Math.ceil(sizeOf(packed.inodes, at, end) / store.pageSize);
      at = end;
    }
    // bbolt requires a branch to keep two children.
    if (savedPages <= 0 || childCount < 2) return Math.max(leaves.length, 1);
    for (const leaf of leaves) freePage(store, leaf);
    const entries = new NodeWriter(store, store.pageSize, this.#onLeafWritten).spill(packed);
    const { inodes } = parent;
    parent.inodes = inodes.slice(0, first).concat(entries, inodes.slice(first + leaves.length));
    return entries.length;
  }

  /** Loads a child branch as a node if it or any node under it may have to move. */
  #branchToMove(
    parent: Node,
    index: number,
    levels: number,
    relocation: Relocation,
  ): Node | undefined {
    const page = this.#store.readPage(parent.inodes[index]!.page);
    this.#store.nodesTouched++;
    const isWithin = (id: number): boolean => id >= relocation.from && id < relocation.to;
    let isNeeded = levels > 1 || isWithin(page.id);
    for (let i = 0; i < page.count && !isNeeded; i++) isNeeded = isWithin(page.child(i));
    return isNeeded ? loadChild(this.#store, parent, index) : undefined;
  }

  /**
   * Returns the height of a branch whose leaves have all been written, or 0 if they have all been
   * deleted. Such an empty branch stays in the tree until `rebalance`.
   */
  #levelsBelow(branch: Node): number {
    for (const { child, page } of branch.inodes) {
      if (child === undefined) return this.#levelsFrom(page);
      const levels = this.#levelsBelow(child);
      if (levels > 0) return 1 + levels;
    }
    return 0;
  }

  /** Returns `depth` plus the number of levels from page `id` down to a leaf, both included. */
  #levelsFrom(id: number, depth = 0): number {
    // A page that this transaction has already written is a leaf, because branches are written only
    // at commit.
    const page = this.#store.wasWritten(id) ? undefined : this.#store.readPage(id);
    return page === undefined || page.isLeaf
      ? depth + 1
      : this.#levelsFrom(page.child(0), checkedNextDepth(depth));
  }

  /** Reports whether the loaded children are leaves. Returns false if no child is loaded. */
  #childrenAreLeaves(node: Node): boolean {
    const changed = node.inodes.find((inode) => inode.child !== undefined);
    return changed?.child?.isLeaf === true;
  }
}

/** Returns the index of the last inode whose key is ≤ the given key, or 0. */
function childIndex(node: Node, bytes: Uint8Array, at: number, keySize: number): number {
  const index = lowerBound(node.inodes, bytes, at, keySize);
  const inode = node.inodes[index];
  if (inode !== undefined && compareInode(inode, bytes, at, keySize) === 0) return index;
  return index === 0 ? 0 : index - 1;
}

// Rebalancing: merges nodes that deletions have left underfull.

class Merger {
  readonly #store: TreeStore;
  /** The maximum size of a node that is merged with a sibling. */
  readonly #mergeBytes: number;

  constructor(store: TreeStore, mergeBytes: number) {
    this.#store = store;
    this.#mergeBytes = mergeBytes;
  }

  /**
   * Merges the underfull children of `parent`, bottom-up. Unless `mayBlock`, a sibling that is not
   * in the page cache is left alone, because part of a page is not worth blocking the event loop.
   */
  mergeChildren(parent: Node, mayBlock = false): void {
    parent.unbalanced = false;
    const { inodes } = parent;
    for (let i = 0; i < inodes.length; i++) {
      const child = inodes[i]!.child;
      if (child === undefined || !child.unbalanced) continue;
      if (!child.isLeaf) this.mergeChildren(child, mayBlock);
      child.unbalanced = false;
      if (child.inodes.length === 0) {
        freePage(this.#store, child);
        inodes.splice(i, 1);
        i--;
      } else if (this.#isUnderfull(child)) {
        let merged = -1;
        const merge = (): void => {
          merged = this.#mergeAt(parent, i);
        };
        // A branch with a single child must be merged.
        if (mayBlock || (!child.isLeaf && child.inodes.length < 2)) merge();
        else this.#store.tryNonBlocking(merge);
        if (merged >= 0) i = merged - 1;
      } else if (this.#shouldSharePages(inodes[i - 1]?.child, child)) {
        this.#join(parent, --i);
      }
    }
  }

  #isUnderfull(node: Node): boolean {
    if (!node.isLeaf && node.inodes.length < 2) return true;
    const limitBytes = node.inodes.length === 1 ? this.#store.pageSize / 2 : this.#mergeBytes;
    return sizeOf(node.inodes) <= limitBytes;
  }

  /**
   * Reports whether two leaves with one large value each should share their pages. Only modified
   * leaves qualify, because they are rewritten anyway.
   */
  #shouldSharePages(left: Node | undefined, right: Node): boolean {
    if (left?.isLeaf !== true || left.inodes.length !== 1 || right.inodes.length !== 1)
      return false;
    const addedBytes = inodeSize(right.inodes[0]!);
    return sharingSavesPage(sizeOf(left.inodes), addedBytes, this.#store.pageSize);
  }

  /** Merges the child at index `left + 1` into the child at `left`. Both must be loaded. */
  #join(parent: Node, left: number): void {
    const target = parent.inodes[left]!.child!;
    const source = parent.inodes.splice(left + 1, 1)[0]!.child!;
    for (const inode of source.inodes) target.inodes.push(inode);
    freePage(this.#store, source);
    target.unbalanced = true;
    if (target.isLeaf) return;
    // A branch with a single child may have had no sibling to merge with until now.
    for (const { child } of target.inodes) {
      if (child?.isLeaf === false && child.inodes.length < 2) child.unbalanced = true;
    }
  }

  /** Merges the child with a sibling. Returns the merged node's index, or -1 if no sibling fits. */
  #mergeAt(parent: Node, index: number): number {
    for (const left of [index - 1, index]) {
      if (left < 0 || left + 1 >= parent.inodes.length) continue;
      const a = this.#mergeCandidate(parent, left);
      const b = this.#mergeCandidate(parent, left + 1);
      if (a === undefined || b === undefined || !this.#canMerge(a, b)) continue;
      this.#join(parent, left);
      return left;
    }
    return -1;
  }

  /**
   * Returns a child as a merge candidate. Skips pages that this transaction has already written,
   * and unmodified pages with overflow, because their large values would have to be rewritten.
   */
  #mergeCandidate(parent: Node, index: number): Node | undefined {
    const { child, page } = parent.inodes[index]!;
    if (child !== undefined) return child;
    if (this.#store.wasWritten(page) || this.#store.readHead(page).overflow > 0) return undefined;
    return loadChild(this.#store, parent, index);
  }

  #canMerge(a: Node, b: Node): boolean {
    if (!a.isLeaf && (a.inodes.length < 2 || b.inodes.length < 2)) return true;
    return sizeOf(a.inodes) + sizeOf(b.inodes) - PAGE_HEADER_BYTES <= this.#store.pageSize;
  }
}

// Spilling: splits nodes and writes them to newly allocated pages.

/** The maximum number of consecutive pages to reserve for nodes that are about to be written. */
const MAX_EXPECTED_PAGES = 256;

/**
 * The number of bytes that count as one unit of work. Copying them costs about as much as the fixed
 * overhead of a node.
 */
const BYTES_PER_WORK = 16 * 1024;
/** Enough for the keys of about 240 appended leaves. */
const KEY_CHUNK_BYTES = 4096;

class NodeWriter {
  readonly #onLeafWritten: LeafListener | undefined;
  readonly #store: TreeStore;
  /** The fill target when a node is split. */
  readonly #fillBytes: number;
  /** The chunk that `#withOwnKey` is filling, and how much of it is used. */
  #keys = new Uint8Array(0);
  #keyBytes = 0;

  constructor(store: TreeStore, fillBytes: number, onLeafWritten: LeafListener | undefined) {
    this.#onLeafWritten = onLeafWritten;
    this.#store = store;
    this.#fillBytes = fillBytes;
  }

  /** Writes a subtree. Returns the elements that replace it in its parent. */
  spill(node: Node): Inode[] {
    if (!node.isLeaf) node.inodes = this.spillChildren(node);
    freePage(this.#store, node);
    const entries: Inode[] = [];
    let from = 0;
    do {
      const end = splitIndex(node, from, this.#store.pageSize, this.#fillBytes);
      entries.push(this.#write(node, from, end));
      from = end;
    } while (from < node.inodes.length);
    return entries;
  }

  /**
   * Writes the full pages of a growing leaf, and appends one branch element per page to `entries`.
   * Returns how many of the leaf's inodes were written.
   */
  writeFullPages(leaf: Node, entries: Inode[]): number {
    let from = 0;
    for (;;) {
      const end = splitIndex(leaf, from, this.#store.pageSize, this.#fillBytes);
      if (end === leaf.inodes.length) return from;
      entries.push(this.#withOwnKey(this.#write(leaf, from, end)));
      from = end;
    }
  }

  /** Copies an element's key, so that the element does not keep the written values in memory. */
  #withOwnKey({ bytes, at, keySize, page }: Inode): Inode {
    if (this.#keyBytes + keySize > this.#keys.length) {
      this.#keys = new Uint8Array(Math.max(KEY_CHUNK_BYTES, keySize));
      this.#keyBytes = 0;
    }
    const keyAt = this.#keyBytes;
    for (let i = 0; i < keySize; i++) this.#keys[this.#keyBytes++] = bytes[at + i]!;
    return branchInode(this.#keys, keyAt, keySize, page);
  }

  /** Writes the changed children of a branch. Returns the branch's new elements. */
  spillChildren(branch: Node): Inode[] {
    const inodes: Inode[] = [];
    for (const inode of branch.inodes) {
      if (inode.child === undefined) {
        inodes.push(inode);
      } else {
        for (const entry of this.spill(inode.child)) inodes.push(entry);
      }
    }
    return inodes;
  }

  /** Writes inodes [from, to) to new pages and returns the branch element that points to them. */
  #write(node: Node, from: number, to: number): Inode {
    const { pageSize, output } = this.#store;
    const size = sizeOf(node.inodes, from, to);
    const pageCount = Math.ceil(size / pageSize);
    // Estimate the pages that the rest of the node needs, so that they can be kept contiguous.
    const remainingPages = Math.ceil(
      ((node.inodes.length - from) * (size / (to - from || 1))) / pageSize,
    );
    const expectedPages = Math.min(Math.max(remainingPages, 1), MAX_EXPECTED_PAGES);
    const slot = output.allocatePages(pageCount, expectedPages);
    writeNode(node, from, to, slot, pageCount - 1);
    if (node.isLeaf) {
      const header = {
        id: slot.page,
        flags: PageFlag.leaf,
        count: to - from,
        overflow: pageCount - 1,
      };
      this.#onLeafWritten?.(new Page(slot.bytes, slot.view, slot.at, header));
    }
    this.#store.nodesTouched += Math.ceil(size / BYTES_PER_WORK);
    const first = node.inodes[from];
    if (first === undefined) return branchInode(slot.bytes, 0, 0, slot.page);
    return branchInode(first.bytes, first.at, first.keySize, slot.page);
  }
}

// The services that a tree needs from its transaction.

export interface TreeStore {
  readonly pageSize: number;
  readonly output: PageOutput;
  readPage(id: number): Page;
  /** Like `readPage`, but may omit the overflow pages. Only the header and first key are usable. */
  readHead(id: number): Page;
  /** Runs `read`. Returns false if it was aborted because a page must be fetched from disk. */
  tryNonBlocking(read: () => void): boolean;
  free(page: number, count: number): void;
  /** Reports whether this transaction wrote the page, in which case it may not be on disk yet. */
  wasWritten(page: number): boolean;
  /**
   * The work done so far, in nodes read or written, where a large node counts as several
   * (`BYTES_PER_WORK`). Used to limit how long one call blocks the event loop.
   */
  nodesTouched: number;
}

function readNode(store: TreeStore, page: number): Node {
  const node = nodeOf(store.readPage(page));
  store.nodesTouched += Math.ceil((node.pageCount * store.pageSize) / BYTES_PER_WORK);
  return node;
}

/** Returns a branch's child as a node, reading its page if necessary. */
function loadChild(store: TreeStore, branch: Node, index: number): Node {
  const inode = branch.inodes[index]!;
  inode.child ??= readNode(store, inode.page);
  return inode.child;
}

/** Frees the page that a node was read from. */
function freePage(store: TreeStore, node: Node): void {
  if (node.pageCount > 0) store.free(node.page, node.pageCount);
  node.page = node.pageCount = 0;
}
