// Verifies one committed state of a database: the page structure (bolt/check.ts) and the content
// checksums (checksum.ts), in a single pass. The background corruption scan, both ends of a
// snapshot transfer, backups and the offline tools all use this module.

import { CorruptionError } from "../base/corruption-error.ts";
import type { BulkSteps } from "../base/job.ts";
import { keyChecksum } from "../base/key-checksum.ts";
import { latin1 } from "../base/latin1.ts";
import { decodeRole, decodeUser } from "../wire/generated/messages/auth.ts";
import { decodeLease } from "../wire/generated/messages/lease.ts";
import { KeyValueView, viewKeyValue } from "../wire/key-value.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";
import { type CheckOptions, checkStateSteps } from "./bolt/check.ts";
import { View } from "./bolt/db.ts";
import type { Meta } from "./bolt/meta.ts";
import type { PageSource } from "./bolt/page.ts";
import { type BulkJob, whenCached } from "./bulk.ts";
import {
  addEntry,
  type Checksums,
  expectChecksum,
  hasChecksums,
  recordChecksum,
  storedChecksums,
} from "./checksum.ts";
import { type RecordList, RecordListBuilder } from "./record-list.ts";
import { Bucket, hasRevisionShape, readRevision, TOMBSTONE_KEY_BYTES } from "./schema.ts";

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
 * Receives each record of the `key` bucket, with its `recordChecksum`. The bytes are valid only
 * during the call, and are known to be correct only once the verification has succeeded. A
 * ProtoError means corruption.
 */
export type RecordObserver = (
  main: number,
  sub: number,
  bytes: Uint8Array,
  start: number,
  end: number,
  tombstone: boolean,
  checksum: number,
) => void;

/**
 * Verifies `view`. Returns the problems found and the computed sums, which are meaningful only if
 * there are no problems.
 */
export function* verifySteps(
  source: PageSource,
  view: View,
  {
    observe,
    visit: visitAlso,
    ...options
  }: CheckOptions & { observe?: RecordObserver | undefined } = {},
): BulkSteps<{ problems: string[]; sums: Checksums }> {
  const sums = { records: 0, metadata: 0 };
  try {
    let stored: Checksums | undefined;
    yield* whenCached(source, () => {
      stored = storedChecksums(view);
    });
    const visit: CheckOptions["visit"] = (bucket, bytes, keyStart, keySize, valueSize) => {
      if (bucket === Bucket.key && !hasRevisionShape(bytes, keyStart, keySize)) {
        throw new CorruptionError("malformed revision");
      }
      // Without checksums, the best we can do is to make sure that the entry can be loaded.
      if (stored === undefined) decode(bucket, bytes, keyStart + keySize, valueSize);
      const previousSum = sums.records;
      addEntry(sums, /* sign */ 1, bucket, bytes, keyStart, keySize, valueSize);
      visitAlso?.(bucket, bytes, keyStart, keySize, valueSize);
      if (observe === undefined || bucket !== Bucket.key) return;
      const { main, sub } = readRevision(bytes, keyStart);
      const start = keyStart + keySize;
      const checksum = (sums.records - previousSum) | 0;
      try {
        const tombstone = keySize === TOMBSTONE_KEY_BYTES;
        observe(main, sub, bytes, start, start + valueSize, tombstone, checksum);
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

// Bulk jobs (bulk.ts) that verify a pinned state. They throw a CorruptionError at the first
// problem.

export interface Verified {
  readonly sums: Checksums;
  /** The size of the pages that the state uses. */
  readonly bytes: number;
  /** False if another program wrote the file last, so that only its structure is verified. */
  readonly hasChecksums: boolean;
}

export const verifyJob: BulkJob<{ readonly meta: Meta }, Verified> = {
  name: "verification",
  run: (source, { meta }) => verifyState(source, meta),
};

/** Also lists every record with its `recordChecksum`, as if no record were a tombstone. */
export const listRecordsJob: BulkJob<{ readonly meta: Meta }, Verified, RecordList> = {
  name: "backup verification",
  run(source, { meta }) {
    const list = new RecordListBuilder();
    return verifyAndList(source, meta, list, (main, sub, bytes, start, end, tombstone, stored) => {
      viewKeyValue(bytes, start, end, keyValue);
      const checksum = tombstone
        ? recordChecksum(main, sub, /* tombstone */ false, bytes, start, end)
        : stored;
      list.add(main, sub, bytes.subarray(keyValue.keyStart, keyValue.keyEnd), checksum);
    });
  },
};

export interface RangeBounds {
  readonly from: string;
  /** Exclusive. Undefined for no upper bound. */
  readonly to: string | undefined;
  readonly revision: number;
}

/** Also lists the records of a range of keys up to a revision, each with its `keyChecksum`. */
export const listRangeJob: BulkJob<RangeBounds & { readonly meta: Meta }, Verified, RecordList> = {
  name: "RangeChecksum",
  run(source, { meta, from, to, revision }) {
    const list = new RecordListBuilder();
    return verifyAndList(source, meta, list, (main, sub, bytes, start, end) => {
      if (main > revision) return;
      viewKeyValue(bytes, start, end, keyValue);
      const name = latin1(bytes, keyValue.keyStart, keyValue.keyEnd);
      if (name < from || (to !== undefined && name >= to)) return;
      const key = bytes.subarray(keyValue.keyStart, keyValue.keyEnd);
      const value = bytes.subarray(keyValue.valueStart, keyValue.valueEnd);
      list.add(main, sub, key, keyChecksum(key, value, keyValue.lease));
    });
  },
};

function* verifyState(
  source: PageSource,
  meta: Meta,
  observe?: RecordObserver,
): BulkSteps<Verified> {
  const view = View.open(source, meta);
  const steps = verifySteps(source, view, { maxProblems: 1, observe });
  let bytes = 0;
  let step = steps.next();
  for (; step.done !== true; step = steps.next()) {
    bytes += step.value;
    yield step.value;
  }
  const { problems, sums } = step.value;
  if (problems.length > 0) throw new CorruptionError(problems[0]);
  return { sums, bytes, hasChecksums: hasChecksums(view) };
}

/** Sends the records that `observe` adds to `list` to the main thread. */
export function* verifyAndList<List extends object>(
  source: PageSource,
  meta: Meta,
  list: { readonly isEmpty: boolean; readonly isFull: boolean; take(): List },
  observe: RecordObserver,
): BulkSteps<Verified, List> {
  const steps = verifyState(source, meta, observe);
  let step = steps.next();
  for (; step.done !== true; step = steps.next()) {
    yield step.value;
    if (list.isFull) yield list.take();
  }
  if (!list.isEmpty) yield list.take();
  return step.value;
}
