// The files of a log that is being written: appends to the last segment, prepares the next one in
// time, continues there, and removes the oldest ones when they are no longer needed.
//
//   64 MB written ─► header into the prepared file ─► rename ─► sync directory ─► done
//
// If there is an old segment that nobody needs, it becomes the next one: removing files of 64 MB
// delays all writes of a disk that is told of free blocks (ext4 with `discard`), by 200 ms.

import type { Logger } from "../../base/log.ts";
import type { Clock, Disk, Done, File, Timer } from "../../io/io.ts";
import type { WalTail } from "./read-log.ts";
import { listSegments, SEGMENT_BYTES, type SegmentName, segmentName } from "./segment.ts";
import type { WalOptions } from "./wal.ts";

/** The next segment is prepared when this fraction of the present one is used. */
const PREPARE_AT = 1 / 4;
/** It is to be filled this many times as fast as the rest of the present one. */
const AHEAD_FACTOR = 1.5;
/**
 * A write into a sparse segment forces a commit of the file system's journal, which also writes
 * pages of the database: twice the time and CPU. A member that has written this much will write
 * more, so the log moves to a filled segment as soon as one is ready.
 */
const SPARSE_BYTES = 1024 * 1024;

/**
 * The name of an old segment while it is filled with zeros. etcd writes its next segment into a
 * 0.tmp that it finds, and would read the old records behind its own.
 */
const REUSED_NAME = "reused.tmp";

export class SegmentFiles {
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #directory: string;
  readonly #segmentBytes: number;
  readonly #durable: boolean;
  /** In ascending order; the log appends to the last one. */
  readonly #segments: SegmentName[];
  #file: File;
  #offset: number;
  /** True when the log leaves the present segment before it is full. */
  #isSparse = true;
  /** The next segment is prepared when the offset reaches this value. */
  #prepareAt: number;
  #next: NextSegment | undefined;
  /** Segments before the one that holds this index are no longer needed. */
  #releasedIndex = 0;
  /** How many segments `purge` leaves. */
  #segmentsMax = Number.POSITIVE_INFINITY;
  #isPurging = false;
  /** True if a segment was used again since the last `purge`. */
  #isReusing = false;

  constructor(options: WalOptions, tail: WalTail) {
    this.#disk = options.disk;
    this.#clock = options.clock;
    this.#log = options.log;
    this.#directory = options.directory;
    this.#segmentBytes = options.segmentBytes ?? SEGMENT_BYTES;
    this.#durable = options.durable ?? true;
    this.#segments = listSegments(options.disk, options.directory);
    this.#offset = tail.offset;
    this.#prepareAt = Math.min(this.#segmentBytes * PREPARE_AT, tail.offset + SPARSE_BYTES);
    this.#file = this.#openTail(tail);
  }

  /** Writes behind the last record; call `advance` when it has succeeded. */
  write(bytes: Uint8Array, done: Done): void {
    this.#file.write(bytes, this.#offset, done);
  }

  /** Returns true if the log must continue in the next segment. */
  advance(writtenBytes: number): boolean {
    this.#offset += writtenBytes;
    if (this.#offset >= this.#segmentBytes || (this.#isSparse && this.#next?.isFilled)) return true;
    if (this.#next === undefined && this.#offset >= this.#prepareAt) {
      if (this.#isFirstFree) this.#reuseFirst();
      else {
        this.#next = this.#newSegment();
        this.#next.prepare();
      }
    }
    if (this.#next !== undefined) {
      const share = (this.#offset - this.#prepareAt) / (this.#segmentBytes - this.#prepareAt);
      this.#next.dueShare = AHEAD_FACTOR * share;
    }
    return false;
  }

  /** Makes the first segment the next one. */
  #reuseFirst(): void {
    const next = this.#newSegment(REUSED_NAME);
    this.#next = next;
    try {
      this.#disk.rename(`${this.#directory}/${this.#segments[0]!.name}`, next.path);
      this.#segments.shift();
      this.#isPurging = this.#isReusing = true;
      // Until that is done, a crash may bring the old name back, with what is in the file.
      this.#disk.syncDirectory(this.#directory, (error) => {
        this.#isPurging = false;
        next.prepare(error === null);
      });
    } catch (error) {
      this.#isPurging = false;
      this.#log.warn("failed to use a segment again", { path: next.path, error });
      next.prepare();
    }
  }

