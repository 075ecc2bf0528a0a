// An in-memory RecordStore, for testing the layers above the backend.

import { assert } from "../../src/base/assert.ts";
import type { RecordStore } from "../../src/state/mvcc/record-store.ts";
import { Change, type DeferredValue } from "../../src/storage/batch.ts";
import { recordChecksum } from "../../src/storage/checksum.ts";
import type { EntryVisitor, RecordVisitor } from "../../src/storage/overlay.ts";
import type { RecordGenerator } from "../../src/storage/record-batch.ts";
import type { RecordCopies } from "../../src/storage/record-copy-list.ts";
import type { RecordUse } from "../../src/storage/revision-search.ts";
import { Bucket, type BucketName, MetaKey, uint64Bytes } from "../../src/storage/schema.ts";

interface MemoryRecord {
  readonly main: number;
  readonly sub: number;
  readonly tombstone: boolean;
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

const PAGE_BYTES = 1 << 16;

export class MemoryStore implements RecordStore {
  recordBuffer: Uint8Array = new Uint8Array(PAGE_BYTES);
  foundBytes: Uint8Array = this.recordBuffer;
  foundStart = 0;
  foundEnd = 0;
  appliedIndex = 0;
  term = 0;
  sizeBytes = 0;
  confState: Uint8Array | undefined;
  /** True while an entry is partially applied, when the state must not be committed. */
  isHeld = false;

  /** Sorted by revision. */
  #records: MemoryRecord[] = [];
  #buckets = new Map<BucketName, Map<string, Uint8Array>>();
  #used = 0;
  #borrowed: Uint8Array | undefined;

  /** Returns what a crash now would leave behind if everything had been synced. */
  copy(): MemoryStore {
    assert(!this.isHeld, "copied the store while an entry was partially applied");
    const copy = new MemoryStore();
    copy.appliedIndex = this.appliedIndex;
    copy.term = this.term;
    copy.sizeBytes = this.sizeBytes;
    copy.confState = this.confState;
    copy.#records = this.#records.slice();
    for (const [name, bucket] of this.#buckets) copy.#buckets.set(name, new Map(bucket));
    copy.put(Bucket.meta, MetaKey.term, uint64Bytes(this.term));
    for (const key of [MetaKey.consistentIndex, MetaKey.quorateIndex]) {
      copy.put(Bucket.meta, key, uint64Bytes(this.appliedIndex));
    }
    return copy;
  }

  get recordCount(): number {
    return this.#records.length;
  }

  reserveRecord(main: number, sub: number, tombstone: boolean, valueBytes: number): number {
    const last = this.#records.at(-1);
    assert(
      last === undefined || main > last.main || (main === last.main && sub > last.sub),
      "records must be appended in revision order",
    );
    if (this.#used + valueBytes > this.recordBuffer.length) {
      this.recordBuffer = new Uint8Array(Math.max(PAGE_BYTES, valueBytes));
      this.#used = 0;
    }
    const start = this.#used;
    this.#used += valueBytes;
    const end = this.#used;
    this.#records.push({ main, sub, tombstone, bytes: this.recordBuffer, start, end });
    this.sizeBytes += valueBytes;
    return start;
  }

  generateRecord(
    main: number,
    sub: number,
    tombstone: boolean,
    valueBytes: number,
    generator: RecordGenerator,
  ): void {
    const value = generator.generate(sub, /* headBytes */ 0);
    assert(value.length === valueBytes, "a generated record has the wrong size", value.length);
    const start = this.reserveRecord(main, sub, tombstone, valueBytes);
    this.recordBuffer.set(value, start);
  }

  readonly firstGeneratedRevision: number = Number.POSITIVE_INFINITY;

  findRecord(main: number, sub: number, use: RecordUse = "retain"): boolean {
    // Destroy the last borrowed record, so that tests fail if a caller has kept it.
    this.#borrowed?.fill(0xff);
    this.#borrowed = undefined;
    const record = this.#records[this.#lowerBound(main, sub)];
    if (record === undefined || record.main !== main || record.sub !== sub) return false;
    if (record.tombstone) return false;
    this.foundBytes = record.bytes;
    this.foundStart = record.start;
    this.foundEnd = record.end;
    if (use === "retain") return true;
    this.foundBytes = this.#borrowed = record.bytes.slice(record.start, record.end);
    this.foundStart = 0;
    this.foundEnd = this.foundBytes.length;
    return true;
  }

  tryNonBlocking(read: () => void): boolean {
    read();
    return true;
  }

  afterPrefetch(task: () => void): void {
    task();
  }

  copyRecords({ count, mainRevisions, subRevisions, offsets, bytes }: RecordCopies): boolean {
    for (let at = 0; at < count; at++) {
      if (!this.findRecord(mainRevisions[at]!, subRevisions[at]!))
        throw new Error(`no record ${mainRevisions[at]}`);
      bytes.set(this.foundBytes.subarray(this.foundStart, this.foundEnd), offsets[at]);
    }
    return true;
  }

  scanRecords(fromMain: number, fromSub: number, visit: RecordVisitor): void {
    for (let at = this.#lowerBound(fromMain, fromSub); at < this.#records.length; at++) {
      const record = this.#records[at]!;
      const { main, sub, tombstone, bytes, start, end } = record;
      if (!visit(main, sub, tombstone, bytes, start, end)) return;
    }
  }

  deleteRecord(main: number, sub: number, tombstone: boolean, checksum: number): void {
    const at = this.#lowerBound(main, sub);
    const record = this.#records[at];
    if (record?.main !== main || record.sub !== sub) {
      assert(checksum === 0, "deleted a record that does not exist", main);
      return;
    }
    const actual = recordChecksum(
      main,
      sub,
      record.tombstone,
      record.bytes,
      record.start,
      record.end,
    );
    const isSame = record.tombstone === tombstone && (checksum === 0 || checksum === actual);
    assert(isSame, "deleted a record that differs from its description", main);
    this.#records.splice(at, 1);
  }

  get(bucket: BucketName, key: Uint8Array): Uint8Array | undefined {
    return this.#buckets.get(bucket)?.get(text(key));
  }

  put(bucket: BucketName, key: Uint8Array, value: Uint8Array | DeferredValue): void {
    let entries = this.#buckets.get(bucket);
    if (entries === undefined) this.#buckets.set(bucket, (entries = new Map()));
    entries.set(text(key), new Change(key, value).bytes.slice(key.length));
  }

  delete(bucket: BucketName, key: Uint8Array): void {
    this.#buckets.get(bucket)?.delete(text(key));
  }

  forEach(bucket: BucketName, visit: EntryVisitor, after: Uint8Array = new Uint8Array(0)): void {
    const entries = [...(this.#buckets.get(bucket) ?? [])].sort(([a], [b]) => (a < b ? -1 : 1));
    for (const [key, value] of entries) {
      if (key > text(after) && visit(Buffer.from(key, "latin1"), value) === false) return;
    }
  }

  holdBatch(): void {
    this.isHeld = true;
  }

  setApplied(index: number, term: number): void {
    this.isHeld = false;
    this.appliedIndex = index;
    this.term = term;
  }

  setConfState(json: Uint8Array): void {
    this.confState = json;
  }

  /** Returns the index of the first record at or after the revision. */
  #lowerBound(main: number, sub: number): number {
    let low = 0;
    let high = this.#records.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      const record = this.#records[middle]!;
      if (record.main < main || (record.main === main && record.sub < sub)) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

function text(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("latin1");
}
