// Compression of backup files.
//
// The format is gzip, because every host has `gunzip` and Node.js 20 has no zstd. A file consists
// of many gzip members, which every decompressor concatenates (RFC 1952, section 2.2). Each member
// is compressed by one synchronous call, so compression can be a bulk job (storage/bulk.ts), and
// does not occupy the thread pool that also writes the WAL.
//
// Data is compressed only if a sample shrinks to half of its size. Deflate is slowest on data that
// it cannot compress, such as values that the client has encrypted.

import { createHash } from "node:crypto";
import { pipeline } from "node:stream";
import { createGunzip, gzipSync } from "node:zlib";
import type { BulkSteps } from "../../base/job.ts";
import type { PageSource } from "../bolt/page.ts";
import { BULK_STEP_BYTES, type BulkJob, whenCached } from "../bulk.ts";

export const COMPRESSED_SUFFIX = ".gz";

/** On Kubernetes pods, level 6 saves another 13%, but takes up to 80% more CPU time. */
const LEVEL = 1;
/**
 * The input of one gzip member. Compressing it takes 1 ms, or 4 ms if it is random.
 * @atLeast 1024 Smaller members are not worth compressing, so nothing would be compressed.
 */
export const MEMBER_BYTES: number = 128 << 10;
/** The number of members, spread evenly over a file, from which its ratio is estimated. */
const SAMPLE_COUNT = 32;
const MIN_RATIO = 2;
/** Holds any member, even of random data, so that zlib allocates only one buffer for it. */
const MEMBER_BUFFER_BYTES = MEMBER_BYTES + (8 << 10);

/** Reports whether `bytes` start with gzip's magic number. A database starts with zeros. */
export function isGzip(bytes: Uint8Array): boolean {
  return bytes[0] === 0x1f && bytes[1] === 0x8b;
}

function compress(bytes: Uint8Array): Uint8Array {
  return gzipSync(bytes, { level: LEVEL });
}

/** Yields the chunks as gzip members, or unchanged if the start of the data does not compress. */
export function* compressIfWorthwhile(chunks: readonly Uint8Array[]): Generator<Uint8Array> {
  const sample = chunks[0]?.subarray(0, MEMBER_BYTES) ?? new Uint8Array(0);
  const isWorthwhile = MIN_RATIO * compress(sample).length <= sample.length;
  for (const chunk of chunks) yield isWorthwhile ? compress(chunk) : chunk;
}

/** Returns the estimated size of the compressed file, or undefined if it is not worth the CPU. */
export const estimateCompressionJob: BulkJob<{ readonly sizeBytes: number }, number | undefined> = {
  name: "backup sampling",
  *run(source, { sizeBytes }) {
    const input = new Uint8Array(MEMBER_BYTES);
    const strideBytes = Math.max(MEMBER_BYTES, Math.ceil(sizeBytes / SAMPLE_COUNT));
    let inputBytes = 0;
    let outputBytes = 0;
    for (let position = 0; position < sizeBytes; position += strideBytes) {
      const sample = input.subarray(0, sizeBytes - position);
      outputBytes += (yield* compressAt(source, position, sample)).length;
      inputBytes += sample.length;
    }
    if (MIN_RATIO * outputBytes > inputBytes) return undefined;
    return Math.ceil((sizeBytes * outputBytes) / inputBytes);
  },
};

interface CompressArgs {
  readonly sizeBytes: number;
  /** A view of a SharedArrayBuffer, which must be able to hold a few members. */
  readonly buffer: Uint8Array;
}

/** The buffer has the next `lengthBytes` of output, which ends at `inputPosition` of the file. */
export interface CompressedChunk {
  readonly lengthBytes: number;
  readonly inputPosition: number;
}

/** Compresses a file into one chunk after another, and returns the SHA-256 of the output. */
export const compressJob: BulkJob<CompressArgs, Uint8Array, CompressedChunk> = {
  name: "backup compression",
  *run(source, { sizeBytes, buffer }) {
    const hash = createHash("sha256");
    const input = new Uint8Array(MEMBER_BYTES);
    let lengthBytes = 0;
    for (let position = 0; position < sizeBytes; position += MEMBER_BYTES) {
      const member = yield* compressAt(source, position, input.subarray(0, sizeBytes - position));
      if (lengthBytes + member.length > buffer.length) {
        yield { lengthBytes, inputPosition: position };
        lengthBytes = 0;
      }
      buffer.set(member, lengthBytes);
      lengthBytes += member.length;
      hash.update(member);
      free(member);
    }
    yield { lengthBytes, inputPosition: sizeBytes };
    return Uint8Array.from(hash.digest());
  },
};

/** Fills `input` from the file, and returns it as one gzip member. */
function* compressAt(
  source: PageSource,
  position: number,
  input: Uint8Array,
): BulkSteps<Uint8Array> {
  yield* whenCached(source, () => {
    if (source.read(input, position) < input.length) throw new Error("the file was truncated");
  });
  const member = gzipSync(input, { level: LEVEL, chunkSize: MEMBER_BUFFER_BYTES });
  // Count a whole step, so that a job that runs inline checks its time slice after every member.
  yield BULK_STEP_BYTES;
  return member;
}

/**
 * Frees a result of `compressAt` immediately, because the garbage collector would let 64 MB of them
 * accumulate. Node.js 20 has no `transfer`, but collects them sooner.
 */
function free({ buffer }: Uint8Array): void {
  // A buffer of another size could be shared with other data.
  if (buffer.byteLength !== MEMBER_BUFFER_BYTES) return;
  (buffer as { transfer?(lengthBytes: number): unknown }).transfer?.(0);
}

/**
 * Decompresses a gzip stream in bounded memory.
 * @throws whatever `chunks` throws, or an Error if the stream is invalid. A file that is truncated
 * between two members is valid gzip, so the caller must check the content.
 */
export async function* decompress(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  try {
    // The iteration throws the pipeline's error, so the callback has nothing to do.
    yield* pipeline(chunks, createGunzip({ chunkSize: MEMBER_BYTES }), () => {});
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    if (typeof code !== "string" || !code.startsWith("Z_")) throw error;
    throw new Error(`gzip: ${message}: the file is truncated or corrupted`);
  }
}