  /** Writes synchronously, before the files are closed. */
  writeNow(bytes: Uint8Array): void {
    this.#file.writeNow(bytes, this.#offset);
    this.#offset += bytes.length;
    if (this.#durable) this.#file.syncNow();
  }

  /**
   * Continues in the next file, which begins with `header()`. Everything written is durable
   * already; only name and header are not.
   */
  cut(firstIndex: number, header: () => Uint8Array, done: Done): void {
    const next = this.#next ?? this.#newSegment();
    this.#next = next;
    next.take((error, file, isFilled) => {
      if (file === undefined) {
        done(error);
        return;
      }
      this.#next = undefined;
      const bytes = header();
      const headerBytes = bytes.length;
      file.write(bytes, 0, (writeError) => {
        if (writeError !== null) {
          file.close();
          done(writeError);
          return;
        }
        this.#isSparse = !isFilled;
        this.#switchTo(file, next.path, firstIndex, headerBytes, done);
      });
    });
  }

  /** Allows the removal of entries before `index`. */
  release(index: number): void {
    this.#releasedIndex = Math.max(this.#releasedIndex, index);
  }

  /**
   * Removes the oldest released segments while there are more than `segmentsMax`. Leaves them while
   * the log grows so fast that it uses them again.
   */
  purge(segmentsMax: number): void {
    this.#segmentsMax = Math.max(1, segmentsMax);
    if (this.#isReusing) this.#isReusing = false;
    else this.#purge();
  }

  /** True if the first segment may be removed. */
  get #isFirstFree(): boolean {
    if (this.#isPurging || this.#segments.length <= this.#segmentsMax) return false;
    // The first segment is still needed if the second one begins at or after the index.
    return this.#segments[1]!.firstIndex < this.#releasedIndex;
  }

  #purge(): void {
    if (!this.#isFirstFree) return;
    const path = `${this.#directory}/${this.#segments.shift()!.name}`;
    this.#isPurging = true;
    try {
      this.#disk.remove(path);
      // Remove one at a time: a crash must not leave a gap in the sequence.
      this.#disk.syncDirectory(this.#directory, (error) => {
        if (error === null) this.#log.info("purged", { path });
        else this.#log.warn("failed to purge", { path, error });
        this.#isPurging = false;
        if (error === null) this.#purge();
      });
    } catch (error) {
      this.#isPurging = false;
      this.#log.warn("failed to purge", { path, error });
    }
  }

  close(): void {
    this.#file.close();
  }

  /** Stops preparing the next segment. */
  stop(): void {
    this.#next?.close();
  }

  /** Prepares the last file for appending: only zeros may follow the last record, durably. */
  #openTail(tail: WalTail): File {
    const path = `${this.#directory}/${tail.segment.name}`;
    const file = this.#disk.open(path, { mode: "write", durable: this.#durable });
    file.truncate(tail.offset);
    file.truncate(Math.max(tail.offset, this.#segmentBytes));
    file.syncNow();
    return file;
  }

  #newSegment(name = `${this.#segments.length % 2}.tmp`): NextSegment {
    return new NextSegment({
      disk: this.#disk,
      clock: this.#clock,
      log: this.#log,
      path: `${this.#directory}/${name}`,
      sizeBytes: this.#segmentBytes,
      durable: this.#durable,
    });
  }

  #switchTo(
    file: File,
    temporaryPath: string,
    firstIndex: number,
    headerBytes: number,
    done: Done,
  ): void {
    const previous = this.#file;
    const sequence = this.#segments.at(-1)!.sequence + 1;
    const name = segmentName(sequence, firstIndex);
    this.#file = file;
    const prepareAt = this.#segmentBytes * PREPARE_AT;
    this.#prepareAt = this.#isSparse ? Math.min(prepareAt, SPARSE_BYTES) : prepareAt;
    this.#segments.push({ name, sequence, firstIndex });
    const endOffset = this.#offset;
    this.#offset = headerBytes;
    try {
      if (previous.sizeBytes() > endOffset) previous.truncate(endOffset);
      previous.close();
      this.#disk.rename(temporaryPath, `${this.#directory}/${name}`);
      this.#disk.syncDirectory(this.#directory, (error) => {
        if (error === null) this.#log.info("created a new WAL segment", { path: name });
        done(error);
      });
    } catch (error) {
      done(error as Error);
    }
  }
}

// Prepares the next segment of the log while the present one is being written. It is filled with
// zeros, which keeps later writes short, under a name that readers ignore. Small pieces with pauses
// between them keep the log's own writes from queueing behind it. If the log grows so fast that
// this would take too long, the pieces are larger and there are no pauses.
//
// If the log needs the segment before it is filled, the rest stays sparse: 64 MB of zeros take a
// second, and over half a minute on a busy disk, for which a leader's snapshot would have to wait.

const PIECE_BYTES = 256 * 1024;
const LATE_PIECE_BYTES = 1024 * 1024;
/** Pause between pieces: 64 MB then take about a second, less than the rest of a segment lasts. */
const PAUSE_MS = 4;

