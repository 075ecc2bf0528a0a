// The worker thread that runs bulk jobs (storage/bulk.ts), one batch per request.

import { addonPath } from "../../io/addons.ts";
import { FileReader } from "../../io/file-reader.ts";
import { useHardwareCrcs } from "../../io/hardware-crc.ts";
import { platformFunction } from "../../io/libc.ts";
import { lowerThreadPriority, serveRequests } from "../../io/worker-thread.ts";
import { keyValueHashJob } from "../../state/mvcc/hash.ts";
import { indexRowsJob } from "../../state/mvcc/index-rows.ts";
import { compressJob, estimateCompressionJob } from "../../storage/backup/compression.ts";
import type { PageSource } from "../../storage/bolt/page.ts";
import { type Batch, type BatchRequest, type BulkJob, BulkRun } from "../../storage/bulk.ts";
import { databaseHashJob } from "../../storage/database-hash.ts";
import { readChunksJob } from "../../storage/read-chunks.ts";
import { copyRecordsJob } from "../../storage/record-copies.ts";
import { listRangeJob, listRecordsJob, verifyJob } from "../../storage/verify.ts";

export interface BulkRequest {
  readonly sessionId: number;
  readonly path: string;
  /** The main thread's descriptor, which it keeps open until the reply. */
  readonly descriptor: number;
  /** Undefined ends the session. */
  readonly batch: BatchRequest | undefined;
}

const JOBS: readonly BulkJob<unknown, unknown, object, unknown>[] = [
  compressJob,
  copyRecordsJob,
  databaseHashJob,
  estimateCompressionJob,
  indexRowsJob,
  keyValueHashJob,
  listRangeJob,
  listRecordsJob,
  readChunksJob,
  verifyJob,
];

const POSIX_FADV_WILLNEED = 3;
const fadvise = platformFunction("int posix_fadvise64(int, int64_t, int64_t, int)");

function openSource(path: string, descriptor: number): PageSource {
  const willNeed = (position: number, lengthBytes: number): void => {
    fadvise?.(descriptor, position, lengthBytes, POSIX_FADV_WILLNEED);
  };
  return Object.assign(new FileReader(path, descriptor), { willNeed });
}

const runs = new Map<number, BulkRun>();

function runBatch({ sessionId, path, descriptor, batch }: BulkRequest): Batch | undefined {
  if (batch === undefined) {
    runs.delete(sessionId);
    return undefined;
  }
  const { start } = batch;
  if (start !== undefined) {
    const job = JOBS.find(({ name }) => name === start.name)!;
    runs.set(sessionId, new BulkRun(job.run(openSource(path, descriptor), start.args)));
  }
  const run = runs.get(sessionId)!;
  run.beginBatch(batch);
  while (!run.step());
  return run.batch;
}

lowerThreadPriority();
if (addonPath("crc32") !== undefined) useHardwareCrcs();
serveRequests(runBatch);
