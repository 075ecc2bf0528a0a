// Every change to a user rewrites its whole record, which may list thousands of roles. Copying the
// rest of the record is many times faster than encoding it again.

import { assert } from "../../base/assert.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import { sizeDelimited, writeBytes } from "../../wire/protobuf/writer.ts";

/** A change to a list, as for `Array.prototype.splice`. */
export interface Splice {
  readonly index: number;
  readonly deleteCount: 0 | 1;
  readonly inserted?: Uint8Array;
}

/**
 * Returns a copy of the canonically encoded `record` with a change to its repeated,
 * length-delimited field number `field`, which must be below 16.
 */
export function spliceField(record: Uint8Array, field: number, splice: Splice): Uint8Array {
  const { index, deleteCount, inserted } = splice;
  const tag = (field << 3) | 2;
  const reader = new Reader(record, 0, record.length);
  while (reader.at < reader.end && record[reader.at]! < tag) reader.skip(reader.tag());
  const skipElements = (count: number): number => {
    for (let remaining = count; remaining > 0; remaining--) {
      assert(record[reader.at++] === tag, "a record has fewer elements than its list", index);
      const length = reader.length();
      reader.at += length;
    }
    return reader.at;
  };
  const head = record.subarray(0, skipElements(index));
  const tail = record.subarray(skipElements(deleteCount));
  const insertedBytes = inserted === undefined ? 0 : 1 + sizeDelimited(inserted.length);
  const changed = new Uint8Array(head.length + insertedBytes + tail.length);
  changed.set(head);
  if (inserted !== undefined) {
    changed[head.length] = tag;
    writeBytes(changed, head.length + 1, inserted);
  }
  changed.set(tail, head.length + insertedBytes);
  return changed;
}
