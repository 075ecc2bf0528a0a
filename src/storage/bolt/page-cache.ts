// A FIFO cache of parsed pages.
//
// Pages are stored in slabs. A slab is a buffer that holds several pages. A slab is filled once and
// never overwritten, so a view into it stays valid for as long as it is referenced, and eviction
// only drops our reference. Most repeated reads are for branch pages and recent keys, so branch
// pages have their own FIFO queue, where leaves cannot displace them.
//
// Evicted slabs are expensive garbage: a few dozen megabytes trigger a full garbage collection,
// which causes a long pause when the key index is large. A leaf is therefore cached only on its
// second read. The first read goes through a scratch buffer (`transientPage`).

import { allocUninitialized } from "../../base/alloc.ts";
import { Fifo } from "../../base/fifo.ts";
import {
  elementsProblem,
  headerProblem,
  Page,
  PageFlag,
  type PageHeader,
  type PageSource,
  pageError,
  readHeader,
  viewOf,
} from "./page.ts";

/**
 * Capacity for single-page leaves. A miss costs only 0.5 µs more than a hit, provided that the OS
 * page cache has the page.
 */
const LEAF_CACHE_BYTES = 24 << 20;
/**
 * Capacity for leaves with overflow pages. It is small because copying a large record costs almost
 * as much as reading it, so only the hottest leaves are worth caching.
 */
const OVERFLOW_CACHE_BYTES = 4 << 20;
/** Capacity for branch pages, which is enough for a 2 GiB file. */
const BRANCH_CACHE_BYTES = 8 << 20;
const SLAB_BYTES = 64 << 10;
/**
 * The size of the scratch buffer. Leaves that do not fit are cached on their first read. A leaf
 * with 10 KB records takes 20 to 40 KB.
 */
const SCRATCH_BYTES = 256 << 10;
/**
 * Slots in the admission filter, which remembers the leaves that were read once. It has about as
 * many slots as the cache has pages.
 */
const FILTER_SLOTS = 8192;
/**
 * Additional filter slots for leaves with overflow pages. The count is prime, because the page IDs
 * of such leaves are often evenly spaced and would otherwise collide.
 */
const OVERFLOW_FILTER_SLOTS = 127;

interface Slab {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  readonly pageIds: number[];
  usedBytes: number;
}

export class PageCache {
  readonly source: PageSource;
  readonly pageSize: number;
  readonly #pages = new Map<number, Page | undefined>();
  readonly #leaves: SlabQueue;
  readonly #overflowLeaves: SlabQueue;
  readonly #branches: SlabQueue;
  readonly #readAhead: ReadAhead;
  readonly #scratch: Uint8Array;
  readonly #scratchView: DataView;
  readonly #scratchFirstPage: Uint8Array;
  /** The leaf in the scratch buffer. The next record requested is usually on the same leaf. */
  #transient: Page | undefined;
  /** The admission filter: a direct-mapped table of page IDs. */
  readonly #admissionFilter = new Float64Array(FILTER_SLOTS + OVERFLOW_FILTER_SLOTS);

  constructor(source: PageSource, pageSize: number) {
    this.source = source;
    this.pageSize = pageSize;
    this.#leaves = new SlabQueue(LEAF_CACHE_BYTES, pageSize);
    this.#overflowLeaves = new SlabQueue(OVERFLOW_CACHE_BYTES, pageSize);
    this.#branches = new SlabQueue(BRANCH_CACHE_BYTES, pageSize);
    this.#readAhead = new ReadAhead(source, pageSize);
    this.#scratch = allocUninitialized(Math.max(SCRATCH_BYTES, pageSize));
    this.#scratchView = viewOf(this.#scratch);
    this.#scratchFirstPage = this.#scratch.subarray(0, pageSize);
  }

  /** @throws BoltError if `id` is not a valid branch or leaf page */
  page(id: number): Page {
    return this.#pages.get(id) ?? this.#load(id, /* allowTransient */ false);
  }

