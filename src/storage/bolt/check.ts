// Checks the structure of a bbolt file as of one committed transaction, like `bbolt check`. etcd
// rejects a file that fails that check, so our tests run this check after every commit. It also
// verifies that each element's data lies within its page, that inline buckets are valid, and that
// all leaves of a tree are at the same depth.
//
// The check is a generator, so that a running member can spread it over many event-loop iterations.
// It bypasses our cache of parsed pages (page-cache.ts), which could mask corruption on disk, and
// it reuses its buffers.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { BulkSteps } from "../../base/job.ts";
import { readBucketHeader } from "./bucket.ts";
import { PageSet, type Span } from "./free-pages.ts";
import { FREELIST_ABSENT, type Meta } from "./meta.ts";
import {
  BoltError,
  BUCKET_ELEMENT,
  compareBytes,
  headerProblem,
  type Page,
  PageFlag,
  type PageSource,
  parsePage,
  readHeader,
  viewOf,
} from "./page.ts";
import { ReadAhead } from "./page-cache.ts";
import { ReusedMemory } from "./scan.ts";

export interface CheckOptions {
  /**
   * The pages that are free, or that will be free once no reader uses them. If this is omitted,
   * leaked pages are not detected.
   */
  readonly free?: readonly Span[] | undefined;
  /** The number of problems after which the check stops reading pages. Default: no limit. */
  readonly maxProblems?: number;
  /**
   * Called for each key-value pair. In `bytes`, the value directly follows the key. `bytes` is
   * overwritten after the callback returns. If the callback throws a CorruptionError, the check
   * reports it as a problem in the current page.
   */
  readonly visit?: (
    bucket: string,
    bytes: Uint8Array,
    keyStart: number,
    keySize: number,
    valueSize: number,
  ) => void;
  /** Called before the pairs of each bucket, even of an empty one. Buckets come in key order. */
  readonly visitBucket?: (bucket: string) => void;
}

/**
 * Checks the committed state that `meta` describes. Returns the problems found, each with its page
 * and offset.
 */
export function* checkStateSteps(
  source: PageSource,
  meta: Meta,
  options: CheckOptions,
): BulkSteps<string[]> {
  const { free } = options;
  const checker = new StateChecker(source, meta, options);
  checker.markInUse(/* first */ 0, /* count */ 2, "meta");
  if (free !== undefined) checker.markFree(free);
  if (meta.freelist !== FREELIST_ABSENT) checker.checkFreelist(meta.freelist);
  yield* checker.checkBucket(/* name */ "", meta.root, /* depth */ 0);
  if (free !== undefined) checker.reportLeaks();
  return checker.problems;
}

/** The state of the walk through one bucket. */
interface Walk {
  readonly bucket: string;
  /** A copy of the last key visited. */
  lastKey: Uint8Array | null;
  leafDepth: number;
}

class StateChecker {
  readonly problems: string[] = [];
  readonly #source: PageSource;
  readonly #options: CheckOptions;
  readonly #pageSize: number;
  readonly #pageCount: number;
  /** Read once, because the file already holds all pages of a committed state. */
  readonly #fileSizeBytes: number;
  readonly #reached = new PageSet();
  readonly #free = new PageSet();
  readonly #readAhead: ReadAhead;
  /** Holds the first page of the node being read. Its header tells how many pages follow. */
  readonly #firstPage: Uint8Array;
  /** One buffer per depth, because a page stays in use while its children are visited. */
  readonly #buffers: ReusedMemory[] = [];

  constructor(source: PageSource, meta: Meta, options: CheckOptions) {
    this.#source = source;
    this.#options = options;
    this.#pageSize = meta.pageSize;
    this.#pageCount = meta.pageCount;
    this.#fileSizeBytes = source.sizeBytes();
    this.#readAhead = new ReadAhead(source, meta.pageSize);
    this.#firstPage = new Uint8Array(meta.pageSize);
  }

