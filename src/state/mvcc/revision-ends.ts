// The last sub revision of each revision from the compact revision on. With it, a scan in revision
// order knows which record must come next, and notices one that the disk has lost. The key index
// cannot tell that, because it is ordered by key.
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
  /** The oldest revision whose records are known. Revision 1 has none. */
  #first = 2;
  /**
   * Has a 1 for each sub revision of `#first` that a compaction to it keeps, or is undefined if it
   * keeps all. It drops a put if the same transaction has changed the key again, and older versions
   * of etcd also drop tombstones.
   */
  #keptInFirst: Uint8Array | undefined;
  memoryBytes = 0;
  readonly #blocks = new Map<number, Uint8Array | Uint32Array>();

  /**
   * Lists the revisions from `compactRevision` to `currentRevision`. If they have a gap that no
   * compaction explains, only later ones are known, because tools other than etcd and Quorate can
   * delete records from a file.
   */
  static *ofIndex(
    index: KeyIndex,
    range: { compactRevision: number; currentRevision: number; recordsPerStep: number },
  ): Steps<RevisionEnds> {
    const { history } = index;
    const { currentRevision, recordsPerStep } = range;
    const compactRevision = Math.max(1, range.compactRevision);
    const ends = new RevisionEnds();
    let kept = new Uint8Array(1);
    let missingCount = currentRevision - compactRevision;
    let visitCount = 0;
    for (let slot = 0; slot < index.keyCount; slot++) {
      let node = history.readNewest(slot);
      for (let newerMain = Infinity, isTombstone = false; ; ) {
        const { foundMainRevision: main, foundSubRevision: sub } = history;
        if (++visitCount % recordsPerStep === 0) yield recordsPerStep * REVISION_COST_US;
        if (main < compactRevision) break;
        const rise = ends.add(main, sub);
        if (main > compactRevision) missingCount += rise - 1;
        else if (newerMain > main || isTombstone) {
          if (sub >= kept.length) kept = grown(kept, 2 * sub);
          kept[sub] = 1;
        }
        if (node === 0) break;
        newerMain = main;
        isTombstone = history.isTombstoneNode(node);
        node = history.readNode(node);
      }
    }
    if (missingCount !== 0) ends.#first = currentRevision + 1;
    else if (compactRevision >= ends.#first) {
      ends.#first = compactRevision;
      if (kept.subarray(0, ends.lastSubOf(compactRevision) + 1).includes(0))
        ends.#keptInFirst = kept;
    }
    return ends;
  }

  /** Reports whether a record must exist in [(`fromMain`, `fromSub`), (`toMain`, `toSub`)). */
  hasRecordBetween(fromMain: number, fromSub: number, toMain: number, toSub: number): boolean {
    for (let main = Math.max(fromMain, this.#first); main <= toMain; main++) {
      const kept = main === this.#first ? this.#keptInFirst : undefined;
      const endSub = main === toMain ? toSub : this.lastSubOf(main) + 1;
      for (let sub = main === fromMain ? fromSub : 0; sub < endSub; sub++) {
        if (kept === undefined || kept[sub] === 1) return true;
      }
    }
    return false;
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

  /** Notes that a compaction has deleted a record. */
  remove(main: number, sub: number): void {
    if (main !== this.#first) return;
    this.#keptInFirst ??= new Uint8Array(this.lastSubOf(main) + 1).fill(1);
    this.#keptInFirst[sub] = 0;
  }

  /** Forgets the revisions before `revision`, whose records a compaction is about to delete. */
  compact(revision: number): void {
    if (revision <= this.#first) return;
    this.#first = revision;
    this.#keptInFirst = undefined;
    for (const [at, block] of this.#blocks) {
      if (at >= blockOf(revision)) continue;
      this.#blocks.delete(at);
      this.memoryBytes -= block.byteLength;
    }
  }
}

function grown(bytes: Uint8Array, length: number): Uint8Array<ArrayBuffer> {
  const copy = new Uint8Array(length);
  copy.set(bytes);
  return copy;
}

function blockOf(main: number): number {
  // A revision can exceed 32 bits, so it cannot be shifted.
  return Math.floor(main / BLOCK_REVISIONS);
}
