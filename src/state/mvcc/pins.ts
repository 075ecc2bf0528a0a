// The revisions that are in use by readers that run over several event-loop iterations. Such a
// reader pins its revision, so that a compaction does not delete the records that it needs. A
// compaction deletes nothing that is visible at or above its own revision, so it waits only for
// pins of older revisions, and new readers cannot starve it. A snapshot installation waits for pins
// of any revision, so it holds back the reads of clients with `isDraining`.
//
// A reader whose progress depends on a client could block both forever, so its pin is revocable.

import type { RangeSource } from "./mvcc.ts";

/** Pinning this value blocks every compaction, because it is below all revisions. */
export const ALL_REVISIONS = -1;

/** A reader that a slow client can stall. */
export interface StallableReader {
  /** Called after its pin has been released, because it held back space that is needed. */
  onRevoked(): void;
  /** Returns true if the reader continues on `source`, the data that a snapshot is replacing. */
  moveTo?(source: RangeSource): boolean;
}

export class Pin {
  readonly revision: number;
  /** Makes the pin revocable. Without it, the reader must finish on its own. */
  reader: StallableReader | undefined;
  #heldIn: Set<Pin>;

  constructor(heldIn: Set<Pin>, revision: number, reader: StallableReader | undefined) {
    this.revision = revision;
    this.reader = reader;
    this.#heldIn = heldIn.add(this);
  }

  /** Does nothing if the pin has already been released or revoked. */
  release(): void {
    this.#heldIn.delete(this);
  }

  /** Only for `RevisionPins`. */
  transfer(heldIn: Set<Pin>): void {
    this.release();
    this.#heldIn = heldIn.add(this);
  }
}

export class RevisionPins {
  readonly #pins = new Set<Pin>();
  /** True while a snapshot installation waits for readers. See `whenPinnable` in api/kv/. */
  isDraining = false;

  get count(): number {
    return this.#pins.size;
  }

  acquire(revision: number, reader?: StallableReader): Pin {
    return new Pin(this.#pins, revision, reader);
  }

  /** Revokes the revocable pins of revisions below `revision`, and returns their number. */
  revoke(revision: number = Number.POSITIVE_INFINITY): number {
    let count = 0;
    for (const pin of [...this.#pins]) {
      // One reader's callback can end another reader.
      if (pin.reader === undefined || pin.revision >= revision || !this.#pins.delete(pin)) continue;
      count++;
      pin.reader.onRevoked();
    }
    return count;
  }

  /** Moves the readers that can continue on `source`, and returns their pins. */
  moveReaders(source: RangeSource): RevisionPins {
    const moved = new RevisionPins();
    for (const pin of this.#pins) if (pin.reader?.moveTo?.(source)) pin.transfer(moved.#pins);
    return moved;
  }

  /** True if every remaining pin is revocable. */
  get isDrained(): boolean {
    for (const { reader } of this.#pins) if (reader === undefined) return false;
    return true;
  }

  /** Returns the oldest pinned revision, or Infinity. */
  oldest(): number {
    let oldest = Number.POSITIVE_INFINITY;
    for (const { revision } of this.#pins) oldest = Math.min(oldest, revision);
    return oldest;
  }
}
