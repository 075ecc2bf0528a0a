// Allocates pages for a bbolt write transaction and coalesces them into runs of consecutive pages.
// Pages that are adjacent in the file are built adjacently in memory, so each run takes a single
// write.

import { bufferPool } from "../../base/buffer-pool.ts";
import { PageSet, type Span } from "./free-pages.ts";
import type { Freelist } from "./freelist.ts";
import type { Meta } from "./meta.ts";
import type { PageSlot } from "./node.ts";
import {
  elementsProblem,
  headerProblem,
  Page,
  type PageSource,
  pageError,
  readHeader,
  viewOf,
} from "./page.ts";
import type { ScanMemory } from "./scan.ts";

/** Contiguous pages to write at file offset `page` × page size. */
export interface Run {
  readonly page: number;
  readonly bytes: Uint8Array;
  /** The memory that `bytes` is a part of. */
  readonly block: OutputBlock;
}

interface OutputBlock {
  readonly bytes: Uint8Array;
  /** The block's unwritten runs, plus one while pages are being built in it. */
  referenceCount: number;
}

/**
 * The minimum size of an extent, which is a range of pages reserved for upcoming nodes. Nodes are
 * often written one at a time, and an extent keeps them contiguous, so that they share one write
 * call.
 */
const MIN_EXTENT_PAGES = 64;

export class PageOutput {
  readonly #freelist: Freelist;
  readonly #txid: number;
  readonly pageSize: number;
  readonly #memory: TxMemory;
  /** The high-water mark after this transaction. */
  pageCount: number;
  /**
   * The result of the latest `allocatePages()` call: the place in memory in which to build the
   * page. The object is reused for every page, to avoid allocations.
   */
  readonly slot: PageSlot;
  #block: OutputBlock | undefined;
  /** How many bytes have been allocated from `slot.bytes`, the current block of `TxMemory`. */
  #used = 0;
  /** Where the current run starts: its offset in `slot.bytes`, and its page number in the file. */
  #runAt = 0;
  #runPage = 0;
  #runs: Run[] = [];
  /** The unused part of the current extent. */
  #extentNext = 0;
  #extentEnd = 0;
  #isFinished = false;
  /** The first page of every allocation that this transaction has made. */
  readonly allocated: PageSet = new PageSet();
  /** All written pages, for cache invalidation. */
  readonly written: Span[] = [];

  constructor(freelist: Freelist, memory: TxMemory, meta: Meta) {
    this.#freelist = freelist;
    this.#memory = memory;
    this.#txid = meta.txid + 1;
    this.pageSize = meta.pageSize;
    this.pageCount = meta.pageCount;
    const bytes = new Uint8Array(0);
    this.slot = { bytes, view: viewOf(bytes), at: 0, page: 0, length: 0 };
  }

  /**
   * Allocates `count` pages and returns the place in memory in which to build them.
   * @param expectedPages how many pages the caller expects to allocate from now on, including
   * these. They are kept contiguous if possible.
   */
  allocatePages(count: number, expectedPages: number): PageSlot {
    const page = this.#reserveInFile(count, expectedPages);
    this.#freelist.recordAllocation(this.#txid, page);
    this.allocated.add(page);
    const length = count * this.pageSize;
    const { slot } = this;
    const continuesRun = page === this.#runPage + (this.#used - this.#runAt) / this.pageSize;
    if (this.#used + length > slot.bytes.length) {
      this.#endRun();
      this.#newBlock(count);
      this.#runPage = page;
    } else if (!continuesRun || this.#used === this.#runAt) {
      // The page is not adjacent to the current run, or that run is empty. Start a new run.
      this.#endRun();
      this.#runPage = page;
    }
    slot.at = this.#used;
    slot.page = page;
    slot.length = length;
    this.#used += length;
    return slot;
  }

  /** Returns all pages that have not been taken yet. */
  takeRuns(): Run[] {
    this.#endRun();
    return this.takeFullRuns();
  }

  /** Like `takeRuns`, but keeps the last run, so that the next pages can share its write call. */
  takeFullRuns(): Run[] {
    const runs = this.#runs;
    this.#runs = [];
    return runs;
  }

  /** Lets later pages reuse the run's memory. Otherwise it is kept until the transaction ends. */
  onWritten(run: Run): void {
    this.#dereference(run.block);
  }

