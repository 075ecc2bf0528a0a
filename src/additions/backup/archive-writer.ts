// Stores a member's segments in directories (archive-layout.ts), and merges the small ones.
//
// The recovery point objective requires an upload every few seconds, which would leave 21,600 files
// a day. So the writer keeps the latest uploaded segments in memory, as a batch. When the batch is
// full, it uploads them again as one segment, and deletes the originals. It cannot merge files from
// the destination instead, because a member has no key to decrypt them.
//
// Invariants:
// - A segment is deleted only after the merged segment is durable, in the same directory. Readers
//   accept overlapping segments, so a crash or an error during a merge only leaves extra files.
// - A merge runs in the background, and never delays an upload.
// - At most two batches and one merged copy are in memory.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { supervise } from "../../io/supervise.ts";
import { runJob, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { BackupOptions } from "../../server/options.ts";
import { listDirectories } from "./archive-directory.ts";
import { continues, directoryName, forkIndexOf, joinRun, runsOf } from "./archive-layout.ts";
import { type BackupStore, fileSuffix, listNames, removeFiles } from "./backup-store.ts";
import type { Claim } from "./claims.ts";
import { keyLabelOf } from "./encryption.ts";
import { mergeSteps, type SegmentInfo, segmentName } from "./segment.ts";
import type { Tenure } from "./timeline.ts";

/**
 * A member that is never idle fills a batch in about 17 minutes. A restart loses the batch, so up
 * to this many segments then remain unmerged.
 */
const MAX_BATCH_SEGMENTS = 256;
/** Bounds the memory for merging. A busier member's files are large enough without it. */
const MAX_BATCH_BYTES = 2 << 20;
/**
 * Low enough that one S3 request lists a whole directory, even during a merge. Parsing that listing
 * takes about 1 ms.
 */
const MAX_DIRECTORY_FILES = 900;

interface ArchiveWriterDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly options: BackupOptions;
  readonly store: BackupStore;
  /** The member's directory. */
  readonly root: string;
  /** @throws Error if a file of this size must not be written */
  readonly checkDiskSpace: (bytes: number) => Task;
  readonly tenure: Tenure;
}

interface EncodedSegment {
  readonly info: SegmentInfo;
  readonly content: readonly Uint8Array[];
  readonly sizeBytes: number;
}

interface OpenDirectory {
  readonly path: string;
  run: SegmentInfo;
  fileCount: number;
}

export class ArchiveWriter {
  /** True once the directories have shown another writer. */
  hasRival = false;
  /** The number of the newest directory before this writer's, or 0. */
  openedNumber = 0;
  readonly #deps: ArchiveWriterDeps;
  /** Undefined until the first upload since startup. */
  #directory: OpenDirectory | undefined;
  /** The number of the newest directory, and what the name of the next one will say about it. */
  #number = 0;
  #summary: SegmentInfo | undefined;
  /** Consecutive segments at the end of `#directory`. */
  #batch: EncodedSegment[] = [];
  #batchBytes = 0;
  #isMerging = false;
  /** Neither this writer nor a predecessor that has stopped has stored a later entry. */
  #lastIndex: number;
  /** The directory that was the current one when `findRival` last succeeded. */
  #checkedNumber = 0;

  constructor(deps: ArchiveWriterDeps) {
    this.#deps = deps;
    this.#lastIndex = deps.tenure.lastIndex;
  }

  get tenure(): Tenure {
    return this.#deps.tenure;
  }

  /** The directory of the latest upload. */
  get directory(): Readonly<OpenDirectory> | undefined {
    return this.#directory;
  }

  /**
   * Prepares to add to the timeline, and returns the run of it that ends at the highest index. If
   * the key has changed, no chain continues that run, because no single key would restore it.
   * @throws Error if the destination fails
   */
  *open(): Task<SegmentInfo | undefined> {
    const { store, root, options, tenure } = this.#deps;
    const directories = yield* listDirectories(store, root, tenure.id);
    const newest = directories.at(-1);
    const runs = newest ? runsOf(yield* listNames(store, `${root}/${newest.name}`)) : [];
    this.#number = this.#checkedNumber = this.openedNumber = newest?.number ?? 0;
    this.#summary = runs.length === 1 ? runs[0] : undefined;
    // A member archives some entries again after a restart, so an older run can end later.
    let last: SegmentInfo | undefined;
    for (const run of [...directories.flatMap(({ previous }) => previous ?? []), ...runs]) {
      if (run.toIndex >= (last?.toIndex ?? 0)) last = run;
    }
    return last && newest!.key !== keyLabelOf(options)
      ? { ...last, chainStart: last.toIndex }
      : last;
  }

