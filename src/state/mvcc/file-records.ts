// Read-only access to the records of a database file. Writes throw or are ignored, so there are no
// uncommitted batches, and every read passes an empty list of batches to overlay.ts.

import { InvariantError } from "../../base/assert.ts";
import type { ScanMemory } from "../../storage/bolt/scan.ts";
import {
  type EntryVisitor,
  findRecord,
  forEachEntry,
  getValue,
  type RecordVisitor,
  scanRecords,
} from "../../storage/overlay.ts";
import { copyRecords } from "../../storage/record-copies.ts";
import type { RecordCopies } from "../../storage/record-copy-list.ts";
import { newFoundRecord } from "../../storage/revision-search.ts";
import type { BucketName } from "../../storage/schema.ts";
import type { Store } from "../../storage/store.ts";
import type { RecordStore } from "./record-store.ts";

const EMPTY = new Uint8Array(0);

interface Source {
  readonly db: Pick<Store["db"], "view" | "sizeBytes">;
}

export class FileRecords implements RecordStore {
  readonly recordBuffer: Uint8Array = EMPTY;
  readonly appliedIndex = 0;
  readonly #store: Source;
  readonly #found = newFoundRecord();

  constructor(store: Source) {
    this.#store = store;
  }

  get sizeBytes(): number {
    return this.#store.db.sizeBytes;
  }

  get foundBytes(): Uint8Array {
    return this.#found.bytes;
  }

  get foundStart(): number {
    return this.#found.start;
  }

  get foundEnd(): number {
    return this.#found.end;
  }

  findRecord(main: number, sub: number): boolean {
    const found = this.#found;
    return findRecord(this.#store.db.view, [], main, sub, found) && !found.tombstone;
  }

  /**
   * Always completes `read`, even if it has to wait for the disk. Blocking is acceptable in offline
   * tools.
   */
  tryNonBlocking(read: () => void): boolean {
    read();
    return true;
  }

  afterPrefetch(task: () => void): void {
    task();
  }

  copyRecords(copies: RecordCopies): boolean {
    return copyRecords(this.#store.db.view, [], copies);
  }

  scanRecords(fromMain: number, fromSub: number, visit: RecordVisitor, memory?: ScanMemory): void {
    scanRecords(this.#store.db.view, [], fromMain, fromSub, visit, memory);
  }

  get(bucket: BucketName, key: Uint8Array): Uint8Array | undefined {
    return getValue(this.#store.db.view, [], bucket, key);
  }

  forEach(bucket: BucketName, visit: EntryVisitor, after?: Uint8Array): void {
    forEachEntry(this.#store.db.view, [], bucket, visit, after);
  }

  /**
   * Ignores the write. In a read-only store, `put` is called only to record the revision of the
   * scheduled compaction. The file already contains that revision.
   */
  put(): void {}

  delete(): never {
    return rejectWrite();
  }

  reserveRecord(): never {
    return rejectWrite();
  }

  generateRecord(): never {
    return rejectWrite();
  }

  readonly firstGeneratedRevision: number = Number.POSITIVE_INFINITY;

  deleteRecord(): never {
    return rejectWrite();
  }

  holdBatch(): never {
    return rejectWrite();
  }

  setApplied(): never {
    return rejectWrite();
  }

  setConfState(): never {
    return rejectWrite();
  }
}

function rejectWrite(): never {
  throw new InvariantError("attempted to write to a read-only database");
}
