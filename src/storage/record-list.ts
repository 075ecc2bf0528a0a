// A worker thread has no access to the key index. A bulk job (bulk.ts) that needs the index sends
// the main thread lists of the records that it has read, with their keys but without their values.

/** A list is full at this length, because the main thread looks it up in one step of about 2 ms. */
const MAX_RECORDS = 4096;
const MAX_KEY_BYTES = 1 << 20;
/** @fixed Part of the list's layout. */
const FIELDS_PER_RECORD = 4;

export interface RecordList {
  /** Per record: the main and sub revision, a checksum, and the end of the key in `keys`. */
  readonly fields: Float64Array;
  readonly keys: Uint8Array;
}

/** The record's key is `keys[keyStart, keyEnd)`. The job defines what the checksum covers. */
type ListedRecordVisitor = (
  main: number,
  sub: number,
  keyStart: number,
  keyEnd: number,
  checksum: number,
) => void;

export function forEachListedRecord({ fields }: RecordList, visit: ListedRecordVisitor): void {
  for (let at = 0; at < fields.length; at += FIELDS_PER_RECORD) {
    const keyStart = at === 0 ? 0 : fields[at - 1]!;
    visit(fields[at]!, fields[at + 1]!, keyStart, fields[at + 3]!, fields[at + 2]!);
  }
}

export class RecordListBuilder {
  #fields: number[] = [];
  readonly #keys = new ByteBuffer();

  get isEmpty(): boolean {
    return this.#fields.length === 0;
  }

  /** A full list still accepts records, so that the caller can finish the current page. */
  get isFull(): boolean {
    return (
      this.#fields.length >= MAX_RECORDS * FIELDS_PER_RECORD || this.#keys.length >= MAX_KEY_BYTES
    );
  }

  add(main: number, sub: number, key: Uint8Array, checksum = 0): void {
    this.#keys.append(key);
    this.#fields.push(main, sub, checksum, this.#keys.length);
  }

  /** Returns the records that were added since the last call. */
  take(): RecordList {
    const fields = new Float64Array(this.#fields);
    const keys = this.#keys.bytes.slice(0, this.#keys.length);
    this.#fields = [];
    this.#keys.length = 0;
    return { fields, keys };
  }
}

/** A growable buffer. Its content is `bytes[0, length)`. */
export class ByteBuffer {
  bytes: Uint8Array = new Uint8Array(0);
  length = 0;

  append(more: Uint8Array): void {
    if (this.length + more.length > this.bytes.length) {
      const grown = new Uint8Array(Math.max(this.length + more.length, 2 * this.bytes.length));
      grown.set(this.bytes.subarray(0, this.length));
      this.bytes = grown;
    }
    this.bytes.set(more, this.length);
    this.length += more.length;
  }
}
