// A node is the mutable, in-memory form of a page, as in bbolt. It is written back as one or more
// pages.
//
// An `Inode` (bbolt's name, unrelated to file system inodes) is one element of a node: a key with
// its value or child page. An inode only points to its key and value, which stay in their source
// buffer (a page or a batch of new records) until the new page is built. Elements that are adjacent
// in the source are copied together, so a leaf of new records takes a single memcpy.

import { assert } from "../../base/assert.ts";
import {
  compareBytes,
  ELEMENT_BYTES,
  MAX_ELEMENTS,
  PAGE_HEADER_BYTES,
  type Page,
  PageFlag,
  writeHeader,
  writeUint64,
} from "./page.ts";

export interface Inode {
  readonly bytes: Uint8Array;
  /** The offset of the key in `bytes`. The value directly follows the key. */
  readonly at: number;
  readonly keySize: number;
  /** 0 in a branch. */
  readonly valueSize: number;
  readonly flags: number;
  /** In a branch, the page id of the child. */
  readonly page: number;
  /** In a branch, the child node once it has been modified, which makes `page` stale. */
  child: Node | undefined;
}

export interface Node {
  readonly isLeaf: boolean;
  inodes: Inode[];
  /** The source page ID (0 for a new or inline node) and the number of pages it spans. */
  page: number;
  pageCount: number;
  /** True if something was deleted in this subtree. */
  unbalanced: boolean;
}

export function newLeaf(): Node {
  return { isLeaf: true, inodes: [], page: 0, pageCount: 0, unbalanced: false };
}

export function newBranch(inodes: Inode[]): Node {
  return { isLeaf: false, inodes, page: 0, pageCount: 0, unbalanced: false };
}

/** Returns a branch element that points to `page`. The key must be that page's first key. */
export function branchInode(bytes: Uint8Array, at: number, keySize: number, page: number): Inode {
  return { bytes, at, keySize, valueSize: 0, flags: 0, page, child: undefined };
}

/** Returns a node with the elements of the page, which stay in the page's buffer. */
export function nodeOf(page: Page): Node {
  const inodes: Inode[] = [];
  for (let i = 0; i < page.count; i++) {
    inodes.push({
      bytes: page.bytes,
      at: page.keyStart(i),
      keySize: page.keySize(i),
      valueSize: page.isLeaf ? page.valueSize(i) : 0,
      flags: page.isLeaf ? page.elementFlags(i) : 0,
      page: page.isLeaf ? 0 : page.child(i),
      child: undefined,
    });
  }
  // An inline page has ID 0 and occupies no pages of its own.
  const pageCount = page.id === 0 ? 0 : 1 + page.overflow;
  return { isLeaf: page.isLeaf, inodes, page: page.id, pageCount, unbalanced: false };
}

