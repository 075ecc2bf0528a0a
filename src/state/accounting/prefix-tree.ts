// Space usage by key prefix, in bounded memory. It is a trie of "/"-separated directories
// ("registry/", "pods/", …) with one row of counters per node.
//
//   key "/registry/pods/default/web-1"
//
//   root ─► "/" ─► "registry/" ─► "pods/" ─► "default/"      the last node counts the key
//
// A node counts only the keys directly in it, and callers sum over subtrees. When the tree is full,
// the leaves that take the least space are folded into their parents. Unless the leaf was empty,
// its parent becomes *closed*: a closed node creates no new children, and instead counts the keys
// of any subdirectory that has no node. When such a key is removed, it is subtracted from the same
// closed node, so all sums stay exact. A closed node reopens once it is empty.

import { assert } from "../../base/assert.ts";
import { Heap } from "../../base/heap.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { latin1, writeLatin1 } from "../../base/latin1.ts";
import { pushAll } from "../../base/lists.ts";

/**
 * Keeps the tree at about 0.5 MB (100 bytes plus a name per node), and node IDs within 16 bits.
 * @atLeast 64 Pruning must free enough nodes for a key of `MAX_DEPTH` directories.
 */
export const MAX_PREFIX_NODES = 4096;
/**
 * Deeper directories are counted at this depth.
 * @atLeast 2 Members notice a changed setting by the counters of its directory.
 */
const MAX_DEPTH = 12;
/** Directories with longer names are counted in their parent. */
const MAX_NAME_BYTES = 128;
/** The fraction of the maximum number of nodes that remains after pruning. */
const PRUNE_TARGET_FRACTION = 0.75;
const SLASH = "/";

/** A node's counters. The first five are gauges of the current content, the rest are cumulative. */
export const Column = {
  LiveBytes: 0,
  HistoryBytes: 1,
  Keys: 2,
  HistoryRecords: 3,
  Tombstones: 4,
  Creates: 5,
  Updates: 6,
  Deletes: 7,
  WrittenBytes: 8,
  /** Keys created with a lease, and the subset that are named like lock keys (`…/<lease ID>`). */
  LeasedCreates: 9,
  LockCreates: 10,
} as const;
/** @fixed The number of values in `Column`. */
export const COLUMN_COUNT = 11;
export const ROOT = 0;

export interface SavedTree {
  readonly names: readonly string[];
  readonly parents: readonly number[];
  readonly closed: readonly number[];
  readonly free: readonly number[];
}

export class PrefixTree {
  /** The row of node `id` begins at `id * COLUMN_COUNT`. */
  readonly counters: Float64Array;
  readonly #maxNodes: number;
  readonly #names: string[] = [""];
  readonly #parents: Uint16Array;
  readonly #closed: Uint8Array;
  readonly #children: (Map<string, number> | undefined)[] = [undefined];
  readonly #free: number[] = [];
  /** Nodes that are never pruned (see `pin`). */
  readonly #pinned = new Set<number>();
  /**
   * Nodes that are exempt from pruning, like `#pinned`, but only until the next call to
   * `setProtectedPrefixes` replaces this set.
   */
  #protectedNodes: ReadonlySet<number> = new Set<number>();
  #count = 1;
  /** Incremented by each `prune`, which invalidates node IDs. */
  pruneCount = 0;
  readonly #scratch = new Uint8Array(MAX_NAME_BYTES);

  constructor(maxNodes: number = MAX_PREFIX_NODES) {
    this.#maxNodes = maxNodes;
    this.counters = new Float64Array(maxNodes * COLUMN_COUNT);
    this.#parents = new Uint16Array(maxNodes);
    this.#closed = new Uint8Array(maxNodes);
  }

