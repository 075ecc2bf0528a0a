// What the state needs from the backend: records of bucket "key" by revision, and the small
// buckets. In production this is `storage/backend.ts`; tests also use one in memory.

import { ReusedMemory, type ScanMemory } from "../../storage/bolt/scan.ts";
import type { EntryVisitor, RecordVisitor } from "../../storage/overlay.ts";
import type { RecordCopies } from "../../storage/record-copies.ts";
import type { BucketName } from "../../storage/schema.ts";

/** Reading this much of a value costs as much as the rest of the work for a record. */
const COST_BYTES = 4096;

/** Returns how many records of a step's budget one of this size counts for. */
export function recordCost(sizeBytes: number): number {
  return 1 + Math.floor(sizeBytes / COST_BYTES);
}

export interface RecordStore {
  /** Reserves a record of bucket "key", which must be filled at once. Returns its offset. */
  reserveRecord(main: number, sub: number, tombstone: boolean, valueBytes: number): number;
  /** The buffer in which `reserveRecord` made room; it may change with each call. */
  readonly recordBuffer: Uint8Array;
  /** Finds a record that is not a tombstone; its value is then in the found fields. */
  findRecord(main: number, sub: number): boolean;
  readonly foundBytes: Uint8Array;
  readonly foundStart: number;
  readonly foundEnd: number;
  /**
   * Runs `read` and returns true, or ends it at the first record that has to come from the disk and
   * returns false. The caller then ends its step, and repeats the attempt in the next one.
   */
  attempt(read: () => void): boolean;
  /** Calls `task` when the records that the last attempts missed are in memory; at once if none. */
  afterPrefetch(task: () => void): void;
  /** Copies many existing records at once, as an attempt; none may be a tombstone. */
  copyRecords(copies: RecordCopies): boolean;
  /**
   * Visits records in the order of revisions, from a revision on, until `visit` returns false. A
   * visitor that keeps nothing should pass `ReusedMemory`.
   */
  scanRecords(fromMain: number, fromSub: number, visit: RecordVisitor, memory?: ScanMemory): void;
  deleteRecord(main: number, sub: number, tombstone: boolean): void;

  get(bucket: BucketName, key: Uint8Array): Uint8Array | undefined;
  put(bucket: BucketName, key: Uint8Array, value: Uint8Array): void;
  delete(bucket: BucketName, key: Uint8Array): void;
  /** Visits the entries in key order: all, or those behind the key `after`. */
  forEach(bucket: BucketName, visit: EntryVisitor, after?: Uint8Array): void;

  /** Blocks commits until `setApplied`, because the entry continues in a later slice. */
  holdBatch(): void;
  /** Stores the log position in the batch of the entry. */
  setApplied(index: number, term: number): void;
  setConfState(json: Uint8Array): void;
  readonly appliedIndex: number;
  readonly sizeBytes: number;
}

/** Gets a record whose bytes are overwritten after the call. */
export type SliceVisitor = (...record: Parameters<RecordVisitor>) => void;

/** Visits records in the order of revisions, a slice in each step. */
export class RecordScan {
  readonly #memory = new ReusedMemory();
  #main: number;
  #sub = 0;

  constructor(fromMain: number) {
    this.#main = fromMain;
  }

  /**
   * Visits about `budget` records: fewer if they are large, or have to come from the disk. Returns
   * true when none is left up to revision `lastMain`; a full slice is never the last.
   */
  step(records: RecordStore, lastMain: number, budget: number, visit: SliceVisitor): boolean {
    let left = budget;
    const next: RecordVisitor = (main, sub, tombstone, bytes, start, end) => {
      if (main > lastMain) return false;
      visit(main, sub, tombstone, bytes, start, end);
      this.#main = main;
      this.#sub = sub + 1;
      left -= recordCost(end - start);
      return left > 0;
    };
    const read = (): void => records.scanRecords(this.#main, this.#sub, next, this.#memory);
    return records.attempt(read) && left > 0;
  }
}
