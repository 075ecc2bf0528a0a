// The bbolt page layout, with zero-copy accessors.
//
//   offset 0        8       10       12         16
//          │ id u64 │ flags │ count  │ overflow │ element 0 │ element 1 │ … │ data …
//
//   branch element   pos u32 │ ksize u32 │ page id u64
//   leaf element     flags u32 │ pos u32 │ ksize u32 │ vsize u32
//
// All numbers are little-endian. `pos` is the offset of the key from the start of its element, and
// the value immediately follows the key. A page with `overflow` n continues in the next n pages,
// which have no header. A `Page` is an offset into a shared buffer, because allocating a Uint8Array
// and a DataView for every 4 KiB page would cost more than reading the page.

import { CorruptionError } from "../../base/corruption-error.ts";
import { TWO_TO_32 } from "../../base/uint64.ts";

/** Thrown for a structurally invalid file. The message usually includes the page and its offset. */
export class BoltError extends CorruptionError {
  override name = "BoltError";
}

export const PAGE_HEADER_BYTES = 16;
export const ELEMENT_BYTES = 16;
/** @fixed Part of bbolt's file format. */
export const DEFAULT_PAGE_SIZE = 4096;

export const PageFlag = { branch: 0x01, leaf: 0x02, meta: 0x04, freelist: 0x10 } as const;
/** Leaf element flag: the value is a bucket header. */
export const BUCKET_ELEMENT = 0x01;
/**
 * A bucket header: the root page ID (u64), then the sequence (u64). A root page ID of 0 means that
 * the bucket is inline: its only leaf page directly follows the header.
 */
export const BUCKET_HEADER_BYTES = 16;
/** bbolt's limit on the number of elements per page. */
export const MAX_ELEMENTS = 0xfffe;

/** @fixed It follows from the precision of a double. */
const MAX_HIGH_WORD = 2 ** 21;

/** Reads a little-endian u64. Returns -1, which callers treat as invalid, if it is 2^53 or more. */
export function readUint64(view: DataView, at: number): number {
  const high = view.getUint32(at + 4, true);
  if (high >= MAX_HIGH_WORD) return -1;
  return high * TWO_TO_32 + view.getUint32(at, true);
}

/** Reports whether `id` is in range. A corrupted ID may not even map to a valid file offset. */
export function isPageId(id: number): boolean {
  return id > 0 && id < 2 ** 32;
}

export function writeUint64(view: DataView, at: number, value: number): void {
  view.setUint32(at, value >>> 0, true);
  view.setUint32(at + 4, Math.floor(value / TWO_TO_32), true);
}

/** Read access to the database file. */
export interface PageSource {
  /**
   * Fills `target` from byte offset `position`. Returns the bytes read, which is short only at EOF.
   */
  read(target: Uint8Array, position: number): number;
  sizeBytes(): number;
  /**
   * Runs `read` without waiting for the disk. If `read` needs a page that is not cached, this
   * method aborts `read` and returns false (see `Prefetcher`).
   */
  tryNonBlocking?(read: () => void): boolean;
  /** Reports whether `error` is the exception with which `tryNonBlocking` aborts a read. */
  isMiss?(error: unknown): boolean;
  /** Starts to read a range from disk, so that several blocking reads wait for it only once. */
  willNeed?(position: number, lengthBytes: number): void;
}

/** A branch or leaf page. Its element bounds must have been validated (see `parsePage`). */
export class Page {
  /** 0 for the page of an inline bucket. */
  readonly id: number;
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Offset of the page in `bytes`. */
  readonly at: number;
  readonly count: number;
  readonly overflow: number;
  readonly isLeaf: boolean;
  /**
   * An index of this page's keys that speeds up searches. The first search builds it (see
   * revision-search.ts).
   */
  searchIndex: Float64Array | undefined = undefined;
  /** Offset of `pos` within an element; `ksize` follows. */
  readonly #posOffset: number;

  constructor(bytes: Uint8Array, view: DataView, at: number, header: PageHeader) {
    this.id = header.id;
    this.bytes = bytes;
    this.view = view;
    this.at = at;
    this.count = header.count;
    this.overflow = header.overflow;
    this.isLeaf = header.flags === PageFlag.leaf;
    this.#posOffset = this.isLeaf ? 4 : 0;
  }

