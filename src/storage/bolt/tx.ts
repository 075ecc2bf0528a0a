// A write transaction: collects changes to buckets and computes the pages of the new state.
//
// It performs no writes itself. As in bbolt, to "spill" is to serialize modified nodes into pages.
// A "run" is a sequence of contiguous pages. `takeRuns` returns runs as soon as they are final, and
// `spill` returns the rest along with the meta page. The caller must write the runs, sync, write
// the meta page, sync again, and only then call `Db.publish`. Until then, reads see the previous
// state.

import { assert } from "../../base/assert.ts";
import type { BucketHeader } from "./bucket.ts";
import type { Db } from "./db.ts";
import { encodeMetaPage, FREELIST_ABSENT, type Meta } from "./meta.ts";
import { inodeSize, type Node, newLeaf, nodeOf, sizeOf, writeNode } from "./node.ts";
import { PageOutput, type Run, TxMemory } from "./output.ts";
import {
  BUCKET_ELEMENT,
  BUCKET_HEADER_BYTES,
  PAGE_HEADER_BYTES,
  type Page,
  viewOf,
  writeUint64,
} from "./page.ts";
import { Tree, type TreeStore } from "./tree.ts";

/** bbolt inlines a bucket that occupies at most 1/4 of a page. */
const INLINE_PAGE_DIVISOR = 4;
const DEFAULT_FILL_FACTOR = 0.5;

export interface Commit {
  readonly runs: readonly Run[];
  readonly metaPage: Uint8Array;
  readonly metaPosition: number;
  /** The minimum size of the file. */
  readonly sizeBytes: number;
}

interface OpenBucket {
  readonly sequence: number;
  readonly tree: Tree;
}

export class Tx implements TreeStore {
  readonly txid: number;
  readonly pageSize: number;
  readonly output: PageOutput;
  readonly memory: TxMemory;
  /**
   * The number of nodes read or written so far. Callers use it to limit how much they do before
   * yielding to the event loop.
   */
  nodesTouched = 0;
  /** The root bucket's sequence number in the new state. */
  sequence: number;
  readonly #db: Db;
  readonly #meta: Meta;
  readonly #buckets = new Map<string, OpenBucket>();
  #newMeta: Meta | undefined;

