// The segment files of continuous backup. A segment holds consecutive committed Raft entries of one
// member, each with the time at which the member applied it.
//
//   archive/<cluster ID>-<member ID>/
//     <timeline>-<to index>-<from index>-s<chain start>-t<term>-r<revision>-<from ms>-<to ms>.seg
//
//   file     magic, entries, SHA-256(SHA-256(magic, entries), name)
//   entry    type (uint8), term (float64), Unix ms (float64), checksum (uint32), length (uint32),
//            data; all numbers are big-endian
//
// The store may gzip the whole file. The name does not show that, because only Quorate reads it.
//
// `SegmentInfo` describes the parts of the name. All metadata is in the name, so that a directory
// listing is enough to plan a restore, even without the decryption key of an encrypted archive. The
// digest covers the name, so that a renamed or swapped file is detected.

import { createHash } from "node:crypto";
import { gunzipSync } from "node:zlib";
import type { Entry, EntryType } from "../../raft/ready.ts";
import { isGzip } from "../../storage/backup/compression.ts";

/** A subdirectory of the backup destination. It contains one directory of segments per member. */
export const ARCHIVE_DIRECTORY = "archive";

/** Change the version whenever the format or the meaning of the checksum changes. */
const MAGIC = Buffer.from("quorate segment 1\n");
const ENTRY_HEADER_BYTES = 25;
const DIGEST_BYTES = 32;
/** Each chunk is hashed when it is full, which takes less than 1 ms. */
const CHUNK_BYTES = 256 << 10;
/** Indexes are padded to this width, so that names sort in log order. */
const INDEX_DIGITS = 16;

export interface SegmentInfo {
  /**
   * The ID of the cluster history that the entries belong to. A restore or --force-new-cluster
   * starts a new timeline.
   */
  readonly timeline: string;
  /** The segment has the entries after `fromIndex`, up to and including `toIndex`. */
  readonly fromIndex: number;
  readonly toIndex: number;
  /** This member has archived every entry between this index and `toIndex`. */
  readonly chainStart: number;
  /** The term of the entry at `toIndex`, and the revision after that entry. */
  readonly term: number;
  readonly revision: number;
  /**
   * The period, in Unix ms, in which the member was known to be up to date, so that the times of
   * its entries are reliable. Both are 0 if there was no such period.
   */
  readonly fromMs: number;
  readonly toMs: number;
}

export interface ArchivedEntry extends Entry {
  /** When the member applied the entry. 0 if the entry was recovered from the WAL. */
  readonly unixMs: number;
  /** The checksum of the live keys after the entry (live-checksums.ts). 0 if it is not known. */
  readonly checksum: number;
}

const NAME = /^([0-9a-f]+)-(\d+)-(\d+)-s(\d+)-t(\d+)-r(\d+)-(\d+)-(\d+)\.seg(?:\.age)?$/;

/** Returns the common prefix of the names of the segments that end at `toIndex`. */
export function segmentPrefix(timeline: string, toIndex: number): string {
  return `${timeline}-${String(toIndex).padStart(INDEX_DIGITS, "0")}`;
}

export function segmentName(info: SegmentInfo): string {
  const { timeline, fromIndex, toIndex, chainStart, term, revision, fromMs, toMs } = info;
  const position = `${fromIndex}-s${chainStart}-t${term}-r${revision}`;
  return `${segmentPrefix(timeline, toIndex)}-${position}-${fromMs}-${toMs}.seg`;
}

export function parseSegmentName(name: string): SegmentInfo | undefined {
  const match = NAME.exec(name);
  if (match === null) return undefined;
  return {
    timeline: match[1]!,
    toIndex: Number(match[2]),
    fromIndex: Number(match[3]),
    chainStart: Number(match[4]),
    term: Number(match[5]),
    revision: Number(match[6]),
    fromMs: Number(match[7]),
    toMs: Number(match[8]),
  };
}

