// Copies a read-only view of a database into another database in key order, which leaves no free or
// underfilled pages. The caller chooses the size of each target transaction, and must keep the view
// pinned (so that its pages are not reused) until the copy is complete.

import type { Steps } from "../../base/job.ts";
import type { BucketView, VisitEntry } from "./bucket.ts";
import type { View } from "./db.ts";
import { type ScanMemory, scanBucket } from "./scan.ts";
import type { Tree } from "./tree.ts";
import type { Tx } from "./tx.ts";

/** The maximum number of entries, and of bytes, that are copied between two yields. */
const YIELD_ENTRIES = 128;
const YIELD_BYTES = 64 << 10;
/** The fraction of each page that is filled. The remaining space absorbs later changes. */
const COPY_FILL_FACTOR = 0.9;
/** The estimated cost of copying one entry and one byte, in microseconds. */
const ENTRY_COST_US = 0.5;
const BYTE_COST_US = 0.0005;

/**
 * Appends about `maxBytes` of entries, starting at `from`. Returns the key to resume at, or null at
 * the end of the bucket.
 */
function* copyBucket(
  tree: Tree,
  bucket: BucketView,
  from: Uint8Array | null,
  maxBytes: number,
  memory: ScanMemory,
): Steps<Uint8Array | null> {
  let next = from;
  let remainingBytes = maxBytes;
  while (remainingBytes > 0) {
    let count = 0;
    let copiedBytes = 0;
    const visit: VisitEntry = (bytes, keyStart, keySize, valueSize) => {
      if (count === YIELD_ENTRIES || copiedBytes >= YIELD_BYTES) {
        next = bytes.slice(keyStart, keyStart + keySize);
        return false;
      }
      tree.append(bytes, keyStart, keySize, valueSize);
      copiedBytes += keySize + valueSize;
      count++;
      return true;
    };
    const isComplete = scanBucket(bucket, next, visit, memory);
    if (tree.isLastLeafFull) tree.flushFullPages();
    if (isComplete) return null;
    remainingBytes -= copiedBytes;
    yield count * ENTRY_COST_US + copiedBytes * BYTE_COST_US;
  }
  return next;
}

export class DatabaseCopier {
  readonly #view: View;
  readonly #names: readonly string[];
  #bucketIndex = 0;
  #resumeKey: Uint8Array | null = null;

  constructor(view: View) {
    this.#view = view;
    this.#names = view.bucketNames();
  }

  get isComplete(): boolean {
    return this.#bucketIndex === this.#names.length;
  }

  /** Appends about `maxBytes` to the target, stopping early at the end of a bucket. */
  *copyNext(tx: Tx, maxBytes: number): Steps {
    const name = this.#names[this.#bucketIndex]!;
    const tree = tx.bucket(name, COPY_FILL_FACTOR);
    const bucket = this.#view.bucket(name)!;
    this.#resumeKey = yield* copyBucket(tree, bucket, this.#resumeKey, maxBytes, tx.memory);
    if (this.#resumeKey === null) this.#bucketIndex++;
  }
}
