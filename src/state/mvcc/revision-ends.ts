// The last sub revision of each revision that is not compacted. With it, a scan in revision order
// knows which record must come next, and notices one that the disk has lost. The key index cannot
// tell that, because it is ordered by key.
//
// Most revisions have a single record, so a block of revisions takes memory only once it has a
// transaction with several, and then usually one byte per revision.

import type { Steps } from "../../base/job.ts";
import type { KeyIndex } from "./key-index.ts";

/** Large enough that a block's own object takes little memory beside its bytes. */
const BLOCK_REVISIONS = 4096;
/** The time to read one revision from the key index. */
const REVISION_COST_US = 0.1;

export class RevisionEnds {
  /** From this revision on, records are numbered without gaps. Revision 1 has none. */
  completeFrom = 2;
  memoryBytes = 0;
  readonly #blocks = new Map<number, Uint8Array | Uint32Array>();

  /**
   * Lists the revisions after `compactRevision`, up to `currentRevision`. If they have a gap, only
   * later ones count as complete, because tools other than etcd and Quorate can delete records from
   * a file.
   */
  static *ofIndex(
    index: KeyIndex,
    range: { compactRevision: number; currentRevision: number; recordsPerStep: number },
  ): Steps<RevisionEnds> {
    const { history } = index;
    const { currentRevision, recordsPerStep } = range;
    const first = Math.max(2, range.compactRevision + 1);
    const ends = new RevisionEnds();
    let missingCount = currentRevision - first + 1;
    let visitCount = 0;
    for (let slot = 0; slot < index.keyCount && first <= currentRevision; slot++) {
      let node = history.readNewest(slot);
      for (;;) {
        const { foundMainRevision: main, foundSubRevision: sub } = history;
        if (main >= first) missingCount += ends.add(main, sub) - 1;
        if (++visitCount % recordsPerStep === 0) yield recordsPerStep * REVISION_COST_US;
        if (main < first || node === 0) break;
        node = history.readNode(node);
      }
    }
    ends.completeFrom = missingCount === 0 ? first : currentRevision + 1;
    return ends;
  }

  lastSubOf(main: number): number {
    return this.#blocks.get(blockOf(main))?.[main % BLOCK_REVISIONS] ?? 0;
  }

  /** Notes that a record exists. Returns how far that has raised its revision's end. */
  add(main: number, sub: number): number {
    const rise = sub === 0 ? 0 : sub - this.lastSubOf(main);
    if (rise <= 0) return 0;
    const old = this.#blocks.get(blockOf(main));
    let block = old ?? new Uint8Array(BLOCK_REVISIONS);
    if (sub > 0xff && block instanceof Uint8Array) block = new Uint32Array(block);
    block[main % BLOCK_REVISIONS] = sub;
    this.#blocks.set(blockOf(main), block);
    this.memoryBytes += block.byteLength - (old?.byteLength ?? 0);
    return rise;
  }

  /** Forgets the revisions up to `revision`, whose records a compaction may delete. */
  compact(revision: number): void {
    this.completeFrom = Math.max(this.completeFrom, revision + 1);
    for (const [at, block] of this.#blocks) {
      if (at >= blockOf(revision + 1)) continue;
      this.#blocks.delete(at);
      this.memoryBytes -= block.byteLength;
    }
  }
}

function blockOf(main: number): number {
  // A revision can exceed 32 bits, so it cannot be shifted.
  return Math.floor(main / BLOCK_REVISIONS);
}
