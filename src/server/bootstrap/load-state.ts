// Loads the state machine from the database, and verifies the records that it reads. The key index
// takes most of the time, so a slow load logs its progress and saves partial checkpoints.

import { formatDurationMs } from "../../base/duration-text.ts";
import { GeneratorJob, STEP_US, type Steps } from "../../base/job.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { indexedRecordsSum, scannedRecordsSum } from "../../state/mvcc/records-sum.ts";
import type { CheckpointSource } from "../../state/mvcc/restore.ts";
import { State, type StateOptions } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { PartsReader } from "../../storage/parts-file.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import { MemoryForecast } from "../admission/memory-admission.ts";
import {
  discardCheckpoint,
  openCheckpoint,
  writePartialCheckpoint,
} from "../snapshots/index-checkpointer.ts";
import type { BootDeps, Booted } from "./boot.ts";

/** Estimated time to sort and checkpoint one key during startup. */
const CHECKPOINT_MS_PER_KEY = 0.005;
/** Time between two log lines about the progress of loading the key index. */
const PROGRESS_LOG_INTERVAL_MS = 1000;
/**
 * How long the key index loads before the part loaded so far is first saved as a partial
 * checkpoint. If a supervisor kills a slow startup, the next startup resumes from that checkpoint.
 * The delay is short because the write must finish before the kill, and can take as long as the
 * load has taken so far.
 */
const FIRST_CHECKPOINT_MS = 5000;
/** The next partial checkpoint is due when the time spent loading has grown by this factor. */
const CHECKPOINT_BACKOFF_FACTOR = 3;

interface LoadStateDeps extends Pick<BootDeps, "io" | "log" | "memory"> {
  readonly backend: Backend;
  readonly dataDir: DataDir;
  readonly stateOptions: StateOptions;
}

type LoadedState = Pick<Booted, "state" | "startupReadBytes">;

/**
 * Loads the state from the index checkpoint if there is a usable one, otherwise from all records.
 */
export function* loadState(deps: LoadStateDeps): Steps<LoadedState> {
  const { io, log, backend, dataDir } = deps;
  let checkpoint: PartsReader | undefined;
  try {
    checkpoint = openCheckpoint(io.disk, dataDir, backend.checkpointId);
    if (checkpoint !== undefined)
      return yield* loadStateFrom(deps, checkpoint.next.bind(checkpoint));
  } catch (error) {
    log.warn("failed to load the index checkpoint; rebuilding the index from all records", {
      error,
    });
  } finally {
    checkpoint?.close();
  }
  discardCheckpoint({ backend, disk: io.disk, dataDir });
  return yield* loadStateFrom(deps, undefined);
}

function* loadStateFrom(
  deps: LoadStateDeps,
  checkpoint: CheckpointSource | undefined,
): Steps<LoadedState> {
  const { io, log, backend, stateOptions, memory } = deps;
  const { clock, disk, random } = io;
  const loader = State.startLoading(stateOptions, checkpoint);
  const forecast = memory && new MemoryForecast(memory, log);
  const beganMs = clock.monotonicMs();
  let loggedAtMs = beganMs;
  let checkpointAfterMs = FIRST_CHECKPOINT_MS;
  let firstRevision = 0;
  const job = new GeneratorJob(loader.load());
  while (!job.step()) {
    const nowMs = clock.monotonicMs();
    const tookMs = nowMs - beganMs;
    const revision = loader.state.mvcc.currentRevision;
    if (loader.recordCount === 0) firstRevision = revision;
    // Estimate the remaining time from the number of revisions loaded so far.
    const leftMs =
      (tookMs * (backend.lastRevision - revision)) / Math.max(1, revision - firstRevision);
    if (nowMs - loggedAtMs >= PROGRESS_LOG_INTERVAL_MS) {
      loggedAtMs = nowMs;
      // Take the lower of two estimates. The one based on revisions is too high after an import of
      // large values, and the one based on bytes is too high after an import of small values.
      const byBytesMs = tookMs * (backend.sizeInUseBytes / Math.max(1, loader.readBytes) - 1);
      const seconds = Math.ceil(Math.max(0, Math.min(leftMs, byBytesMs)) / 1000);
      const etaFields = { remaining: formatDurationMs(1000 * seconds) };
      const fields = {
        records: loader.recordCount,
        ...(revision > firstRevision ? etaFields : {}),
      };
      log.info("restoring kvstore", fields);
      if (loader.recordCount > 0) forecast?.update(tookMs / (tookMs + leftMs));
    }
    // Write a checkpoint only if that is faster than finishing the load. For small keys, writing
    // the checkpoint takes as long as reading the records did.
    const checkpointMs = Math.min(tookMs, CHECKPOINT_MS_PER_KEY * loader.state.mvcc.index.keyCount);
    if (tookMs >= checkpointAfterMs && leftMs > checkpointMs && loader.canCheckpoint) {
      yield* writePartialCheckpoint(loader, { ...deps, disk, random });
      checkpointAfterMs = CHECKPOINT_BACKOFF_FACTOR * (clock.monotonicMs() - beganMs);
    }
    yield STEP_US;
  }
  if (checkpoint === undefined) backend.verifyRecordsChecksum(loader.recordsSum);
  else if (backend.liveChecksum !== 0 && backend.liveChecksum !== loader.state.mvcc.checksums.sum)
    throw new Error("the checkpoint and the later records do not match the stored checksum");
  else if (loader.recordCount > 0) yield* verifyHistory(deps, loader.state.mvcc);
  const { recordCount, readBytes } = loader;
  const fields = { records: recordCount, checkpoint: checkpoint !== undefined };
  log.info("loaded the key index", fields);
  return { state: loader.state, startupReadBytes: readBytes };
}

/** Verifies the old revisions that were read after a checkpoint. @throws CorruptionError */
function* verifyHistory({ backend, log }: LoadStateDeps, mvcc: Mvcc): Steps {
  const stored = backend.recordsChecksum;
  const finished = backend.get(Bucket.meta, MetaKey.finishedCompactRev);
  const finishedRevision = finished === undefined ? -1 : readRevision(finished).main;
  if (stored === undefined || stored === (yield* indexedRecordsSum(mvcc, finishedRevision))) return;
  // Usually, a compaction was interrupted.
  log.info("verifying all records");
  backend.verifyRecordsChecksum(yield* scannedRecordsSum(mvcc));
}
