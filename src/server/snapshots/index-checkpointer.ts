// Writes checkpoints: files next to the database that hold a copy of the in-memory key index
// (state/mvcc/index-checkpoint.ts). They exist so that startup need not read every record. A
// checkpoint is written at shutdown, and periodically to speed up the restart after a crash. It
// never leaves this member.
//
//   write and sync the file ─► commit its ID in the database ─► remove the previous file
//
// The database stores the checkpoint's random ID (`backend.checkpointId`, 0 if there is none), so a
// database copied from elsewhere never matches a local file. Every commit stores the ID together
// with its bbolt transaction ID (storage/commit-queue.ts), so startup also detects if another
// program has written to the database since. On any error, startup falls back to reading the
// records.
//
// A checkpoint stays usable across compactions, at the price of a journal in the database
// (state/mvcc/tombstone-journal.ts). This module keeps that journal small.

import { dirname } from "node:path/posix";
import { assert } from "../../base/assert.ts";
import { GeneratorJob, STEP_US, type Steps } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { type Clock, type Disk, type Random, removeQuietly } from "../../io/io.ts";
import { repeat, supervise } from "../../io/supervise.ts";
import {
  attempt,
  Condition,
  runJob,
  sleep,
  type Task,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import {
  checkpointMemoryBytes,
  type IndexCheckpointWriter,
} from "../../state/mvcc/index-checkpoint.ts";
import type { State, StateLoader } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { PartsReader, PartsWriter } from "../../storage/parts-file.ts";
import { MAX_STARTUP_READ_BYTES } from "../options.ts";

const PREFIX = "quorate-index-";
const ID_RANGE = 2 ** 48;
/**
 * A checkpoint is due when the records written since the previous one exceed a size threshold. At
 * shutdown, that threshold is divided by this factor.
 */
const SHUTDOWN_THRESHOLD_DIVISOR = 64;
/** How often to check whether a checkpoint is due. */
const INTERVAL_MS = 10_000;
/**
 * The pause after a checkpoint, as a multiple of its duration. This limits checkpointing to 2% of
 * the time.
 */
const PAUSE_FACTOR = 50;
/**
 * A checkpoint is also due when the tombstone journal exceeds this size per key, plus the size
 * threshold divided by `JOURNAL_THRESHOLD_DIVISOR`.
 */
const JOURNAL_BYTES_PER_KEY = 16;
const JOURNAL_THRESHOLD_DIVISOR = 256;
/**
 * If the journal reaches this multiple of its limit, for example because the disk is too full for a
 * new checkpoint, the old checkpoint is discarded.
 */
const JOURNAL_DISCARD_FACTOR = 4;
/** The minimum time between two attempts to trim such a journal. */
const JOURNAL_RETRY_MS = 100;

interface IndexCheckpointerDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly disk: Disk;
  readonly random: Random;
  readonly log: Logger;
  readonly state: State;
  readonly backend: Backend;
  readonly dataDir: DataDir;
  readonly diskHang: { readonly isSuspected: boolean };
  readonly memory: { canSpare(bytes: number): boolean };
  /**
   * The size of the records that were read at startup because the checkpoint did not cover them.
   */
  readonly startupReadBytes: number;
}

export class IndexCheckpointer {
  readonly #deps: IndexCheckpointerDeps;
  readonly #random: Random;
  /** When the last checkpoint ended, and how long it took. */
  #endedAtMs = -Infinity;
  #tookMs = 0;
  /** The value of `backend.writtenBytes` when writing of the latest completed checkpoint began. */
  #writtenBytesAtCheckpoint: number;
  /** The ID of this member's latest checkpoint, or 0 if there is none. */
  #latestId: number;
  /** The ID of the checkpoint that `#latestId` replaced, or 0. */
  #replacedId = 0;
  #isSaving = false;
  /** Notified on every tick. */
  readonly #ticked = new Condition();
  /** Set at shutdown, when encoding a checkpoint no longer has to yield after every few keys. */
  #isShuttingDown = false;

  constructor(deps: IndexCheckpointerDeps) {
    this.#deps = deps;
    this.#random = deps.random.fork("saved index");
    this.#latestId = deps.backend.checkpointId;
    this.#writtenBytesAtCheckpoint = deps.backend.writtenBytes - deps.startupReadBytes;
  }

  start(): void {
    this.#buildHashTable();
    repeat(this.#deps, { name: "index checkpoint", periodMs: INTERVAL_MS }, () =>
      this.#saveIfDue(),
    );
    this.#deps.tasks.spawn("tombstone journal", this.#limitJournal());
  }

  /** Called once per heartbeat interval. */
  tick(): void {
    this.#ticked.notify();
  }

