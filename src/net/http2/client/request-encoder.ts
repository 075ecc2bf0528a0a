// HPACK encoder for requests (RFC 7541). Nearly all of a client's header fields repeat, so they
// enter the dynamic table once and then take one byte each. While the table is unchanged, the
// header block for a given gRPC method and metadata is constant, so it is cached.
//
// The table depends on the order in which blocks reach the wire, so encode a block only when
// writing it into the output buffer.

import { KeyedMap } from "../../../base/keyed-map.ts";
import { ENTRY_OVERHEAD_BYTES } from "../headers.ts";
import { MAX_TABLE_BYTES, STATIC_ENTRIES, writeInteger, writeString } from "../hpack-table.ts";

export type Metadata = Readonly<Record<string, string>>;

/** The fields that vary between calls on a connection. */
export interface RequestHead {
  readonly path: string;
  readonly metadata: Metadata | undefined;
  /** The value of grpc-timeout. It changes with each call, so it never enters the table. */
  readonly timeout: string | undefined;
}

/** The fields that all calls of one connection share. */
export interface CommonFields {
  readonly scheme: "http" | "https";
  readonly authority: string;
}

/** HPACK encodings of fields whose name and value are both in the static table. */
const METHOD_POST = 0x83;
const SCHEME: Readonly<Record<CommonFields["scheme"], number>> = { http: 0x86, https: 0x87 };
/** Indices of header names in HPACK's static table. */
const STATIC_NAME_INDEX: Readonly<Record<string, number>> = {
  ":authority": 1,
  ":path": 4,
  "content-type": 31,
  "user-agent": 58,
};
/** A larger field would evict too much of the table, so it is sent as an unindexed literal. */
const MAX_ENTRY_BYTES = MAX_TABLE_BYTES / 4;
const USER_AGENT = "quorate";
const TIMEOUT_NAME = "grpc-timeout";
/** The size of the fields that every request has, without the values that vary. */
const FIXED_LIST_BYTES = [
  ":method POST",
  ":scheme https",
  ":path ",
  ":authority ",
  "te trailers",
  "content-type application/grpc",
  `user-agent ${USER_AGENT}`,
  `${TIMEOUT_NAME} `,
].reduce((sum, field) => sum + entryBytes(field), 0);

interface CachedBlock {
  readonly metadata: Metadata | undefined;
  /** The encoder's insertion count when the block was cached. A later insertion invalidates it. */
  readonly insertedCount: number;
  readonly bytes: Uint8Array;
}

export class RequestEncoder {
  readonly #common: CommonFields;
  /** The dynamic table: maps a field's name and value to its insertion number, oldest first. */
  readonly #insertionNumbers = new KeyedMap<string, number>();
  #sizeBytes = 0;
  #insertedCount = 0;
  #limitBytes = MAX_TABLE_BYTES;
  #hasNewLimit = false;
  /** The most recent header block of each method, without the timeout field. */
  readonly #blocks = new KeyedMap<string, CachedBlock>();

  constructor(common: CommonFields) {
    this.#common = common;
  }

