// CRC-32C (Castagnoli). Long inputs go to the CPU's CRC instruction where a program has loaded the
// addon for it (io/hardware-crc.ts). The client library has none, and uses only the tables. Table t
// holds the CRC contribution of a byte that is followed by t more bytes.

/** Returns the unsigned CRC of `bytes`, continuing from the unsigned CRC `previous`. */
export type NativeCrc = (bytes: Uint8Array, previous: number) => number;

/**
 * For fewer bytes, a native call or a new DataView costs more than it saves.
 * @atLeast 16 One iteration of slicing-by-16 reads 16 bytes.
 */
const MIN_BULK_BYTES = 256;
/** `Crc32c` collects shorter inputs than this, because copying them costs less than a call. */
const MAX_GATHERED_BYTES = 2048;
/** For fewer bytes, a loop copies faster than a view can be created. */
const MIN_VIEWED_BYTES = 32;

const tables = makeTables(0x82f63b78, 16);
let native: NativeCrc | undefined;

/** Makes this thread use `implementation` for long inputs. */
export function setNativeCrc32c(implementation: NativeCrc): void {
  native = implementation;
}

/**
 * Returns the unsigned checksum of `bytes[start, end)`. To checksum incrementally, pass the result
 * for the preceding chunks as `previous`.
 */
export function crc32c(
  bytes: Uint8Array,
  start = 0,
  end: number = bytes.length,
  previous = 0,
): number {
  const length = end - start;
  if (length < MIN_BULK_BYTES) return sliceBy8(tables, bytes, start, end, previous);
  if (native !== undefined) {
    return native(new Uint8Array(bytes.buffer, bytes.byteOffset + start, length), previous >>> 0);
  }
  const at = end - (length % 16);
  const view = new DataView(bytes.buffer, bytes.byteOffset, end);
  return sliceBy8(tables, bytes, at, end, ~updateSlice16(view, start, at, ~previous));
}

/** Computes the CRC for which `makeTables` has made at least eight tables in `t`. */
export function sliceBy8(
  t: Int32Array,
  bytes: Uint8Array,
  start: number,
  end: number,
  previous: number,
): number {
  let crc = ~previous;
  let at = start;
  for (const wordsEnd = end - 7; at < wordsEnd; at += 8) {
    crc ^= bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24);
    crc =
      t[1792 | (crc & 255)]! ^
      t[1536 | ((crc >>> 8) & 255)]! ^
      t[1280 | ((crc >>> 16) & 255)]! ^
      t[1024 | (crc >>> 24)]! ^
      t[768 | bytes[at + 4]!]! ^
      t[512 | bytes[at + 5]!]! ^
      t[256 | bytes[at + 6]!]! ^
      t[bytes[at + 7]!]!;
  }
  for (; at < end; at++) crc = t[(crc ^ bytes[at]!) & 255]! ^ (crc >>> 8);
  return ~crc >>> 0;
}

/** A CRC-32C over many short inputs, such as the records of a database. */
export class Crc32c {
  readonly #gathered = new Uint8Array(16 * MAX_GATHERED_BYTES);
  #gatheredBytes = 0;
  #crc = 0;

  get value(): number {
    this.#flush();
    return this.#crc;
  }

  update(bytes: Uint8Array, start = 0, end: number = bytes.length): void {
    const length = end - start;
    const gathered = this.#gathered;
    if (length >= MAX_GATHERED_BYTES) {
      this.#crc = crc32c(bytes, start, end, this.value);
      return;
    }
    if (this.#gatheredBytes + length > gathered.length) this.#flush();
    const at = this.#gatheredBytes;
    if (length >= MIN_VIEWED_BYTES) gathered.set(bytes.subarray(start, end), at);
    else
      for (let offset = 0; offset < length; offset++)
        gathered[at + offset] = bytes[start + offset]!;
    this.#gatheredBytes += length;
  }

  #flush(): void {
    this.#crc = crc32c(this.#gathered, 0, this.#gatheredBytes, this.#crc);
    this.#gatheredBytes = 0;
  }
}

/** Updates the CRC with `view[start, end)`, whose length must be a multiple of 16. */
function updateSlice16(view: DataView, start: number, end: number, before: number): number {
  let crc = before;
  for (let at = start; at < end; at += 16) {
    // The argument `true` selects little-endian.
    crc =
      wordContribution(view.getInt32(at + 12, true), 0) ^
      wordContribution(view.getInt32(at + 8, true), 1024) ^
      wordContribution(view.getInt32(at + 4, true), 2048) ^
      wordContribution(view.getInt32(at, true) ^ crc, 3072);
  }
  return crc;
}

/**
 * Returns the CRC contribution of one word. `table` is the offset in `tables` of the table for the
 * word's last byte.
 */
function wordContribution(word: number, table: number): number {
  const t = tables;
  return (
    t[table + 768 + (word & 255)]! ^
    t[table + 512 + ((word >>> 8) & 255)]! ^
    t[table + 256 + ((word >>> 16) & 255)]! ^
    t[table + (word >>> 24)]!
  );
}

/**
 * Returns `count` consecutive tables of 256 words for a reflected polynomial. The words are signed
 * so that V8 does not box them.
 */
export function makeTables(polynomial: number, count: number): Int32Array {
  const words = new Int32Array(count * 256);
  for (let byte = 0; byte < 256; byte++) {
    let crc = byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ ((crc & 1) === 1 ? polynomial : 0);
    words[byte] = crc;
  }
  for (let at = 256; at < words.length; at++) {
    const before = words[at - 256]!;
    words[at] = (before >>> 8) ^ words[before & 255]!;
  }
  return words;
}
