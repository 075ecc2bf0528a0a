// HPACK's index space (RFC 7541, 2.3): 61 static entries, then the dynamic entries, newest first.
// The dynamic table is a ring buffer, so insertion and eviction take constant time.

import { HeaderField } from "./headers.ts";

/**
 * SETTINGS_HEADER_TABLE_SIZE in both directions: the protocol's default, which is enough for gRPC.
 * @fixed RFC 7541 defines it.
 */
export const MAX_TABLE_BYTES = 4096;
/**
 * The number of entries in the ring buffer, which must be a power of two. The table never has more
 * than 128 entries, because each entry counts as at least 32 bytes.
 * @fixed It follows from the table's size.
 */
const RING_SIZE = 128;
/** @fixed RFC 7541 defines it. */
export const STATIC_ENTRIES = 61;

/** Created lazily, to keep startup fast. */
const staticFields: (HeaderField | undefined)[] = new Array(STATIC_ENTRIES + 1).fill(undefined);

/** RFC 7541, appendix A. Each line is a static entry: a header name and its value, if any. */
const STATIC_ROWS = `:authority
:method GET
:method POST
:path /
:path /index.html
:scheme http
:scheme https
:status 200
:status 204
:status 206
:status 304
:status 400
:status 404
:status 500
accept-charset
accept-encoding gzip, deflate
accept-language
accept-ranges
accept
access-control-allow-origin
age
allow
authorization
cache-control
content-disposition
content-encoding
content-language
content-length
content-location
content-range
content-type
cookie
date
etag
expect
expires
from
host
if-match
if-modified-since
if-none-match
if-range
if-unmodified-since
last-modified
link
location
max-forwards
proxy-authenticate
proxy-authorization
range
referer
refresh
retry-after
server
set-cookie
strict-transport-security
transfer-encoding
user-agent
vary
via
www-authenticate`.split("\n");

export class HpackTable {
  readonly #ring: (HeaderField | undefined)[] = new Array(RING_SIZE).fill(undefined);
  /** Ring position of the newest entry. */
  #newest = 0;
  #count = 0;
  #sizeBytes = 0;
  #limitBytes = MAX_TABLE_BYTES;

  /** Returns the field at HPACK index `index` (from 1), or undefined. */
  get(index: number): HeaderField | undefined {
    if (index <= STATIC_ENTRIES) return staticFields[index] ?? makeStaticField(index);
    const age = index - STATIC_ENTRIES - 1;
    if (age >= this.#count) return undefined;
    return this.#ring[(this.#newest - age) & (RING_SIZE - 1)];
  }

  add(field: HeaderField): void {
    this.#evictTo(this.#limitBytes - field.sizeBytes);
    // An entry larger than the table empties it and is not kept (RFC 7541, 4.4).
    if (field.sizeBytes > this.#limitBytes) return;
    this.#newest = (this.#newest + 1) & (RING_SIZE - 1);
    this.#ring[this.#newest] = field;
    this.#count++;
    this.#sizeBytes += field.sizeBytes;
  }

  setLimit(limitBytes: number): void {
    this.#limitBytes = limitBytes;
    this.#evictTo(limitBytes);
  }

  #evictTo(sizeBytes: number): void {
    while (this.#count > 0 && this.#sizeBytes > sizeBytes) {
      const oldest = (this.#newest - this.#count + 1) & (RING_SIZE - 1);
      this.#sizeBytes -= this.#ring[oldest]!.sizeBytes;
      this.#ring[oldest] = undefined;
      this.#count--;
    }
  }
}

/** Returns undefined for index 0, which is invalid. */
function makeStaticField(index: number): HeaderField | undefined {
  if (index === 0) return undefined;
  const [name = "", ...value] = STATIC_ROWS[index - 1]!.split(" ");
  const field = new HeaderField(name, value.join(" "));
  staticFields[index] = field;
  return field;
}

// HPACK's primitive encodings (RFC 7541, 5).

/**
 * Writes a prefixed integer and returns the end offset. In the first byte, `mask` selects the bits
 * available to the integer, and `pattern` supplies the other bits.
 */
export function writeInteger(
  target: Uint8Array,
  at: number,
  mask: number,
  pattern: number,
  value: number,
): number {
  if (value < mask) {
    target[at] = pattern | value;
    return at + 1;
  }
  target[at] = pattern | mask;
  let offset = at + 1;
  let rest = value - mask;
  while (rest >= 0x80) {
    target[offset++] = 0x80 | (rest & 0x7f);
    rest >>>= 7;
  }
  target[offset++] = rest;
  return offset;
}

/**
 * Writes a string literal without Huffman coding. Each character is one byte, because header values
 * are latin1.
 */
export function writeString(target: Uint8Array, at: number, text: string): number {
  const offset = writeInteger(target, at, /* mask */ 0x7f, /* pattern */ 0x00, text.length);
  for (let index = 0; index < text.length; index++) {
    target[offset + index] = text.charCodeAt(index);
  }
  return offset + text.length;
}