/** Encodes a segment incrementally, so that no step copies or hashes all of it. */
export class SegmentWriter {
  sizeBytes = 0;
  readonly #chunks: Uint8Array[] = [];
  readonly #hash = createHash("sha256");
  readonly #header = new Uint8Array(ENTRY_HEADER_BYTES);
  readonly #headerView = new DataView(this.#header.buffer);
  #chunk = new Uint8Array(CHUNK_BYTES);
  #usedBytes = 0;

  constructor() {
    this.#write(MAGIC);
  }

  append({ type, term, data }: Entry, unixMs: number, checksum: number): void {
    const view = this.#headerView;
    view.setUint8(0, type);
    view.setFloat64(1, term);
    view.setFloat64(9, unixMs);
    view.setUint32(17, checksum);
    view.setUint32(21, data.length);
    this.#write(this.#header);
    this.#write(data);
  }

  /**
   * Ends the segment. Returns a function that builds the file's content later, because the final
   * digest covers the file name, and the timeline in that name may not be known yet.
   */
  finish(): (info: SegmentInfo) => Uint8Array[] {
    this.#addChunk(this.#chunk.slice(0, this.#usedBytes));
    // Unlike a closure over `this`, the bound function does not keep the writer in memory.
    return withDigest.bind(null, this.#chunks, this.#hash.digest());
  }

  #write(bytes: Uint8Array): void {
    this.sizeBytes += bytes.length;
    let rest = bytes;
    while (rest.length > CHUNK_BYTES - this.#usedBytes) {
      const length = CHUNK_BYTES - this.#usedBytes;
      this.#chunk.set(rest.subarray(0, length), this.#usedBytes);
      this.#addChunk(this.#chunk);
      this.#chunk = new Uint8Array(CHUNK_BYTES);
      this.#usedBytes = 0;
      rest = rest.subarray(length);
    }
    this.#chunk.set(rest, this.#usedBytes);
    this.#usedBytes += rest.length;
  }

  #addChunk(chunk: Uint8Array): void {
    this.#hash.update(chunk);
    this.#chunks.push(chunk);
  }
}

function withDigest(body: Uint8Array[], bodyDigest: Uint8Array, info: SegmentInfo): Uint8Array[] {
  return [...body, digestOf(bodyDigest, info)];
}

function digestOf(bodyDigest: Uint8Array, info: SegmentInfo): Uint8Array {
  return createHash("sha256").update(bodyDigest).update(segmentName(info)).digest();
}

/** @throws Error unless `bytes` is exactly the file that was written under this name */
export function decodeSegment(info: SegmentInfo, file: Uint8Array): ArchivedEntry[] {
  const bytes = isGzip(file) ? gunzip(file) : file;
  const body = bytes.subarray(0, Math.max(0, bytes.length - DIGEST_BYTES));
  const digest = digestOf(createHash("sha256").update(body).digest(), info);
  if (Buffer.compare(digest, bytes.subarray(body.length)) !== 0) {
    throw new Error("SHA-256 mismatch: the file is truncated, corrupted or renamed");
  }
  if (!MAGIC.equals(body.subarray(0, MAGIC.length))) {
    throw new Error("unsupported format: use the version of Quorate that wrote the file");
  }
  const view = new DataView(body.buffer, body.byteOffset, body.length);
  const entries: ArchivedEntry[] = [];
  for (let at = MAGIC.length; at < body.length; ) {
    const start = at + ENTRY_HEADER_BYTES;
    const end = start + view.getUint32(at + 21);
    entries.push({
      index: info.fromIndex + entries.length + 1,
      type: view.getUint8(at) as EntryType,
      term: view.getFloat64(at + 1),
      unixMs: view.getFloat64(at + 9),
      checksum: view.getUint32(at + 17),
      data: body.subarray(start, end),
    });
    at = end;
  }
  return entries;
}

function gunzip(file: Uint8Array): Uint8Array {
  try {
    const { buffer, byteOffset, length } = gunzipSync(file);
    // The state machine expects `slice` to copy, which it does not do for a Buffer.
    return new Uint8Array(buffer, byteOffset, length);
  } catch (error) {
    throw new Error(`gzip: ${(error as Error).message}: the file is truncated or corrupted`);
  }
}
