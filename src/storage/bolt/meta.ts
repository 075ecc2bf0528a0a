// The two meta pages of a bbolt file, whose fields are shown below. A commit takes effect by
// writing one of them as its last step, and the valid page with the higher txid defines the current
// state. The checksum is FNV-1a 64 over the preceding 56 bytes.
//
//   magic u32 │ version u32 │ pageSize u32 │ flags u32 │ root page u64 │ sequence u64
//   freelist page u64 │ high-water mark u64 │ txid u64 │ checksum u64

import { assert } from "../../base/assert.ts";
import {
  BoltError,
  DEFAULT_PAGE_SIZE,
  PAGE_HEADER_BYTES,
  PageFlag,
  type PageSource,
  readUint64,
  viewOf,
  writeHeader,
  writeUint64,
} from "./page.ts";

const MAGIC = 0xed0cdaed;
const VERSION = 2;
const META_BYTES = 64;
const CHECKSUM_OFFSET = 56;
const FREELIST_OFFSET = 32;
/** Both 32-bit halves of the freelist page ID have this value if the freelist is not stored. */
const FREELIST_ABSENT_WORD = 0xffffffff;
export const FREELIST_ABSENT = -1;
/** The end offset of the meta structure within its page. */
const META_END = PAGE_HEADER_BYTES + META_BYTES;

/** @fixed Part of bbolt's file format. */
const MIN_PAGE_SIZE = 1024;
/** @fixed Part of bbolt's file format. */
const MAX_PAGE_SIZE = 1024 << 14;

export interface Meta {
  readonly pageSize: number;
  readonly root: number;
  readonly sequence: number;
  /** Page of the freelist, or `FREELIST_ABSENT`. */
  readonly freelist: number;
  /** The high-water mark. All pages that are in use or on the freelist have lower IDs. */
  readonly pageCount: number;
  readonly txid: number;
}

/** Decodes the meta page at offset `at`. If it is invalid, returns the reason as a string. */
export function decodeMeta(bytes: Uint8Array, at = 0): Meta | string {
  if (bytes.length < at + META_END) return "unexpected end of file";
  const view = viewOf(bytes);
  const metaAt = at + PAGE_HEADER_BYTES;
  if (view.getUint32(metaAt, true) !== MAGIC) return "not a bbolt file (magic number)";
  const version = view.getUint32(metaAt + 4, true);
  if (version !== VERSION) return `version ${version} instead of ${VERSION}`;
  const sum = checksum(bytes, metaAt);
  const low = view.getUint32(metaAt + CHECKSUM_OFFSET, true);
  const high = view.getUint32(metaAt + CHECKSUM_OFFSET + 4, true);
  if (low !== sum.low || high !== sum.high) return "checksum mismatch";
  const absent =
    view.getUint32(metaAt + FREELIST_OFFSET, true) === FREELIST_ABSENT_WORD &&
    view.getUint32(metaAt + FREELIST_OFFSET + 4, true) === FREELIST_ABSENT_WORD;
  const decoded: Meta = {
    pageSize: view.getUint32(metaAt + 8, true),
    root: readUint64(view, metaAt + 16),
    sequence: readUint64(view, metaAt + 24),
    freelist: absent ? FREELIST_ABSENT : readUint64(view, metaAt + FREELIST_OFFSET),
    pageCount: readUint64(view, metaAt + 40),
    txid: readUint64(view, metaAt + 48),
  };
  return fieldsProblem(decoded, absent) ?? decoded;
}

function fieldsProblem(meta: Meta, freelistAbsent: boolean): string | null {
  const { pageSize, root, pageCount, txid, sequence } = meta;
  if (!isPageSize(pageSize)) return `page size ${pageSize}`;
  // Pages 0 and 1 are the meta pages.
  if (root < 2 || root >= pageCount) return `root page ${root} of ${pageCount}`;
  if (!freelistAbsent && (meta.freelist < 2 || meta.freelist >= pageCount)) {
    return `freelist page ${meta.freelist} of ${pageCount}`;
  }
  // `readUint64` returns -1 for a value that is too large.
  return txid < 0 || sequence < 0 ? "txid or sequence exceeds 2^53" : null;
}

function isPageSize(size: number): boolean {
  return size >= MIN_PAGE_SIZE && size <= MAX_PAGE_SIZE && (size & (size - 1)) === 0;
}