/** Returns the index of the first inode whose key is at least the given key. */
export function lowerBound(
  inodes: readonly Inode[],
  bytes: Uint8Array,
  at: number,
  size: number,
): number {
  let low = 0;
  let high = inodes.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (compareInode(inodes[middle]!, bytes, at, size) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

export function compareInode(inode: Inode, bytes: Uint8Array, at: number, size: number): number {
  return compareBytes(inode.bytes, inode.at, inode.at + inode.keySize, bytes, at, at + size);
}

export function inodeSize(inode: Inode): number {
  return ELEMENT_BYTES + inode.keySize + inode.valueSize;
}

/** Returns the serialized size of the inodes in bytes, including the page header. */
export function sizeOf(inodes: readonly Inode[], from = 0, to: number = inodes.length): number {
  let size = PAGE_HEADER_BYTES;
  for (let i = from; i < to; i++) size += inodeSize(inodes[i]!);
  return size;
}

/**
 * A branch with a single child would be a useless level.
 * @fixed An invariant of the tree.
 */
const MIN_BRANCH_KEYS = 2;

/**
 * The maximum size, in pages, of a leaf that two large values share. In a larger leaf, sharing
 * saves less than 3% of the space, which does not justify reading and rewriting both values
 * whenever one of them is needed.
 */
export const MAX_SHARED_PAGES = 32;

/**
 * Chooses where to split a node into pages. Returns the exclusive end index of the page that starts
 * with the inode at `from`.
 *
 * Pages are filled up to `fillBytes`. bbolt also puts at least two elements in every leaf, which
 * halves the space lost to padding when values are medium-sized. We let a second element exceed
 * `fillBytes` only if that saves a page. The file is therefore no larger than bbolt's, and a large
 * value that has its own leaf can be read and deleted independently.
 */
export function splitIndex(node: Node, from: number, pageSize: number, fillBytes: number): number {
  const { inodes } = node;
  const minCount = node.isLeaf ? 1 : MIN_BRANCH_KEYS;
  let size = PAGE_HEADER_BYTES;
  let end = from;
  for (; end < inodes.length; end++) {
    const added = inodeSize(inodes[end]!);
    if (end - from >= minCount && size + added > fillBytes) break;
    size += added;
  }
  // Do not split if all inodes from `from` onward fit into one page.
  let totalSize = size;
  for (let i = end; i < inodes.length && totalSize < pageSize; i++) {
    totalSize += inodeSize(inodes[i]!);
  }
  if (end === inodes.length || totalSize < pageSize) return inodes.length;
  if (!node.isLeaf) return branchSplitIndex(from, end, inodes.length);
  const added = inodeSize(inodes[end]!);
  // A leaf may exceed `fillBytes` to take its second element, or one that is larger than a page.
  const mayShare = end - from === 1 || added > pageSize;
  return mayShare && sharingSavesPage(size, added, pageSize) ? end + 1 : end;
}

/** Reports whether an element of `addedBytes` should join a leaf instead of starting a new one. */
export function sharingSavesPage(leafBytes: number, addedBytes: number, pageSize: number): boolean {
  const leafPages = Math.ceil(leafBytes / pageSize);
  const addedPages = Math.ceil((PAGE_HEADER_BYTES + addedBytes) / pageSize);
  const sharedPages = Math.ceil((leafBytes + addedBytes) / pageSize);
  return (
    sharedPages < leafPages + addedPages && (leafPages === 1 || sharedPages <= MAX_SHARED_PAGES)
  );
}

/** Adjusts the split point of a branch so that the remainder is empty or can form a valid page. */
function branchSplitIndex(from: number, fitEnd: number, count: number): number {
  if (count - fitEnd === 0 || count - fitEnd >= MIN_BRANCH_KEYS) return fitEnd;
  return fitEnd - from > MIN_BRANCH_KEYS ? fitEnd - 1 : count;
}

/** The destination of one page: `length` bytes at offset `at` of `bytes`, for page ID `page`. */
export interface PageSlot {
  bytes: Uint8Array;
  view: DataView;
  at: number;
  page: number;
  length: number;
}

/**
 * Serializes inodes [from, to) as one page into `target`, and fills the rest of `target` with
 * zeros. `overflow` is the number of additional consecutive pages that the page occupies.
 */
export function writeNode(
  node: Node,
  from: number,
  to: number,
  target: PageSlot,
  overflow: number,
): void {
  const { bytes, view, at } = target;
  const { inodes, isLeaf } = node;
  assert(to - from <= MAX_ELEMENTS, "too many elements for a page", to - from);
  const flags = isLeaf ? PageFlag.leaf : PageFlag.branch;
  writeHeader(view, at, { id: target.page, flags, count: to - from, overflow });
  let element = at + PAGE_HEADER_BYTES;
  let data = element + (to - from) * ELEMENT_BYTES;
  // The run of adjacent bytes that is not copied yet: `source[sourceStart, sourceEnd)`, which goes
  // to `dataStart`.
  let source: Uint8Array = bytes;
  let sourceStart = 0;
  let sourceEnd = 0;
  let dataStart = data;
  for (let i = from; i < to; i++) {
    const inode = inodes[i]!;
    if (isLeaf) {
      view.setUint32(element, inode.flags, true);
      view.setUint32(element + 4, data - element, true);
      view.setUint32(element + 8, inode.keySize, true);
      view.setUint32(element + 12, inode.valueSize, true);
    } else {
      view.setUint32(element, data - element, true);
      view.setUint32(element + 4, inode.keySize, true);
      writeUint64(view, element + 8, inode.page);
    }
    if (inode.bytes !== source || inode.at !== sourceEnd) {
      copy(source, sourceStart, sourceEnd, bytes, dataStart);
      source = inode.bytes;
      sourceStart = sourceEnd = inode.at;
      dataStart = data;
    }
    const size = inode.keySize + inode.valueSize;
    sourceEnd += size;
    data += size;
    element += ELEMENT_BYTES;
  }
  copy(source, sourceStart, sourceEnd, bytes, dataStart);
  assert(
    data <= at + target.length,
    "page overflows its slot (size, slot size)",
    data - at,
    target.length,
  );
  bytes.fill(0, data, at + target.length);
}

/** Below this length a loop is faster than creating the view that `set` needs. */
const MAX_LOOP_BYTES = 48;

function copy(from: Uint8Array, start: number, end: number, to: Uint8Array, at: number): void {
  const length = end - start;
  if (length > MAX_LOOP_BYTES) {
    to.set(from.subarray(start, end), at);
  } else {
    for (let i = 0; i < length; i++) to[at + i] = from[start + i]!;
  }
}