const zeros = new Uint8Array(LATE_PIECE_BYTES);

type Taker = (error: Error | null, file: File | undefined, isFilled: boolean) => void;

class NextSegment {
  readonly path: string;
  /** How much of it should be filled by now. */
  dueShare = 0;
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #durable: boolean;
  #sizeBytes: number;
  #file: File | undefined;
  #isReused = false;
  #filledBytes = 0;
  /** The size of the write that is under way; 0 if there is none. */
  #writingBytes = 0;
  #isClosed = false;
  #pause: Timer | undefined;
  #taker: Taker | undefined;

  constructor(options: {
    disk: Disk;
    clock: Clock;
    log: Logger;
    path: string;
    sizeBytes: number;
    durable: boolean;
  }) {
    this.#disk = options.disk;
    this.#clock = options.clock;
    this.#log = options.log;
    this.path = options.path;
    this.#sizeBytes = options.sizeBytes;
    this.#durable = options.durable;
  }

  get isFilled(): boolean {
    return this.#file !== undefined && this.#filledBytes === this.#sizeBytes;
  }

  /**
   * Begins to fill the file, which `exists` already if it was a segment. `take` retries after a
   * failure and reports a second one.
   */
  prepare(exists = false): void {
    if (this.#file !== undefined || this.#isClosed) return;
    try {
      if (exists) this.#reuse();
      else this.#create();
      this.#step();
    } catch (error) {
      this.#fail(error as Error);
    }
  }

  /** Passes the file to `taker` as soon as no write to it is running. `taker` must close it. */
  take(taker: Taker): void {
    this.#taker = taker;
    this.#pause?.cancel();
    try {
      if (this.#file === undefined) this.#create();
    } catch (error) {
      this.#fail(error as Error);
      return;
    }
    if (this.#writingBytes === 0) this.#handOver();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#pause?.cancel();
    if (this.#writingBytes === 0) this.#discard();
  }

  #create(): File {
    this.#disk.remove(this.path);
    this.#file = this.#disk.open(this.path, { mode: "create", durable: this.#durable });
    this.#filledBytes = 0;
    return this.#file;
  }

  #reuse(): void {
    this.#file = this.#disk.open(this.path, { mode: "write", durable: this.#durable });
    // An operator may have archived the segment with a hard link, or may still be copying it.
    if (this.#file.linkCount() > 1 || this.#file.isOpenElsewhere()) {
      this.#discard();
      this.#create();
      return;
    }
    this.#isReused = true;
    // Its last record may have made it longer.
    this.#sizeBytes = Math.max(this.#sizeBytes, this.#file.sizeBytes());
  }

  readonly #step = (): void => {
    const rest = this.#sizeBytes - this.#filledBytes;
    if (rest === 0) return;
    this.#writingBytes = Math.min(rest, this.#isLate ? LATE_PIECE_BYTES : PIECE_BYTES);
    this.#file!.write(zeros.subarray(0, this.#writingBytes), this.#filledBytes, this.#onWritten);
  };

  get #isLate(): boolean {
    return this.#filledBytes < this.dueShare * this.#sizeBytes;
  }

  #handOver(): void {
    const { isFilled } = this;
    let file = this.#file!;
    try {
      if (!isFilled && this.#isReused) {
        // Behind the zeros there is the rest of an old segment, which a crash could bring back.
        file.close();
        file = this.#create();
      }
      if (!isFilled) file.truncate(this.#sizeBytes);
    } catch (error) {
      this.#fail(error as Error);
      return;
    }
    const taker = this.#taker!;
    this.#taker = undefined;
    this.#file = undefined;
    this.#isClosed = true;
    taker(null, file, isFilled);
  }

  readonly #onWritten = (error: Error | null): void => {
    const writtenBytes = this.#writingBytes;
    this.#writingBytes = 0;
    if (this.#isClosed) {
      this.#discard();
      return;
    }
    if (error !== null) {
      this.#fail(error);
      return;
    }
    this.#filledBytes += writtenBytes;
    if (this.#taker !== undefined) this.#handOver();
    else if (this.#isLate) this.#step();
    else this.#pause = this.#clock.after(PAUSE_MS, this.#step);
  };

  #fail(error: Error): void {
    this.#discard();
    const taker = this.#taker;
    this.#taker = undefined;
    if (taker !== undefined) {
      taker(error, undefined, false);
      return;
    }
    const fields = { path: this.path, error };
    this.#log.warn("failed to prepare the next segment of the write-ahead log", fields);
  }

  #discard(): void {
    this.#file?.close();
    this.#file = undefined;
    try {
      this.#disk.remove(this.path);
    } catch {
      // Readers ignore the file, and opening the log removes it.
    }
  }
}
