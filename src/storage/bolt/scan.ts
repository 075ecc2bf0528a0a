// Scans a bucket in key order. Leaves that were written together are adjacent in the file, so the
// scan reads ahead, doubling the read size as it goes. Leaves are not added to the page cache.

import { allocUninitialized } from "../../base/alloc.ts";
import type { BucketView, VisitEntry } from "./bucket.ts";
import {
  checkedNextDepth,
  elementsProblem,
  headerProblem,
  Page,
  PageFlag,
  type PageHeader,
  pageError,
  readHeader,
  viewOf,
} from "./page.ts";
import type { PageCache } from "./page-cache.ts";

/** The maximum read size. Larger reads are no faster. */
const MAX_EXTENT_BYTES = 256 << 10;

/** The maximum distance, in pages, between two leaves that are read together. */
const MAX_STRIDE_PAGES = 8;

/** The number of leaves that are fetched together with one that is not in memory. */
const FETCHED_SIBLINGS = 16;

/** Provides the memory that a scan reads into. */
export interface ScanMemory {
  /** Returns `length` bytes of memory. */
  allocate(length: number): Uint8Array;
}

/** For visitors that retain nothing. The memory is overwritten after each visit. */
export class ReusedMemory implements ScanMemory {
  #bytes: Uint8Array = new Uint8Array(0);

  allocate(length: number): Uint8Array {
    if (length > MAX_EXTENT_BYTES) return new Uint8Array(length);
    if (length > this.#bytes.length) this.#bytes = new Uint8Array(length);
    return this.#bytes.subarray(0, length);
  }
}

/** For visitors that retain views of the data. The memory is never reused. */
const freshMemory: ScanMemory = { allocate: (length) => allocUninitialized(length) };

/**
 * Visits the entries with keys ≥ `from` (null for all) until the visitor returns false. Returns
 * true if the scan reached the end.
 */
export function scanBucket(
  bucket: BucketView,
  from: Uint8Array | null,
  visit: VisitEntry,
  memory: ScanMemory = freshMemory,
): boolean {
  return scanPage(
    bucket.rootPage(),
    from,
    new ExtentReader(bucket.cache, memory),
    visit,
    /* depth */ 0,
  );
}

function scanPage(
  page: Page,
  from: Uint8Array | null,
  extents: ExtentReader,
  visit: VisitEntry,
  depth: number,
): boolean {
  if (page.isLeaf) return scanLeaf(page, from, visit);
  const first = from === null ? 0 : page.childFor(from);
  for (let i = first; i < page.count; i++) {
    const child = extents.child(page, i);
    if (!scanPage(child, i === first ? from : null, extents, visit, checkedNextDepth(depth)))
      return false;
  }
  return true;
}

function scanLeaf(page: Page, from: Uint8Array | null, visit: VisitEntry): boolean {
  for (let i = from === null ? 0 : page.lowerBound(from); i < page.count; i++) {
    const keyStart = page.keyStart(i);
    const keySize = page.keySize(i);
    if (!visit(page.bytes, keyStart, keySize, page.valueSize(i), page.elementFlags(i))) {
      return false;
    }
  }
  return true;
}

/**
 * Reads nearby leaves, and any overflow pages between them, with a single read of consecutive pages
 * (an extent). Branch pages come from the page cache.
 */
class ExtentReader {
  readonly #cache: PageCache;
  readonly #memory: ScanMemory;
  readonly #pageSize: number;
  readonly #maxPages: number;
  #bytes: Uint8Array = new Uint8Array(0);
  #view: DataView = viewOf(this.#bytes);
  #firstPageId = 0;
  #pageCount = 0;
  #readAheadPages = 1;

  constructor(cache: PageCache, memory: ScanMemory) {
    this.#cache = cache;
    this.#memory = memory;
    this.#pageSize = cache.pageSize;
    this.#maxPages = Math.max(1, MAX_EXTENT_BYTES / cache.pageSize);
  }

  child(parent: Page, index: number): Page {
    try {
      return this.#child(parent, index);
    } catch (error) {
      if (this.#cache.source.isMiss?.(error) === true) this.#fetchSiblings(parent, index);
      throw error;
    }
  }

  /**
   * Starts to fetch the next children that are not in memory either. In a file whose free pages
   * have been reused, they are scattered, so the kernel's read-ahead does not find them.
   */
  #fetchSiblings(parent: Page, index: number): void {
    const { source } = this.#cache;
    const target = this.#memory.allocate(this.#pageSize);
    const end = Math.min(parent.count, index + 1 + FETCHED_SIBLINGS);
    for (let at = index + 1; at < end; at++) {
      this.#cache.tryNonBlocking(() => source.read(target, parent.child(at) * this.#pageSize));
    }
  }

  #child(parent: Page, index: number): Page {
    const id = parent.child(index);
    if (id < this.#firstPageId || id >= this.#firstPageId + this.#pageCount) {
      const cached = this.#cache.pageIfCached(id);
      if (cached !== undefined) return cached;
      this.#readExtent(id, this.#runLength(parent, index, id));
    }
    const at = (id - this.#firstPageId) * this.#pageSize;
    const header = readHeader(this.#view, at);
    const problem = headerProblem(header, id);
    if (problem !== null) throw pageError(id, this.#pageSize, problem);
    if (header.flags === PageFlag.branch) return this.#cache.page(id);
    return this.#leaf(at, header);
  }

  /**
   * Returns how many pages to read for this child and those that follow it. Also doubles the
   * read-ahead for the next call.
   */
  #runLength(parent: Page, index: number, id: number): number {
    let last = id;
    for (let at = index + 1; at < parent.count; at++) {
      const next = parent.child(at);
      if (next <= last || next > last + MAX_STRIDE_PAGES || next >= id + this.#readAheadPages)
        break;
      last = next;
    }
    this.#readAheadPages = Math.min(this.#readAheadPages * 2, this.#maxPages);
    return last - id + 1;
  }

  #readExtent(id: number, pageCount: number): void {
    this.#firstPageId = id;
    this.#pageCount = pageCount;
    this.#bytes = this.#memory.allocate(pageCount * this.#pageSize);
    this.#view = viewOf(this.#bytes);
    const read = this.#cache.source.read(this.#bytes, id * this.#pageSize);
    if (read < this.#bytes.length) throw pageError(id, this.#pageSize, "unexpected end of file");
  }

  #leaf(at: number, header: PageHeader): Page {
    const { id, overflow } = header;
    const isInExtent = id + overflow < this.#firstPageId + this.#pageCount;
    if (!isInExtent) {
      const end = (id + 1 + overflow) * this.#pageSize;
      if (end > this.#cache.source.sizeBytes()) {
        throw pageError(
          id,
          this.#pageSize,
          `${overflow} overflow pages extend past the end of the file`,
        );
      }
      this.#readExtent(id, 1 + overflow);
    }
    const start = isInExtent ? at : 0;
    const length = (1 + overflow) * this.#pageSize;
    const problem = elementsProblem(this.#view, start, length, header);
    if (problem !== null) throw pageError(id, this.#pageSize, problem);
    return new Page(this.#bytes, this.#view, start, header);
  }
}
