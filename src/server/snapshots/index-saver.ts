// Saves the key index beside the database (state/mvcc/index-checkpoint.ts), so that the next start
// need not read all records: when the member stops, and now and then while it runs, for the day
// when it is killed. A leader also saves it before it sends its database, so that the follower need
// not read them.
//
//   parts ─► file, synced ─► its number in the next commit of the database ─► older file removed
//
// The database names the file, so a database from elsewhere has none here. Every commit confirms
// the name (storage/commit-queue.ts), so a start also notices another program's commits. Whatever
// goes wrong, the next start reads the records.
//
// A compaction makes the file useless. So before it deletes anything, the index is saved again,
// unless clients wait for the space.

import { dirname } from "node:path/posix";
import { pushAll } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import { type Clock, type Disk, type Random, removeQuietly, type Timer } from "../../io/io.ts";
import {
  type CompactionJob,
  type CompactionProgress,
  hasScanned,
} from "../../state/mvcc/compaction.ts";
import type { IndexCheckpointWriter } from "../../state/mvcc/index-checkpoint.ts";
import type { State, StateLoader } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { PartsReader, PartsWriter } from "../../storage/parts-file.ts";
import { READ_AT_START_BYTES } from "../options.ts";

const PREFIX = "quorate-index-";
const NUMBERS = 2 ** 48;
/** A stop saves the index even for this fraction of it. */
const LAST_SHARE = 64;
/** How often to look whether it is time. */
const INTERVAL_MS = 10_000;
/** Saving may take this share of the time at most: it costs the disk and one thread. */
const PAUSE_FACTOR = 50;
/** Before a compaction, saving may take a larger share, because the compaction costs more. */
const COMPACTION_PAUSE_FACTOR = 4;
/** An estimate for keys of usual length. */
const KEY_BYTES = 150;
/** A follower reads this much of the records in a fraction of the time that saving a key takes. */
const READ_BYTES_PER_KEY = 16;

interface IndexSaverParts {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly random: Random;
  readonly log: Logger;
  readonly state: State;
  readonly backend: Backend;
  readonly dataDir: DataDir;
  readonly options: { readonly readAtStartBytes?: number | undefined };
  /** The size of the records that this start has read: a saved index lacked them. */
  readonly readBytes: number;
}

export class IndexSaver {
  readonly #parts: IndexSaverParts;
  readonly #random: Random;
  #timer: Timer | undefined;
  /** When the last saving ended, and how long it took. */
  #endedMs = -Infinity;
  #tookMs = 0;
  /** `backend.writtenBytes` when the saved index was begun. */
  #savedBytes: number;
  #isSaving = false;
  /** How much of a compaction the saved index includes. */
  #counted: CompactionProgress;
  /** The last compaction that has waited for the index. */
  #triedRevision = 0;
  /** The last compaction that has asked whether it may change keys. */
  #begunRevision = 0;
  /** Set when the member stops: saving may then take all of the thread. */
  #isLast = false;
  /** Called when the present saving has ended. */
  readonly #waiting: (() => void)[] = [];

  constructor(parts: IndexSaverParts) {
    this.#parts = parts;
    this.#random = parts.random.fork("saved index");
    this.#savedBytes = parts.backend.writtenBytes - parts.readBytes;
    this.#counted = parts.state.compaction.counted;
  }

  start(): void {
    this.#completeTable();
    this.#schedule();
  }

  /** Called when the leader's database has replaced this member's, perhaps with a saved index. */
  replaced(): void {
    const { backend, state } = this.#parts;
    this.#savedBytes = backend.writtenBytes;
    this.#counted = state.compaction.counted;
    this.#completeTable();
  }

