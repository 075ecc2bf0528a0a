// Shrinks a bbolt database file incrementally and in place. Each transaction relocates some B+ tree
// nodes from the end of the file to free pages nearer the start. Once the end is unused, bbolt's
// high-water mark (the file's page count) drops. A sweep is one pass over all buckets, and may span
// many transactions.
//
//   ■■□■□□■■□□■□│■□□■□■      before a sweep (■ used page, □ free page, │ target size)
//   ■■■■■□■■■□■■│□□□□□□      after one sweep over the tree
//
// A multi-page node needs a run of contiguous free pages. If fragmentation stops the file from
// shrinking, the next sweep creates such a run by evacuating the emptiest region of the file: it
// blocks allocations there and moves the region's nodes elsewhere.
//
// Deletions can leave pages half empty without freeing any. An optional first sweep repacks such
// leaves. It is expensive, because it has to read all of them.
//
// Leaves have no parent pointers, so a sweep visits all branch pages (about 1% of the file) in key
// order, keeping its position across transactions. The pages that it frees follow the usual rule:
// they are reused only when neither the previous commit nor a reader needs them.

import type { Steps } from "../../base/job.ts";
import type { Db } from "./db.ts";
import type { Span } from "./free-pages.ts";
import type { Relocation } from "./tree.ts";
import type { Tx } from "./tx.ts";

/** Nodes processed between yields, which takes less than a millisecond. */
const STEP_WORK = 32;
/** Free pages to leave below the target size, because a transaction allocates before it frees. */
const HEADROOM_PAGES = 16;
/** Caps the headroom in a tiny database, whose quota may be smaller than `HEADROOM_PAGES`. */
const MAX_HEADROOM_RATIO = 1 / 4;
/**
 * The fraction of the file that is left as further headroom, and that a sweep must reclaim to be
 * worthwhile. A repack is more thorough, because it can decide whether the file fits the quota.
 */
const TOLERANCE = 1 / 32;
const REPACK_TOLERANCE = 1 / 512;

interface Sweep extends Relocation {
  readonly bucketNames: readonly string[];
  bucketIndex: number;
  /** The key to resume at in this bucket, or null to start from the beginning. */
  key: Uint8Array | null;
}

export class Shrinker {
  readonly #db: Db;
  readonly #tolerance: number;
  /** The current or just completed sweep. */
  #sweep: Sweep | undefined;
  /**
   * The number of stuck pages (pages of nodes that found no free run to move to) at the last
   * evacuation, or Infinity if there has been no evacuation since the file last shrank. Used to
   * stop when evacuating makes no progress.
   */
  #previousStuckPages = Infinity;
  /**
   * The lowest end of the used pages at the start of any sweep. Progress is measured against it,
   * because an evacuation can move nodes to the end, and the next sweep can move them back.
   */
  #smallestPageCount = Infinity;
  #isDone = false;

  constructor(db: Db, repacks = false) {
    this.#db = db;
    this.#tolerance = repacks ? REPACK_TOLERANCE : TOLERANCE;
    if (!repacks) return;
    this.#sweep = { ...this.#newSweep(), from: 0, to: Infinity, targetLimit: 0, isRepacking: true };
  }

