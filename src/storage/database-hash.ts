// Computes Maintenance.Hash: a CRC-32C over every bucket name, key and value in order, skipping
// keys that may differ between members with the same state.

import { Crc32c } from "../base/crc32c.ts";
import type { BulkSteps } from "../base/job.ts";
import { latin1 } from "../base/latin1.ts";
import type { BucketView, VisitEntry } from "./bolt/bucket.ts";
import { View } from "./bolt/db.ts";
import type { Meta } from "./bolt/meta.ts";
import { ELEMENT_BYTES, type PageSource } from "./bolt/page.ts";
import { ReusedMemory, scanBucket } from "./bolt/scan.ts";
import { BULK_STEP_BYTES, type BulkJob, whenCached } from "./bulk.ts";
import { Bucket, isTombstoneJournalKey, isTombstoneSummaryKey, MetaKey } from "./schema.ts";

const SKIPPED_META_KEYS: ReadonlySet<string> = new Set(
  [
    MetaKey.consistentIndex,
    MetaKey.term,
    MetaKey.storageVersion,
    MetaKey.quorateIndex,
    MetaKey.leaseEpoch,
    MetaKey.commitHint,
    MetaKey.checksums,
    MetaKey.watchLead,
  ].map((key) => latin1(key)),
);

function isSkippedMetaKey(key: string): boolean {
  return SKIPPED_META_KEYS.has(key) || isTombstoneJournalKey(key) || isTombstoneSummaryKey(key);
}

export const databaseHashJob: BulkJob<{ readonly meta: Meta }, number> = {
  name: "Hash",
  *run(source, { meta }) {
    const view = View.open(source, meta);
    let buckets: [string, BucketView][] = [];
    yield* whenCached(source, () => {
      buckets = view.bucketNames().map((name) => [name, view.bucket(name)!]);
    });
    const crc = new Crc32c();
    for (const [name, bucket] of buckets) yield* hashBucket(source, name, bucket, crc);
    return crc.value;
  },
};

function* hashBucket(
  source: PageSource,
  name: string,
  bucket: BucketView,
  crc: Crc32c,
): BulkSteps<void> {
  const memory = new ReusedMemory();
  crc.update(Buffer.from(name));
  /** The smallest key that has not been hashed. */
  let nextKey: Uint8Array | null = null;
  let stepBytes = 0;
  const visit: VisitEntry = (bytes, keyStart, keySize, valueSize) => {
    const keyEnd = keyStart + keySize;
    if (name !== Bucket.meta || !isSkippedMetaKey(latin1(bytes, keyStart, keyEnd))) {
      crc.update(bytes, keyStart, keyEnd + valueSize);
    }
    // Save the position at every entry, because a cache miss on the next page aborts the scan. The
    // key's successor is the key with a zero byte appended.
    if (nextKey?.length !== keySize + 1) nextKey = new Uint8Array(keySize + 1);
    for (let at = 0; at < keySize; at++) nextKey[at] = bytes[keyStart + at]!;
    stepBytes += ELEMENT_BYTES + keySize + valueSize;
    return stepBytes < BULK_STEP_BYTES;
  };
  for (let isComplete = false; !isComplete; stepBytes = 0) {
    yield* whenCached(source, () => {
      isComplete = scanBucket(bucket, nextKey?.slice() ?? null, visit, memory);
    });
    if (stepBytes > 0) yield stepBytes;
  }
}