/** Encodes a full, zero-padded meta page. */
export function encodeMetaPage(meta: Meta, page: number = meta.txid % 2): Uint8Array {
  const { root, freelist, pageCount } = meta;
  assert(root < pageCount, "root page is beyond the high-water mark", root, pageCount);
  assert(freelist < pageCount, "freelist is beyond the high-water mark", freelist, pageCount);
  const bytes = new Uint8Array(meta.pageSize);
  const view = viewOf(bytes);
  writeHeader(view, 0, { id: page, flags: PageFlag.meta, count: 0, overflow: 0 });
  const at = PAGE_HEADER_BYTES;
  view.setUint32(at, MAGIC, true);
  view.setUint32(at + 4, VERSION, true);
  view.setUint32(at + 8, meta.pageSize, true);
  writeUint64(view, at + 16, meta.root);
  writeUint64(view, at + 24, meta.sequence);
  if (meta.freelist === FREELIST_ABSENT) {
    view.setUint32(at + FREELIST_OFFSET, FREELIST_ABSENT_WORD, true);
    view.setUint32(at + FREELIST_OFFSET + 4, FREELIST_ABSENT_WORD, true);
  } else {
    writeUint64(view, at + FREELIST_OFFSET, meta.freelist);
  }
  writeUint64(view, at + 40, meta.pageCount);
  writeUint64(view, at + 48, meta.txid);
  const sum = checksum(bytes, at);
  view.setUint32(at + CHECKSUM_OFFSET, sum.low, true);
  view.setUint32(at + CHECKSUM_OFFSET + 4, sum.high, true);
  return bytes;
}

/**
 * Computes FNV-1a 64 in two 32-bit halves. The multiplication uses the fact that the FNV prime is
 * 2^40 + 435.
 */
export function checksum(bytes: Uint8Array, start: number): { low: number; high: number } {
  let low = 0x84222325;
  let high = 0xcbf29ce4;
  for (let i = start; i < start + CHECKSUM_OFFSET; i++) {
    low = (low ^ bytes[i]!) >>> 0;
    const product = low * 435;
    high = (high * 435 + Math.floor(product / 2 ** 32) + ((low << 8) >>> 0)) % 2 ** 32;
    low = product % 2 ** 32;
  }
  return { low, high };
}

/**
 * Returns the newest valid meta.
 * @throws BoltError if both meta pages are invalid
 */
export function readNewestMeta(source: PageSource): Meta {
  const pageSize = detectPageSize(source);
  const first = decodeMeta(readBytes(source, 0, META_END));
  const second = decodeMeta(readBytes(source, pageSize, META_END));
  if (typeof first !== "string" && typeof second !== "string") {
    return second.txid > first.txid ? second : first;
  }
  if (typeof first !== "string") return first;
  if (typeof second !== "string") return second;
  throw new BoltError(
    `both meta pages are corrupted: page 0 (offset 0): ${first}; ` +
      `page 1 (offset ${pageSize}): ${second}`,
  );
}

/** Returns the valid metas, newest first. */
export function readValidMetas(source: PageSource): Meta[] {
  return [0, detectPageSize(source)]
    .map((at) => decodeMeta(readBytes(source, at, META_END)))
    .filter((meta) => typeof meta !== "string")
    .sort((left, right) => right.txid - left.txid);
}

/**
 * Reads the page size from meta 0. If that is corrupted, probes each possible offset for meta 1.
 */
function detectPageSize(source: PageSource): number {
  const first = decodeMeta(readBytes(source, 0, META_END));
  if (typeof first !== "string") return first.pageSize;
  const fileSizeBytes = source.sizeBytes();
  for (let size = MIN_PAGE_SIZE; size <= MAX_PAGE_SIZE; size *= 2) {
    if (size >= fileSizeBytes - MIN_PAGE_SIZE) break;
    const second = decodeMeta(readBytes(source, size, META_END));
    if (typeof second !== "string" && second.pageSize === size) return size;
  }
  return DEFAULT_PAGE_SIZE;
}

function readBytes(source: PageSource, position: number, length: number): Uint8Array {
  const bytes = new Uint8Array(length);
  return bytes.subarray(0, source.read(bytes, position));
}