  /**
   * Looks for another writer's segments, in the directories since the previous call. Until the
   * tenure is established, it also looks in the directories that `claims` have taken over.
   * @throws Error if the destination fails
   */
  *findRival(claims: readonly Claim[]): Task<boolean> {
    const { store, root, tenure } = this.#deps;
    const takenOver =
      tenure.phase === "established" ? [] : claims.map(({ directory }) => directory);
    const [firstNumber, currentNumber] = [this.#checkedNumber, this.#number];
    const runs = [];
    for (const { name, number } of yield* listDirectories(store, root, tenure.id)) {
      if (number < firstNumber && !takenOver.includes(number)) continue;
      for (const run of runsOf(yield* listNames(store, `${root}/${name}`)))
        runs.push({ ...run, number });
    }
    this.#checkedNumber = currentNumber;
    const own = { directory: this.openedNumber, lastIndex: tenure.lastIndex };
    const isAhead = runs.some(({ toIndex }) => toIndex > this.#lastIndex);
    return (this.hasRival ||= isAhead || forkIndexOf(runs, [...claims, own]) < Infinity);
  }

  /**
   * Stores the next segment. Calls must not overlap.
   * @throws Error if the destination fails; the file may exist nevertheless
   */
  *put(segment: EncodedSegment): Task {
    const { root, options } = this.#deps;
    const { info } = segment;
    const directory = this.#directory;
    if (directory && directory.fileCount < MAX_DIRECTORY_FILES && continues(directory.run, info)) {
      yield* this.#store(directory.path, segment);
      // A restore detects a forked timeline from the terms in the file names, and a merged file's
      // name has only its last segment's term. To keep a change of term visible, end the batch
      // before the first segment of the new term, and leave that segment unmerged.
      if (info.term === directory.run.term) this.#addToBatch(segment);
      else this.#flushBatch();
      directory.run = joinRun(directory.run, info);
      directory.fileCount++;
      this.#summary &&= directory.run;
      return;
    }
    // A reverted VM comes here first, because the jump of its clock ends the run.
    if (directory && !continues(directory.run, info) && (yield* this.findRival([])))
      throw new Error("the timeline has another writer");
    const [number, key] = [this.#number + 1, keyLabelOf(options)];
    const path = `${root}/${directoryName({ ...info, number, key, previous: this.#summary })}`;
    yield* this.#store(path, segment);
    this.#flushBatch();
    this.#directory = { path, run: info, fileCount: 1 };
    this.#number = number;
    this.#summary = info;
  }

  /** Makes readers list the current directory, because it may have lost files. */
  discardSummary(): void {
    this.#summary = undefined;
  }

  *#store(directory: string, { info, content, sizeBytes }: EncodedSegment): Task {
    const { store, checkDiskSpace } = this.#deps;
    yield* checkDiskSpace(sizeBytes);
    this.#lastIndex = Math.max(this.#lastIndex, info.toIndex);
    yield* waitFor<null>((done) => store.put(this.#pathOf(directory, info), content, done));
  }

  #pathOf(directory: string, info: SegmentInfo): string {
    return `${directory}/${segmentName(info)}${fileSuffix(this.#deps.options)}`;
  }

  #addToBatch(segment: EncodedSegment): void {
    if (this.#batchBytes + segment.sizeBytes > MAX_BATCH_BYTES) this.#flushBatch();
    if (segment.sizeBytes > MAX_BATCH_BYTES) return;
    this.#batch.push(segment);
    this.#batchBytes += segment.sizeBytes;
    if (this.#batch.length >= MAX_BATCH_SEGMENTS) this.#flushBatch();
  }

  /** Starts to merge the batch. It remains unmerged if the previous merge is still running. */
  #flushBatch(): void {
    const batch = this.#batch;
    this.#batch = [];
    this.#batchBytes = 0;
    if (batch.length < 2 || this.#isMerging) return;
    this.#isMerging = true;
    this.#deps.tasks.spawn("archive merge", this.#merge(this.#directory!, batch));
  }

  *#merge(directory: OpenDirectory, batch: readonly EncodedSegment[]): Task {
    const { clock, store } = this.#deps;
    const steps = mergeSteps(batch.map(({ content }) => content));
    const label = { operation: "continuous backup", peer: null };
    const writer = yield* runJob(clock.jobs.internal, steps, label);
    const info = joinRun(batch[0]!.info, batch.at(-1)!.info);
    const merged = { info, sizeBytes: writer.sizeBytes, content: writer.finish()(info) };
    const work = { name: "merge of backup segments" };
    directory.fileCount++;
    yield* supervise(this.#deps, work, () => this.#store(directory.path, merged));
    // If all segments but one have no entries and no duration, the merged file has the same name as
    // that one segment, and must not be deleted.
    const replaced = batch.filter((part) => segmentName(part.info) !== segmentName(info));
    const paths = replaced.map((part) => this.#pathOf(directory.path, part.info));
    yield* supervise(this.#deps, work, () => removeFiles(store, paths));
    directory.fileCount -= batch.length;
    this.#isMerging = false;
  }
}