  /**
   * Like `page`, but a leaf may be returned in the scratch buffer, where it is valid only until the
   * next call. See `isTransient`.
   */
  transientPage(id: number): Page {
    if (this.#transient?.id === id) return this.#transient;
    return this.#pages.get(id) ?? this.#load(id, /* allowTransient */ true);
  }

  /**
   * Reports whether the page is in the scratch buffer. If so, copy any data that must outlive it.
   */
  isTransient(page: Page): boolean {
    return page.bytes === this.#scratch;
  }

  /**
   * Runs `read` without blocking on the disk. If `read` needs a page that is neither in this cache
   * nor in the OS page cache, aborts `read`, fetches the page in the background, and returns false.
   */
  tryNonBlocking(read: () => void): boolean {
    if (this.source.tryNonBlocking !== undefined) return this.source.tryNonBlocking(read);
    read();
    return true;
  }

  /** Returns the page only if it is already cached, so that scans do not pollute the cache. */
  pageIfCached(id: number): Page | undefined {
    return this.#pages.get(id);
  }

  /** Invalidates pages that were overwritten. */
  invalidate(start: number, count: number): void {
    this.#readAhead.invalidate();
    this.#transient = undefined;
    // Store undefined, because a Map slows down when the same key is repeatedly deleted and
    // re-added.
    for (let id = start; id < start + count; id++) {
      if (this.#pages.has(id)) this.#pages.set(id, undefined);
    }
  }

  #load(id: number, allowTransient: boolean): Page {
    const { pageSize } = this;
    this.#transient = undefined;
    if (!this.#readAhead.read(id, this.#scratchFirstPage)) throw this.#truncatedError(id);
    const header = readHeader(this.#scratchView, 0);
    const problem = headerProblem(header, id);
    if (problem !== null) throw pageError(id, pageSize, problem);
    const isBranch = header.flags === PageFlag.branch;
    const length = (1 + header.overflow) * pageSize;
    // Overflow pages bypass the read-ahead buffer, so reading ahead would read them twice.
    if (header.overflow > 0) this.#readAhead.endSequence();
    const fitsScratch = !isBranch && length <= this.#scratch.length;
    if (
      allowTransient &&
      fitsScratch &&
      (this.#readAhead.isSequential || !this.#wasReadRecently(header))
    ) {
      if (length > pageSize) this.#read(this.#scratch.subarray(pageSize, length), id + 1, id);
      this.#transient = this.#newPage(this.#scratch, this.#scratchView, 0, header);
      return this.#transient;
    }
    if (length > pageSize && id * pageSize + length > this.source.sizeBytes()) {
      throw pageError(
        id,
        pageSize,
        `${header.overflow} overflow pages extend past the end of the file`,
      );
    }
    const leaves = length > pageSize ? this.#overflowLeaves : this.#leaves;
    const slab = (isBranch ? this.#branches : leaves).slabFor(length, this.#pages);
    const at = slab.usedBytes;
    slab.bytes.set(this.#scratchFirstPage, at);
    if (length > pageSize) {
      this.#read(slab.bytes.subarray(at + pageSize, at + length), id + 1, id);
    }
    const page = this.#newPage(slab.bytes, slab.view, at, header);
    slab.usedBytes += length;
    slab.pageIds.push(id);
    this.#pages.set(id, page);
    return page;
  }

  #newPage(bytes: Uint8Array, view: DataView, at: number, header: PageHeader): Page {
    const length = (1 + header.overflow) * this.pageSize;
    const problem = elementsProblem(view, at, length, header);
    if (problem !== null) throw pageError(header.id, this.pageSize, problem);
    return new Page(bytes, view, at, header);
  }

  /** Reports whether the leaf was read recently, and records this read. */
  #wasReadRecently({ id, overflow }: PageHeader): boolean {
    const at = overflow === 0 ? id % FILTER_SLOTS : FILTER_SLOTS + (id % OVERFLOW_FILTER_SLOTS);
    if (this.#admissionFilter[at] === id) return true;
    this.#admissionFilter[at] = id;
    return false;
  }

  /** Fills `target` from page `from` onward. `id` is the page to name in an error. */
  #read(target: Uint8Array, from: number, id: number): void {
    const count = this.source.read(target, from * this.pageSize);
    if (count < target.length) throw this.#truncatedError(id);
  }

  #truncatedError(id: number): Error {
    return pageError(id, this.pageSize, "unexpected end of file");
  }
}

class SlabQueue {
  readonly #limitBytes: number;
  readonly #slabBytes: number;
  readonly #slabs = new Fifo<Slab>();
  #newest: Slab | undefined;
  #totalBytes = 0;

  constructor(limitBytes: number, pageSize: number) {
    this.#limitBytes = limitBytes;
    this.#slabBytes = Math.max(SLAB_BYTES, pageSize);
  }

  /**
   * Returns a slab with `length` free bytes at `usedBytes`. An oversized page gets its own slab.
   */
  slabFor(length: number, pages: Map<number, Page | undefined>): Slab {
    const last = this.#newest;
    if (last !== undefined && last.usedBytes + length <= last.bytes.length) return last;
    const bytes = allocUninitialized(Math.max(this.#slabBytes, length));
    const slab: Slab = { bytes, view: viewOf(bytes), pageIds: [], usedBytes: 0 };
    this.#slabs.push(slab);
    this.#newest = slab;
    this.#totalBytes += bytes.length;
    while (this.#totalBytes > this.#limitBytes && this.#slabs.length > 1) this.#evictOldest(pages);
    return slab;
  }

  #evictOldest(pages: Map<number, Page | undefined>): void {
    const slab = this.#slabs.shift();
    this.#totalBytes -= slab.bytes.length;
    for (const id of slab.pageIds) {
      const page = pages.get(id);
      // Keep the entry if the page was invalidated and has since been loaded into a newer slab.
      if (page === undefined || page.bytes === slab.bytes) pages.delete(id);
    }
  }
}

// Read-ahead for sequential access, because a system call costs more than copying a page. It
// detects sequential access from the most recent reads, and drops its buffer whenever a page is
// written.

const READ_AHEAD_BYTES = 128 << 10;
/** The largest forward jump that still counts as sequential, to allow for overflow pages. */
const MAX_STRIDE_PAGES = 8;
/** The number of consecutive sequential reads that enables read-ahead. */
const SEQUENCE_PAGES = 3;

export class ReadAhead {
  readonly #source: PageSource;
  readonly #pageSize: number;
  /** Allocated when first needed. */
  #bytes = new Uint8Array(0);
  #firstId = 0;
  #pageCount = 0;
  #lastReadId = 0;
  #sequentialReads = 0;

  constructor(source: PageSource, pageSize: number) {
    this.#source = source;
    this.#pageSize = pageSize;
  }

  /** Reads one page into `target`. Returns false when the file ends before the page does. */
  read(id: number, target: Uint8Array): boolean {
    const step = id - this.#lastReadId;
    this.#lastReadId = id;
    this.#sequentialReads = step > 0 && step <= MAX_STRIDE_PAGES ? this.#sequentialReads + 1 : 0;
    const pageSize = this.#pageSize;
    if (!this.isSequential) {
      return this.#source.read(target, id * pageSize) === target.length;
    }
    if (id < this.#firstId || id >= this.#firstId + this.#pageCount) this.#fill(id);
    if (this.#pageCount === 0) return false;
    const at = (id - this.#firstId) * pageSize;
    target.set(this.#bytes.subarray(at, at + pageSize));
    return true;
  }

  /**
   * True if the last read was part of a sequential scan, so its page is unlikely to be reread soon.
   */
  get isSequential(): boolean {
    return this.#sequentialReads >= SEQUENCE_PAGES;
  }

  endSequence(): void {
    this.#sequentialReads = 0;
  }

  /** Drops the read-ahead buffer. */
  invalidate(): void {
    this.#pageCount = 0;
  }

  #fill(id: number): void {
    const pageSize = this.#pageSize;
    if (this.#bytes.length === 0)
      this.#bytes = new Uint8Array(Math.max(READ_AHEAD_BYTES, pageSize));
    this.#firstId = id;
    // Leave the buffer empty if the read throws.
    this.#pageCount = 0;
    this.#pageCount = Math.floor(this.#source.read(this.#bytes, id * pageSize) / pageSize);
  }
}
