// HPACK encoder for responses (RFC 7541). Only the two fields that occur in nearly every response
// enter the dynamic table: "content-type: application/grpc" and "grpc-status: 0". The headers then
// take two bytes and the trailers one, which saves CPU on both sides. All other fields are sent as
// unindexed literals.
//
// The dynamic table depends on the order in which header blocks are sent, so encode a block only
// when writing it into the output buffer.

import { MAX_TABLE_BYTES, STATIC_ENTRIES, writeInteger, writeString } from "./hpack-table.ts";

// The first byte of each representation is a bit pattern followed by an integer (RFC 7541, 6):
//
//   pattern  integer mask  representation
//   0x80     0x7f          indexed field
//   0x40     0x3f          literal that is added to the dynamic table
//   0x20     0x1f          dynamic table size update
//   0x00     0x0f          literal that is not added to the table

// Indices in HPACK's static table (RFC 7541, appendix A). Entry 8 is ":status: 200", and its name
// is also used for other status codes.
const STATUS_NAME_INDEX = 8;
const STATUS_200 = 0x80 | STATUS_NAME_INDEX;
const CONTENT_TYPE_INDEX = 31;
const GRPC_CONTENT_TYPE = "application/grpc";
const GRPC_STATUS = "grpc-status";
/**
 * The table size that the two entries need, including HPACK's overhead of 32 bytes each. If the
 * peer allows only a smaller size, the encoder does not use the dynamic table.
 */
const TABLE_BYTES_NEEDED =
  "content-type".length + GRPC_CONTENT_TYPE.length + 32 + GRPC_STATUS.length + 1 + 32;

const contentTypeLiteral = literalOfIndexedName(CONTENT_TYPE_INDEX, 0x0f, 0x00, GRPC_CONTENT_TYPE);
const contentTypeIndexingLiteral = literalOfIndexedName(
  CONTENT_TYPE_INDEX,
  0x3f,
  0x40,
  GRPC_CONTENT_TYPE,
);
const statusOkLiteral = literal(0x00, GRPC_STATUS, "0");
const statusOkIndexingLiteral = literal(0x40, GRPC_STATUS, "0");

/**
 * Upper bound on the encoded size of the gRPC headers or trailers, including table size updates.
 * @fixed It follows from the encoding.
 */
export const MAX_GRPC_BLOCK_BYTES = 48;

export class HpackEncoder {
  /** HPACK indices in the dynamic table; 0 means absent. */
  #contentTypeIndex = 0;
  #statusOkIndex = 0;
  #limitBytes = MAX_TABLE_BYTES;
  /** True if the next header block must start by setting the table size to 0. */
  #mustEmptyTable = false;
  /** True if that block must then set the table size to `#limitBytes`. */
  #mustRestoreTable = false;