  keyStart(index: number): number {
    const element = this.at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
    return element + this.view.getUint32(element + this.#posOffset, true);
  }

  keySize(index: number): number {
    const element = this.at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
    return this.view.getUint32(element + this.#posOffset + 4, true);
  }

  /** Returns the size of a value (leaf pages only). The value begins where the key ends. */
  valueSize(index: number): number {
    return this.view.getUint32(this.at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES + 12, true);
  }

  /** Leaf pages only. */
  elementFlags(index: number): number {
    return this.view.getUint32(this.at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES, true);
  }

  /** Branch pages only. */
  child(index: number): number {
    return readUint64(this.view, this.at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES + 8);
  }

  /** Returns the index of the first element whose key is at least `key`, or `count`. */
  lowerBound(key: Uint8Array): number {
    let low = 0;
    let high = this.count;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.compareKey(middle, key) < 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Returns the index of the child that may contain `key`: the last with a key ≤ `key`, or 0. */
  childFor(key: Uint8Array): number {
    const index = this.lowerBound(key);
    if (index < this.count && this.compareKey(index, key) === 0) return index;
    return index === 0 ? 0 : index - 1;
  }

  /** Returns a negative number if the element's key is less than `key`, and 0 if they are equal. */
  compareKey(index: number, key: Uint8Array): number {
    const start = this.keyStart(index);
    return compareBytes(this.bytes, start, start + this.keySize(index), key, 0, key.length);
  }
}

export interface PageHeader {
  readonly id: number;
  readonly flags: number;
  readonly count: number;
  readonly overflow: number;
}

export function readHeader(view: DataView, at: number): PageHeader {
  return {
    id: readUint64(view, at),
    flags: view.getUint16(at + 8, true),
    count: view.getUint16(at + 10, true),
    overflow: view.getUint32(at + 12, true),
  };
}

export function writeHeader(view: DataView, at: number, header: PageHeader): void {
  writeUint64(view, at, header.id);
  view.setUint16(at + 8, header.flags, true);
  view.setUint16(at + 10, header.count, true);
  view.setUint32(at + 12, header.overflow, true);
}

/**
 * Validates the header of branch or leaf page `id`. Returns the problem, or null if there is none.
 */
export function headerProblem(header: PageHeader, id: number): string | null {
  if (header.id !== id) return `header has page ID ${header.id}`;
  if (header.flags !== PageFlag.branch && header.flags !== PageFlag.leaf) {
    return `expected a branch or leaf page, found flags 0x${header.flags.toString(16)}`;
  }
  if (header.flags === PageFlag.branch && header.count === 0) return "branch page has no keys";
  return null;
}

/**
 * Validates the element bounds of the page at `at`. Returns the problem, or null if there is none.
 */
export function elementsProblem(
  view: DataView,
  at: number,
  length: number,
  header: PageHeader,
): string | null {
  const isLeaf = header.flags === PageFlag.leaf;
  const posOffset = isLeaf ? 4 : 0;
  const elementsEnd = PAGE_HEADER_BYTES + header.count * ELEMENT_BYTES;
  if (elementsEnd > length) return `${header.count} elements do not fit`;
  const end = at + length;
  for (let i = 0, element = at + PAGE_HEADER_BYTES; i < header.count; i++) {
    const pos = view.getUint32(element + posOffset, true);
    const keySize = view.getUint32(element + posOffset + 4, true);
    const valueSize = isLeaf ? view.getUint32(element + 12, true) : 0;
    if (!isLeaf && !isPageId(readUint64(view, element + 8)))
      return `element ${i} has no valid child`;
    if (keySize === 0) return `element ${i} has no key`;
    if (element + pos < at + elementsEnd)
      return `data of element ${i} overlaps the element headers`;
    if (element + pos + keySize + valueSize > end)
      return `element ${i} extends past the end of the page`;
    element += ELEMENT_BYTES;
  }
  return null;
}

/** @throws BoltError unless the `length` bytes at `at` are a valid branch or leaf page */
export function parsePage(
  bytes: Uint8Array,
  view: DataView,
  at: number,
  length: number,
  id: number,
): Page {
  const header = readHeader(view, at);
  const problem = headerProblem(header, id) ?? elementsProblem(view, at, length, header);
  if (problem !== null) throw new BoltError(id === 0 ? `an inline bucket: ${problem}` : problem);
  return new Page(bytes, view, at, header);
}

export function compareBytes(
  a: Uint8Array,
  aStart: number,
  aEnd: number,
  b: Uint8Array,
  bStart: number,
  bEnd: number,
): number {
  const aLength = aEnd - aStart;
  const bLength = bEnd - bStart;
  const common = Math.min(aLength, bLength);
  for (let i = 0; i < common; i++) {
    const difference = a[aStart + i]! - b[bStart + i]!;
    if (difference !== 0) return difference;
  }
  return aLength - bLength;
}

export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/**
 * Creates an error like "page 12 (offset 49152): …", so an operator can find the page in a hex
 * viewer.
 */
export function pageError(id: number, pageSize: number, problem: string): BoltError {
  return new BoltError(`page ${id} (offset ${id * pageSize}): ${problem}`);
}

/**
 * Far more levels than any tree has, because a branch page has at least two children.
 * @atLeast 8 A deeper tree counts as corrupted.
 */
const MAX_TREE_DEPTH = 64;

/**
 * Returns `depth + 1`. Every walk from a root to a leaf calls this once per level, because a
 * corrupted child pointer can lead back to an ancestor, and the walk would then never end.
 *
 * @throws BoltError if the depth proves that the branch pages form a cycle
 */
export function checkedNextDepth(depth: number): number {
  if (depth >= MAX_TREE_DEPTH) throw new BoltError("branch pages form a cycle");
  return depth + 1;
}
