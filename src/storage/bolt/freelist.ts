// Tracks which pages can be reused. The life cycle of a page is:
//
// free → (allocate) → used → (free in transaction f) → pending → (release) → free
//
// State n is the content of the database after transaction n has committed. A page allocated in
// transaction a and freed in transaction f belongs to states a through f−1. It must not be
// overwritten while one of those is the last durable state or is pinned by a reader.
// `releasePending` runs between write transactions, when all earlier meta pages are durable, so
// only readers matter: a pending page becomes free once no reader pins a state r with a ≤ r < f.
//
// The allocating txid (a) is recorded only while there are readers. Otherwise it defaults to 0,
// which is safe because a future reader cannot pin a state older than the last durable state.

import { assert } from "../../base/assert.ts";
import { FreePages, PageSet, type Span } from "./free-pages.ts";
import type { Meta } from "./meta.ts";
import { PageFlag, type PageSource, pageError, readHeader, readUint64, viewOf } from "./page.ts";

interface FreedRun extends Span {
  readonly allocatedBy: number;
  readonly freedBy: number;
}

export class Freelist {
  readonly #free = new FreePages();
  /** Free and pending pages, to detect a page that is freed twice. */
  readonly #unused = new PageSet();
  /** Pages freed since the last release. */
  #pending: FreedRun[] = [];
  /** Pages that a reader still needs. They are rechecked only after a reader unpins. */
  #pinnedRuns: FreedRun[] = [];
  /** True if a reader has unpinned since the last release. */
  #wasUnpinned = false;
  /** The number of pages in `#pending` and `#pinnedRuns`. */
  #pendingPages = 0;
  /**
   * A page ID while the file is being shrunk, and otherwise Infinity. `allocateUpTo` prefers a
   * short run of pages below this ID to a long run beyond it.
   */
  preferBelowPage: number = Infinity;
  /**
   * The region that defragmentation is emptying in order to create one long run of free pages. Its
   * free pages cannot be allocated until `unreserve` is called.
   */
  #reserved: Span = { start: 0, count: 0 };
  /** The free pages in `#reserved`. */
  #withheld: Span[] = [];
  #withheldPages = 0;
  readonly #readerCountByTxid = new Map<number, number>();
  readonly #allocatedBy = new Map<number, number>();

  /**
   * False until `addInitial` has received all free pages of the state that was opened. They are
   * found by a scan of the file.
   */
  isComplete = false;
  /** The estimated number of free pages that `addInitial` has yet to receive. */
  #missingPages = 0;
  #hasEstimate = false;

  /** Sets an estimate of the free page count, for use during the scan. 0 means unknown. */
  setFreePageEstimate(pageCount: number): void {
    this.#missingPages = pageCount;
    this.#hasEstimate = pageCount > 0;
  }

  /** True if `unusedPageCount` is usable, because the scan is complete or there is an estimate. */
  get hasPageCount(): boolean {
    return this.isComplete || this.#hasEstimate;
  }

  /** Adds pages that were already free when the file was opened. */
  addInitial(spans: readonly Span[]): void {
    this.#free.add(spans);
    for (const { start, count } of spans) {
      this.#unused.addNew(start, count);
      this.#missingPages = Math.max(0, this.#missingPages - count);
    }
  }

  get freePageCount(): number {
    return this.#free.pageCount + this.#withheldPages;
  }

  /** The number of free and pending pages, including the estimate for an incomplete scan. */
  get unusedPageCount(): number {
    const missingPages = this.isComplete ? 0 : this.#missingPages;
    return this.freePageCount + this.#pendingPages + missingPages;
  }

  /** The number of pending pages that open readers may be keeping from reuse. */
  get pinnedPageCount(): number {
    return this.#readerCountByTxid.size === 0 ? 0 : this.#pendingPages;
  }

  /** Returns the first of `count` contiguous pages, or 0 when the file has to grow. */
  allocate(count: number): number {
    const start = this.#free.allocate(count);
    if (start !== 0) this.#unused.delete(start, count);
    return start;
  }

  /** Returns the first page of the lowest run of `count` free pages, or 0 if there is none. */
  lowestRun(count: number): number {
    return this.#free.lowest(count);
  }

  /** Allocates up to `maxCount` contiguous pages, for a writer that uses them one at a time. */
  allocateUpTo(maxCount: number): Span | null {
    const span = this.#free.allocateUpTo(maxCount, this.preferBelowPage);
    if (span !== null) this.#unused.delete(span.start, span.count);
    return span;
  }

  /** Takes back pages that were allocated but never written. They are free again immediately. */
  returnUnwritten(span: Span): void {
    this.#unused.addNew(span.start, span.count);
    this.#free.add([span]);
  }

  /**
   * Returns the first page of the free run at the end of a file of `pageCount` pages, or
   * `pageCount` if the last page is not free.
   */
  endOfUsed(pageCount: number): number {
    return this.#free.startOfRunBefore(pageCount);
  }