  /** Applies the peer's SETTINGS_HEADER_TABLE_SIZE. */
  setPeerLimit(bytes: number): void {
    const limitBytes = bytes < TABLE_BYTES_NEEDED ? 0 : Math.min(bytes, MAX_TABLE_BYTES);
    if (limitBytes === this.#limitBytes) return;
    // Always clear the table, which is simpler than evicting entries individually.
    this.#limitBytes = limitBytes;
    this.#contentTypeIndex = 0;
    this.#statusOkIndex = 0;
    this.#mustEmptyTable = true;
    this.#mustRestoreTable = limitBytes > 0;
  }

  /** The number of bytes that `writeGrpcHead` would write now. */
  get grpcHeadBytes(): number {
    if (this.#contentTypeIndex !== 0) return 2;
    let bytes =
      1 + (this.#limitBytes === 0 ? contentTypeLiteral : contentTypeIndexingLiteral).length;
    if (this.#mustEmptyTable) bytes++;
    if (this.#mustRestoreTable) bytes += integerBytes(0x1f, this.#limitBytes);
    return bytes;
  }

  /** Writes ":status: 200" and gRPC's content type. Returns the new offset. */
  writeGrpcHead(target: Uint8Array, at: number): number {
    if (this.#contentTypeIndex !== 0) {
      target[at] = STATUS_200;
      target[at + 1] = 0x80 | this.#contentTypeIndex;
      return at + 2;
    }
    let offset = this.#writeTableUpdates(target, at);
    target[offset++] = STATUS_200;
    return this.#writeContentType(target, offset);
  }

  /** Writes "grpc-status: 0". Returns the new offset. */
  writeGrpcOk(target: Uint8Array, at: number): number {
    if (this.#statusOkIndex !== 0) {
      target[at] = 0x80 | this.#statusOkIndex;
      return at + 1;
    }
    const offset = this.#writeTableUpdates(target, at);
    if (this.#limitBytes === 0) {
      target.set(statusOkLiteral, offset);
      return offset + statusOkLiteral.length;
    }
    // A new entry takes the first dynamic index, and the existing entry moves up by one.
    if (this.#contentTypeIndex !== 0) this.#contentTypeIndex++;
    this.#statusOkIndex = STATIC_ENTRIES + 1;
    target.set(statusOkIndexingLiteral, offset);
    return offset + statusOkIndexingLiteral.length;
  }

  /**
   * Writes arbitrary fields, ":status" first, and returns the new offset. `target` needs
   * `maxFieldsBytes` of space.
   */
  writeFields(
    target: Uint8Array,
    at: number,
    fields: readonly (readonly [string, string])[],
  ): number {
    let offset = this.#writeTableUpdates(target, at);
    for (const [name, value] of fields) {
      if (name === ":status") {
        if (value === "200") target[offset++] = STATUS_200;
        else offset = writeString(target, writeStatusName(target, offset), value);
      } else if (name === "content-type" && value === GRPC_CONTENT_TYPE) {
        offset = this.#writeContentType(target, offset);
      } else {
        target[offset++] = 0x00;
        offset = writeString(target, offset, name);
        offset = writeString(target, offset, value);
      }
    }
    return offset;
  }

  #writeContentType(target: Uint8Array, at: number): number {
    if (this.#contentTypeIndex !== 0) {
      target[at] = 0x80 | this.#contentTypeIndex;
      return at + 1;
    }
    if (this.#limitBytes === 0) {
      target.set(contentTypeLiteral, at);
      return at + contentTypeLiteral.length;
    }
    // A new entry takes the first dynamic index, and the existing entry moves up by one.
    if (this.#statusOkIndex !== 0) this.#statusOkIndex++;
    this.#contentTypeIndex = STATIC_ENTRIES + 1;
    target.set(contentTypeIndexingLiteral, at);
    return at + contentTypeIndexingLiteral.length;
  }

  /** Announces a changed limit at the start of the next block (RFC 7541, 4.2). */
  #writeTableUpdates(target: Uint8Array, at: number): number {
    let offset = at;
    if (this.#mustEmptyTable) target[offset++] = 0x20;
    if (this.#mustRestoreTable) offset = writeInteger(target, offset, 0x1f, 0x20, this.#limitBytes);
    this.#mustEmptyTable = false;
    this.#mustRestoreTable = false;
    return offset;
  }
}

/** Returns an upper bound on the number of bytes that `writeFields` writes. */
export function maxFieldsBytes(fields: readonly (readonly [string, string])[]): number {
  let bytes = MAX_GRPC_BLOCK_BYTES;
  // Each field needs one byte for its representation type and up to four for each of its lengths.
  for (const [name, value] of fields) bytes += name.length + value.length + 9;
  return bytes;
}

function writeStatusName(target: Uint8Array, at: number): number {
  target[at] = STATUS_NAME_INDEX;
  return at + 1;
}

function integerBytes(mask: number, value: number): number {
  if (value < mask) return 1;
  let bytes = 2;
  for (let rest = value - mask; rest >= 0x80; rest >>>= 7) bytes++;
  return bytes;
}

function literal(pattern: number, name: string, value: string): Uint8Array {
  // The 9 bytes are for the representation type and the two lengths, as in `maxFieldsBytes`.
  const bytes = new Uint8Array(name.length + value.length + 9);
  bytes[0] = pattern;
  return bytes.slice(0, writeString(bytes, writeString(bytes, 1, name), value));
}

function literalOfIndexedName(
  index: number,
  mask: number,
  pattern: number,
  value: string,
): Uint8Array {
  const bytes = new Uint8Array(value.length + 9);
  const offset = writeInteger(bytes, 0, mask, pattern, index);
  return bytes.slice(0, writeString(bytes, offset, value));
}