  markFree(spans: readonly Span[]): void {
    for (const { start, count } of spans) {
      for (let page = start; page < start + count; page++) {
        if (this.#free.has(page)) this.#report(page, "is in the freelist twice");
        if (page >= this.#pageCount) this.#report(page, "is free beyond the high-water mark");
        this.#free.add(page);
      }
    }
  }

  /** Marks pages as in use, and reports any that are out of range, free or already in use. */
  markInUse(first: number, count: number, what: string): void {
    // A corrupted count may be in the billions, so stop at the first page that does not exist.
    const end = Math.min(first + count, Math.max(first, this.#pageCount) + 1);
    for (let page = first; page < end && !this.#isAtLimit; page++) {
      if (page >= this.#pageCount) this.#report(page, `${what} beyond the high-water mark`);
      if (this.#reached.has(page)) this.#report(page, "is referenced more than once");
      if (this.#free.has(page)) this.#report(page, `${what} page is free`);
      this.#reached.add(page);
    }
  }

  checkFreelist(page: number): void {
    this.#source.read(this.#firstPage, page * this.#pageSize);
    const header = readHeader(viewOf(this.#firstPage), 0);
    if (header.flags !== PageFlag.freelist) this.#report(page, "is not a freelist page");
    else this.markInUse(page, 1 + header.overflow, "freelist");
  }

  checkBucket(name: string, root: number, depth: number): BulkSteps {
    return this.#checkSubtree(
      { bucket: name, lastKey: null, leafDepth: -1 },
      root,
      /* low */ null,
      /* high */ null,
      depth,
    );
  }

  reportLeaks(): void {
    for (let page = 0; page < this.#pageCount; page++) {
      if (!this.#reached.has(page) && !this.#free.has(page)) {
        this.#report(page, "is neither reachable nor free");
      }
    }
  }

  get #isAtLimit(): boolean {
    return this.problems.length >= (this.#options.maxProblems ?? Infinity);
  }

  /** Checks a subtree whose keys must be in [low, high). */
  *#checkSubtree(
    walk: Walk,
    id: number,
    low: Uint8Array | null,
    high: Uint8Array | null,
    depth: number,
  ): BulkSteps {
    let page: Page | null;
    for (;;) {
      const loaded = this.#load(id, depth);
      if (loaded !== undefined) {
        page = loaded;
        break;
      }
      yield 0;
    }
    if (page === null) return;
    this.#checkOrder(page, low, high);
    if (page.isLeaf) {
      if (walk.leafDepth < 0) walk.leafDepth = depth;
      if (walk.leafDepth !== depth) this.#report(id, "is a leaf at the wrong depth");
      if (page.count > 0) walk.lastKey = keyOf(page, page.count - 1).slice();
      if (this.#visitEntries(walk.bucket, page, id)) yield* this.#checkSubBuckets(page, depth);
    }
    yield (1 + page.overflow) * this.#pageSize;
    for (let i = 0; !page.isLeaf && i < page.count && !this.#isAtLimit; i++) {
      // The left subtrees have been visited, and their last key must be less than this separator.
      if (i > 0 && walk.lastKey !== null && page.compareKey(i, walk.lastKey) <= 0) {
        this.#report(id, `key ${i} is not greater than all keys to its left`);
      }
      const next = i + 1 < page.count ? keyOf(page, i + 1) : high;
      yield* this.#checkSubtree(walk, page.child(i), keyOf(page, i), next, depth + 1);
    }
  }

  /**
   * Returns null after reporting an invalid page, and undefined if the page is still being fetched
   * from disk, in which case the caller must try again.
   */
  #load(id: number, depth: number): Page | null | undefined {
    let page: Page | undefined;
    const read = (): void => {
      page = this.#readPage(id, depth);
    };
    try {
      // `tryNonBlocking` aborts `read` if the page is not in the OS page cache.
      if (this.#source.tryNonBlocking === undefined) read();
      else this.#source.tryNonBlocking(read);
    } catch (error) {
      this.#reportError(id, error);
      return null;
    }
    if (page !== undefined) this.markInUse(id, 1 + page.overflow, page.isLeaf ? "leaf" : "branch");
    return page;
  }

  #readPage(id: number, depth: number): Page {
    const pageSize = this.#pageSize;
    // Pages 0 and 1 are the meta pages.
    if (id < 2 || id >= this.#pageCount) throw new BoltError("is beyond the high-water mark");
    if (this.#reached.has(id)) throw new BoltError("is referenced more than once");
    if (!this.#readAhead.read(id, this.#firstPage)) throw new BoltError(BEYOND_FILE);
    const header = readHeader(viewOf(this.#firstPage), 0);
    const problem = headerProblem(header, id);
    if (problem !== null) throw new BoltError(problem);
    // Overflow pages bypass the read-ahead buffer, so reading ahead would read them twice. The
    // kernel would then take them for hot pages, and evict the pages that clients need instead.
    if (header.overflow > 0) this.#readAhead.endSequence();
    const lengthBytes = (1 + header.overflow) * pageSize;
    if (id * pageSize + lengthBytes > this.#fileSizeBytes) throw new BoltError(BEYOND_FILE);
    const bytes = (this.#buffers[depth] ??= new ReusedMemory()).allocate(lengthBytes);
    bytes.set(this.#firstPage);
    if (header.overflow > 0) {
      const rest = bytes.subarray(pageSize);
      if (this.#source.read(rest, (id + 1) * pageSize) < rest.length)
        throw new BoltError(BEYOND_FILE);
    }
    return parsePage(bytes, viewOf(bytes), 0, lengthBytes, id);
  }

  #checkOrder(page: Page, low: Uint8Array | null, high: Uint8Array | null): void {
    const { id, bytes, count } = page;
    if (count === 0) return;
    let start = 0;
    let end = 0;
    for (let i = 0; i < count; i++) {
      const nextStart = page.keyStart(i);
      const nextEnd = nextStart + page.keySize(i);
      if (i > 0 && compareBytes(bytes, start, end, bytes, nextStart, nextEnd) >= 0) {
        this.#report(id, `key ${i} is not greater than the previous key`);
      }
      start = nextStart;
      end = nextEnd;
    }
    if (low !== null && page.compareKey(0, low) < 0) {
      this.#report(id, "key 0 is less than its parent's separator key");
    }
    if (high !== null && page.compareKey(count - 1, high) >= 0) {
      this.#report(id, `key ${count - 1} is not less than its parent's next separator key`);
    }
  }

  /** Visits the key-value pairs of a leaf. Returns true if it also contains buckets. */
  #visitEntries(bucket: string, page: Page, id: number): boolean {
    const { visit } = this.#options;
    let hasBuckets = false;
    try {
      for (let i = 0; i < page.count; i++) {
        const flags = page.elementFlags(i);
        if (flags === BUCKET_ELEMENT) hasBuckets = true;
        else if (flags !== 0) throw new BoltError(`element ${i} has unknown flags`);
        else visit?.(bucket, page.bytes, page.keyStart(i), page.keySize(i), page.valueSize(i));
      }
    } catch (error) {
      this.#reportError(id, error);
    }
    return hasBuckets;
  }

  *#checkSubBuckets(page: Page, depth: number): BulkSteps {
    for (let i = 0; i < page.count && !this.#isAtLimit; i++) {
      if (page.elementFlags(i) !== BUCKET_ELEMENT) continue;
      const name = Buffer.from(keyOf(page, i)).toString();
      const start = page.keyStart(i) + page.keySize(i);
      try {
        const { root, inline } = readBucketHeader(page.bytes, start, start + page.valueSize(i));
        this.#options.visitBucket?.(name);
        if (inline === undefined) yield* this.checkBucket(name, root, depth + 1);
        else {
          this.#checkOrder(inline, /* low */ null, /* high */ null);
          this.#visitEntries(name, inline, page.id);
        }
      } catch (error) {
        this.#reportError(page.id, error);
      }
    }
  }

  #reportError(page: number, error: unknown): void {
    if (!(error instanceof CorruptionError)) throw error;
    this.#report(page, error.message);
  }

  #report(page: number, problem: string): void {
    this.problems.push(`page ${page} (offset ${page * this.#pageSize}): ${problem}`);
  }
}

const BEYOND_FILE = "extends past the end of the file";

function keyOf(page: Page, index: number): Uint8Array {
  const start = page.keyStart(index);
  return page.bytes.subarray(start, start + page.keySize(index));
}
