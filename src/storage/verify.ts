// Verifies one committed state of a database: the page structure (bolt/check.ts) and the content
// checksums (checksum.ts), in a single pass. The background corruption scan, both ends of a
// snapshot transfer, backups and the offline tools all use this module.

import { CorruptionError } from "../base/corruption-error.ts";
import type { Job } from "../base/job.ts";
import { latin1 } from "../base/latin1.ts";
import { decodeRole, decodeUser } from "../wire/generated/messages/auth.ts";
import { decodeLease } from "../wire/generated/messages/lease.ts";
import { KeyValueView, viewKeyValue } from "../wire/key-value.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";
import { type CheckOptions, checkStateSteps } from "./bolt/check.ts";
import type { View } from "./bolt/db.ts";
import type { PageSource } from "./bolt/page.ts";
import {
  addEntry,
  type Checksums,
  expectChecksum,
  hasChecksums,
  storedChecksums,
} from "./checksum.ts";
import type { Prefetcher } from "./prefetcher.ts";
import { Bucket, hasRevisionShape, readRevision } from "./schema.ts";

/**
 * The number of bytes of pages that one step verifies. That takes about 0.5 ms if the values are
 * 256 bytes each.
 */
export const VERIFY_STEP_BYTES: number = 256 << 10;

/** A scratch object that `viewKeyValue` decodes into. */
const keyValue = new KeyValueView();
const DECODERS = new Map<string, (bytes: Uint8Array, start: number, end: number) => unknown>([
  [Bucket.key, (bytes, start, end) => viewKeyValue(bytes, start, end, keyValue)],
  [Bucket.lease, decodeLease],
  [Bucket.authUsers, decodeUser],
  [Bucket.authRoles, decodeRole],
  [Bucket.members, (bytes, start, end) => JSON.parse(latin1(bytes, start, end))],
]);

/**
 * Receives each record of the `key` bucket. The bytes are valid only during the call, and are
 * known to be correct only once the verification has succeeded. A ProtoError means corruption.
 */
export type RecordObserver = (
  main: number,
  sub: number,
  bytes: Uint8Array,
  start: number,
  end: number,
) => void;

/**
 * Verifies `view`, and yields the number of bytes read since the previous yield, or 0 if it has to
 * wait for a page to be loaded. Returns the problems found and the computed sums, which are
 * meaningful only if there are no problems.
 */
export function* verifySteps(
  source: PageSource,
  view: View,
  {
    observe,
    ...options
  }: Omit<CheckOptions, "visit"> & { observe?: RecordObserver | undefined } = {},
): Generator<number, { problems: string[]; sums: Checksums }> {
  const sums = { records: 0, metadata: 0 };
  try {
    const stored = storedChecksums(view);
    const visit: CheckOptions["visit"] = (bucket, bytes, keyStart, keySize, valueSize) => {
      if (bucket === Bucket.key && !hasRevisionShape(bytes, keyStart, keySize)) {
        throw new CorruptionError("malformed revision");
      }
      // Without checksums, the best we can do is to make sure that the entry can be loaded.
      if (stored === undefined) decode(bucket, bytes, keyStart + keySize, valueSize);
      addEntry(sums, /* sign */ 1, bucket, bytes, keyStart, keySize, valueSize);
      if (observe === undefined || bucket !== Bucket.key) return;
      const { main, sub } = readRevision(bytes, keyStart);
      try {
        observe(main, sub, bytes, keyStart + keySize, keyStart + keySize + valueSize);
      } catch (error) {
        if (!(error instanceof ProtoError)) throw error;
        throw new CorruptionError(`malformed record at revision ${main}.${sub}`);
      }
    };
    const problems = yield* checkStateSteps(source, view.meta, { ...options, visit });
    if (stored !== undefined && problems.length === 0) {
      expectChecksum("metadata", stored.metadata, sums.metadata);
      expectChecksum("records", stored.records, sums.records);
    }
    return { problems, sums };
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error;
    return { problems: [error.message], sums };
  }
}

function decode(bucket: string, bytes: Uint8Array, start: number, sizeBytes: number): void {
  try {
    DECODERS.get(bucket)?.(bytes, start, start + sizeBytes);
  } catch (error) {
    throw new CorruptionError(`malformed value in bucket ${bucket}: ${(error as Error).message}`);
  }
}

/**
 * Runs `verifySteps` on a running member. Never blocks on the disk, and stops at the first problem.
 */
export class Verification implements Job {
  /** Bytes of pages verified so far. */
  verifiedBytes = 0;
  /** Set when the job is done: the computed sums, a CorruptionError, or an I/O error. */
  result: Checksums | Error | undefined;
  /** False if another program wrote the file last, so that only its structure is verified. */
  readonly hasChecksums: boolean;
  readonly #prefetcher: Prefetcher;
  readonly #steps: ReturnType<typeof verifySteps>;

  /**
   * The caller must keep `view` pinned, so that its pages are not reused, until the job is done or
   * abandoned.
   */
  constructor(prefetcher: Prefetcher, view: View, observe?: RecordObserver) {
    this.hasChecksums = hasChecksums(view);
    this.#prefetcher = prefetcher;
    this.#steps = verifySteps(prefetcher, view, { maxProblems: 1, observe });
  }

  step(): boolean {
    const untilBytes = this.verifiedBytes + VERIFY_STEP_BYTES;
    try {
      while (this.result === undefined && this.verifiedBytes < untilBytes) {
        const { done, value } = this.#steps.next();
        if (done === true) {
          const [problem] = value.problems;
          this.result = problem === undefined ? value.sums : new CorruptionError(problem);
        } else if (value === 0)
          break; // A page is not loaded yet.
        else this.verifiedBytes += value;
      }
    } catch (error) {
      this.result = error as Error;
    }
    return this.result !== undefined;
  }

  whenReady(task: () => void): void {
    this.#prefetcher.afterPrefetch(task);
  }
}