  /** Returns the nodes without their counters. */
  save(): SavedTree {
    const count = this.#names.length;
    return {
      names: this.#names,
      parents: [...this.#parents.subarray(0, count)],
      closed: [...this.#closed.subarray(0, count)],
      free: this.#free,
    };
  }

  /** Loads the nodes that `save` returned into an empty tree. Does not touch the counters. */
  load({ names, parents, closed, free }: SavedTree): void {
    this.#pinned.clear();
    this.#free.length = this.#children.length = this.#names.length = 0;
    pushAll(this.#free, free);
    pushAll(this.#names, names);
    this.#parents.set(parents);
    this.#closed.set(closed);
    this.#count = names.length - free.length;
    const unused = new Set(free);
    for (let id = 0; id < names.length; id++) {
      // Extend the array to this ID, without overwriting children that were already added.
      this.#children[id] ??= undefined;
      if (id === ROOT || unused.has(id)) continue;
      (this.#children[parents[id]!] ??= new KeyedMap()).set(names[id]!, id);
    }
  }

  /** An exclusive upper bound on node IDs. */
  get nodeIdLimit(): number {
    return this.#names.length;
  }

  get count(): number {
    return this.#count;
  }

  /** True if adding one more key might need more nodes than are free. */
  get isFull(): boolean {
    return this.#count + MAX_DEPTH > this.#maxNodes;
  }

  /** Returns the node that counts `key`. */
  find(key: string): number {
    let node = ROOT;
    let from = 0;
    for (let depth = 0; depth < MAX_DEPTH; depth++) {
      const slash = key.indexOf(SLASH, from);
      if (slash < 0) break;
      const child = this.#children[node]?.get(key.slice(from, slash + 1));
      if (child === undefined) break;
      node = child;
      from = slash + 1;
    }
    return node;
  }

  /** Returns the node for a new key and creates nodes where allowed. `isFull` must be false. */
  findOrAdd(key: string): number {
    let node = ROOT;
    let from = 0;
    for (let depth = 0; depth < MAX_DEPTH; depth++) {
      const slash = key.indexOf(SLASH, from);
      if (slash < 0 || slash - from >= MAX_NAME_BYTES) break;
      const name = key.slice(from, slash + 1);
      const child = this.#children[node]?.get(name) ?? this.#add(node, name);
      if (child === undefined) break;
      node = child;
      from = slash + 1;
    }
    return node;
  }

  /** Gives `prefix`, which must end with a slash, a node that is never pruned. */
  pin(prefix: string): void {
    const node = this.findOrAdd(prefix);
    if (this.pathOf(node) === prefix) this.#pinned.add(node);
  }

  /**
   * Protects the nodes of `prefixes`, which are the prefixes that have a quota, from pruning. The
   * previous call's prefixes lose their protection, because the nodes of deleted quotas would
   * otherwise fill the tree. Calls `prune` whenever the tree is full.
   */
  setProtectedPrefixes(prefixes: readonly string[], prune: () => void): void {
    const protectedNodes = new Set<number>();
    this.#protectedNodes = protectedNodes;
    for (const prefix of prefixes) {
      if (this.isFull) prune();
      const node = this.findOrAdd(prefix);
      if (this.pathOf(node) === prefix) protectedNodes.add(node);
    }
  }

  /** Returns the node of exactly this prefix, or undefined. */
  findExact(prefix: string): number | undefined {
    const node = this.find(prefix);
    return this.pathOf(node) === prefix ? node : undefined;
  }

  /** Sums `columns` over the subtree of `prefix`. Returns undefined if the prefix has no node. */
  sumUnder(prefix: string, columns: readonly number[]): number | undefined {
    const node = this.findExact(prefix);
    return node === undefined ? undefined : this.#sum(node, columns);
  }

  #sum(node: number, columns: readonly number[]): number {
    let sum = 0;
    for (const column of columns) sum += this.counters[node * COLUMN_COUNT + column]!;
    for (const child of this.childrenOf(node)) sum += this.#sum(child, columns);
    return sum;
  }

  pathOf(node: number): string {
    let path = "";
    for (let at = node; at !== ROOT; at = this.#parents[at]!) path = this.#names[at]! + path;
    return path;
  }

  nameOf(node: number): string {
    return this.#names[node]!;
  }

  childrenOf(node: number): Iterable<number> {
    return this.#children[node]?.values() ?? [];
  }

  /** Reports whether this node may count keys of subdirectories that were folded into it. */
  hasFoldedChildren(node: number): boolean {
    return this.#closed[node] === 1 && this.#holdsRecords(node);
  }

  /**
   * Frees nodes by folding the smallest leaves into their parents. Returns a table that maps each
   * old node ID to the node that now holds its counters.
   */
  prune(): Uint16Array {
    this.pruneCount++;
    const newIds = Uint16Array.from({ length: this.#maxNodes }, (_, id) => id);
    const target = Math.floor(this.#maxNodes * PRUNE_TARGET_FRACTION);
    const leaves = new Heap<number>((a, b) => (this.#bytesOf(a) - this.#bytesOf(b) || a - b) < 0);
    const visit = (node: number): void => {
      if (this.#isFoldable(node)) leaves.push(node);
      for (const child of this.childrenOf(node)) visit(child);
    };
    visit(ROOT);
    while (this.#count > target) {
      const leaf = leaves.pop();
      const pinnedCount = this.#pinned.size + this.#protectedNodes.size;
      assert(leaf !== undefined, "all leaves of the prefix tree are pinned", pinnedCount);
      const parent = this.#parents[leaf]!;
      newIds[leaf] = parent;
      this.#fold(leaf);
      if (this.#isFoldable(parent)) leaves.push(parent);
    }
    // A parent may have been folded after its child.
    for (let id = 0; id < newIds.length; id++) {
      let at = newIds[id]!;
      while (newIds[at] !== at) at = newIds[at]!;
      newIds[id] = at;
    }
    return newIds;
  }

  #add(parent: number, name: string): number | undefined {
    if (this.hasFoldedChildren(parent)) return undefined;
    this.#closed[parent] = 0;
    assert(this.#count < this.#maxNodes, "prefix tree is full: nodes", this.#count);
    const id = this.#free.pop() ?? this.#names.length;
    // Copy the name, because a V8 substring would keep the whole key alive.
    this.#names[id] = latin1(this.#scratch, 0, writeLatin1(name, this.#scratch, 0));
    this.#parents[id] = parent;
    this.#closed[id] = 0;
    this.#children[id] = undefined;
    this.#count++;
    const siblings = (this.#children[parent] ??= new KeyedMap());
    siblings.set(this.#names[id]!, id);
    return id;
  }

  #holdsRecords(node: number): boolean {
    const row = node * COLUMN_COUNT;
    const { counters } = this;
    return counters[row + Column.Keys]! + counters[row + Column.HistoryRecords]! > 0;
  }

  #isFoldable(node: number): boolean {
    const isKept = node === ROOT || this.#pinned.has(node) || this.#protectedNodes.has(node);
    return !isKept && (this.#children[node]?.size ?? 0) === 0;
  }

  /** Past writes do not count, because they would let deleted prefixes displace live ones. */
  #bytesOf(node: number): number {
    const row = node * COLUMN_COUNT;
    return this.counters[row + Column.LiveBytes]! + this.counters[row + Column.HistoryBytes]!;
  }

  #fold(leaf: number): void {
    const parent = this.#parents[leaf]!;
    if (this.#holdsRecords(leaf)) this.#closed[parent] = 1;
    const { counters } = this;
    const from = leaf * COLUMN_COUNT;
    for (let i = 0; i < COLUMN_COUNT; i++)
      counters[parent * COLUMN_COUNT + i]! += counters[from + i]!;
    counters.fill(0, from, from + COLUMN_COUNT);
    this.#children[parent]!.delete(this.#names[leaf]!);
    this.#names[leaf] = "";
    this.#free.push(leaf);
    this.#count--;
  }
}
