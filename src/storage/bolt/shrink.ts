// Incremental, in-place file shrinking. Each transaction relocates some nodes from the end of the
// file to lower free pages. Once the end is unused, the high-water mark drops.
//
//   ■■□■□□■■□□■□│■□□■□■      ■ used, □ free, │ target size
//   ■■■■■□■■■□■■│□□□□□□      after one sweep over the tree
//
// A multi-page node needs a contiguous free run. If fragmentation stops the file from shrinking,
// the next sweep creates such a run by reserving the emptiest region and evacuating it.
//
// Leaves have no parent pointers, so a sweep visits all branch pages (about 1% of the file) in key
// order, keeping its position across transactions. The pages that it frees follow the usual rule:
// they are reused only when neither the previous state nor a reader needs them.

import type { Db } from "./db.ts";
import type { Span } from "./free-pages.ts";
import type { Moves } from "./tree.ts";
import type { Tx } from "./tx.ts";

/** Nodes processed between yields, which takes less than a millisecond. */
const STEP_WORK = 32;
/** Free pages to leave below the target size, because a transaction allocates before it frees. */
const RESERVE_PAGES = 16;
const RESERVE_SHARE = 1 / 32;
/** A sweep that would reclaim less than this is not worthwhile. */
const WIN_PAGES_MIN = 16;
const WIN_SHARE_MIN = 1 / 32;

interface Sweep extends Moves {
  readonly names: readonly string[];
  bucket: number;
  /** The key to resume at in this bucket, or null to start from the beginning. */
  key: Uint8Array | null;
  /** The end of the used pages when the sweep started. */
  readonly pageCount: number;
}

export class Shrink {
  readonly #db: Db;
  /** The current or just completed sweep. */
  #sweep: Sweep | undefined;
  /**
   * The number of stuck pages at the last evacuation, or Infinity if there has been no evacuation
   * since the file last shrank. Used to stop when evacuating makes no progress.
   */
  #stuckBefore = Infinity;
  #isDone = false;

  constructor(db: Db) {
    this.#db = db;
  }

  /** True once the file cannot shrink significantly further. */
  get isDone(): boolean {
    return this.#isDone;
  }

  /**
   * Relocates about `maxWork` nodes. Must be the last change in the transaction. Yields 0, because
   * its cost is counted in `tx.work`.
   */
  *step(tx: Tx, workMax: number): Generator<number, void> {
    while (!tx.settleLeaves(STEP_WORK)) yield 0;
    if (this.#sweep === undefined || this.#sweep.bucket === this.#sweep.names.length) {
      this.#sweep = this.#nextSweep(tx);
    }
    const sweep = this.#sweep;
    const workEnd = tx.work + workMax;
    while (sweep !== undefined && sweep.bucket < sweep.names.length && tx.work < workEnd) {
      const tree = tx.bucket(sweep.names[sweep.bucket]!);
      sweep.key = tree.move(sweep, sweep.key, STEP_WORK);
      if (sweep.key === null) sweep.bucket++;
      yield 0;
    }
  }

  /** Stops shrinking and lifts the allocation restrictions. */
  stop(): void {
    this.#isDone = true;
    this.#db.freelist.contiguousBelow = Infinity;
    this.#db.freelist.openAll();
  }

  #nextSweep(tx: Tx): Sweep | undefined {
    const { freelist } = this.#db;
    const last = this.#sweep;
    freelist.openAll();
    const pageCount = freelist.endOfUsed(tx.output.pageCount);
    const usedCount = tx.output.pageCount - freelist.freePageCount;
    const from = Math.ceil(usedCount * (1 + RESERVE_SHARE)) + RESERVE_PAGES;
    const isSmall = pageCount - from < Math.max(WIN_PAGES_MIN, WIN_SHARE_MIN * pageCount);
    if (isSmall) {
      this.stop();
      return undefined;
    }
    let closed: Span | null = null;
    if (last !== undefined && last.to === Infinity) {
      const hasWon = pageCount <= (1 - WIN_SHARE_MIN) * last.pageCount;
      const isLessStuck = last.stuckPages <= (1 - WIN_SHARE_MIN) * this.#stuckBefore;
      if (!hasWon && isLessStuck) closed = this.#makeRoom(last, from);
      if (!hasWon && closed === null) {
        this.stop();
        return undefined;
      }
      this.#stuckBefore = hasWon ? Infinity : last.stuckPages;
    }
    freelist.contiguousBelow = from;
    const names = this.#db.view.bucketNames();
    const start = { names, bucket: 0, key: null, stuckPages: 0, largestStuck: 0, pageCount };
    if (closed === null) return { ...start, from, to: Infinity, below: 0 };
    return { ...start, from: closed.start, to: closed.start + closed.count, below: Infinity };
  }

  /**
   * Reserves a region to evacuate for the large nodes that found no free run. Returns null if no
   * node is stuck or no region is large enough.
   */
  #makeRoom({ stuckPages, largestStuck }: Sweep, limit: number): Span | null {
    if (stuckPages === 0) return null;
    const { freelist } = this.#db;
    // The used pages in the region must fit into free pages elsewhere.
    const countMax = Math.floor((1 - RESERVE_SHARE) * freelist.freePageCount) - RESERVE_PAGES;
    const count = Math.min(stuckPages, countMax);
    return count < largestStuck ? null : freelist.closeEmptiest(count, limit);
  }
}