  /** Applies the server's SETTINGS_HEADER_TABLE_SIZE. */
  setPeerLimit(bytes: number): void {
    const limitBytes = Math.min(bytes, MAX_TABLE_BYTES);
    if (limitBytes === this.#limitBytes) return;
    // Clear the table on every change of the limit, which is simpler than evicting entries
    // individually.
    this.#limitBytes = limitBytes;
    this.#hasNewLimit = true;
    this.#insertionNumbers.clear();
    this.#blocks.clear();
    this.#sizeBytes = 0;
  }

  /**
   * Returns an upper bound for the size of the header list (RFC 9113, 6.5.2). It also bounds the
   * bytes that `write` emits, because a field's encoding overhead is less than the 32 bytes that
   * the RFC adds per field.
   */
  headerListBytes({ path, metadata, timeout = "" }: RequestHead): number {
    let bytes = FIXED_LIST_BYTES + path.length + this.#common.authority.length + timeout.length;
    for (const name in metadata) {
      bytes += name.length + metadata[name]!.length + ENTRY_OVERHEAD_BYTES;
    }
    return bytes;
  }

  /** Writes the block of a request. Returns the new offset. */
  write(target: Uint8Array, at: number, { path, metadata, timeout }: RequestHead): number {
    let offset: number;
    const last = this.#blocks.get(path);
    if (last?.metadata === metadata && last?.insertedCount === this.#insertedCount) {
      target.set(last.bytes, at);
      offset = at + last.bytes.length;
    } else {
      const start = this.#writeNewLimit(target, at);
      const before = this.#insertedCount;
      offset = this.#writeFields(target, start, path, metadata);
      // Cache the block only if it inserted no table entries, because sending it again would insert
      // them again.
      if (before === this.#insertedCount) {
        const bytes = Uint8Array.from(target.subarray(start, offset));
        this.#blocks.set(path, { metadata, insertedCount: before, bytes });
      }
    }
    if (timeout === undefined) return offset;
    target[offset] = 0x00; // An unindexed literal with a new name (RFC 7541, 6.2.2).
    return writeString(target, writeString(target, offset + 1, TIMEOUT_NAME), timeout);
  }

  #writeFields(
    target: Uint8Array,
    at: number,
    path: string,
    metadata: Metadata | undefined,
  ): number {
    target[at] = METHOD_POST;
    target[at + 1] = SCHEME[this.#common.scheme];
    let offset = this.#writeField(target, at + 2, ":path", path);
    offset = this.#writeField(target, offset, ":authority", this.#common.authority);
    offset = this.#writeField(target, offset, "te", "trailers");
    offset = this.#writeField(target, offset, "content-type", "application/grpc");
    offset = this.#writeField(target, offset, "user-agent", USER_AGENT);
    for (const name in metadata) {
      offset = this.#writeField(target, offset, name, metadata[name]!);
    }
    return offset;
  }

  #writeField(target: Uint8Array, at: number, name: string, value: string): number {
    const key = `${name}\0${value}`;
    const insertionNumber = this.#insertionNumbers.get(key);
    if (insertionNumber !== undefined) {
      // An indexed field (RFC 7541, 6.1). The newest dynamic entry follows the static table.
      const index = STATIC_ENTRIES + 1 + this.#insertedCount - insertionNumber;
      return writeInteger(target, at, /* mask */ 0x7f, /* pattern */ 0x80, index);
    }
    const entersTable = entryBytes(key) <= Math.min(MAX_ENTRY_BYTES, this.#limitBytes);
    if (entersTable) this.#insertEntry(key);
    // A literal that enters the table (RFC 7541, 6.2.1), or an unindexed literal (6.2.2).
    const [mask, pattern] = entersTable ? [0x3f, 0x40] : [0x0f, 0x00];
    const index = STATIC_NAME_INDEX[name] ?? 0;
    const offset = writeInteger(target, at, mask!, pattern!, index);
    return writeString(target, index > 0 ? offset : writeString(target, offset, name), value);
  }

  #insertEntry(key: string): void {
    this.#sizeBytes += entryBytes(key);
    for (const oldest of this.#insertionNumbers.keys()) {
      if (this.#sizeBytes <= this.#limitBytes) break;
      this.#sizeBytes -= entryBytes(oldest);
      this.#insertionNumbers.delete(oldest);
    }
    this.#insertionNumbers.set(key, ++this.#insertedCount);
  }

  /** Announces a changed limit at the start of the next block (RFC 7541, 4.2). */
  #writeNewLimit(target: Uint8Array, at: number): number {
    if (!this.#hasNewLimit) return at;
    this.#hasNewLimit = false;
    // Two table size updates: the first, to 0, clears the server's copy of the table.
    target[at] = 0x20;
    return writeInteger(target, at + 1, /* mask */ 0x1f, /* pattern */ 0x20, this.#limitBytes);
  }
}

/**
 * Returns the HPACK size of a table entry. `key` is its name and value, joined by one character.
 */
function entryBytes(key: string): number {
  return key.length - 1 + ENTRY_OVERHEAD_BYTES;
}
