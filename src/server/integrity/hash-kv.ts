// Computes HashKV (state/mvcc/hash.ts) on a running member, as a bulk job (storage/bulk.ts).

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { attempt, runJob, type Task, waitFor } from "../../io/task.ts";
import {
  checkHashRevision,
  type KeyValueHash,
  KeyValueHashJob,
  keyValueHashJob,
} from "../../state/mvcc/hash.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { BulkOptions } from "../../storage/bulk.ts";
import type { RecordList } from "../../storage/record-list.ts";
import { Errors } from "../../wire/errors.ts";
import { RpcFailure } from "../../wire/status.ts";
import { toInternalError } from "../replication/internal-error.ts";
import type { ServerMetrics } from "../server-metrics.ts";

interface HashDeps {
  readonly clock: Clock;
  readonly state: State;
  readonly backend: Backend;
  readonly metrics: ServerMetrics;
  readonly log: Logger;
}

type Pacing = Pick<BulkOptions, "pace">;

/**
 * Computes HashKV at a revision, or at the current revision for 0. Compactions beyond that revision
 * wait for it.
 * @throws RpcFailure
 */
export function* hashKv(
  deps: HashDeps,
  requested: number,
  pacing: Pacing = {},
): Task<KeyValueHash> {
  const { clock, state, backend, metrics, log } = deps;
  const { mvcc, hashes } = state;
  const beganMs = clock.monotonicMs();
  const known = hashes.find(requested);
  if (known !== undefined) return known;
  const rejection = checkHashRevision(mvcc, requested);
  if (rejection !== null) throw new RpcFailure(rejection);
  const revision = requested === 0 ? mvcc.currentRevision : requested;
  // The job sees only committed records. Nothing may be pinned yet, because a snapshot installation
  // holds back commits while it waits for the pins.
  yield* waitFor((resume) => backend.commit(resume));
  const error = checkHashRevision(mvcc, revision);
  if (error === Errors.Compacted && requested === 0) return yield* hashKv(deps, 0, pacing);
  if (error !== null) {
    const stored = hashes.find(revision);
    if (stored === undefined) throw new RpcFailure(error);
    return stored;
  }
  const job = new KeyValueHashJob(mvcc, revision);
  try {
    const hash = yield* attempt(hashCommitted(deps, job, pacing));
    metrics.hashKvSeconds.observe((clock.monotonicMs() - beganMs) / 1000);
    if (hash instanceof Error) throw new RpcFailure(toInternalError(log, hash));
    return hash;
  } finally {
    job.close();
  }
}

/** Runs `job` on the last committed state, which must contain the job's revision. */
function* hashCommitted(
  { clock, backend }: Pick<HashDeps, "clock" | "backend">,
  job: KeyValueHashJob,
  pacing: Pacing,
): Task<KeyValueHash> {
  const label = { operation: "HashKV", peer: null };
  const scope = yield* runJob(clock.jobs.clients, job.findScope(), label);
  const reply = (list: RecordList): Uint8Array => job.findKept(list);
  // `runBulk` pins the records before anything else can run.
  job.allowCompaction();
  return yield* backend.runBulk(keyValueHashJob, scope, { ...pacing, reply });
}
