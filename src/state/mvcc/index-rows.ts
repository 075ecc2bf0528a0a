// Lets one pass over a received database both verify it and build its key index. The verification
// runs on a worker thread, and sends the main thread a row for each record, which has all that the
// index needs. The main thread therefore neither reads the file nor computes a checksum.

import type { Meta } from "../../storage/bolt/meta.ts";
import type { BulkJob } from "../../storage/bulk.ts";
import { ByteBuffer } from "../../storage/record-list.ts";
import { type RecordObserver, type Verified, verifyAndList } from "../../storage/verify.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import type { RestoredRecord } from "./key-index.ts";

/** The worker sends its rows at either size. The main thread adds that many in about 10 ms. */
const MAX_LISTED_ROWS = 8192;
const MAX_ROW_KEY_BYTES = 1 << 20;
/** @fixed Part of the rows' layout. */
const FIELDS_PER_ROW = 8;

/** A record without its key and value. */
export interface IndexRow extends RestoredRecord {
  lease: bigint;
  /** The size of the encoded KeyValue. */
  sizeBytes: number;
  /** Its `recordChecksum`. */
  checksum: number;
  keyStart: number;
  keyEnd: number;
}

export function newIndexRow(): IndexRow {
  return {
    main: 0,
    sub: 0,
    tombstone: false,
    created: 0,
    version: 0,
    lease: 0n,
    sizeBytes: 0,
    checksum: 0,
    keyStart: 0,
    keyEnd: 0,
  };
}

/** Consecutive records, as plain data that can be copied between threads. */
export interface IndexRows {
  readonly fields: Float64Array;
  /** One for each row. */
  readonly leases: BigInt64Array;
  readonly keys: Uint8Array;
}

/** Fills `row`, whose key is then in `rows.keys`. */
export function readIndexRow({ fields, leases }: IndexRows, number: number, row: IndexRow): void {
  const at = number * FIELDS_PER_ROW;
  row.main = fields[at]!;
  row.sub = fields[at + 1]!;
  row.tombstone = fields[at + 2] === 1;
  row.created = fields[at + 3]!;
  row.version = fields[at + 4]!;
  row.sizeBytes = fields[at + 5]! >>> 0;
  row.checksum = fields[at + 6]! | 0;
  row.keyStart = number === 0 ? 0 : fields[at - 1]! | 0;
  row.keyEnd = fields[at + 7]! | 0;
  row.lease = leases[number]!;
}

/** Like `verifyJob`, but also sends the rows of all records, in revision order. */
export const indexRowsJob: BulkJob<{ readonly meta: Meta }, Verified, IndexRows> = {
  name: "snapshot verification",
  run(source, { meta }) {
    const rows = new IndexRowsBuilder();
    return verifyAndList(source, meta, rows, rows.add);
  },
};

class IndexRowsBuilder {
  readonly #view = new KeyValueView();
  #fields = new Float64Array(MAX_LISTED_ROWS * FIELDS_PER_ROW);
  #leases = new BigInt64Array(MAX_LISTED_ROWS);
  readonly #keys = new ByteBuffer();
  #count = 0;

  get isEmpty(): boolean {
    return this.#count === 0;
  }

  get isFull(): boolean {
    return this.#count >= MAX_LISTED_ROWS || this.#keys.length >= MAX_ROW_KEY_BYTES;
  }

  readonly add: RecordObserver = (main, sub, bytes, start, end, tombstone, checksum) => {
    const view = this.#view;
    viewKeyValue(bytes, start, end, view);
    this.#keys.append(bytes.subarray(view.keyStart, view.keyEnd));
    if (this.#count === this.#leases.length) this.#grow();
    const fields = this.#fields;
    const at = this.#count * FIELDS_PER_ROW;
    fields[at] = main;
    fields[at + 1] = sub;
    fields[at + 2] = tombstone ? 1 : 0;
    fields[at + 3] = view.createRevision;
    fields[at + 4] = view.version;
    fields[at + 5] = end - start;
    fields[at + 6] = checksum;
    fields[at + 7] = this.#keys.length;
    this.#leases[this.#count++] = view.lease;
  };

  /** The rows are taken only between two pages, so a full builder must accept more. */
  #grow(): void {
    const [fields, leases] = [this.#fields, this.#leases];
    this.#fields = new Float64Array(2 * fields.length);
    this.#fields.set(fields);
    this.#leases = new BigInt64Array(2 * leases.length);
    this.#leases.set(leases);
  }

  take(): IndexRows {
    const rows = {
      fields: this.#fields.slice(0, this.#count * FIELDS_PER_ROW),
      leases: this.#leases.slice(0, this.#count),
      keys: this.#keys.bytes.slice(0, this.#keys.length),
    };
    this.#count = this.#keys.length = 0;
    return rows;
  }
}
