// The hottest read path: looking up a record in the `key` bucket by revision. The 17-byte keys are
// compared as 32-bit words instead of bytes, and the main revision almost always determines the
// order. Every search visits the branch pages, so the main revisions of each branch page's keys are
// cached in an array. In this file, `high` and `low` are the upper and lower 32 bits of the main
// revision, and `sub` is the sub revision.

import { allocUninitialized } from "../base/alloc.ts";
import { TWO_TO_32 } from "../base/uint64.ts";
import type { BucketView } from "./bolt/bucket.ts";
import { checkedNextDepth, type Page } from "./bolt/page.ts";
import { REVISION_BYTES, TOMBSTONE_KEY_BYTES } from "./schema.ts";

/** A search result. Callers reuse one object for all searches. */
export interface FoundRecord {
  /** The key begins at `keyStart`; the value is from `start` to `end`. */
  bytes: Uint8Array;
  keyStart: number;
  start: number;
  end: number;
  tombstone: boolean;
}

/**
 * How long the caller needs a record's bytes. With "retain", the default, they stay valid for as
 * long as they are referenced. With "borrow", they are valid until the next read, which saves a
 * copy.
 */
export type RecordUse = "retain" | "borrow";

export function newFoundRecord(): FoundRecord {
  return { bytes: new Uint8Array(0), keyStart: 0, start: 0, end: 0, tombstone: false };
}

/**
 * Looks up the record or tombstone at this revision. If it exists, fills `found` and returns true.
 */
export function findRevision(
  bucket: BucketView,
  main: number,
  sub: number,
  found: FoundRecord,
  use: RecordUse = "retain",
): boolean {
  const high = Math.floor(main / TWO_TO_32);
  const low = main >>> 0;
  let page = bucket.rootPage();
  for (let depth = 0; !page.isLeaf; depth = checkedNextDepth(depth)) {
    page = bucket.cache.transientPage(page.child(childIndex(page, main, high, low, sub)));
  }
  const index = lowerBound(page, high, low, sub);
  if (index === page.count || compareAt(page, index, high, low, sub) !== 0) return false;
  const keySize = page.keySize(index);
  const length = keySize + page.valueSize(index);
  let { bytes } = page;
  let keyStart = page.keyStart(index);
  // A transient page is in the cache's scratch buffer, which a later read overwrites.
  if (use === "retain" && bucket.cache.isTransient(page)) {
    keyStart = retain(bytes, keyStart, length);
    bytes = retainedBytes;
  }
  found.bytes = bytes;
  found.keyStart = keyStart;
  found.start = keyStart + keySize;
  found.end = keyStart + length;
  found.tombstone = keySize === TOMBSTONE_KEY_BYTES;
  // `compareAt` reads 17 bytes whatever the key's length, so a shorter key is a false match.
  return keySize >= REVISION_BYTES;
}

/**
 * Finds the leaf page that holds a record. It checks the previous result first, so it is fastest
 * when records are requested roughly in revision order.
 */
export class LeafFinder {
  readonly #bucket: BucketView;
  /** The parent of the last leaf found, and the leaf's index in it. */
  #branch: Page | undefined;
  #index = 0;

  /** The bucket must have branch pages (`height` > 0). */
  constructor(bucket: BucketView) {
    this.#bucket = bucket;
  }

