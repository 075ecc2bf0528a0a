// Remembers where in the database file each record's value is, so that a large range can read just
// those bytes (positioned-reader.ts) instead of searching the B+tree and reading whole leaves.
//
// The table belongs to one file, and is direct-mapped by revision. It learns a large record's
// position when a commit writes it, and any record's position when a range reads its leaf.
//
// An entry is never stale. A record moves only when a commit writes its leaf, which removes the
// entry, and nothing is learned from then until the commit is published. Relying on the checksum
// alone would be simpler, but a CRC is easy to forge: a client could write a value that takes
// another record's former place and has that record's checksum.

import { TWO_TO_32 } from "../base/uint64.ts";
import type { CommitObserver } from "./bolt/db.ts";
import type { Page } from "./bolt/page.ts";
import { Bucket, REVISION_BYTES } from "./schema.ts";

/** The number of entries. Each takes 16 bytes, of memory that is untouched until it is needed. */
const MAX_POSITIONS = 1 << 18;
/** Commits add only records of this size, so that writing small ones costs no memory. */
const MIN_COMMITTED_RECORD_BYTES = 2048;
/** @fixed An entry's tag is `main` × this + `sub`. Later changes of a revision get no entry. */
const SUB_REVISIONS = 4096;
/** @fixed An odd factor, which spreads the changes of one revision over the table. */
const SUB_STRIDE = 40_503;

export class RecordPositions implements CommitObserver {
  /** Pairs of a tag and a position. Allocated on first use. */
  #entries: Float64Array | undefined;
  /** While a commit is moving records, the main revision, sub revision and position of each. */
  #committing: number[] | undefined;

  /** Returns the file position of a committed record's value, or 0 if it is unknown. */
  find(main: number, sub: number): number {
    const at = indexOf(main, sub);
    return this.#entries?.[at] === tagOf(main, sub) ? this.#entries[at + 1]! : 0;
  }

  /** Records a position in the latest committed state. */
  learn(main: number, sub: number, position: number): void {
    if (this.#committing !== undefined) return;
    this.#entries ??= new Float64Array(2 * MAX_POSITIONS);
    const at = indexOf(main, sub);
    this.#entries[at] = tagOf(main, sub);
    this.#entries[at + 1] = position;
  }

  onLeafWritten(bucket: string, leaf: Page, position: number): void {
    if (bucket !== Bucket.key) return;
    this.#committing ??= [];
    for (let index = 0; index < leaf.count; index++) {
      const isLarge = leaf.valueSize(index) >= MIN_COMMITTED_RECORD_BYTES;
      if (!isLarge && this.#entries === undefined) continue;
      const keyStart = leaf.keyStart(index);
      if (leaf.keySize(index) !== REVISION_BYTES) continue;
      // `readRevision` would fail the commit for a corrupted key.
      const main = leaf.view.getUint32(keyStart) * TWO_TO_32 + leaf.view.getUint32(keyStart + 4);
      const sub = leaf.view.getUint32(keyStart + REVISION_BYTES - 4);
      if (this.find(main, sub) !== 0) this.#entries![indexOf(main, sub) + 1] = 0;
      if (isLarge) this.#committing.push(main, sub, position + keyStart - leaf.at + REVISION_BYTES);
    }
  }

  onPublished(): void {
    const written = this.#committing ?? [];
    this.#committing = undefined;
    for (let at = 0; at < written.length; at += 3)
      this.learn(written[at]!, written[at + 1]!, written[at + 2]!);
  }
}

function indexOf(main: number, sub: number): number {
  return 2 * (((main + sub * SUB_STRIDE) >>> 0) % MAX_POSITIONS);
}

/** Returns NaN, which matches nothing, for a revision that has no exact tag. */
function tagOf(main: number, sub: number): number {
  const tag = main * SUB_REVISIONS + sub;
  return sub < SUB_REVISIONS && tag <= Number.MAX_SAFE_INTEGER ? tag : Number.NaN;
}
