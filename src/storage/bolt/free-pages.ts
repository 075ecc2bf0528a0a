// A page allocator: a bitmap of free pages under a segment tree that stores the longest run
// (sequence of contiguous free pages) in each subtree. It finds the lowest run of a given length in
// O(log n). Preferring low pages keeps the end of the file free, so that it can be truncated. In
// the bitmap below, 1 is a free page.
//
//                 longest 5                 Each node also stores the lengths of the runs
//             ┌───────┴───────┐             at its left and right edges, because a run
//         longest 3       longest 3         can span both children.
//      …1 1 0 1 1 1 │ 1 1 0 0 1 1 1…
//
// Page 0 is a meta page and is never free, so 0 serves as "no page".

import { assert } from "../../base/assert.ts";
import { BoltError } from "./page.ts";

/** A run of contiguous pages. */
export interface Span {
  readonly start: number;
  readonly count: number;
}

/** @fixed The number of bits in a word. */
const WORD_PAGES = 32;
const MIN_WORDS = 32;

export class FreePages {
  pageCount = 0;
  /** Bit n of word w is set when page 32·w + n is free. The number of words is a power of 2. */
  #words = new Uint32Array(MIN_WORDS);
  /**
   * Per node, the lengths of the longest free run and of the runs at the left and right edges. The
   * root is node 1, the children of n are 2n and 2n + 1, and the leaves correspond to `#words`.
   */
  #longest = new Uint32Array(2 * MIN_WORDS);
  #leftRun = new Uint32Array(2 * MIN_WORDS);
  #rightRun = new Uint32Array(2 * MIN_WORDS);