  /** Returns the id of the leaf that contains the record, if the record exists. */
  find(main: number, sub: number): number {
    const high = Math.floor(main / TWO_TO_32);
    const low = main >>> 0;
    const last = this.#branch;
    if (last !== undefined && isWithin(last, this.#index, high, low, sub)) {
      return last.child(this.#index);
    }
    const bucket = this.#bucket;
    let page = bucket.rootPage();
    let index = childIndex(page, main, high, low, sub);
    for (let level = 1; level < bucket.height; level++) {
      page = bucket.cache.page(page.child(index));
      index = childIndex(page, main, high, low, sub);
    }
    this.#branch = page;
    this.#index = index;
    return page.child(index);
  }
}

/** Returns the index of the record in a leaf, or -1. */
export function indexOfRevision(leaf: Page, main: number, sub: number): number {
  const high = Math.floor(main / TWO_TO_32);
  const low = main >>> 0;
  const index = lowerBound(leaf, high, low, sub);
  return index === leaf.count || compareAt(leaf, index, high, low, sub) !== 0 ? -1 : index;
}

/**
 * Returns the index of the child that may contain the revision. That is the last child whose key is
 * at most the revision, or 0 if there is none.
 */
function childIndex(branch: Page, main: number, high: number, low: number, sub: number): number {
  const index = floorIndex(branch.searchIndex ?? buildSearchIndex(branch), main);
  if (index < 0) return 0;
  if (branch.searchIndex![index] !== main) return index;
  // A key of this page has the same main revision, so the sub revision decides. With large values,
  // that is true of most records, and usually of only that key.
  if (compareAt(branch, index, high, low, sub) <= 0) return index;
  const first = floorIndex(branch.searchIndex!, main - 1) + 1;
  // The last key that is at most the revision precedes the first one above it.
  return Math.max(lowerBound(branch, high, low, sub + 1, first, index) - 1, 0);
}

/**
 * True if the revision must be in this child. Always false for the last child, because this page
 * does not store its upper bound.
 */
function isWithin(branch: Page, index: number, high: number, low: number, sub: number): boolean {
  if (index + 1 >= branch.count) return false;
  return (
    compareAt(branch, index, high, low, sub) <= 0 &&
    compareAt(branch, index + 1, high, low, sub) > 0
  );
}

/**
 * A record from an uncached page is copied into a shared buffer (a chunk) of this size. A reference
 * to one record keeps its whole chunk from being garbage collected.
 */
const RETAINED_CHUNK_BYTES = 64 << 10;
let retainedBytes: Uint8Array = new Uint8Array(0);
let retainedUsed = 0;

/** Copies bytes to memory that is never overwritten. Returns their offset in `retainedBytes`. */
function retain(bytes: Uint8Array, start: number, length: number): number {
  if (retainedUsed + length > retainedBytes.length) {
    retainedBytes = allocUninitialized(Math.max(RETAINED_CHUNK_BYTES, length));
    retainedUsed = 0;
  }
  const at = retainedUsed;
  retainedBytes.set(bytes.subarray(start, start + length), at);
  retainedUsed += length;
  return at;
}

function buildSearchIndex(branch: Page): Float64Array {
  const mainRevisions = new Float64Array(branch.count);
  for (let i = 0; i < branch.count; i++) {
    const key = branch.keyStart(i);
    mainRevisions[i] = branch.view.getUint32(key) * TWO_TO_32 + branch.view.getUint32(key + 4);
  }
  branch.searchIndex = mainRevisions;
  return mainRevisions;
}

/** Returns the last index whose value is ≤ `main`, or -1. */
function floorIndex(mainRevisions: Float64Array, main: number): number {
  let from = 0;
  let to = mainRevisions.length;
  while (from < to) {
    const middle = (from + to) >> 1;
    if (mainRevisions[middle]! <= main) from = middle + 1;
    else to = middle;
  }
  return from - 1;
}

function lowerBound(
  page: Page,
  high: number,
  low: number,
  sub: number,
  start = 0,
  end: number = page.count,
): number {
  let from = start;
  let to = end;
  while (from < to) {
    const middle = (from + to) >> 1;
    if (compareAt(page, middle, high, low, sub) < 0) from = middle + 1;
    else to = middle;
  }
  return from;
}

/** Returns a negative number if the element's key is less than the revision. */
function compareAt(page: Page, index: number, high: number, low: number, sub: number): number {
  const { view } = page;
  const key = page.keyStart(index);
  const keyHigh = view.getUint32(key);
  if (keyHigh !== high) return keyHigh - high;
  const keyLow = view.getUint32(key + 4);
  if (keyLow !== low) return keyLow - low;
  // Byte 8 of the key is the separator "_", and the sub revision follows it.
  return view.getUint32(key + 9) * TWO_TO_32 + view.getUint32(key + 13) - sub;
}