  /** Does what loading a saved index has left for later. */
  #completeTable(): void {
    const { clock, state } = this.#parts;
    const { index } = state.mvcc;
    const step = (): boolean => index.hashMore();
    clock.jobs.internal.run({ step }, { operation: "table of keys", peer: null }, () => {});
  }

  #schedule(): void {
    const { clock } = this.#parts;
    this.#timer = clock.after(INTERVAL_MS, () => {
      this.#schedule();
      if (this.#isSaving || !this.#isRested(PAUSE_FACTOR)) return;
      if (this.#missingBytes >= this.#dueBytes) this.#save();
    });
  }

  #isRested(pauseFactor: number): boolean {
    const restedMs = this.#parts.clock.monotonicMs() - this.#endedMs;
    return restedMs >= pauseFactor * this.#tookMs;
  }

  /**
   * Reports whether a compaction may go on with its pass over the keys, which would spoil a saving
   * that is under way. If there is no saved index, it is saved first: a compaction may last long.
   */
  mayChangeKeys({ revision }: CompactionJob, isUrgent: boolean): boolean {
    const { savedIndex, sizeInUseBytes } = this.#parts.backend;
    const isUseful = savedIndex === 0 && sizeInUseBytes >= this.#dueBytes && !isUrgent;
    if (isUseful && !this.#isSaving && this.#begunRevision !== revision) this.#save();
    this.#begunRevision = revision;
    return isUrgent || !this.#isSaving;
  }

  /**
   * Reports whether a compaction may delete records: the saved index can do without them, or there
   * is none. Ask again later; meanwhile it is saved. An urgent compaction does not wait for that.
   */
  mayDelete({ revision, isScanned: isCounted }: CompactionJob, isUrgent: boolean): boolean {
    const { backend } = this.#parts;
    const counted = this.#counted;
    if (this.#isSaving && !isUrgent) return false;
    if (backend.savedIndex === 0 || hasScanned(counted, revision)) return true;
    if (!isUrgent && !isCounted) return false;
    const isWorthwhile = backend.sizeInUseBytes >= this.#dueBytes;
    const isRested = counted.revision === revision || this.#isRested(COMPACTION_PAUSE_FACTOR);
    const mayTry = this.#triedRevision !== revision && isRested;
    if (isWorthwhile && mayTry && !isUrgent) {
      this.#triedRevision = revision;
      this.#save();
      return false;
    }
    discardSavedIndex(this.#parts);
    return true;
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /** Saves the index at the end, when nothing changes any more. `done` may close the files. */
  saveLast(done: () => void): void {
    this.#isLast = true;
    this.#saveAbove(this.#dueBytes / LAST_SHARE, done);
  }

  /** Saves the index if that is quicker than what a follower would read. Then calls `done`. */
  saveForFollower(done: () => void): void {
    const { keyCount } = this.#parts.state.mvcc.index;
    this.#saveAbove(this.#dueBytes / LAST_SHARE + READ_BYTES_PER_KEY * keyCount, done);
  }

  /**
   * Saves the index if the saved one lacks more than `missingBytes` of records. A save that is
   * already running may be far behind or get invalidated, so the check follows its completion.
   */
  #saveAbove(missingBytes: number, done: () => void): void {
    this.#afterSaving(() => {
      if (!this.#isSaving && this.#missingBytes > missingBytes) this.#save();
      this.#afterSaving(done);
    });
  }

  #afterSaving(task: () => void): void {
    if (this.#isSaving) this.#waiting.push(task);
    else task();
  }

  /** How much a start would have to read now. */
  get #missingBytes(): number {
    const { savedIndex, sizeInUseBytes, writtenBytes } = this.#parts.backend;
    return savedIndex === 0 ? sizeInUseBytes : writtenBytes - this.#savedBytes;
  }

  get #dueBytes(): number {
    return this.#parts.options.readAtStartBytes ?? READ_AT_START_BYTES;
  }

  #save(): void {
    const { clock, disk, state, dataDir, log } = this.#parts;
    const saving = state.startIndexCheckpoint();
    if (saving === undefined || !hasRoom(disk, dataDir, state)) return;
    this.#isSaving = true;
    const { writtenBytes } = this.#parts.backend;
    const beganMs = clock.monotonicMs();
    const number = 1 + this.#random.below(NUMBERS - 1);
    const end = (error: Error | null): void => {
      this.#isSaving = false;
      this.#endedMs = clock.monotonicMs();
      this.#tookMs = this.#endedMs - beganMs;
      if (error !== null) log.warn("failed to save the index", { error });
      if (error === null && saving.isValid) this.#use(number, writtenBytes, saving.counted);
      else removeQuietly(disk, savedIndexPath(dataDir, number));
      for (const done of this.#waiting.splice(0)) done();
    };
    try {
      const writer = new PartsWriter(disk, savedIndexPath(dataDir, number));
      this.#write(saving, writer, [], end);
    } catch (error) {
      end(error as Error);
    }
  }

  /** Copies some keys in each turn, and waits for each part to be written. */
  #write(
    saving: IndexCheckpointWriter,
    writer: PartsWriter,
    parts: Uint8Array[],
    end: (error: Error | null) => void,
  ): void {
    const next = (): void => this.#write(saving, writer, parts, end);
    const part = parts.shift();
    if (!saving.isValid) {
      writer.close();
      end(null);
    } else if (part !== undefined) {
      writer.write(part, (error) => {
        if (error === null) {
          next();
          return;
        }
        writer.close();
        end(error);
      });
    } else if (saving.isDone) writer.finish(end);
    else {
      do pushAll(parts, saving.step());
      while (this.#isLast && parts.length === 0);
      this.#parts.clock.jobs.internal.enqueue(next);
    }
  }

  #use(number: number, writtenBytes: number, counted: CompactionProgress): void {
    const { backend, disk, dataDir } = this.#parts;
    const before = backend.savedIndex;
    backend.setSavedIndex(number);
    this.#savedBytes = writtenBytes;
    this.#counted = counted;
    if (before === 0) return;
    backend.commit(() => removeQuietly(disk, savedIndexPath(dataDir, before)));
  }
}

