// A database in bbolt's file format: a copy-on-write B+tree with one writer and any number of
// readers. A reader "pins" a committed state to keep its pages from being reused. `Db` holds the
// latest committed state, the freelist and the write transaction.
//
// This directory is synchronous and deterministic. Unlike bbolt, it does not use mmap: it reads
// through a `PageSource` and returns the pages to write, so the caller controls all I/O.

import { assert } from "../../base/assert.ts";
import { BucketView, readBucketHeader } from "./bucket.ts";
import { PageSet, type Span } from "./free-pages.ts";
import { Freelist, freelistHeader, readFreelist } from "./freelist.ts";
import { encodeMetaPage, FREELIST_ABSENT, type Meta, readNewestMeta } from "./meta.ts";
import {
  BoltError,
  BUCKET_ELEMENT,
  BUCKET_HEADER_BYTES,
  DEFAULT_PAGE_SIZE,
  ELEMENT_BYTES,
  headerProblem,
  PAGE_HEADER_BYTES,
  type Page,
  PageFlag,
  type PageSource,
  pageError,
  readHeader,
  readUint64,
  viewOf,
  writeHeader,
} from "./page.ts";
import { PageCache } from "./page-cache.ts";
import { scanBucket } from "./scan.ts";
import { Tx } from "./tx.ts";

/** A committed state. The latest state is always readable, and an older state only while pinned. */
export class View {
  readonly meta: Meta;
  readonly cache: PageCache;
  readonly #buckets = new Map<string, BucketView | null>();

  constructor(cache: PageCache, meta: Meta) {
    this.cache = cache;
    this.meta = meta;
  }

  /** Returns a view with its own page cache. The caller keeps the state pinned. */
  static open(source: PageSource, meta: Meta): View {
    return new View(new PageCache(source, meta.pageSize), meta);
  }

  bucket(name: string): BucketView | undefined {
    let bucket = this.#buckets.get(name);
    if (bucket === undefined) {
      const value = this.#rootBucket().get(Buffer.from(name));
      const header = value && readBucketHeader(value, 0, value.length);
      bucket = header ? new BucketView(this.cache, header) : null;
      this.#buckets.set(name, bucket);
    }
    return bucket ?? undefined;
  }

  bucketNames(): string[] {
    const names: string[] = [];
    scanBucket(this.#rootBucket(), null, (bytes, keyStart, keySize, _valueSize, flags) => {
      if ((flags & BUCKET_ELEMENT) !== 0) {
        names.push(Buffer.from(bytes.subarray(keyStart, keyStart + keySize)).toString());
      }
      return true;
    });
    return names;
  }

  #rootBucket(): BucketView {
    const { root, sequence } = this.meta;
    return new BucketView(this.cache, { root, sequence, inline: undefined });
  }
}

/** Follows entries to the pages to which commits move them. */
export interface CommitObserver {
  /** `leaf` is valid only during the call. It will be at `position` in the file once published. */
  onLeafWritten(bucket: string, leaf: Page, position: number): void;
  onPublished(): void;
}

export class Db {
  observer: CommitObserver | undefined;
  readonly pageSize: number;
  readonly cache: PageCache;
  readonly freelist: Freelist = new Freelist();
  readonly #source: PageSource;
  #view: View;
  /**
   * The page count (bbolt's high-water mark) in the older of the two meta pages. Unknown until the
   * first commit.
   */
  #previousPageCount = Infinity;
  #tx: Tx | undefined;
  /** The unused page count at the start of the write transaction, before it freed any pages. */
  #unusedBefore = 0;

  /**
   * Opens the latest state. If `loadsFreelist` is false, the caller must run `loadFreelist` later.
   * @throws BoltError if the file is corrupted or truncated
   */
  constructor(source: PageSource, loadsFreelist = true) {
    const meta = readLatestMeta(source);
    this.#source = source;
    this.pageSize = meta.pageSize;
    this.cache = new PageCache(source, meta.pageSize);
    this.#view = new View(this.cache, meta);
    if (loadsFreelist) for (const _ of this.loadFreelist());
  }