  /**
   * Blocks allocation in the emptiest region of at least `count` pages below `limit`, until
   * `unreserve` is called. Returns the region.
   */
  reserveEmptiest(count: number, limit: number): Span {
    this.unreserve();
    const reserved = this.#free.emptiestWindow(count, limit);
    this.#reserved = reserved;
    this.#withheld = this.#free.deleteWithin(reserved.start, reserved.start + reserved.count);
    for (const span of this.#withheld) this.#withheldPages += span.count;
    return reserved;
  }

  unreserve(): void {
    this.#free.add(this.#withheld);
    this.#reserved = { start: 0, count: 0 };
    this.#withheld = [];
    this.#withheldPages = 0;
  }

  /** Drops the free pages at the end of a file of `pageCount` pages. Returns the new page count. */
  trimEnd(pageCount: number): number {
    const start = this.#free.startOfRunBefore(pageCount);
    if (start === pageCount) return pageCount;
    this.#free.delete(start, pageCount - start);
    this.#unused.delete(start, pageCount - start);
    return start;
  }

  /** Records that transaction `txid` allocated the node that starts at page `start`. */
  recordAllocation(txid: number, start: number): void {
    if (this.#readerCountByTxid.size > 0) this.#allocatedBy.set(start, txid);
  }

  free(txid: number, start: number, count: number): void {
    assert(start > 1, "a meta page was freed", start);
    this.#unused.addNew(start, count);
    const allocatedBy = this.#allocatedBy.get(start) ?? 0;
    this.#allocatedBy.delete(start);
    this.#pending.push({ start, count, allocatedBy, freedBy: txid });
    this.#pendingPages += count;
  }

  /** Frees pending pages that no reader needs. No write transaction may be in progress. */
  releasePending(): void {
    const candidates = this.#pending;
    this.#pending = [];
    if (this.#wasUnpinned) {
      for (const run of this.#pinnedRuns) candidates.push(run);
      this.#pinnedRuns = [];
      this.#wasUnpinned = false;
    }
    const readers = [...this.#readerCountByTxid.keys()].sort((a, b) => a - b);
    assert(readers.length > 0 || this.#pinnedRuns.length === 0, "pages pinned without a reader");
    if (readers.length === 0) this.#allocatedBy.clear();
    const released: FreedRun[] = [];
    for (const run of candidates) {
      if (isNeeded(run, readers)) {
        this.#pinnedRuns.push(run);
        continue;
      }
      this.#pendingPages -= run.count;
      const isReserved =
        run.start >= this.#reserved.start &&
        run.start < this.#reserved.start + this.#reserved.count;
      if (isReserved) this.#withheldPages += run.count;
      (isReserved ? this.#withheld : released).push(run);
    }
    assert(this.#pendingPages >= 0, "negative count of pending pages", this.#pendingPages);
    this.#free.add(released);
  }

  /** Keeps the state of `txid` readable until a matching `unpin`. */
  pin(txid: number): void {
    this.#readerCountByTxid.set(txid, (this.#readerCountByTxid.get(txid) ?? 0) + 1);
  }

  unpin(txid: number): void {
    const count = this.#readerCountByTxid.get(txid) ?? 0;
    assert(count > 0, "transaction unpinned more often than pinned", txid);
    this.#wasUnpinned = true;
    if (count === 1) this.#readerCountByTxid.delete(txid);
    else this.#readerCountByTxid.set(txid, count - 1);
  }

  /** Visits every page that is free or will become free. */
  forEachUnused(visit: (start: number, count: number) => void): void {
    this.#free.forEach(visit);
    for (const runs of [this.#withheld, this.#pending, this.#pinnedRuns]) {
      for (const { start, count } of runs) visit(start, count);
    }
  }
}

/** @param readers txids in ascending order */
function isNeeded(run: FreedRun, readers: readonly number[]): boolean {
  let low = 0;
  let high = readers.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (readers[middle]! < run.allocatedBy) low = middle + 1;
    else high = middle;
  }
  return low < readers.length && readers[low]! < run.freedBy;
}

// The on-disk freelist: the IDs of all free pages in ascending order. We can read such a list, but
// like etcd, we never write one. The list has no checksum, and a single wrong ID would make a
// commit overwrite live data.

/** This header count means that the actual count is stored in the first element. */
const COUNT_OVERFLOW = 0xffff;

export function freelistHeader(source: PageSource, meta: Meta): ReturnType<typeof readHeader> {
  const bytes = new Uint8Array(meta.pageSize);
  source.read(bytes, meta.freelist * meta.pageSize);
  const header = readHeader(viewOf(bytes), 0);
  if (header.id !== meta.freelist || header.flags !== PageFlag.freelist) {
    throw pageError(meta.freelist, meta.pageSize, "not a freelist page");
  }
  return header;
}

/** Reads the on-disk freelist of a state that has one. @throws BoltError if it is invalid */
export function readFreelist(source: PageSource, meta: Meta): Span[] {
  const header = freelistHeader(source, meta);
  const problem = (text: string) => pageError(meta.freelist, meta.pageSize, `freelist: ${text}`);
  const lengthBytes = (1 + header.overflow) * meta.pageSize;
  if (meta.freelist + 1 + header.overflow > meta.pageCount) throw problem("too long");
  const bytes = new Uint8Array(lengthBytes);
  source.read(bytes, meta.freelist * meta.pageSize);
  const view = viewOf(bytes);
  const hasOverflowCount = header.count === COUNT_OVERFLOW;
  // The 8-byte elements follow the 16-byte page header.
  const count = hasOverflowCount ? readUint64(view, 16) : header.count;
  const start = hasOverflowCount ? 24 : 16;
  if (count < 0 || start + count * 8 > lengthBytes) throw problem(`${count} ids do not fit`);
  const spans: { start: number; count: number }[] = [];
  let previous = 1;
  for (let i = 0; i < count; i++) {
    const page = readUint64(view, start + i * 8);
    if (page <= previous || page >= meta.pageCount) throw problem(`id ${page} is out of order`);
    const last = spans[spans.length - 1];
    if (last !== undefined && page === previous + 1) last.count++;
    else spans.push({ start: page, count: 1 });
    previous = page;
  }
  return spans;
}