function hasRoom(disk: Disk, { snapDirectory }: DataDir, { mvcc }: State): boolean {
  return disk.freeBytes(snapDirectory) >= mvcc.index.keyCount * KEY_BYTES + 2 * WAL_RESERVE_BYTES;
}

export function savedIndexPath({ snapDirectory }: DataDir, number: number): string {
  return `${dirname(snapDirectory)}/${PREFIX}${number.toString(16).padStart(12, "0")}`;
}

/** Stops using the saved index and removes its file. */
export function discardSavedIndex({
  backend,
  disk,
  dataDir,
}: Pick<IndexSaverParts, "backend" | "disk" | "dataDir">): void {
  if (backend.savedIndex !== 0) removeQuietly(disk, savedIndexPath(dataDir, backend.savedIndex));
  backend.setSavedIndex(0);
}

/**
 * Saves what a start has read so far. Without this, a start that a supervisor kills after a minute
 * would begin at the first record each time.
 */
export function* savingPart(
  opening: StateLoader,
  parts: Pick<IndexSaverParts, "disk" | "random" | "log" | "backend" | "dataDir">,
): Generator<undefined, void> {
  const { disk, random, log, backend, dataDir } = parts;
  const number = 1 + random.fork("part of an index").below(NUMBERS - 1);
  const path = savedIndexPath(dataDir, number);
  let writer: PartsWriter | undefined;
  try {
    if (!hasRoom(disk, dataDir, opening.state)) throw new Error("the disk has too little room");
    writer = new PartsWriter(disk, path);
    const { writeNow } = writer;
    yield* opening.writeCheckpoint(writeNow.bind(writer));
    writer.finishNow();
    const before = backend.savedIndex;
    backend.setSavedIndex(number);
    backend.commit(() => {
      if (before !== 0) removeQuietly(disk, savedIndexPath(dataDir, before));
    });
  } catch (error) {
    log.warn("failed to save a part of the index", { error });
  } finally {
    writer?.close();
    if (backend.savedIndex !== number) removeQuietly(disk, path);
  }
}

/** Opens the saved index that a database names, if there is one, and removes all others. */
export function findSavedIndex(
  disk: Disk,
  dataDir: DataDir,
  savedIndex: number,
): PartsReader | undefined {
  const path = savedIndexPath(dataDir, savedIndex);
  const directory = dirname(path);
  for (const name of disk.list(directory)) {
    const isOther = name.startsWith(PREFIX) && `${directory}/${name}` !== path;
    if (isOther) removeQuietly(disk, `${directory}/${name}`);
  }
  return savedIndex !== 0 && disk.exists(path) ? new PartsReader(disk, path) : undefined;
}