  /** Called by `Db.begin`. */
  constructor(db: Db) {
    this.#db = db;
    this.#meta = db.view.meta;
    this.txid = this.#meta.txid + 1;
    this.pageSize = this.#meta.pageSize;
    this.sequence = this.#meta.sequence;
    this.memory = new TxMemory();
    this.output = new PageOutput(db.freelist, this.memory, this.#meta);
  }

  /**
   * Returns a bucket's tree, creating the bucket if needed. `fill` is the fill factor (bbolt's
   * FillPercent). It is ignored after the first call for a bucket.
   */
  bucket(name: string, fill: number = DEFAULT_FILL_FACTOR): Tree {
    let bucket = this.#buckets.get(name);
    if (bucket === undefined) {
      const header = this.#db.view.bucket(name)?.header;
      bucket = { sequence: header?.sequence ?? 0, tree: this.#treeOf(name, header, fill) };
      this.#buckets.set(name, bucket);
    }
    return bucket.tree;
  }

  /** Reads a page of the previous committed state. */
  readPage(id: number): Page {
    assert(!this.wasWritten(id), "transaction read a page that it has written", id);
    const { cache } = this.#db;
    return cache.pageIfCached(id) ?? this.memory.readPage(cache.source, this.pageSize, id);
  }

  readHead(id: number): Page {
    assert(!this.wasWritten(id), "transaction read a page that it has written", id);
    const { cache } = this.#db;
    return cache.pageIfCached(id) ?? this.memory.readHead(cache.source, this.pageSize, id);
  }

  /** Runs `read` without blocking on the disk. Aborts it and returns false on a cache miss. */
  tryNonBlocking(read: () => void): boolean {
    return this.#db.cache.tryNonBlocking(read);
  }

  wasWritten(page: number): boolean {
    return this.output.allocated.has(page);
  }

  free(page: number, count: number): void {
    this.#db.freelist.free(this.txid, page, count);
  }

  /**
   * Serializes some of the modified leaves ahead of `spill`, until `nodesTouched` has grown by
   * about `maxWork`. Returns true when none remain.
   */
  spillLeaves(maxWork: number): boolean {
    const workEnd = this.nodesTouched + maxWork;
    for (const { tree } of this.#buckets.values()) {
      if (!tree.spillLeaves(workEnd - this.nodesTouched)) return false;
    }
    return true;
  }

  rebalance(): void {
    for (const { tree } of this.#buckets.values()) tree.rebalance();
  }

  /** Finishes the transaction and returns the remaining writes. Call `rebalance` first. */
  spill(): Commit {
    assert(this.#newMeta === undefined, "a transaction is spilled twice");
    const rootBucket = new Tree(this, this.#meta.root, DEFAULT_FILL_FACTOR);
    for (const [name, bucket] of this.#buckets) this.#spillBucket(rootBucket, name, bucket);
    rootBucket.rebalance();
    const root = rootBucket.spill();
    // We do not store the freelist. If the previous state has a stored freelist, free its pages.
    if (this.#meta.freelist !== FREELIST_ABSENT) {
      const run = this.#db.freelistPages();
      this.free(run.start, run.count);
    }
    this.output.finish();
    const { txid, pageSize } = this;
    const { pageCount } = this.output;
    this.#newMeta = {
      pageSize,
      root,
      sequence: this.sequence,
      txid,
      pageCount,
      freelist: FREELIST_ABSENT,
    };
    return {
      runs: this.output.takeRuns(),
      metaPage: encodeMetaPage(this.#newMeta),
      metaPosition: (txid % 2) * pageSize,
      sizeBytes: pageCount * pageSize,
    };
  }

  /** Returns the pages that are final and can be written now. */
  takeRuns(): Run[] {
    return this.output.takeRuns();
  }

  /** The meta of the new state. Available after `spill`. */
  get newMeta(): Meta {
    assert(this.#newMeta !== undefined, "the transaction is not spilled");
    return this.#newMeta;
  }

  #treeOf(name: string, header: BucketHeader | undefined, fill: number): Tree {
    const root = header?.inline ? nodeOf(header.inline) : (header?.root ?? newLeaf());
    const { observer } = this.#db;
    return new Tree(this, root, fill, (leaf) =>
      observer?.onLeafWritten(name, leaf, leaf.id * this.pageSize),
    );
  }

  #spillBucket(rootBucket: Tree, name: string, bucket: OpenBucket): void {
    const { tree, sequence } = bucket;
    const key = Buffer.from(name);
    const inline = tree.root !== undefined && this.#fitsInline(tree.root) ? tree.root : undefined;
    if (inline !== undefined) tree.freeRoot();
    const root = inline === undefined ? tree.spill() : 0;
    const valueSize = BUCKET_HEADER_BYTES + (inline === undefined ? 0 : sizeOf(inline.inodes));
    const bytes = new Uint8Array(key.length + valueSize);
    const view = viewOf(bytes);
    bytes.set(key);
    writeUint64(view, key.length, root);
    writeUint64(view, key.length + 8, sequence);
    if (inline !== undefined) {
      const at = key.length + BUCKET_HEADER_BYTES;
      const length = sizeOf(inline.inodes);
      const target = { bytes, view, at, page: 0, length };
      writeNode(inline, 0, inline.inodes.length, target, /* overflow */ 0);
    }
    rootBucket.put(bytes, 0, key.length, valueSize, BUCKET_ELEMENT);
  }

  #fitsInline(root: Node): boolean {
    if (!root.isLeaf) return false;
    const limit = this.pageSize / INLINE_PAGE_DIVISOR;
    let size = PAGE_HEADER_BYTES;
    for (const inode of root.inodes) {
      size += inodeSize(inode);
      if (size > limit || (inode.flags & BUCKET_ELEMENT) !== 0) return false;
    }
    return true;
  }
}
