// Read access to a bbolt bucket as of one committed transaction. The pages of that version of the
// database do not change while it is the latest version or while a reader has pinned it.

import {
  BoltError,
  BUCKET_HEADER_BYTES,
  checkedNextDepth,
  isPageId,
  PAGE_HEADER_BYTES,
  type Page,
  parsePage,
  readUint64,
  viewOf,
} from "./page.ts";
import type { PageCache } from "./page-cache.ts";

/** The value of a leaf element that represents a bucket. */
export interface BucketHeader {
  /**
   * The ID of the root page, or 0 if the bucket is inline. An inline bucket is small enough that
   * its only page is stored directly after this header, in the parent's leaf.
   */
  readonly root: number;
  readonly sequence: number;
  /** The single page of an inline bucket. */
  readonly inline: Page | undefined;
}

/** @throws BoltError if `bytes[start, end)` is not a valid bucket header */
export function readBucketHeader(bytes: Uint8Array, start: number, end: number): BucketHeader {
  if (end - start < BUCKET_HEADER_BYTES) throw new BoltError("bucket header is too short");
  const view = viewOf(bytes);
  const root = readUint64(view, start);
  const sequence = readUint64(view, start + 8);
  if (isPageId(root)) return { root, sequence, inline: undefined };
  if (root !== 0) throw new BoltError(`bucket has invalid root page ${root}`);
  const length = end - start - BUCKET_HEADER_BYTES;
  if (length < PAGE_HEADER_BYTES) throw new BoltError("inline bucket is too short");
  // Copy the inline page, so that it does not keep the whole parent page alive.
  const page = bytes.slice(start + BUCKET_HEADER_BYTES, end);
  return { root, sequence, inline: parsePage(page, viewOf(page), /* at */ 0, length, /* id */ 0) };
}

/**
 * Called for each entry. Return false to stop. The value immediately follows the key in `bytes`.
 */
export type VisitEntry = (
  bytes: Uint8Array,
  keyStart: number,
  keySize: number,
  valueSize: number,
  flags: number,
) => boolean;

export class BucketView {
  readonly cache: PageCache;
  readonly header: BucketHeader;
  #height = -1;

  constructor(cache: PageCache, header: BucketHeader) {
    this.cache = cache;
    this.header = header;
  }

  rootPage(): Page {
    return this.header.inline ?? this.cache.page(this.header.root);
  }

  /** The number of branch levels above the leaves, which all have the same depth. */
  get height(): number {
    if (this.#height >= 0) return this.#height;
    let height = 0;
    for (let page = this.rootPage(); !page.isLeaf; height = checkedNextDepth(height)) {
      // `transientPage` may return the leaf in a scratch buffer instead of caching it.
      page = this.cache.transientPage(page.child(0));
    }
    this.#height = height;
    return height;
  }

  /**
   * Returns a zero-copy view of the value, or undefined. The view's memory is never overwritten.
   */
  get(key: Uint8Array): Uint8Array | undefined {
    let page = this.rootPage();
    for (let depth = 0; !page.isLeaf; depth = checkedNextDepth(depth)) {
      page = this.cache.page(page.child(page.childFor(key)));
    }
    const index = page.lowerBound(key);
    if (index === page.count || page.compareKey(index, key) !== 0) return undefined;
    const start = page.keyStart(index) + key.length;
    return page.bytes.subarray(start, start + page.valueSize(index));
  }
}