  /** Skips the rest of the sweep that repacks leaves, if that is running. */
  stopRepacking(): void {
    if (this.#sweep?.isRepacking) this.#sweep = undefined;
  }

  /** True once the file cannot shrink significantly further. */
  get isDone(): boolean {
    return this.#isDone;
  }

  /**
   * Relocates about `maxWork` nodes. Must be the last change in the transaction. Yields to let the
   * caller pause. Each yield reports a cost of 0 µs, because the caller derives the cost of this
   * work from `tx.nodesTouched`.
   */
  *step(tx: Tx, maxWork: number): Steps {
    // First serialize ("spill", as in bbolt) the leaves that the transaction has modified.
    while (!tx.spillLeaves(STEP_WORK)) yield 0;
    if (this.#sweep === undefined || this.#sweep.bucketIndex === this.#sweep.bucketNames.length) {
      this.#sweep = this.#nextSweep(tx);
    }
    const sweep = this.#sweep;
    const workEnd = tx.nodesTouched + maxWork;
    while (
      sweep !== undefined &&
      sweep.bucketIndex < sweep.bucketNames.length &&
      tx.nodesTouched < workEnd
    ) {
      const tree = tx.bucket(sweep.bucketNames[sweep.bucketIndex]!);
      sweep.key = tree.relocate(sweep, sweep.key, STEP_WORK);
      if (sweep.key === null) sweep.bucketIndex++;
      yield 0;
    }
  }

  /** Stops shrinking and lifts the allocation restrictions. */
  stop(): void {
    this.#isDone = true;
    this.#db.freelist.preferBelowPage = Infinity;
    this.#db.freelist.unreserve();
  }

  #nextSweep(tx: Tx): Sweep | undefined {
    const { freelist } = this.#db;
    const lastSweep = this.#sweep?.isRepacking ? undefined : this.#sweep;
    freelist.unreserve();
    const pageCount = freelist.endOfUsed(tx.output.pageCount);
    const usedCount = tx.output.pageCount - freelist.freePageCount;
    const headroomPages = Math.min(
      HEADROOM_PAGES + this.#tolerance * usedCount,
      MAX_HEADROOM_RATIO * usedCount,
    );
    const targetPageCount = Math.ceil(usedCount + headroomPages);
    if (pageCount - targetPageCount < this.#tolerance * pageCount) {
      this.stop();
      return undefined;
    }
    let region: Span | null = null;
    // Evaluate the last sweep, unless it was an evacuation (only those have a finite `to`).
    if (lastSweep !== undefined && lastSweep.to === Infinity) {
      // A large node may have found a free run only near the end of the file. Unless a node is
      // stuck, any gain therefore justifies another sweep, which can use the pages freed since.
      const minGain = lastSweep.stuckPages === 0 ? 1 : this.#tolerance * this.#smallestPageCount;
      const hasShrunk = this.#smallestPageCount - pageCount >= minGain;
      const hasFewerStuckPages = lastSweep.stuckPages <= (1 - TOLERANCE) * this.#previousStuckPages;
      if (!hasShrunk && hasFewerStuckPages)
        region = this.#reserveRegion(lastSweep, targetPageCount);
      if (!hasShrunk && region === null) {
        this.stop();
        return undefined;
      }
      this.#previousStuckPages = hasShrunk ? Infinity : lastSweep.stuckPages;
    }
    this.#smallestPageCount = Math.min(this.#smallestPageCount, pageCount);
    freelist.preferBelowPage = targetPageCount;
    const initial = this.#newSweep();
    // A sweep moves the nodes in pages [from, to). A node may move to any free run below its
    // current page or below `targetLimit`. A normal sweep has the limit 0, so it moves nodes only
    // toward the start of the file. An evacuation has no limit, so it can use any free run.
    if (region === null) return { ...initial, from: targetPageCount, to: Infinity, targetLimit: 0 };
    return {
      ...initial,
      from: region.start,
      to: region.start + region.count,
      targetLimit: Infinity,
    };
  }

  #newSweep(): Omit<Sweep, "from" | "to" | "targetLimit"> {
    const bucketNames = this.#db.view.bucketNames();
    return { bucketNames, bucketIndex: 0, key: null, stuckPages: 0, largestStuckPages: 0 };
  }

  /**
   * Reserves a region to evacuate for the large nodes that found no free run. Returns null if no
   * node is stuck or no region is large enough.
   */
  #reserveRegion({ stuckPages, largestStuckPages }: Sweep, belowPage: number): Span | null {
    if (stuckPages === 0) return null;
    const { freelist } = this.#db;
    // The used pages in the region must fit into free pages elsewhere.
    const maxCount = Math.floor((1 - TOLERANCE) * freelist.freePageCount) - HEADROOM_PAGES;
    const count = Math.min(stuckPages, maxCount);
    return count < largestStuckPages ? null : freelist.reserveEmptiest(count, belowPage);
  }
}