  #dereference(block: OutputBlock): void {
    if (--block.referenceCount === 0) this.#memory.releaseBlock(block.bytes);
  }

  /**
   * Reports whether `count` contiguous pages can be allocated below `page`. Releases the extent
   * before giving up, because the extent may hold the only free run that is long enough.
   */
  canAllocateBelow(page: number, count: number): boolean {
    if (count === 1 && this.#extentNext < this.#extentEnd) return this.#extentNext < page;
    if (this.#hasRunBelow(page, count)) return true;
    this.#releaseExtent();
    return this.#hasRunBelow(page, count);
  }

  #hasRunBelow(page: number, count: number): boolean {
    const start = this.#freelist.lowestRun(count);
    return start !== 0 && start < page;
  }

  /**
   * Frees the unused part of the extent, and lowers the high-water mark past any trailing free
   * pages. That is safe because neither the last committed tree nor any reader refers to free
   * pages.
   */
  finish(): void {
    this.#isFinished = true;
    this.#releaseExtent();
    this.pageCount = this.#freelist.trimEnd(this.pageCount);
  }

  #reserveInFile(count: number, expectedPages: number): number {
    // Only single pages come from the extent. `allocate` returns 0 if the file must grow.
    if (count > 1 || this.#isFinished) return this.#freelist.allocate(count) || this.#grow(count);
    if (this.#extentNext === this.#extentEnd) this.#newExtent(expectedPages);
    return this.#extentNext++;
  }

  #newExtent(expectedPages: number): void {
    const maxCount = Math.max(expectedPages, MIN_EXTENT_PAGES);
    const span = this.#freelist.allocateUpTo(maxCount);
    this.#extentNext = span === null ? this.#grow(maxCount) : span.start;
    this.#extentEnd = this.#extentNext + (span === null ? maxCount : span.count);
  }

  #releaseExtent(): void {
    const count = this.#extentEnd - this.#extentNext;
    if (count > 0) this.#freelist.returnUnwritten({ start: this.#extentNext, count });
    this.#extentNext = this.#extentEnd;
  }

  #grow(count: number): number {
    const page = this.pageCount;
    this.pageCount += count;
    return page;
  }

  #newBlock(minCount: number): void {
    if (this.#block !== undefined) this.#dereference(this.#block);
    const bytes = this.#memory.block(minCount * this.pageSize);
    this.#block = { bytes, referenceCount: 1 };
    this.slot.bytes = bytes;
    this.slot.view = viewOf(bytes);
    this.#used = this.#runAt = 0;
  }

  #endRun(): void {
    if (this.#used === this.#runAt) return;
    const bytes = this.slot.bytes.subarray(this.#runAt, this.#used);
    const block = this.#block!;
    block.referenceCount++;
    this.#runs.push({ page: this.#runPage, bytes, block });
    this.written.push({ start: this.#runPage, count: bytes.length / this.pageSize });
    this.#runAt = this.#used;
  }
}

// An arena for one write transaction. It holds the pages that the transaction reads and the blocks
// in which it builds new pages. The blocks are pooled for the next transaction.

/** The block size. A 1 MiB write costs the main thread no more than a 4 KiB write. */
const BLOCK_BYTES = 1 << 20;

export class TxMemory implements ScanMemory {
  readonly #blocks = new Set<Uint8Array>();
  #bytes: Uint8Array = new Uint8Array(0);
  #view: DataView = viewOf(this.#bytes);
  #used = 0;
  /** The last result of `readHead`, which `readPage` usually needs next. */
  #head: Page | undefined;

  /** Returns an uninitialized block of at least `minLength` bytes. */
  block(minLength: number): Uint8Array {
    const block = bufferPool.acquire(Math.max(minLength, BLOCK_BYTES));
    this.#blocks.add(block);
    return block;
  }

  allocate(length: number): Uint8Array {
    const at = this.#reserve(length);
    return this.#bytes.subarray(at, at + length);
  }

  /**
   * Reads a page without its overflow pages. Only the header is validated, and most of the keys and
   * values may be absent.
   * @throws BoltError if `id` is not a branch or leaf page
   */
  readHead(source: PageSource, pageSize: number, id: number): Page {
    if (this.#head?.id === id) return this.#head;
    const at = this.#read(source, pageSize, id, 1);
    const header = readHeader(this.#view, at);
    const problem = headerProblem(header, id);
    if (problem !== null) throw pageError(id, pageSize, problem);
    const { overflow } = header;
    if (overflow > 0 && (id + 1 + overflow) * pageSize > source.sizeBytes()) {
      throw pageError(id, pageSize, `${overflow} overflow pages extend past the end of the file`);
    }
    this.#head = new Page(this.#bytes, this.#view, at, header);
    return this.#head;
  }

  /** @throws BoltError if `id` is not a valid branch or leaf page */
  readPage(source: PageSource, pageSize: number, id: number): Page {
    let page = this.readHead(source, pageSize, id);
    const header = readHeader(page.view, page.at);
    const pageCount = 1 + page.overflow;
    if (pageCount > 1) {
      const at = this.#read(source, pageSize, id, pageCount);
      page = new Page(this.#bytes, this.#view, at, header);
    }
    const problem = elementsProblem(page.view, page.at, pageCount * pageSize, header);
    if (problem !== null) throw pageError(id, pageSize, problem);
    return page;
  }

  /** Returns the blocks to the pool. Call it only after all writes have completed. */
  release(): void {
    for (const block of this.#blocks) this.releaseBlock(block);
  }

  releaseBlock(block: Uint8Array): void {
    if (this.#blocks.delete(block)) bufferPool.release(block);
  }

  #read(source: PageSource, pageSize: number, id: number, pageCount: number): number {
    const at = this.#reserve(pageCount * pageSize);
    const target = this.#bytes.subarray(at, at + pageCount * pageSize);
    // A cache miss aborts the read, so the memory counts as used only afterward.
    this.#used = at;
    if (source.read(target, id * pageSize) < target.length) {
      throw pageError(id, pageSize, "unexpected end of file");
    }
    this.#used += target.length;
    return at;
  }

  #reserve(length: number): number {
    if (this.#used + length > this.#bytes.length) {
      this.#bytes = this.block(length);
      this.#view = viewOf(this.#bytes);
      this.#used = 0;
    }
    const at = this.#used;
    this.#used += length;
    return at;
  }
}