  /** Returns the first page of the lowest run of `count` free pages, or 0 if there is none. */
  lowest(count: number): number {
    const longest = this.#longest;
    if (longest[1]! < count) return 0;
    const wordCount = this.#words.length;
    let node = 1;
    let first = 0;
    let pages = wordCount * WORD_PAGES;
    while (node < wordCount) {
      pages /= 2;
      node *= 2;
      if (longest[node]! >= count) continue;
      const runBeforeMiddle = this.#rightRun[node]!;
      if (runBeforeMiddle + this.#leftRun[node + 1]! >= count)
        return first + pages - runBeforeMiddle;
      node++;
      first += pages;
    }
    // The run lies within one word. Keep only the bits at which `count` free pages begin.
    let starts = this.#words[node - wordCount]!;
    for (let i = 1; i < count; i++) starts &= starts >>> 1;
    return first + trailingZeros(starts);
  }

  /** Allocates `count` contiguous pages. Returns the first one, or 0 if there is no such run. */
  allocate(count: number): number {
    const start = this.lowest(count);
    if (start !== 0) this.delete(start, count);
    return start;
  }

  /**
   * Allocates up to `maxCount` contiguous pages, preferring a shorter run below page `limit` to a
   * longer run beyond it. Returns null if no page is free.
   */
  allocateUpTo(maxCount: number, limit: number): Span | null {
    let count = Math.min(maxCount, this.#longest[1]!);
    if (count === 0) return null;
    let start = this.lowest(count);
    while (count > 1 && start + count > limit) {
      count >>= 1;
      start = this.lowest(count);
    }
    this.delete(start, count);
    return { start, count };
  }

  /** Marks pages as free. They must not be free already. */
  add(spans: readonly Span[]): void {
    const endPage = spans.reduce((end, { start, count }) => Math.max(end, start + count), 0);
    if (endPage > this.#words.length * WORD_PAGES) this.#grow(endPage);
    // For many spans, one pass over the whole tree is faster than updating one path per span.
    const isBulk = spans.length > this.#words.length / 8;
    for (const { start, count } of spans) {
      this.#set(start, start + count, /* isFree */ true);
      if (!isBulk) this.#updateTree(start, start + count);
    }
    if (isBulk) this.#updateTree(0, this.#words.length * WORD_PAGES);
  }

  /** Marks free pages as allocated. */
  delete(start: number, count: number): void {
    this.#set(start, start + count, /* isFree */ false);
    this.#updateTree(start, start + count);
  }

  /**
   * Returns the first page of the free run that ends at `end` (exclusive), or `end` if none does.
   */
  startOfRunBefore(end: number): number {
    let start = end;
    while (start > 0) {
      const word = this.#words[(start - 1) >>> 5] ?? 0;
      const shift = (WORD_PAGES - (start & 31)) & 31;
      const run = Math.clz32(~(word << shift));
      start -= run;
      if (run < WORD_PAGES - shift) break;
    }
    return start;
  }

  /**
   * Finds the range of contiguous pages below page `limit` that contains the most free pages. The
   * range's length is `count`, rounded up to whole bitmap words.
   */
  emptiestWindow(count: number, limit: number): Span {
    const wordCount = Math.min(Math.ceil(count / WORD_PAGES), this.#words.length);
    let free = 0;
    let mostFree = 0;
    let bestWord = 0;
    for (let word = 0; word < Math.min(limit >>> 5, this.#words.length); word++) {
      free += bitCount(this.#words[word]!);
      if (word >= wordCount) free -= bitCount(this.#words[word - wordCount]!);
      if (free <= mostFree) continue;
      mostFree = free;
      bestWord = Math.max(0, word + 1 - wordCount);
    }
    return { start: bestWord * WORD_PAGES, count: wordCount * WORD_PAGES };
  }

  /** Marks the free pages within [from, to) as allocated and returns them. */
  deleteWithin(from: number, to: number): Span[] {
    const spans: Span[] = [];
    this.forEach((start, count) => {
      const first = Math.max(start, from);
      const end = Math.min(start + count, to);
      if (first < end) spans.push({ start: first, count: end - first });
    });
    for (const { start, count } of spans) this.delete(start, count);
    return spans;
  }

  forEach(visit: (start: number, count: number) => void): void {
    let start = 0;
    for (let page = 0; page <= this.#words.length * WORD_PAGES; ) {
      const word = this.#words[page >>> 5] ?? 0;
      const isFree = (word & (1 << (page & 31))) !== 0;
      if (isFree && start === 0) start = page;
      if (!isFree && start !== 0) {
        visit(start, page - start);
        start = 0;
      }
      const isUniform = (page & 31) === 0 && word === (isFree ? 0xffffffff : 0);
      page += isUniform ? WORD_PAGES : 1;
    }
  }

  #set(from: number, to: number, isFree: boolean): void {
    for (let page = from; page < to; ) {
      const bit = page & 31;
      const count = Math.min(WORD_PAGES - bit, to - page);
      const mask = count === WORD_PAGES ? -1 : ((1 << count) - 1) << bit;
      const word = this.#words[page >>> 5]!;
      assert((word & mask) === (isFree ? 0 : mask), "page freed or allocated twice", page);
      this.#words[page >>> 5] = word ^ mask;
      page += count;
    }
    this.pageCount += isFree ? to - from : from - to;
  }

  /** Recomputes the tree nodes that cover pages [from, to). */
  #updateTree(from: number, to: number): void {
    const words = this.#words;
    let first = words.length + (from >>> 5);
    let last = words.length + ((to - 1) >>> 5);
    for (let node = first; node <= last; node++) {
      const word = words[node - words.length]!;
      this.#leftRun[node] = trailingZeros(~word);
      this.#rightRun[node] = Math.clz32(~word);
      let longest = 0;
      for (let rest = word; rest !== 0; rest &= rest << 1) longest++;
      this.#longest[node] = longest;
    }
    for (let pages = WORD_PAGES; first > 1; pages *= 2) {
      first >>>= 1;
      last >>>= 1;
      let isChanged = false;
      for (let node = first; node <= last; node++) {
        if (this.#combine(node, pages)) isChanged = true;
      }
      if (!isChanged) return;
    }
  }

  /**
   * Recomputes a node from its children, which cover `pages` pages each. Returns whether it
   * changed.
   */
  #combine(node: number, pages: number): boolean {
    const [longest, left, right] = [this.#longest, this.#leftRun, this.#rightRun];
    const a = 2 * node;
    const b = a + 1;
    const newLeft = left[a] === pages ? pages + left[b]! : left[a]!;
    const newRight = right[b] === pages ? pages + right[a]! : right[b]!;
    const newLongest = Math.max(longest[a]!, longest[b]!, right[a]! + left[b]!);
    if (newLeft === left[node] && newRight === right[node] && newLongest === longest[node]) {
      return false;
    }
    left[node] = newLeft;
    right[node] = newRight;
    longest[node] = newLongest;
    return true;
  }

  #grow(pageCount: number): void {
    let wordCount = this.#words.length;
    while (wordCount * WORD_PAGES < pageCount) wordCount *= 2;
    const words = new Uint32Array(wordCount);
    words.set(this.#words);
    this.#words = words;
    this.#longest = new Uint32Array(2 * wordCount);
    this.#leftRun = new Uint32Array(2 * wordCount);
    this.#rightRun = new Uint32Array(2 * wordCount);
    this.#updateTree(0, wordCount * WORD_PAGES);
  }
}

function trailingZeros(bits: number): number {
  return bits === 0 ? WORD_PAGES : 31 - Math.clz32(bits & -bits);
}

function bitCount(bits: number): number {
  const pairs = bits - ((bits >>> 1) & 0x55555555);
  const fours = (pairs & 0x33333333) + ((pairs >>> 2) & 0x33333333);
  return Math.imul((fours + (fours >>> 4)) & 0x0f0f0f0f, 0x01010101) >>> 24;
}

/** A bitmap of page IDs. It takes 256 KiB for the two million pages of an 8 GiB file. */
export class PageSet {
  #words: Uint32Array;

  constructor(capacity = 1024) {
    this.#words = new Uint32Array((capacity >>> 5) + 1);
  }

  has(page: number): boolean {
    const word = this.#words[Math.floor(page / 32)];
    return word !== undefined && (word & (1 << (page & 31))) !== 0;
  }

  add(page: number): void {
    const at = Math.floor(page / 32);
    if (at >= this.#words.length) this.#grow(at + 1);
    this.#words[at]! |= 1 << (page & 31);
  }

  /**
   * @throws BoltError if a page is already in the set, which means that two B+tree nodes claim that
   * page
   */
  addNew(start: number, count: number): void {
    for (let page = start; page < start + count; page++) {
      if (this.has(page)) throw new BoltError(`page freed twice: ${page}`);
      this.add(page);
    }
  }

  delete(start: number, count: number): void {
    for (let page = start; page < start + count; page++) {
      const at = Math.floor(page / 32);
      if (at < this.#words.length) this.#words[at]! &= ~(1 << (page & 31));
    }
  }

  #grow(wordCount: number): void {
    const words = new Uint32Array(Math.max(wordCount, this.#words.length * 2));
    words.set(this.#words);
    this.#words = words;
  }
}
