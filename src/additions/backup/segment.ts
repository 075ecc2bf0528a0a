// The segment files of continuous backup. A segment holds consecutive committed Raft entries of one
// member, each with the time at which the member applied it.
//
//   name     <timeline>-<to index>-<to ms>-s<chain start>-t<term>-r<revision>-<from index>-
//            <from ms>.seg, in a directory that archive-layout.ts describes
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
import type { Steps } from "../../base/job.ts";
import type { Entry, EntryType } from "../../raft/ready.ts";
import { isGzip } from "../../storage/backup/compression.ts";

/** Change the version whenever the format or the meaning of the checksum changes. */
const MAGIC = Buffer.from("quorate segment 1\n");
const ENTRY_HEADER_BYTES = 25;
const DIGEST_BYTES = 32;
/**
 * Each chunk is hashed when it is full, which takes less than 1 ms.
 * @atLeast 64 A merge expects the whole magic in the first chunk.
 */
const CHUNK_BYTES = 256 << 10;
/** Copying and hashing run at this speed or faster. */
const BYTES_PER_US = 256;
/**
 * Bounds a restore's memory for one file, before and after decompression.
 * @fixed Four times the upload queue, which limits the largest segment that a member builds.
 */
export const MAX_SEGMENT_FILE_BYTES: number = 256 << 20;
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

/** Of the entries that a member has recovered from its WAL, only the last has a checksum. */
export function hasChecksum({ unixMs, checksum }: ArchivedEntry): boolean {
  return unixMs !== 0 || checksum !== 0;
}

const NAME = /^([0-9a-f]+)-(.+)\.seg(?:\.age)?$/;
const POSITION = /^(\d+)-(\d+)-s(\d+)-t(\d+)-r(\d+)-(\d+)-(\d+)$/;

/** Names sort by their end, so a merged segment is next to the last one that it replaces. */
export function segmentName(info: SegmentInfo): string {
  return `${info.timeline}-${positionText(info)}.seg`;
}

export function parseSegmentName(name: string): SegmentInfo | undefined {
  const match = NAME.exec(name);
  return match === null ? undefined : parsePosition(match[1]!, match[2]!);
}

/** Returns the part of a name that follows the timeline. */
export function positionText(info: SegmentInfo): string {
  const { fromIndex, toIndex, chainStart, term, revision, fromMs, toMs } = info;
  const end = `${String(toIndex).padStart(INDEX_DIGITS, "0")}-${toMs}`;
  return `${end}-s${chainStart}-t${term}-r${revision}-${fromIndex}-${fromMs}`;
}

export function parsePosition(timeline: string, text: string): SegmentInfo | undefined {
  const match = POSITION.exec(text);
  if (match === null) return undefined;
  return {
    timeline,
    toIndex: Number(match[1]),
    toMs: Number(match[2]),
    chainStart: Number(match[3]),
    term: Number(match[4]),
    revision: Number(match[5]),
    fromIndex: Number(match[6]),
    fromMs: Number(match[7]),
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
    this.write(MAGIC);
  }

  append({ type, term, data }: Entry, unixMs: number, checksum: number): void {
    const view = this.#headerView;
    view.setUint8(0, type);
    view.setFloat64(1, term);
    view.setFloat64(9, unixMs);
    view.setUint32(17, checksum);
    view.setUint32(21, data.length);
    this.write(this.#header);
    this.write(data);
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

  /** Appends bytes that are already encoded. */
  write(bytes: Uint8Array): void {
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

/** Copies the entries of consecutive segments, given as `finish` built them, into one segment. */
export function* mergeSteps(contents: readonly (readonly Uint8Array[])[]): Steps<SegmentWriter> {
  const writer = new SegmentWriter();
  for (const content of contents) {
    // The first chunk starts with the magic, and the last one is the digest.
    for (const [at, chunk] of content.slice(0, -1).entries()) {
      writer.write(at === 0 ? chunk.subarray(MAGIC.length) : chunk);
      yield 1 + chunk.length / BYTES_PER_US;
    }
  }
  return writer;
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
    const { buffer, byteOffset, length } = gunzipSync(file, {
      maxOutputLength: MAX_SEGMENT_FILE_BYTES,
    });
    // The state machine expects `slice` to copy, which it does not do for a Buffer.
    return new Uint8Array(buffer, byteOffset, length);
  } catch (error) {
    throw new Error(`gzip: ${(error as Error).message}: the file is truncated or corrupted`);
  }
}