  /**
   * Loads the freelist from the file, or rebuilds it by scanning the tree. Write transactions may
   * run during the scan if the caller has pinned the scanned state. Those transactions allocate at
   * the end of the file until the scan finds free pages. The generator yields the pages that it
   * will read next, so that the caller can prefetch them.
   * @throws BoltError if a page is corrupted or referenced twice
   */
  *loadFreelist(): Generator<Span, void> {
    const { meta } = this.#view;
    if (meta.freelist !== FREELIST_ABSENT)
      this.freelist.addInitial(readFreelist(this.#source, meta));
    else yield* rebuildFreelist(this.#source, meta, this.freelist);
    this.freelist.isComplete = true;
  }

  /** The last committed state. */
  get view(): View {
    return this.#view;
  }

  /**
   * The size of all pages allocated so far, which etcd reports as the database size. The file
   * itself is longer.
   */
  get sizeBytes(): number {
    return this.#view.meta.pageCount * this.pageSize;
  }

  /**
   * The size of the pages that the latest state does not use. This includes pages that a reader of
   * an older state still needs.
   */
  get freeBytes(): number {
    const isWriting = this.#tx !== undefined;
    return (isWriting ? this.#unusedBefore : this.freelist.unusedPageCount) * this.pageSize;
  }

  /**
   * The number of pages that either meta page may refer to. The file can be truncated to that
   * length.
   */
  get neededPageCount(): number {
    return Math.max(this.#view.meta.pageCount, this.#previousPageCount);
  }

  /** The size of the unused pages that readers of older states may need. */
  get pinnedBytes(): number {
    return this.freelist.pinnedPageCount * this.pageSize;
  }

  begin(): Tx {
    assert(this.#tx === undefined, "a write transaction is already in progress");
    this.freelist.releasePending();
    this.#unusedBefore = this.freelist.unusedPageCount;
    this.#tx = new Tx(this);
    return this.#tx;
  }

  /**
   * Publishes a durable transaction as the latest state. The transaction's output buffers must not
   * be used afterward.
   */
  publish(tx: Tx): void {
    assert(tx === this.#tx, "committed transaction is not the active transaction");
    const { txid } = this.#view.meta;
    assert(tx.newMeta.txid === txid + 1, "txid gap (new, previous)", tx.newMeta.txid, txid);
    this.#tx = undefined;
    for (const { start, count } of tx.output.written) this.cache.invalidate(start, count);
    tx.memory.release();
    this.#previousPageCount = this.#view.meta.pageCount;
    this.#view = new View(this.cache, tx.newMeta);
    this.observer?.onPublished();
  }

  /** Keeps the pages of the latest state unchanged until `unpin`. */
  pin(): View {
    this.freelist.pin(this.#view.meta.txid);
    return this.#view;
  }

  unpin(view: View): void {
    this.freelist.unpin(view.meta.txid);
  }

  /** Returns the pages that store the latest state's freelist, which must exist. */
  freelistPages(): Span {
    const { freelist } = this.#view.meta;
    return { start: freelist, count: 1 + freelistHeader(this.#source, this.#view.meta).overflow };
  }
}

function readLatestMeta(source: PageSource): Meta {
  const meta = readNewestMeta(source);
  const sizeBytes = source.sizeBytes();
  const neededBytes = meta.pageCount * meta.pageSize;
  if (sizeBytes >= neededBytes) return meta;
  throw new BoltError(
    `the file is truncated at offset ${sizeBytes}: its last commit has ${neededBytes} bytes`,
  );
}

/** Returns the four pages of a new, empty file. */
export function emptyFile(pageSize: number = DEFAULT_PAGE_SIZE): Uint8Array {
  const bytes = new Uint8Array(4 * pageSize);
  const view = viewOf(bytes);
  const meta = { pageSize, root: 3, sequence: 0, freelist: 2, pageCount: 4 };
  bytes.set(encodeMetaPage({ ...meta, txid: 0 }), 0);
  bytes.set(encodeMetaPage({ ...meta, txid: 1 }), pageSize);
  const page = { count: 0, overflow: 0 };
  writeHeader(view, 2 * pageSize, { id: 2, flags: PageFlag.freelist, ...page });
  writeHeader(view, 3 * pageSize, { id: 3, flags: PageFlag.leaf, ...page });
  return bytes;
}

// Rebuilds the freelist of a file that does not store one, by marking all reachable pages. The scan
// is breadth-first, coalesces reads of nearby pages, and skips the overflow pages of leaves where
// it can. A page that is reachable twice is an error, because it could be reused while still in
// use.

const MAX_READ_BYTES = 1 << 20;
/**
 * If two needed pages are at most this far apart, one read fetches both and the pages in between.
 * One sequential read is faster than several small reads.
 */
const MAX_STRIDE_PAGES = 16;
/** Pages added to the freelist in a step. */
const STEP_PAGES = 1 << 16;

/** Takes about a millisecond per step. */
function* rebuildFreelist(
  source: PageSource,
  meta: Meta,
  freelist: Freelist,
): Generator<Span, void> {
  const scan = new ReachabilityScan(source, meta);
  let ids: number[] = [meta.root];
  while (ids.length > 0) ids = yield* scan.visit(ids);
  // Pages 0 and 1 are the meta pages.
  for (let first = 2; first < meta.pageCount; first += STEP_PAGES) {
    freelist.addInitial(scan.unusedSpans(first, Math.min(first + STEP_PAGES, meta.pageCount)));
    yield { start: first, count: 0 }; // Ends the step, with nothing to prefetch.
  }
}

class ReachabilityScan {
  readonly #source: PageSource;
  readonly #pageSize: number;
  readonly #pageCount: number;
  readonly #used: PageSet;
  readonly #bytes: Uint8Array;
  readonly #dataView: DataView;

  constructor(source: PageSource, meta: Meta) {
    this.#source = source;
    this.#pageSize = meta.pageSize;
    this.#pageCount = meta.pageCount;
    this.#used = new PageSet(meta.pageCount);
    this.#bytes = new Uint8Array(Math.max(MAX_READ_BYTES, meta.pageSize));
    this.#dataView = viewOf(this.#bytes);
  }

  /** Marks these pages as used and returns their children. */
  *visit(ids: readonly number[]): Generator<Span, number[]> {
    const children: number[] = [];
    const maxCount = this.#bytes.length / this.#pageSize;
    for (let i = 0; i < ids.length; ) {
      const first = ids[i]!;
      let end = i + 1;
      let last = first;
      for (; end < ids.length; last = ids[end++]!) {
        const stride = ids[end]! - last;
        if (stride <= 0 || stride > MAX_STRIDE_PAGES || ids[end]! >= first + maxCount) break;
      }
      const count = last - first + 1;
      yield { start: first, count };
      this.#read(first, count);
      for (; i < end; i++) this.#visitPage(ids[i]!, ids[i]! - first, children);
    }
    return children;
  }

  /** Returns the unmarked pages in [from, to). */
  unusedSpans(from: number, to: number): Span[] {
    const spans: Span[] = [];
    let start = 0; // The first page of the current span, or 0 outside a span.
    for (let page = from; page <= to; page++) {
      const isFree = page < to && !this.#used.has(page);
      if (isFree && start === 0) start = page;
      if (!isFree && start !== 0) {
        spans.push({ start, count: page - start });
        start = 0;
      }
    }
    return spans;
  }

  #read(first: number, count: number): void {
    if (first < 2 || first + count > this.#pageCount) {
      throw this.#error(first, `out of range: the file has ${this.#pageCount} pages`);
    }
    const target = this.#bytes.subarray(0, count * this.#pageSize);
    const length = this.#source.read(target, first * this.#pageSize);
    if (length < target.length) throw this.#error(first, "unexpected end of file");
  }

  #visitPage(id: number, index: number, children: number[]): void {
    const at = index * this.#pageSize;
    const view = this.#dataView;
    const header = readHeader(view, at);
    const problem = headerProblem(header, id);
    if (problem !== null) throw this.#error(id, problem);
    this.#mark(id, 1 + header.overflow);
    const isLeaf = header.flags === PageFlag.leaf;
    const lengthBytes = PAGE_HEADER_BYTES + header.count * ELEMENT_BYTES;
    if (lengthBytes > (1 + header.overflow) * this.#pageSize) {
      throw this.#error(id, `${header.count} elements do not fit`);
    }
    if (lengthBytes > this.#pageSize) {
      this.#visitOverflowingElements(id, header.count, isLeaf, children);
      return;
    }
    let element = at + PAGE_HEADER_BYTES;
    for (let i = 0; i < header.count; i++, element += ELEMENT_BYTES) {
      if (!isLeaf) {
        // A branch element has its child's page ID at offset 8. A leaf element starts with flags.
        children.push(readUint64(view, element + 8));
      } else if ((view.getUint32(element, true) & BUCKET_ELEMENT) !== 0) {
        this.#visitBucket(id, i, children);
      }
    }
  }

  /** Visits a page whose elements continue in overflow pages. */
  #visitOverflowingElements(id: number, count: number, isLeaf: boolean, children: number[]): void {
    for (let i = 0; i < count; i++) {
      const view = viewOf(this.#readAt(id, PAGE_HEADER_BYTES + i * ELEMENT_BYTES, ELEMENT_BYTES));
      if (!isLeaf) children.push(readUint64(view, 8));
      else if ((view.getUint32(0, true) & BUCKET_ELEMENT) !== 0) this.#visitBucket(id, i, children);
    }
  }

  #visitBucket(id: number, index: number, children: number[]): void {
    const element = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
    const view = viewOf(this.#readAt(id, element, ELEMENT_BYTES));
    // A leaf element has the key's relative position at offset 4 and the key's size at offset 8.
    const value = element + view.getUint32(4, true) + view.getUint32(8, true);
    const root = readUint64(viewOf(this.#readAt(id, value, BUCKET_HEADER_BYTES)), 0);
    // An inline bucket has root 0, because it has no pages of its own.
    if (root !== 0) children.push(root);
  }

  #readAt(id: number, offset: number, length: number): Uint8Array {
    const bytes = new Uint8Array(length);
    const count = this.#source.read(bytes, id * this.#pageSize + offset);
    if (count < length) throw this.#error(id, "unexpected end of file");
    return bytes;
  }

  #mark(first: number, count: number): void {
    if (first + count > this.#pageCount) {
      throw this.#error(first, `spans ${count} pages, but the file has only ${this.#pageCount}`);
    }
    for (let page = first; page < first + count; page++) {
      if (this.#used.has(page)) throw this.#error(page, "referenced more than once");
      this.#used.add(page);
    }
  }

  #error(page: number, problem: string): Error {
    return pageError(page, this.#pageSize, problem);
  }
}
