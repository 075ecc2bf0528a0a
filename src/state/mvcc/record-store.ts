// The interface between the state machine and the backend: MVCC records in the "key" bucket,
// addressed by revision, and plain entries in the other buckets. `storage/backend.ts` implements it
// in production, and tests also use an in-memory implementation. A record is the encoded KeyValue
// of one revision of a key. `main` and `sub` are the two parts of a revision, as in etcd.

import type { BackgroundCopier } from "../../storage/background-copier.ts";
import type { DeferredValue } from "../../storage/batch.ts";
import { ReusedMemory, type ScanMemory } from "../../storage/bolt/scan.ts";
import type { EntryVisitor, RecordVisitor } from "../../storage/overlay.ts";
import type { RecordGenerator } from "../../storage/record-batch.ts";
import type { RecordCopies } from "../../storage/record-copy-list.ts";
import type { RecordUse } from "../../storage/revision-search.ts";
import type { BucketName } from "../../storage/schema.ts";

/** Reading this many bytes of a value takes about as long as the fixed overhead of one record. */
const BYTES_PER_COST_UNIT = 4096;

/**
 * Returns how many small records a record of `sizeBytes` counts as. Incremental jobs use this to
 * limit the work that they do in one step.
 */
export function workUnitsOf(sizeBytes: number): number {
  return 1 + Math.floor(sizeBytes / BYTES_PER_COST_UNIT);
}

export type RecordCopier = Pick<BackgroundCopier, "acquire" | "release" | "copy">;

export interface RecordStore {
  /**
   * Reserves space for a new record and returns its offset in `recordBuffer`. The caller must write
   * the record there synchronously.
   */
  reserveRecord(main: number, sub: number, tombstone: boolean, valueBytes: number): number;
  /** The buffer that holds the last reserved record. Each `reserveRecord` may change it. */
  readonly recordBuffer: Uint8Array;
  /**
   * Keeps the bytes of appended records valid while their main revision is at least
   * `oldestRevision()`. A store that never reuses `recordBuffer` lacks this method.
   */
  lendRecords?(oldestRevision: () => number): void;
  /**
   * Appends a record without holding its value in memory. `generator` produces it whenever it is
   * needed, as long as `firstGeneratedRevision` is at most `main`.
   */
  generateRecord(
    main: number,
    sub: number,
    tombstone: boolean,
    valueBytes: number,
    generator: RecordGenerator,
  ): void;
  /** The oldest revision whose generators are still in use, or Infinity. */
  readonly firstGeneratedRevision: number;
  /**
   * Supplies the checksum of the last appended record (`recordChecksum` in storage/checksum.ts), so
   * that the commit need not compute it again.
   */
  setRecordChecksum?(checksum: number): void;
  /**
   * Looks up a record that is not a tombstone, and leaves its value in the `found*` fields. `use`
   * says how long the value's bytes must stay valid.
   */
  findRecord(main: number, sub: number, use?: RecordUse): boolean;
  readonly foundBytes: Uint8Array;
  readonly foundStart: number;
  readonly foundEnd: number;
  /**
   * Runs `read` without blocking on the disk. On the first cache miss it aborts `read` and returns
   * false. The caller should then yield, and retry later (see `afterPrefetch`).
   */
  tryNonBlocking(read: () => void): boolean;
  /**
   * Calls `task`, possibly synchronously, once the cache contains the records for which recent
   * `tryNonBlocking` calls failed.
   */
  afterPrefetch(task: () => void): void;
  /**
   * Copies a batch of existing records, which must not be tombstones. Like `tryNonBlocking`, it
   * returns false on a cache miss.
   */
  copyRecords(copies: RecordCopies): boolean;
  /** Does the same in the background. Stores that serve no clients have none. */
  readonly copier?: RecordCopier;
  /**
   * Visits records in revision order from (`fromMain`, `fromSub`) until `visit` returns false. A
   * visitor that does not retain the bytes should pass a `ReusedMemory`.
   */
  scanRecords(fromMain: number, fromSub: number, visit: RecordVisitor, memory?: ScanMemory): void;
  /**
   * Deletes a record. Passing its `recordChecksum` promises that it exists, and saves reading its
   * value. With 0, a record that does not exist is ignored.
   */
  deleteRecord(main: number, sub: number, tombstone: boolean, checksum: number): void;

  get(bucket: BucketName, key: Uint8Array): Uint8Array | undefined;
  put(bucket: BucketName, key: Uint8Array, value: Uint8Array | DeferredValue): void;
  delete(bucket: BucketName, key: Uint8Array): void;
  /** Visits a bucket's entries in key order, starting after the key `after` if it is given. */
  forEach(bucket: BucketName, visit: EntryVisitor, after?: Uint8Array): void;

  /**
   * Blocks commits until `setApplied`, so that a Raft entry that is applied in several steps is
   * committed to the database atomically.
   */
  holdBatch(): void;
  /** Records the applied log position and `LiveChecksums.sum` together with the entry's writes. */
  setApplied(index: number, term: number, liveChecksum?: number, requestId?: number): void;
  setConfState(json: Uint8Array): void;
  readonly appliedIndex: number;
  readonly sizeBytes: number;
}

/** The backend without the reads of records that would bypass verification (see mvcc.ts). */
export type StateStore = Omit<RecordStore, "findRecord" | "scanRecords">;

export type ScannableRecords = Pick<RecordStore, "scanRecords" | "tryNonBlocking">;

/** Receives a record whose bytes are valid only during the call. */
export type ScanVisitor = (...record: Parameters<RecordVisitor>) => void;

/** An incremental scan over records in revision order. */
export class RecordScan {
  readonly #memory = new ReusedMemory();
  #main: number;
  #sub = 0;

  constructor(fromMain: number) {
    this.#main = fromMain;
  }

  /**
   * Visits about `budget` records, or fewer if they are large or not cached. Returns true when no
   * record up to revision `lastRevision` remains. A step that uses its whole budget never returns
   * true.
   */
  step(
    records: ScannableRecords,
    lastRevision: number,
    budget: number,
    visit: ScanVisitor,
  ): boolean {
    let remaining = budget;
    const next: RecordVisitor = (main, sub, tombstone, bytes, start, end) => {
      if (main > lastRevision) return false;
      visit(main, sub, tombstone, bytes, start, end);
      this.#main = main;
      this.#sub = sub + 1;
      remaining -= workUnitsOf(end - start);
      return remaining > 0;
    };
    const read = (): void => records.scanRecords(this.#main, this.#sub, next, this.#memory);
    return records.tryNonBlocking(read) && remaining > 0;
  }
}