  /** With long keys, the journal could fill the disk before the next periodic check. */
  *#limitJournal(): Task {
    const { clock, diskHang } = this.#deps;
    for (;;) {
      yield* this.#ticked.until(
        () =>
          this.#journalFill > JOURNAL_DISCARD_FACTOR && !this.#isSaving && !diskHang.isSuspected,
      );
      yield* supervise(this.#deps, { name: "tombstone journal" }, () => this.#trimJournal());
      yield* sleep(clock, JOURNAL_RETRY_MS);
    }
  }

  /** Called when the leader's database has replaced this member's. */
  onSnapshotInstalled(): void {
    // The new database names the leader's checkpoint, which this member does not have.
    this.#deps.backend.setCheckpointId(0);
    removeUnusedCheckpoint(this.#deps, this.#latestId);
  }

  /**
   * Builds the key hash table in the background, because loading a checkpoint does not build it.
   */
  #buildHashTable(): void {
    const { clock, tasks, state } = this.#deps;
    const steps = state.mvcc.index.fillHashTable();
    const operation = "key hash table";
    tasks.spawn(operation, runJob(clock.jobs.internal, steps, { operation, peer: null }));
  }

  *#saveIfDue(): Task {
    const { clock, diskHang } = this.#deps;
    if (diskHang.isSuspected) return;
    const hasPaused = clock.monotonicMs() - this.#endedAtMs >= PAUSE_FACTOR * this.#tookMs;
    const isDue = this.#uncheckpointedBytes >= MAX_STARTUP_READ_BYTES || this.#journalFill > 1;
    const error = isDue && hasPaused && !this.#isSaving ? yield* attempt(this.#save()) : undefined;
    yield* this.#trimJournal();
    if (error instanceof Error) throw error;
  }

  /** The size of the tombstone journal, as a fraction of its limit. */
  get #journalFill(): number {
    const { index, tombstoneJournal } = this.#deps.state.mvcc;
    const limitBytes =
      MAX_STARTUP_READ_BYTES / JOURNAL_THRESHOLD_DIVISOR + JOURNAL_BYTES_PER_KEY * index.keyCount;
    return tombstoneJournal.sizeBytes / limitBytes;
  }

  /** Deletes the journal entries that no checkpoint needs. */
  *#trimJournal(): Task {
    const label = { operation: "tombstone journal", peer: null };
    yield* runJob(this.#deps.clock.jobs.internal, this.#deleteJournalEntries(), label);
    if (!this.#isSaving && this.#journalFill > JOURNAL_DISCARD_FACTOR)
      discardCheckpoint(this.#deps);
  }

  *#deleteJournalEntries(): Steps {
    const { state, backend } = this.#deps;
    while (!this.#isSaving) {
      // A snapshot installation may replace the journal between steps.
      const journal = state.mvcc.tombstoneJournal;
      if (backend.checkpointId === 0) journal.checkpointRevision = Infinity;
      if (journal.trim(backend)) return;
      yield STEP_US;
    }
  }

  /** Writes the final checkpoint at shutdown, after the last write. */
  *saveFinal(): Task {
    // A checkpoint that shutdown could not cancel is stuck on the disk.
    if (this.#isSaving) return;
    this.#isShuttingDown = true;
    if (this.#uncheckpointedBytes <= MAX_STARTUP_READ_BYTES / SHUTDOWN_THRESHOLD_DIVISOR) return;
    const error = yield* attempt(this.#save());
    if (error instanceof Error)
      this.#deps.log.warn("failed to write the index checkpoint", { error });
  }

  /** The size of the records that startup would have to read now. */
  get #uncheckpointedBytes(): number {
    const { checkpointId, sizeInUseBytes, writtenBytes } = this.#deps.backend;
    return checkpointId === 0 ? sizeInUseBytes : writtenBytes - this.#writtenBytesAtCheckpoint;
  }

  /** Writes and adopts a checkpoint. */
  *#save(): Task {
    const { clock, disk, state, backend, dataDir, memory } = this.#deps;
    assert(!this.#isSaving, "two index checkpoints are written concurrently");
    // The first removal ignores errors. Retry it and fail, so that old checkpoints cannot pile up.
    const replacedPath = checkpointPath(dataDir, this.#replacedId);
    if (disk.exists(replacedPath)) disk.remove(replacedPath);
    const fits =
      hasDiskSpace(disk, dataDir, state) && memory.canSpare(checkpointMemoryBytes(state.mvcc));
    const checkpoint = fits ? state.startIndexCheckpoint() : undefined;
    if (checkpoint === undefined) return;
    const { writtenBytes } = backend;
    const beganMs = clock.monotonicMs();
    const id = 1 + this.#random.below(ID_RANGE - 1);
    const path = checkpointPath(dataDir, id);
    this.#isSaving = true;
    let error: unknown;
    try {
      error = yield* attempt(this.#write(checkpoint, path));
      if (error === undefined && checkpoint.isValid)
        this.#adoptCheckpoint(id, writtenBytes, checkpoint.revision);
    } finally {
      this.#isSaving = false;
      removeUnusedCheckpoint(this.#deps, id);
    }
    this.#endedAtMs = clock.monotonicMs();
    // A retry that the pause skipped would count as a success.
    this.#tookMs = error === undefined ? this.#endedAtMs - beganMs : 0;
    if (error instanceof Error) throw error;
  }

  /**
   * Encodes a few keys per event-loop iteration, and writes each complete section of the checkpoint
   * as one part of the file. Ends early if the checkpoint becomes invalid.
   */
  *#write(checkpoint: IndexCheckpointWriter, path: string): Task {
    const { clock, disk } = this.#deps;
    const writer = new PartsWriter(disk, path);
    const sections: Uint8Array[] = [];
    const job = new GeneratorJob(checkpoint.run((section) => sections.push(section)));
    try {
      while (!job.isDone) {
        job.step();
        if (sections.length === 0 && this.#isShuttingDown) continue;
        for (const section of sections.splice(0)) yield* writer.write(section);
        yield* waitFor<number>((resume) => clock.jobs.internal.enqueue(resume));
      }
      if (checkpoint.isValid) yield* writer.finish();
    } finally {
      writer.close();
    }
  }

  #adoptCheckpoint(id: number, writtenBytes: number, revision: number): void {
    const { backend, state } = this.#deps;
    const previousId = backend.checkpointId;
    backend.setCheckpointId(id);
    this.#latestId = id;
    this.#replacedId = previousId;
    this.#writtenBytesAtCheckpoint = writtenBytes;
    state.mvcc.tombstoneJournal.checkpointRevision = revision;
    if (previousId === 0) return;
    backend.commit(() => removeUnusedCheckpoint(this.#deps, previousId));
  }
}

function hasDiskSpace(disk: Disk, { snapDirectory }: DataDir, { mvcc }: State): boolean {
  // A checkpoint has the layout of the index, without its hash table and its free space.
  const maxBytes = mvcc.indexBytes + mvcc.index.longKeyBytes;
  return disk.freeBytes(snapDirectory) >= maxBytes + 2 * WAL_RESERVE_BYTES;
}

function checkpointPath({ snapDirectory }: DataDir, id: number): string {
  return `${dirname(snapDirectory)}/${PREFIX}${id.toString(16).padStart(12, "0")}`;
}

/** Removes the file of checkpoint `id`, unless the database refers to it or `id` is 0. */
function removeUnusedCheckpoint(
  { backend, disk, dataDir }: Pick<IndexCheckpointerDeps, "backend" | "disk" | "dataDir">,
  id: number,
): void {
  if (id !== 0 && id !== backend.checkpointId) removeQuietly(disk, checkpointPath(dataDir, id));
}

/** Stops using the index checkpoint and removes its file. */
export function discardCheckpoint({
  backend,
  disk,
  dataDir,
}: Pick<IndexCheckpointerDeps, "backend" | "disk" | "dataDir">): void {
  if (backend.checkpointId !== 0)
    removeQuietly(disk, checkpointPath(dataDir, backend.checkpointId));
  backend.setCheckpointId(0);
}

/**
 * Checkpoints the part of the index that startup has built so far. Without this, a startup that a
 * supervisor kills after a minute would begin at the first record every time and never finish.
 */
export function* writePartialCheckpoint(
  loader: StateLoader,
  deps: Pick<IndexCheckpointerDeps, "disk" | "random" | "log" | "backend" | "dataDir">,
): Steps {
  const { disk, random, log, backend, dataDir } = deps;
  const id = 1 + random.fork("part of an index").below(ID_RANGE - 1);
  const path = checkpointPath(dataDir, id);
  let writer: PartsWriter | undefined;
  try {
    if (!hasDiskSpace(disk, dataDir, loader.state)) throw new Error("not enough disk space");
    writer = new PartsWriter(disk, path);
    yield* loader.writeCheckpoint(writer.writeBlocking.bind(writer));
    writer.finishBlocking();
    const previousId = backend.checkpointId;
    backend.setCheckpointId(id);
    backend.commit(() => removeUnusedCheckpoint(deps, previousId));
  } catch (error) {
    log.warn("failed to write a partial index checkpoint", { error });
  } finally {
    writer?.close();
    removeUnusedCheckpoint(deps, id);
  }
}

/** Opens the checkpoint that the database refers to, if it exists, and removes all others. */
export function openCheckpoint(
  disk: Disk,
  dataDir: DataDir,
  checkpointId: number,
): PartsReader | undefined {
  const path = checkpointPath(dataDir, checkpointId);
  const directory = dirname(path);
  for (const name of disk.list(directory)) {
    const isOther = name.startsWith(PREFIX) && `${directory}/${name}` !== path;
    if (isOther) removeQuietly(disk, `${directory}/${name}`);
  }
  return checkpointId !== 0 && disk.exists(path) ? new PartsReader(disk, path) : undefined;
}
