// Checks a record that a scan in revision order has found against the key index, which lists every
// record of the database (compaction.ts).
//
// The record's own key says where to look. If that key is corrupted, the index has no such revision
// for it. A scan must therefore check a record before it filters by key.

import { CorruptionError } from "../../base/corruption-error.ts";
import { verifyRecord } from "../../storage/checksum.ts";
import type { KeyIndex } from "./key-index.ts";
import { findRecordKey, foundKey } from "./record-key.ts";
import { tombstoneValueBytes } from "./space-usage.ts";

interface Store {
  readonly index: KeyIndex;
  readonly checksums: { at(slot: number): number };
}

export class RecordChecker {
  readonly #store: Store;

  constructor(store: Store) {
    this.#store = store;
  }

  /**
   * Checks the record `bytes[start, end)`. Leaves the cost in `history.visitedNodeCount`.
   * @throws CorruptionError
   */
  check(
    main: number,
    sub: number,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    const { index, checksums } = this.#store;
    const { history } = index;
    findRecordKey(bytes, start, end);
    const slot = index.find(bytes, foundKey.start, foundKey.end);
    if (slot < 0) throw notIndexed(main, sub);
    history.visitedNodeCount = 0;
    let isTombstone = !history.isLive(slot);
    let checksum = checksums.at(slot);
    if (history.hasChangeSince(slot, main, sub + 1)) {
      const node = history.findNode(slot, main, sub + 1);
      if (node === 0 || history.foundMainRevision !== main || history.foundSubRevision !== sub)
        throw notIndexed(main, sub);
      isTombstone = history.isTombstoneNode(node);
      checksum = history.foundChecksum;
    } else if (!history.hasChangeSince(slot, main, sub)) throw notIndexed(main, sub);
    if (isTombstone !== tombstone) throw notIndexed(main, sub);
    if (!tombstone) verifyRecord(main, sub, checksum, bytes, start, end);
    // A tombstone has no checksum in the index. It needs none, because it consists of its key.
    else if (end - start !== tombstoneValueBytes(index.keyOf(slot))) throw notIndexed(main, sub);
  }
}

function notIndexed(main: number, sub: number): CorruptionError {
  return new CorruptionError(`revision ${main}.${sub} in the database does not match the index`);
}
